//! A shard's fencing and deduplication state for each node: its dead incarnations, and the last batch that it proposed.
//!
//! A node's incarnations increase from 1, so one number identifies all dead ones. Start at [`Peers`].

use std::sync::Arc;

use smol_str::SmolStr;
use zwerm_routing::SmallMap;
use zwerm_sabotage::inject_bug;

use crate::limits::MAX_TEXT;
use crate::records::{PeerRecord, Presence, ShardBatch, ShardReplies};

/// The state by node ID. It grows with the nodes ever seen, not with clients. Cloning is O(1).
#[derive(Debug, Clone, Default)]
pub(crate) struct Peers(SmallMap<u64, Peer>);

#[derive(Debug, Clone, Default)]
struct Peer {
    /// This incarnation and all earlier ones are dead.
    lost: u64,
    /// The process of this node that proposed last, and the sequence number of its last batch.
    producer: u64,
    sequence: u64,
    /// The replies to that batch.
    replies: Arc<ShardReplies>,
    /// Its name for presence events, or empty. The control group forgets the names of removed nodes.
    name: SmolStr,
}

/// The result of the duplicate check for a batch.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum BatchStatus {
    /// The batch is new, and must be applied.
    New,
    /// The batch repeats its producer's last one, which got these replies.
    Duplicate(Arc<ShardReplies>),
    /// The batch is older than that, so its replies are no longer awaited.
    Outdated,
}

impl Peers {
    /// Changes the state of a node, which starts as the default.
    fn update(&mut self, node: u64, change: impl FnOnce(&mut Peer)) {
        if let Some(peer) = self.0.get_mut(&node) {
            return change(peer);
        }
        let mut peer = Peer::default();
        change(&mut peer);
        self.0.insert(node, peer);
    }

    /// Returns whether an incarnation is dead, so that its commands must be rejected.
    pub(crate) fn is_lost(&self, node: u64, incarnation: u64) -> bool {
        self.0.get(&node).is_some_and(|peer| incarnation <= peer.lost)
    }

    /// Marks an incarnation and all earlier ones as dead. Returns false if they already were.
    pub(crate) fn mark_lost(&mut self, node: u64, incarnation: u64) -> bool {
        let is_new = incarnation > self.0.get(&node).map_or(0, |peer| peer.lost);
        self.update(node, |peer| peer.lost = peer.lost.max(incarnation));
        is_new
    }

    /// Returns the name of a node, if it is known.
    pub(crate) fn name(&self, node: u64) -> Option<&str> {
        self.0.get(&node).map(|peer| &*peer.name).filter(|name| !name.is_empty())
    }

    /// Records the name that a command gives for a node, if any.
    pub(crate) fn learn_name(&mut self, node: u64, presence: Option<&Presence>) {
        let name =
            presence.map(|presence| &*presence.node).filter(|name| (1..=MAX_TEXT).contains(&name.len()));
        if let Some(name) = name.filter(|name| self.name(node) != Some(name)) {
            self.update(node, |peer| peer.name = name.into());
        }
    }

    /// Checks whether a batch is a duplicate. One without a sequence number is always new.
    pub(crate) fn batch_status(&self, batch: &ShardBatch) -> BatchStatus {
        inject_bug!(ApplyOnce, return BatchStatus::New);
        let Some(peer) = self.0.get(&batch.producer_node).filter(|_| batch.sequence > 0) else {
            return BatchStatus::New;
        };
        let this = (batch.producer_incarnation, batch.sequence);
        let last = (peer.producer, peer.sequence);
        match this.cmp(&last) {
            std::cmp::Ordering::Greater => BatchStatus::New,
            std::cmp::Ordering::Equal => BatchStatus::Duplicate(Arc::clone(&peer.replies)),
            std::cmp::Ordering::Less => BatchStatus::Outdated,
        }
    }

    /// Records the replies to a new batch.
    pub(crate) fn record_replies(&mut self, batch: &ShardBatch, replies: &Arc<ShardReplies>) {
        if batch.sequence > 0 {
            self.update(batch.producer_node, |peer| {
                peer.producer = batch.producer_incarnation;
                peer.sequence = batch.sequence;
                peer.replies = Arc::clone(replies);
            });
        }
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = PeerRecord> {
        self.0.iter().map(|(node, peer)| PeerRecord {
            node: *node,
            lost_incarnation: peer.lost,
            producer_incarnation: peer.producer,
            sequence: peer.sequence,
            replies: Some(ShardReplies::clone(&peer.replies)),
            name: peer.name.to_string(),
        })
    }

    pub(crate) fn restore(&mut self, record: PeerRecord) {
        let peer = Peer {
            lost: record.lost_incarnation,
            producer: record.producer_incarnation,
            sequence: record.sequence,
            replies: Arc::new(record.replies.unwrap_or_default()),
            name: record.name.into(),
        };
        self.0.insert(record.node, peer);
    }
}
