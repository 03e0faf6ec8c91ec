//! Per-peer batching of one publisher's messages, so that each lane is locked once per turn. A message that is pushed
//! individually goes after the pending batch.
//!
//! Start at [`PeerBatches::add`].

use std::cell::Cell;

use smallvec::SmallVec;
use tokio::time::Instant;
use zwerm_cluster::ack::{AckWatermark, Notifier};
use zwerm_cluster::forward::{ForwardRun, Lane, Target};
use zwerm_cluster::{Lanes, NodeId};

use crate::delivery::{Targets, wants};
use crate::message::Message;

thread_local! {
    /// Empty batches whose allocations are reused, as for [local batches](crate::delivery::LocalBatch).
    static SPARE: Cell<Option<Box<NodeBatches>>> = const { Cell::new(None) };
}

/// The batch for one node.
#[derive(Debug)]
struct NodeBatch {
    node: NodeId,
    run: ForwardRun,
    /// The acknowledgment watermark of the batch, or `None` for QoS 0.
    watermark: Option<AckWatermark>,
    /// Whether a message was pushed individually, so that the lane must be woken.
    is_pushed: bool,
    routed_by: u64,
}

/// The position of a message in a batch that another node has to acknowledge.
#[derive(Debug)]
pub(super) struct BatchPosition {
    watermark: AckWatermark,
    index: usize,
}

impl BatchPosition {
    pub(super) fn is_accepted(&self) -> bool {
        self.watermark.has_reached(self.index)
    }
}

impl NodeBatch {
    fn flush(&mut self, lanes: &Lanes) {
        if self.run.is_empty() {
            return;
        }
        self.run.routed_by = self.routed_by;
        lanes.with(self.node, |lane| lane.post(&mut self.run));
        self.watermark = None;
        if !self.run.is_empty() {
            // There is no lane, so the node and its subscribers are gone.
            self.run = ForwardRun::default();
        }
    }

    /// Continues or starts a batch of acknowledged messages. Returns `None` if the lane is full or gone.
    fn watermark(&mut self, lanes: &Lanes, notifier: &Notifier) -> Option<&AckWatermark> {
        if self.watermark.is_none() {
            self.flush(lanes);
            let mut capacity = 0;
            lanes.with(self.node, |lane| capacity = lane.capacity());
            if capacity == 0 {
                return None;
            }
            let (progress, writer) = AckWatermark::new(notifier.clone());
            self.run.begin(capacity, writer);
            self.watermark = Some(progress);
        }
        self.watermark.as_ref()
    }

    fn add(&mut self, lanes: &Lanes, target: &Target, message: &Message) {
        self.run.add(target, &message.outgoing(Instant::now));
        if self.run.is_full() {
            self.flush(lanes);
        }
    }
}

/// One batch per node.
#[derive(Debug, Default)]
struct NodeBatches(SmallVec<NodeBatch, 2>);

impl NodeBatches {
    fn spare() -> Box<Self> {
        SPARE.take().unwrap_or_default()
    }

    fn batch_for(&mut self, node: NodeId) -> &mut NodeBatch {
        let Self(batches) = self;
        let at = batches.iter().position(|entry| entry.node == node).unwrap_or_else(|| {
            batches.push(NodeBatch {
                node,
                run: ForwardRun::default(),
                watermark: None,
                is_pushed: false,
                routed_by: 0,
            });
            batches.len() - 1
        });
        &mut batches[at]
    }
}

/// The batches that one publisher builds during a turn. It holds no memory between turns.
#[derive(Debug)]
pub(super) struct PeerBatches {
    batches: Option<Box<NodeBatches>>,
    /// As in [`Provenance`](zwerm_cluster::forward::Provenance).
    routed_by: u64,
}

impl PeerBatches {
    pub(super) fn new(routed_by: u64) -> Self {
        Self { batches: None, routed_by }
    }

    pub(super) fn routed_by(&self) -> u64 {
        self.routed_by
    }

    /// Returns whether everything has been flushed to the lanes.
    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_none()
    }

    fn batch_for(&mut self, node: NodeId) -> &mut NodeBatch {
        let batch = self.batches.get_or_insert_with(NodeBatches::spare).batch_for(node);
        batch.routed_by = self.routed_by;
        batch
    }

    /// Adds a [fire-and-forget](Message::is_fire_and_forget) message.
    pub(super) fn add(&mut self, lanes: &Lanes, node: NodeId, target: &Target, message: &Message) {
        let to = self.batch_for(node);
        if to.watermark.is_some() {
            to.flush(lanes);
        }
        to.add(lanes, target, message);
    }

    /// Adds a message that the node has to acknowledge. Returns `None` if the lane is full or gone.
    fn add_awaited(
        &mut self,
        lanes: &Lanes,
        notifier: &Notifier,
        node: NodeId,
        target: &Target,
        message: &Message,
    ) -> Option<BatchPosition> {
        let to = self.batch_for(node);
        let watermark = to.watermark(lanes, notifier)?.clone();
        let position = BatchPosition { watermark, index: to.run.len() };
        to.add(lanes, target, message);
        Some(position)
    }

    /// Adds a message for the non-shared subscribers of other nodes, and sets `position` if it needs an acknowledgment.
    /// Returns false if it must be sent individually, for example because several nodes acknowledge it and share one
    /// encoding.
    pub(super) fn add_plain(
        &mut self,
        lanes: &Lanes,
        notifier: &Notifier,
        targets: &Targets,
        message: &Message,
        position: &mut Option<BatchPosition>,
    ) -> bool {
        const PLAIN: Target = Target { plain: true, groups: Vec::new() };
        // A batch is accepted in order, but an outbox entry must not wait for the subscribers of another.
        if !targets.groups.is_empty() || message.expires() || message.origin().is_some() {
            return false;
        }
        if message.is_fire_and_forget() {
            for (node, _) in &targets.nodes {
                self.add(lanes, *node, &PLAIN, message);
            }
            return true;
        }
        let [(node, interest)] = targets.nodes[..] else { return targets.nodes.is_empty() };
        if wants(interest, message.qos()) {
            *position = self.add_awaited(lanes, notifier, node, &PLAIN, message);
            return position.is_some();
        }
        true
    }

    /// Flushes the batch for a node, before a message is pushed to its lane individually.
    pub(super) fn flush_node(&mut self, lanes: &Lanes, node: NodeId) {
        let to = self.batch_for(node);
        to.flush(lanes);
        to.is_pushed = true;
    }

    /// Flushes all batches and wakes the lanes.
    pub(super) fn flush_all(&mut self, lanes: &Lanes) {
        let Some(mut nodes) = self.batches.take() else { return };
        for to in &mut nodes.0 {
            to.flush(lanes);
            if std::mem::take(&mut to.is_pushed) {
                lanes.with(to.node, Lane::wake);
            }
        }
        SPARE.set(Some(nodes));
    }
}
