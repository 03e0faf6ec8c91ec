//! Tracks the messages that removed subscriptions have left in the queue of a persistent session.
//!
//! If a client unsubscribes and subscribes again, a topic can switch from the queue to the mailbox. In between, the client can
//! also miss the value that its shard has marked. What the first SUBSCRIBE after an UNSUBSCRIBE finds in the queue is therefore
//! older than the new subscriptions' messages in the mailbox, although nothing in them says so.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The positions that may be left over. Each SUBSCRIBE takes a clone when it is received.
#[derive(Debug, Clone, Default)]
pub(crate) struct LeftOver {
    /// The number of UNSUBSCRIBEs so far.
    unsubscribes: u64,
    /// `None` until the first one.
    end: Option<Arc<End>>,
}

#[derive(Debug, Default)]
struct End {
    position: AtomicU64,
    /// The number of UNSUBSCRIBEs that `position` covers.
    unsubscribes: AtomicU64,
}

impl LeftOver {
    pub(super) fn note_unsubscribe(&mut self) {
        self.unsubscribes += 1;
        self.end.get_or_insert_default();
    }

    /// Records where the queue ended when a SUBSCRIBE was committed.
    pub(crate) fn note_subscribe(&self, queue_end: u64) {
        if let Some(end) = &self.end
            && end.unsubscribes.load(Ordering::Acquire) < self.unsubscribes
        {
            end.position.fetch_max(queue_end, Ordering::AcqRel);
            end.unsubscribes.fetch_max(self.unsubscribes, Ordering::AcqRel);
        }
    }

    /// Returns whether the message at this position may be left over.
    pub(super) fn contains(&self, position: u64) -> bool {
        self.end.as_ref().is_some_and(|end| position <= end.position.load(Ordering::Acquire))
    }
}
