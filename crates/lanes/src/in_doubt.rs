//! In-doubt deliveries: QoS 2 messages for shared subscriptions whose node was declared down before it acknowledged
//! them.
//!
//! Redispatching such a message at once could deliver it twice, and counting it as delivered could lose it. So the node
//! is queried when it returns. If it was only partitioned, it returns as a new incarnation of the same process and can
//! report what it received. It is responsible for those messages. The others can no longer arrive there, and go to
//! another member.
//!
//! If the process died, its members with clean sessions are gone, and messages that they may have been sent go to no
//! other member (MQTT-4.8.2-5). No acknowledgment waits for the outcome. Start at [`InDoubtDeliveries::add_from_outbox`]; the queries are
//! in `resolver.rs`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use zwerm_peers::proto::{InDoubtQuery, SettleRequest};
use zwerm_raft::NodeId;
use zwerm_wire::TopicFilter;

use crate::record::{Body, Record, Target};
use crate::redispatch_dedup::RedispatchDedup;
use crate::sole_sender::SoleSender;

/// The limits on a node's in-doubt deliveries. Further ones are abandoned.
const MAX_MESSAGES: usize = 100_000;
const MAX_BYTES: usize = 64 * 1024 * 1024;
/// The maximum number of deliveries in one query.
const MAX_PER_QUERY: usize = 4_096;

/// An in-doubt delivery of one message to one shared subscription.
#[derive(Debug)]
pub(crate) struct InDoubtDelivery {
    /// Its sequence number in the lane.
    pub(crate) sequence: u64,
    pub(crate) group: TopicFilter,
    pub(crate) body: Body,
    /// When it was received from its publisher.
    pub(crate) received_at: Instant,
    /// Set if this copy never left this node. Another leader of its shard may still have sent one.
    pub(crate) unsent: Option<SoleSender>,
}

/// The node and incarnation that may have a message.
pub(crate) type PeerIncarnation = (NodeId, u64);

#[derive(Debug, Default)]
struct Pending {
    by_node: BTreeMap<PeerIncarnation, Vec<InDoubtDelivery>>,
    messages: usize,
    bytes: usize,
}

/// All in-doubt deliveries of this node.
#[derive(Debug, Default)]
pub struct InDoubtDeliveries {
    pending: Mutex<Pending>,
    /// The outbox messages that this node has already redispatched.
    redispatched: Mutex<RedispatchDedup<()>>,
    pub(crate) added: Notify,
    /// The number of messages abandoned because they may have reached a member on a node that died.
    abandoned: AtomicU64,
}

impl InDoubtDeliveries {
    /// Adds a delivery that a node which is down may have received.
    pub(crate) fn add(&self, node: NodeId, incarnation: u64, delivery: InDoubtDelivery) {
        let mut pending = self.pending.lock();
        if pending.messages >= MAX_MESSAGES || pending.bytes >= MAX_BYTES {
            drop(pending);
            self.abandon(1);
            return;
        }
        pending.messages += 1;
        pending.bytes += delivery.body.len();
        pending.by_node.entry((node, incarnation)).or_default().push(delivery);
        drop(pending);
        self.added.notify_one();
    }

    /// Adds a QoS 2 outbox message whose pick names an incarnation that has ended. `unsent` is `None` if
    /// an earlier leader recorded the pick. The node is queried when it returns.
    pub fn add_from_outbox(
        &self,
        node: NodeId,
        incarnation: u64,
        unsent: Option<SoleSender>,
        group: TopicFilter,
        body: Body,
    ) {
        self.add(
            node,
            incarnation,
            InDoubtDelivery { sequence: 0, group, body, received_at: Instant::now(), unsent },
        );
    }

    /// Returns the number of deliveries still in doubt, and the number abandoned.
    #[must_use]
    pub fn counts(&self) -> (usize, u64) {
        (self.pending.lock().messages, self.abandoned.load(Ordering::Relaxed))
    }

    pub(crate) fn incarnations(&self) -> Vec<PeerIncarnation> {
        self.pending.lock().by_node.keys().copied().collect()
    }

    /// Builds the query about the oldest deliveries to an incarnation.
    pub(crate) fn query(
        &self,
        (node, receiver_incarnation): PeerIncarnation,
        incarnation: u64,
    ) -> SettleRequest {
        let pending = self.pending.lock();
        let delivery = pending.by_node.get(&(node, receiver_incarnation)).into_iter().flatten();
        let queries = delivery.take(MAX_PER_QUERY).map(InDoubtDelivery::to_query).collect();
        SettleRequest { incarnation, receiver_incarnation, queries }
    }

    /// Returns whether it is known which of the oldest `count` deliveries to an incarnation no leader has sent.
    pub(crate) fn has_verdicts(&self, at: PeerIncarnation, count: usize) -> bool {
        let pending = self.pending.lock();
        let oldest = pending.by_node.get(&at).into_iter().flatten().take(count);
        oldest.filter_map(|delivery| delivery.unsent.as_ref()).all(|unsent| unsent.verdict().is_some())
    }

    /// Removes and returns the oldest `count` deliveries to an incarnation.
    pub(crate) fn take(&self, at: PeerIncarnation, count: usize) -> Vec<InDoubtDelivery> {
        let mut pending = self.pending.lock();
        let Some(all) = pending.by_node.get_mut(&at) else { return Vec::new() };
        let taken: Vec<InDoubtDelivery> = all.drain(..count.min(all.len())).collect();
        if all.is_empty() {
            pending.by_node.remove(&at);
        }
        pending.messages -= taken.len();
        pending.bytes -= taken.iter().map(|delivery| delivery.body.len()).sum::<usize>();
        taken
    }

    /// Returns the record to redispatch for a delivery that never arrived, or `None` if it is malformed or was already
    /// redispatched from here. That happens if this node lost the shard's leadership before the shard recorded the
    /// message as published, and then regained it.
    pub(crate) fn redispatch_once(&self, delivery: InDoubtDelivery) -> Option<Record> {
        let origin = delivery.body.origin();
        let is_new = origin
            .is_none_or(|origin| self.redispatched.lock().try_insert((origin, delivery.group.clone()), ()));
        delivery.into_record().filter(|_| is_new)
    }

    /// Counts messages that are abandoned because they may have reached a member that is gone.
    pub fn abandon(&self, count: usize) {
        self.abandoned.fetch_add(count as u64, Ordering::Relaxed);
    }
}

impl InDoubtDelivery {
    /// Returns whether any node may have sent it to its destination.
    pub(crate) fn may_be_sent(&self) -> bool {
        self.unsent.as_ref().and_then(SoleSender::verdict) != Some(true)
    }

    fn to_query(&self) -> InDoubtQuery {
        let origin = self.body.origin();
        InDoubtQuery {
            sequence: self.sequence,
            shard: origin.map_or(0, |origin| origin.shard),
            outbox_sequence: origin.map_or(0, |origin| origin.sequence),
            group: self.group.to_string(),
        }
    }

    /// Converts the delivery to a record for another member, or returns `None` if it is malformed.
    fn into_record(self) -> Option<Record> {
        let waited_ms = self.received_at.elapsed().as_millis();
        let target = Target { plain: false, groups: vec![self.group.into()] };
        let mut record = self.body.decode(target).ok()?;
        let waited_ms = u64::try_from(waited_ms).unwrap_or(u64::MAX);
        record.expires_in_ms = record.expires_in_ms.map(|left| left.saturating_sub(waited_ms));
        // Only this node sends the copy, so it must not be deduplicated by outbox position.
        record.origin = None;
        Some(record)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use zwerm_wire::{QoS, TopicName};

    use super::*;
    use crate::record::Origin;

    fn delivery(origin: Option<Origin>, group: &'static str) -> InDoubtDelivery {
        let record = Record {
            target: Target::default(),
            publisher: "p".into(),
            topic: TopicName::new("t").unwrap(),
            qos: QoS::ExactlyOnce,
            retain: false,
            origin,
            version: 0,
            follows_queued: false,
            expires_in_ms: None,
            properties: None,
            payload: Bytes::new(),
        };
        let group = TopicFilter::new(group).unwrap();
        let body = Body::encode(&record.outgoing());
        InDoubtDelivery { sequence: 0, group, body, received_at: Instant::now(), unsent: None }
    }

    #[test]
    fn a_republished_outbox_message_is_redispatched_only_once() {
        let doubts = InDoubtDeliveries::default();
        let returns = |origin, group| doubts.redispatch_once(delivery(origin, group)).is_some();
        let origin = Some(Origin { shard: 1, sequence: 7 });
        assert!(returns(origin, "$share/g/t"));
        assert!(!returns(origin, "$share/g/t"));
        assert!(returns(origin, "$share/h/t"));
        assert!(
            returns(None, "$share/g/t") && returns(None, "$share/g/t"),
            "messages without an outbox position are never deduplicated"
        );
    }
}
