//! Who this node is, and which incarnation of it.
//!
//! An incarnation ends when the process ends or when the cluster declares the node down; numbers are
//! never used twice: the high bits count starts, the low ones count risings. Start at [`Own`].

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;
use zwerm_raft::NodeId;

/// Bits of an incarnation that count risings within one start.
const RISING_BITS: u32 = 20;

/// In which start of its process a node is, of its incarnation.
pub(crate) fn start_of(incarnation: u64) -> u64 {
    incarnation >> RISING_BITS
}

/// This node.
#[derive(Debug)]
pub struct Own {
    /// Random, lives on the volume.
    pub id: NodeId,
    /// For people.
    pub name: String,
    /// The first incarnation of this process: names its sequence spaces.
    pub boot_incarnation: u64,
    current: watch::Sender<u64>,
    draining: watch::Sender<bool>,
    /// It is to end, and keeps what it has until then.
    ending: AtomicBool,
    damaged: AtomicBool,
    full: watch::Sender<bool>,
}

impl Own {
    /// In start `start` of its process, counted from 1.
    #[must_use]
    pub fn new(id: NodeId, name: String, start: u64) -> Self {
        let boot_incarnation = start << RISING_BITS;
        let current = watch::Sender::new(boot_incarnation);
        let (draining, ending) = (watch::Sender::new(false), AtomicBool::new(false));
        let (damaged, full) = Default::default();
        Self { id, name, boot_incarnation, current, draining, ending, damaged, full }
    }

    /// Whether this node sends its clients and leaderships to others.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        *self.draining.borrow()
    }

    /// From now on this node sends its clients and leaderships to others, or not any more.
    pub fn set_draining(&self, draining: bool) {
        self.draining.send_replace(draining);
    }

    /// From now on the others are told to send it nobody and nothing more, as while it drains.
    pub fn set_ending(&self) {
        self.ending.store(true, Ordering::Relaxed);
    }

    /// Whether the others are to send clients and leaderships elsewhere.
    pub fn is_going(&self) -> bool {
        self.is_draining() || self.ending.load(Ordering::Relaxed)
    }

    /// Whether some of this node's stored data is unreadable.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        self.damaged.load(Ordering::Relaxed)
    }

    /// Reports unreadable data with the next heartbeat.
    pub fn set_damaged(&self) {
        self.damaged.store(true, Ordering::Relaxed);
    }

    /// Whether this node's volume is below the limit of free space.
    #[must_use]
    pub fn is_full(&self) -> bool {
        *self.full.borrow()
    }

    /// Reports at once whether this node's volume is below the limit of free space.
    pub fn set_full(&self, full: bool) {
        self.full.send_if_modified(|known| std::mem::replace(known, full) != full);
    }

    /// Follows [`is_full`](Self::is_full).
    #[must_use]
    pub fn watch_full(&self) -> watch::Receiver<bool> {
        self.full.subscribe()
    }

    /// Resolves while this node drains. Cancel safe.
    pub async fn drains(&self) {
        // The sender is `self`: the wait ends only by a change.
        drop(self.draining.subscribe().wait_for(|draining| *draining).await);
    }

    /// The incarnation now.
    #[must_use]
    pub fn incarnation(&self) -> u64 {
        *self.current.borrow()
    }

    /// Ends incarnation `dead`, if it is the current one.
    pub fn rise(&self, dead: u64) {
        self.current.send_if_modified(|current| {
            let rises = *current == dead;
            *current += u64::from(rises);
            rises
        });
    }

    /// Resolves when `incarnation` is no longer the current one. Cancel safe.
    pub async fn risen(&self, incarnation: u64) {
        // The sender is `self`: the wait ends only by a change.
        drop(self.current.subscribe().wait_for(|current| *current != incarnation).await);
    }
}
