//! Reads the contents of a mailbox without changing it, for operators.

use super::{Backlog as _, Delivery, Mailbox};

/// The number of entries that one call examines, which bounds the time for which publishers wait for the lock.
const MAX_SCANNED: usize = 20_000;

impl Mailbox {
    /// Returns the number of queued messages, their size in bytes, and the number at which the mailbox is full.
    pub(crate) fn backlog(&self) -> (usize, usize, usize) {
        let queue = self.queue.lock();
        let held = queue.replays.as_ref().map(|replays| replays.size()).unwrap_or_default();
        (queue.items.len() + held.messages, queue.bytes + held.bytes, self.limits().messages)
    }

    /// Returns up to `max` deliveries after the first `skip`, optionally of one topic, with their positions counted
    /// from 1. The flag is true if there are further entries that were not examined.
    pub(crate) fn peek(
        &self,
        topic: Option<&str>,
        skip: usize,
        max: usize,
    ) -> (Vec<(usize, Delivery)>, bool) {
        let queue = self.queue.lock();
        let mut found = Vec::new();
        let mut position = skip.min(queue.items.len());
        for queued in queue.items.range(position..).take(MAX_SCANNED) {
            if found.len() == max {
                break;
            }
            position += 1;
            if topic.is_none_or(|topic| **queued.delivery.message.topic() == *topic) {
                found.push((position, queued.delivery.clone()));
            }
        }
        (found, position < queue.items.len())
    }
}
