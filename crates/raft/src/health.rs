//! Storage fault tracking for this node.
//!
//! Store errors pass through openraft as text, so they are recorded in [`Health`] where they arise, and the code that
//! decides how the node reacts reads them there. Only the most severe fault is kept, and it is never cleared while the
//! process runs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tokio::sync::watch;
use zwerm_store::{Batch, Engine, StoreError, Stores, SyncMode, SyncPosition};

use crate::stall::RunningWrites;

/// The kinds of storage fault, in order of severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// A stored value cannot be read. The node still knows every vote and entry that it has acknowledged, so it may keep
    /// voting until it can be rebuilt.
    Unreadable,
    /// A write or a sync failed. Nothing that was acknowledged is lost, and the node may start again with its data.
    WriteFailed,
    /// A write failed because the volume is full.
    OutOfSpace,
    /// The node may have forgotten a vote or an entry. It must never vote again under its ID.
    Untrusted,
    /// The cluster contradicts entries that were committed here, so this node may hold their only copy.
    Diverged,
}

/// A fault of this node's storage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// What it means for the node.
    pub kind: FaultKind,
    /// What was found, with the file and the offset if they are known.
    pub cause: String,
}

impl Fault {
    /// Whether the node must stop taking part in its groups.
    #[must_use]
    pub fn is_fatal(&self) -> bool {
        self.kind > FaultKind::Unreadable
    }
}

/// The most severe storage fault of this node, whether its volume is nearly full, and the writes in progress. Clones
/// share them.
#[derive(Debug, Clone, Default)]
pub struct Health {
    fault: watch::Sender<Option<Fault>>,
    is_space_scarce: Arc<AtomicBool>,
    /// The writes and syncs of the [observed](Self::observe) stores.
    pub(crate) writes: RunningWrites,
}

impl Health {
    /// Records and logs a fault, unless one at least as severe is already recorded.
    pub fn report(&self, kind: FaultKind, cause: impl Into<String>) {
        self.fault.send_if_modified(|known| {
            if known.as_ref().is_some_and(|known| known.kind >= kind) {
                return false;
            }
            let cause = cause.into();
            tracing::error!(?kind, cause, "storage fault detected");
            *known = Some(Fault { kind, cause });
            true
        });
    }

    /// The fault, if there is one.
    #[must_use]
    pub fn fault(&self) -> Option<Fault> {
        self.fault.borrow().clone()
    }

    /// Whether the node's votes and acknowledgments still count.
    #[must_use]
    pub fn is_trusted(&self) -> bool {
        self.fault.borrow().as_ref().is_none_or(|fault| fault.kind < FaultKind::Untrusted)
    }

    /// Waits for a fault that satisfies a condition.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn wait_for(&self, condition: impl Fn(&Fault) -> bool) -> Fault {
        let mut changes = self.fault.subscribe();
        loop {
            if let Some(fault) = changes.borrow_and_update().as_ref().filter(|fault| condition(fault)) {
                return fault.clone();
            }
            // The sender is `self`, so the channel stays open.
            let _ = changes.changed().await;
        }
    }

    /// Records whether the volume is nearly full. While it is, logs do not grow to the size of their snapshots.
    pub fn set_space_scarce(&self, is_scarce: bool) {
        self.is_space_scarce.store(is_scarce, Ordering::Relaxed);
    }

    pub(crate) fn is_space_scarce(&self) -> bool {
        self.is_space_scarce.load(Ordering::Relaxed)
    }

    /// Records the error of a read.
    pub(crate) fn read_failed(&self, error: &StoreError) {
        if let StoreError::Damaged(cause) = error {
            self.report(FaultKind::Unreadable, cause);
        }
    }

    /// Records the error of an operation after which the store cannot be used.
    fn store_failed(&self, error: &StoreError) {
        match error {
            StoreError::Damaged(cause) => self.report(FaultKind::Untrusted, cause),
            StoreError::Io { action, source } => {
                let kind =
                    if error.is_out_of_space() { FaultKind::OutOfSpace } else { FaultKind::WriteFailed };
                self.report(kind, format!("failed to {action}: {source}"));
            }
            _ => {}
        }
    }

    /// Wraps the stores so that their errors and their writes in progress are recorded here.
    #[must_use]
    pub fn observe(&self, Stores { state, log }: Stores) -> Stores {
        let observed = |engine, is_log| Arc::new(ObservedEngine { engine, health: self.clone(), is_log });
        Stores { state: observed(state, false), log: observed(log, true) }
    }
}

struct ObservedEngine {
    engine: Arc<dyn Engine>,
    health: Health,
    /// Whether it holds the votes and the logs.
    is_log: bool,
}

impl ObservedEngine {
    /// Records the outcome of an operation that may have compacted.
    fn written<T>(&self, outcome: Result<T, StoreError>) -> Result<T, StoreError> {
        if let Some(cause) = self.engine.compaction_damage() {
            self.health.report(FaultKind::Unreadable, cause);
        }
        outcome.inspect_err(|error| self.health.store_failed(error))
    }
}

impl Engine for ObservedEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.engine.get(key).inspect_err(|error| self.health.read_failed(error))
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        self.engine.scan(from, to, limit, reverse).inspect_err(|error| self.health.read_failed(error))
    }

    fn keys(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Bytes>, StoreError> {
        self.engine.keys(from, to, limit).inspect_err(|error| self.health.read_failed(error))
    }

    fn commit(&self, batch: Batch) -> Result<(), StoreError> {
        let _running = self.health.writes.begin();
        self.written(self.engine.commit(batch))
    }

    fn sync(&self) -> Result<(), StoreError> {
        let _running = self.health.writes.begin();
        self.engine.sync().inspect_err(|error| self.health.store_failed(error))
    }

    fn sync_mode(&self) -> SyncMode {
        self.engine.sync_mode()
    }

    fn deduplicates(&self) -> bool {
        self.engine.deduplicates()
    }

    fn index_bytes(&self) -> usize {
        self.engine.index_bytes()
    }

    fn size_on_disk(&self) -> Result<u64, StoreError> {
        self.engine.size_on_disk()
    }

    fn reclaim(&self, slack: u64, room: u64) -> Result<bool, StoreError> {
        self.written(self.engine.reclaim(slack, room))
    }

    fn compaction_damage(&self) -> Option<String> {
        self.engine.compaction_damage()
    }

    fn position(&self) -> SyncPosition {
        self.engine.position()
    }

    fn verify_files(&self) -> Result<(), StoreError> {
        // What a damaged log acknowledges from now on would not survive a restart.
        let report = if self.is_log { Health::store_failed } else { Health::read_failed };
        self.engine.verify_files().inspect_err(|error| report(&self.health, error))
    }
}

#[cfg(test)]
mod tests {
    use zwerm_store::MemoryEngine;

    use super::*;

    #[test]
    fn the_first_fault_of_the_most_severe_kind_is_kept() {
        let health = Health::default();
        health.report(FaultKind::Unreadable, "first");
        health.report(FaultKind::Unreadable, "second");
        assert_eq!(health.fault().unwrap().cause, "first");
        assert!(health.is_trusted());
        health.report(FaultKind::Untrusted, "rolled back");
        health.report(FaultKind::WriteFailed, "later");
        assert_eq!(health.fault().unwrap().cause, "rolled back");
        assert!(!health.is_trusted());
    }

    #[test]
    fn a_full_disk_and_a_failed_sync_are_not_damage() {
        let health = Health::default();
        let memory = Arc::new(MemoryEngine::new());
        let engine = health.observe(Stores::single(memory.clone())).log;
        memory.fail_next_sync();
        assert!(engine.sync().is_err());
        assert_eq!(health.fault().unwrap().kind, FaultKind::WriteFailed);
        memory.set_full(true);
        let mut batch = Batch::new();
        batch.put(*b"key", vec![1]);
        assert!(engine.commit(batch).is_err());
        assert_eq!(health.fault().unwrap().kind, FaultKind::OutOfSpace);
        assert!(health.is_trusted());
    }
}
