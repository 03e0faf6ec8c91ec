//! Remote dispatch: submits a message to the lanes of other nodes and the proposal queues of shards.
//!
//! Start at [`RemoteDispatch::forward`].

use std::sync::Arc;

use bytestring::ByteString;
use tokio::time::{Duration, Instant, timeout};
use zwerm_cluster::ack::{AckGuard, AckWaiter, Notifier};
use zwerm_cluster::forward::{Lane, Provenance, Target};
use zwerm_cluster::{Cluster, NodeId, ShardError};
use zwerm_routing::Destination;
use zwerm_wire::{QoS, ReasonCode};

use super::destinations::{Destinations, PickedIncarnation};
use super::peer_batches::PeerBatches;
use super::stage::{Routed, Stage, Stalled};
use crate::delivery::{AckCollector, LocalSessions};
use crate::message::{Message, Stamp};
use crate::trace::Step;

/// How often a waiting QoS 0 message checks whether its shard has stalled.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The queue that has no capacity for the next message.
#[derive(Debug)]
pub(super) enum FullQueue {
    Lane(Arc<Lane>),
    Shard(u32),
    /// A shard that is waited for only until it counts as stalled.
    ShardForQos0(u32),
}

impl FullQueue {
    /// Waits until the queue may have capacity. Cancel safe.
    pub(super) async fn wait_capacity(&self, cluster: &Cluster) {
        match self {
            Self::Lane(lane) => lane.wait_for_capacity().await,
            Self::Shard(shard) => cluster.shards.wait_capacity(*shard).await,
            Self::ShardForQos0(shard) => {
                let _ = timeout(STALL_CHECK_INTERVAL, cluster.shards.wait_capacity(*shard)).await;
            }
        }
    }
}

/// One publisher's state for remote dispatch.
#[derive(Debug)]
pub(super) struct RemoteDispatch<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) local: &'a Arc<LocalSessions>,
    /// The publisher's user name.
    pub(super) user: Option<&'a ByteString>,
    /// Notified when a destination accepts a message.
    pub(super) notifier: &'a Notifier,
    /// The batches being built for other nodes.
    pub(super) batches: &'a mut PeerBatches,
    /// Set to the full queue if dispatch stalls.
    pub(super) full: &'a mut Option<FullQueue>,
}

impl RemoteDispatch<'_> {
    /// Submits a message to each remaining destination, and stalls at the first full one.
    pub(super) fn forward(
        self,
        message: Arc<Message>,
        mut remaining: Destinations,
        mut routed: Routed,
    ) -> Stage {
        let is_fire_and_forget = message.is_fire_and_forget() && message.lane_qos() == QoS::AtMostOnce;
        let mut acks = AckCollector::resume(self.notifier, routed.ack_waiter.take());
        let mut full = None;
        let is_sole = remaining.len() == 1;
        while let Some((destination, target, picked)) = remaining.last() {
            if let Destination::Node(node) = *destination
                && !is_fire_and_forget
            {
                self.batches.flush_node(&self.cluster.lanes, node);
            }
            full = match *destination {
                Destination::Node(node) if is_fire_and_forget => {
                    self.batches.add(&self.cluster.lanes, node, target, &message);
                    None
                }
                Destination::Node(node)
                    if target.groups.is_empty() || message.qos() == QoS::AtMostOnce || picked.is_some() =>
                {
                    self.push_to_lane(node, picked.as_ref(), target, is_sole, &message, || acks.ack_guard())
                }
                Destination::Node(node) => {
                    let ack_waiter = AckWaiter::new(self.notifier.clone());
                    let full =
                        self.push_to_lane(node, None, target, is_sole, &message, || ack_waiter.guard());
                    if full.is_none() {
                        let groups = target.groups.iter().map(|group| group.filter.clone());
                        routed.record_shared(&message, ack_waiter, groups.collect());
                    }
                    full
                }
                Destination::Shard(shard)
                    if message.qos() == QoS::AtMostOnce && message.origin().is_none() =>
                {
                    self.enqueue_qos0(shard, target, &message)
                }
                Destination::Shard(shard) => {
                    let enqueue = || message.enqueue_command(target, self.stamp(), self.batches.routed_by());
                    match self.cluster.shards.enqueue(shard, enqueue, || acks.ack_guard()) {
                        Ok(()) => None,
                        Err(ShardError::Busy) => Some(FullQueue::Shard(shard)),
                        // The node is stopping. The message was not accepted, so it must not be acknowledged as a
                        // success.
                        Err(_) => return Stage::done(ReasonCode::ImplementationSpecificError),
                    }
                }
            };
            if full.is_some() {
                break;
            }
            remaining.pop();
        }
        routed.ack_waiter = acks.into_waiter();
        if full.is_none() {
            // `self.full` stays, because a later message may be waiting to be stored.
            return Stage::Routed(routed);
        }
        *self.full = full;
        Stage::Stalled(Box::new(Stalled { message, remaining, routed }))
    }

    fn stamp(&self) -> Stamp<'_> {
        Stamp::new(self.cluster, self.user)
    }

    /// Submits a QoS 0 message to a shard, without waiting for the commit. A shard that is merely busy applies
    /// backpressure, but one that is stalled or out of space does not get the message.
    #[inline(never)]
    fn enqueue_qos0(&self, shard: u32, target: &Target, message: &Message) -> Option<FullQueue> {
        let shards = &self.cluster.shards;
        let enqueue = || message.enqueue_command(target, self.stamp(), self.batches.routed_by());
        if !shards.space.is_full(shard) {
            match shards.enqueue_unconfirmed(shard, enqueue) {
                Ok(()) => return None,
                Err(ShardError::Busy) => return Some(FullQueue::ShardForQos0(shard)),
                Err(_) => {}
            }
        }
        self.local.counters.dropped_shard_busy.add(1);
        self.local.connector_drops.count_for_shard(shard, target, message.topic());
        self.local.trace(Step::Dropped, message, "shard_busy: a shard has no room to queue a QoS 0 message");
        None
    }

    /// Submits a message to a lane, and returns `Some` if the lane is full.
    ///
    /// A closed or missing lane counts as accepting for non-shared subscribers, which are gone with their node, and as
    /// rejecting for shared subscriptions. A message picked for a specific incarnation may already have arrived there,
    /// so it is held in doubt until its outcome is known.
    fn push_to_lane(
        &self,
        node: NodeId,
        picked: Option<&PickedIncarnation>,
        target: &Target,
        is_sole: bool,
        message: &Message,
        mut ack_guard: impl FnMut() -> AckGuard,
    ) -> Option<FullQueue> {
        let qos = if target.plain { message.lane_qos() } else { message.qos() };
        let is_picked =
            |lane: &Arc<Lane>| picked.is_none_or(|picked| picked.incarnation == lane.incarnation());
        let Some(lane) = self.cluster.lanes.get(node).filter(is_picked) else {
            if let Some(PickedIncarnation { incarnation, sole_sender }) = picked {
                for group in &target.groups {
                    let body = message.body(false, Instant::now);
                    self.cluster.in_doubt.add_from_outbox(
                        node,
                        *incarnation,
                        sole_sender.clone(),
                        group.filter.clone(),
                        body,
                    );
                }
                return None;
            }
            if qos != QoS::AtMostOnce && !target.groups.is_empty() {
                ack_guard().reject();
            }
            return None;
        };
        let ack_guard = || (qos != QoS::AtMostOnce).then(&mut ack_guard);
        let body = message.body(is_sole, Instant::now);
        let sole_sender = picked.and_then(|picked| picked.sole_sender.clone());
        let provenance = Provenance { routed_by: self.batches.routed_by(), sole_sender };
        let pushed = lane.push(qos, target, body, provenance, ack_guard);
        pushed.is_err().then_some(FullQueue::Lane(lane))
    }
}
