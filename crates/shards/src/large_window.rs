//! Bounds the large messages that this node has proposed to all shards together, until they are committed.
//!
//! Each shard copies and sends a payload several times. A large message for many shards therefore goes to one after another. It waits
//! with its publisher and not in the proposal queues, where the commands of other clients would wait behind it. Start at
//! [`LargeWindow::try_enter`].

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use tokio::sync::Notify;

/// The size in bytes above which a command counts as large.
pub(crate) const LARGE_BYTES: usize = 64 << 10;
/// The largest window. A link of 100 Mbit/s replicates this in about a second, for which other commands may have to wait.
const MAX_BYTES: usize = 4 << 20;

/// The window of one node.
#[derive(Debug)]
pub(crate) struct LargeWindow {
    limit: usize,
    bytes: AtomicUsize,
    finished: AtomicU64,
    /// Notified when a command leaves.
    pub(crate) freed: Notify,
}

/// A command's place in the window.
#[derive(Debug)]
pub(crate) struct LargePermit {
    window: Arc<LargeWindow>,
    bytes: usize,
}

impl LargeWindow {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        let (bytes, finished, freed) = Default::default();
        Arc::new(Self { limit: limit.clamp(1, MAX_BYTES), bytes, finished, freed })
    }

    pub(crate) fn has_room(&self) -> bool {
        self.bytes.load(Ordering::SeqCst) < self.limit
    }

    /// Returns the number of commands that have left.
    pub(crate) fn finished(&self) -> u64 {
        self.finished.load(Ordering::Relaxed)
    }

    /// Admits a command unless the window is full. The one that crosses the limit is still admitted.
    pub(crate) fn try_enter(self: &Arc<Self>, bytes: usize) -> Option<LargePermit> {
        let add = |used| (used < self.limit).then_some(used + bytes);
        self.bytes.fetch_update(Ordering::SeqCst, Ordering::SeqCst, add).ok()?;
        Some(LargePermit { window: Arc::clone(self), bytes })
    }
}

impl Drop for LargePermit {
    fn drop(&mut self) {
        self.window.bytes.fetch_sub(self.bytes, Ordering::SeqCst);
        self.window.finished.fetch_add(1, Ordering::Relaxed);
        self.window.freed.notify_waiters();
    }
}
