//! Tracks the messages that removed subscriptions have left in the queue of a persistent session.
//!
//! A topic switches from the queue to the mailbox only if the client unsubscribes and subscribes again. In between, it can also
//! miss the value that its shard has marked. What is queued at such a SUBSCRIBE is therefore older than the new subscription's
//! messages in the mailbox, although nothing in them says so.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The last position that may be left over. It is shared with the SUBSCRIBEs that are in progress.
#[derive(Debug, Clone, Default)]
pub(crate) struct LeftOver(Option<Arc<AtomicU64>>);

impl LeftOver {
    /// Records an UNSUBSCRIBE. Until the first one, nothing can be left over.
    pub(super) fn note_unsubscribe(&mut self) {
        self.0.get_or_insert_default();
    }

    /// Records where the queue ended when a SUBSCRIBE was committed.
    pub(crate) fn note_subscribe(&self, queue_end: u64) {
        if let Some(end) = &self.0 {
            end.fetch_max(queue_end, Ordering::AcqRel);
        }
    }

    /// Returns whether the message at this position may be left over.
    pub(super) fn contains(&self, position: u64) -> bool {
        self.0.as_ref().is_some_and(|end| position <= end.load(Ordering::Acquire))
    }
}
