//! Detects that the data directory of a node was rolled back, as by restoring a snapshot of its VM or volume.
//!
//! Such a directory is consistent in itself, so only other nodes can notice. Every Raft call and reply, and every greeting,
//! carries how far the sender's log is synced, and the furthest that the sender has seen the receiver's log synced. A node
//! that is behind what it once reported has forgotten votes or entries: it stops before it handles the call, and its peers
//! ignore it.
//!
//! This is stricter than a leader that sees a conflict below an acknowledged index. It also covers forgotten votes, a
//! rolled-back leader and a change of leader, and a starting node learns of it from its greetings before it votes.
//!
//! Peers keep what they have seen in memory only. That allows a whole cluster to be restored from volume snapshots that
//! were taken moments apart, and it means that a rollback goes unnoticed here if all other nodes restart at the same time.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use zwerm_peers::proto::SyncProgress;
use zwerm_raft::{FaultKind, Health, NodeId};
use zwerm_sabotage::inject_bug;
use zwerm_store::{Engine, SyncPosition};

/// Compares the sync positions of this node and its peers with what they reported before.
pub struct RollbackDetector {
    log: Arc<dyn Engine>,
    health: Health,
    /// The furthest position of each peer. It has one entry for each node ID that this process has talked to.
    seen: Mutex<BTreeMap<NodeId, SyncPosition>>,
}

impl std::fmt::Debug for RollbackDetector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RollbackDetector").field("seen", &self.seen).finish_non_exhaustive()
    }
}

impl RollbackDetector {
    /// Creates a detector for the node whose votes and logs are in `log`. A rollback of this node is reported to
    /// `health`.
    #[must_use]
    pub fn new(log: Arc<dyn Engine>, health: Health) -> Self {
        Self { log, health, seen: Mutex::default() }
    }

    /// Returns the sync positions to send to `peer`.
    #[must_use]
    pub fn progress_for(&self, peer: NodeId) -> SyncProgress {
        let own = self.log.position();
        let seen = self.seen.lock().get(&peer).copied().unwrap_or_default();
        SyncProgress {
            opened: own.opened,
            synced: own.synced,
            peer_opened: seen.opened,
            peer_synced: seen.synced,
        }
    }

    /// Returns whether this node may take part in Raft at all.
    #[must_use]
    pub fn is_trusted(&self) -> bool {
        self.health.is_trusted()
    }

    /// Checks what a peer has sent, if anything. Returns false if either node was rolled back, in which case
    /// the message that came with it must be ignored.
    pub fn accept(&self, peer: NodeId, progress: Option<SyncProgress>) -> bool {
        inject_bug!(SyncProgress, return self.is_trusted());
        let Some(SyncProgress { opened, synced, peer_opened, peer_synced }) = progress else {
            return self.is_trusted();
        };
        let own = self.log.position();
        let reported = SyncPosition { opened: peer_opened, synced: peer_synced };
        let reached = if reported.opened == own.opened { own.synced } else { own.opened };
        if own.opened > 0 && reached < reported.synced {
            let cause = format!(
                "the data directory was rolled back: node {peer:016x} saw this node's log synced up to frame {peer_synced}, \
                 but it only reaches frame {reached}"
            );
            self.health.report(FaultKind::Untrusted, cause);
        }
        self.record(peer, SyncPosition { opened, synced }) && self.is_trusted()
    }

    /// Returns false if the peer has started with less than it had reported.
    fn record(&self, peer: NodeId, position: SyncPosition) -> bool {
        let mut seen = self.seen.lock();
        let known = seen.entry(peer).or_default();
        if position.opened == known.opened {
            // Calls and replies can arrive out of order.
            known.synced = known.synced.max(position.synced);
        } else if position.opened >= known.synced {
            *known = position;
        } else {
            return false;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use zwerm_store::{Batch, Journal, JournalConfig, MemoryDisk, SyncMode};

    use super::*;

    fn config() -> JournalConfig {
        JournalConfig::new(1, SyncMode::Fsync)
    }

    fn new_disk() -> Arc<MemoryDisk> {
        let disk = Arc::new(MemoryDisk::new());
        Journal::create(disk.clone(), config()).unwrap();
        disk
    }

    fn start(disk: &Arc<MemoryDisk>) -> RollbackDetector {
        RollbackDetector::new(Arc::new(Journal::open(disk.clone(), config()).unwrap()), Health::default())
    }

    fn acknowledge(node: &RollbackDetector, entries: u8) {
        for entry in 0..entries {
            let mut batch = Batch::new();
            batch.put([entry], vec![entry]);
            node.log.commit(batch).unwrap();
            node.log.sync().unwrap();
        }
    }

    /// Node 1 calls node 2. Returns whether the call and the reply were accepted.
    fn call(one: &RollbackDetector, two: &RollbackDetector) -> (bool, bool) {
        (two.accept(1, Some(one.progress_for(2))), one.accept(2, Some(two.progress_for(1))))
    }

    #[test]
    fn power_loss_is_not_a_rollback() {
        let disk = new_disk();
        let peer = start(&new_disk());
        for entries in [0, 3, 0, 1] {
            let node = start(&disk);
            acknowledge(&node, entries);
            assert_eq!(call(&node, &peer), (true, true));
            disk.crash(|| false);
        }
    }

    #[test]
    fn a_rollback_is_found_even_after_the_node_has_written_more_than_it_lost() {
        let disk = new_disk();
        let peer = start(&new_disk());
        let node = start(&disk);
        let snapshot = Arc::new(disk.copy());
        acknowledge(&node, 1);
        assert_eq!(call(&node, &peer), (true, true));
        let restored = start(&snapshot);
        acknowledge(&restored, 10);
        assert_eq!(call(&restored, &peer), (false, false));
        assert_eq!(restored.health.fault().unwrap().kind, FaultKind::Untrusted);
        assert_eq!(peer.health.fault(), None);
    }

    #[test]
    fn a_node_that_is_resumed_with_its_memory_stops_at_the_first_call() {
        let disk = new_disk();
        let peer = start(&new_disk());
        let resumed = start(&Arc::new(disk.copy()));
        let node = start(&disk);
        acknowledge(&node, 1);
        assert_eq!(call(&node, &peer), (true, true));
        assert!(!resumed.accept(2, Some(peer.progress_for(1))));
        assert!(!resumed.is_trusted());
    }
}
