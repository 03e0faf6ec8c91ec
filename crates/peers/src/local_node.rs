//! This node's identity, incarnation and status flags.
//!
//! An incarnation ends when the process exits or the cluster declares the node down. Incarnation numbers are never
//! reused: the high bits count process starts, and the low bits count rejoins within one process. Start at [`LocalNode`].

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;
use zwerm_raft::NodeId;
use zwerm_state_machine::records::MemoryState;

/// The number of low bits of an incarnation that count rejoins within one process.
const REJOIN_BITS: u32 = 20;

/// Returns the process start count of an incarnation.
#[must_use]
pub fn start_count(incarnation: u64) -> u64 {
    incarnation >> REJOIN_BITS
}

/// The identity and status of this node.
#[derive(Debug)]
pub struct LocalNode {
    /// The random node ID, stored on the volume.
    pub id: NodeId,
    /// The display name.
    pub name: String,
    /// The first incarnation of this process. It scopes the process's sequence numbers.
    pub boot_incarnation: u64,
    current: watch::Sender<u64>,
    draining: watch::Sender<bool>,
    /// Set when the node is about to shut down but keeps its clients and leaderships until then.
    stopping: AtomicBool,
    damaged: AtomicBool,
    full: watch::Sender<bool>,
    memory: watch::Sender<MemoryState>,
}

impl LocalNode {
    /// Creates the identity for the process start number `start`, counted from 1.
    #[must_use]
    pub fn new(id: NodeId, name: String, start: u64) -> Self {
        let boot_incarnation = start << REJOIN_BITS;
        let current = watch::Sender::new(boot_incarnation);
        let draining = watch::Sender::new(false);
        let stopping = AtomicBool::new(false);
        let (damaged, full, memory) = Default::default();
        Self { id, name, boot_incarnation, current, draining, stopping, damaged, full, memory }
    }

    /// Returns whether this node is moving its clients and leaderships to other nodes.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        *self.draining.borrow()
    }

    /// Starts or stops draining.
    pub fn set_draining(&self, draining: bool) {
        self.draining.send_replace(draining);
    }

    /// Announces an upcoming shutdown. As during a drain, other nodes send it no more clients or leaderships.
    pub fn set_stopping(&self) {
        self.stopping.store(true, Ordering::Relaxed);
    }

    /// Returns whether this node is draining or about to shut down.
    pub fn is_draining_or_stopping(&self) -> bool {
        self.is_draining() || self.stopping.load(Ordering::Relaxed)
    }

    /// Returns whether some of this node's stored data is unreadable.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        self.damaged.load(Ordering::Relaxed)
    }

    /// Reports unreadable data with the next heartbeat.
    pub fn set_damaged(&self) {
        self.damaged.store(true, Ordering::Relaxed);
    }

    /// Returns whether this node's volume is below the free space limit.
    #[must_use]
    pub fn is_full(&self) -> bool {
        *self.full.borrow()
    }

    /// Sets whether this node's volume is below the free space limit. A change is reported immediately.
    pub fn set_full(&self, full: bool) {
        self.full.send_if_modified(|known| std::mem::replace(known, full) != full);
    }

    /// Watches [`is_full`](Self::is_full).
    #[must_use]
    pub fn watch_full(&self) -> watch::Receiver<bool> {
        self.full.subscribe()
    }

    /// Returns how far the state that this node holds has filled its memory.
    #[must_use]
    pub fn memory(&self) -> MemoryState {
        *self.memory.borrow()
    }

    /// Sets [`memory`](Self::memory). A change is reported immediately.
    pub fn set_memory(&self, state: MemoryState) {
        self.memory.send_if_modified(|known| std::mem::replace(known, state) != state);
    }

    /// Watches [`memory`](Self::memory).
    #[must_use]
    pub fn watch_memory(&self) -> watch::Receiver<MemoryState> {
        self.memory.subscribe()
    }

    /// Waits until this node is draining. Cancel safe.
    pub async fn wait_draining(&self) {
        // `self` owns the sender, so the channel stays open.
        drop(self.draining.subscribe().wait_for(|draining| *draining).await);
    }

    /// Returns the current incarnation.
    #[must_use]
    pub fn incarnation(&self) -> u64 {
        *self.current.borrow()
    }

    /// Advances to the next incarnation if `dead` is the current one.
    pub fn next_incarnation(&self, dead: u64) {
        self.current.send_if_modified(|current| {
            let is_current = *current == dead;
            *current += u64::from(is_current);
            is_current
        });
    }

    /// Resolves when `incarnation` is no longer the current one. Cancel safe.
    pub async fn wait_superseded(&self, incarnation: u64) {
        // `self` owns the sender, so the channel stays open.
        drop(self.current.subscribe().wait_for(|current| *current != incarnation).await);
    }
}
