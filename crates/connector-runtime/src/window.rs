//! The messages that a worker has read from its queue and that are not finished yet.
//!
//! The window is bounded, so the backlog of a stalled connector stays on disk. Start at [`Window::push`].

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use tokio::time::Instant;
use zwerm_connector::{Message, MessageId};
use zwerm_wire::PacketId;

/// The number of messages at which the window is full.
const MAX_MESSAGES: usize = 4_096;
/// The size at which the window is full. The last read may exceed it.
const MAX_BYTES: usize = 6 << 20;

/// A message in the window.
#[derive(Debug)]
pub(crate) struct Unfinished {
    pub(crate) message: Arc<Message>,
    /// What acknowledges it to the queue. A QoS 0 message that was not queued has none.
    pub(crate) packet_id: Option<PacketId>,
    pub(crate) expires_at: Option<Instant>,
    /// The estimated memory that it takes.
    pub(crate) bytes: usize,
}

/// The unfinished messages, in the order of the queue.
#[derive(Debug, Default)]
pub(crate) struct Window {
    messages: BTreeMap<u64, Unfinished>,
    numbers: HashMap<MessageId, u64>,
    /// The number that the next message gets.
    next: u64,
    /// The current link has been given the messages with lower numbers.
    unsent: u64,
    /// The number of messages that were [set aside](Self::set_aside).
    aside: usize,
    bytes: usize,
}

impl Window {
    /// Returns how many more messages may be read.
    pub(crate) fn room(&self) -> usize {
        if self.bytes >= MAX_BYTES {
            0
        } else {
            MAX_MESSAGES.saturating_sub(self.messages.len() + self.aside)
        }
    }

    pub(crate) fn push(&mut self, unfinished: Unfinished) {
        self.bytes += unfinished.bytes;
        self.numbers.insert(unfinished.message.id, self.next);
        self.messages.insert(self.next, unfinished);
        self.next += 1;
        self.debug_assert_consistent();
    }

    /// Returns the oldest message that the current link has not been given, and counts it as given.
    pub(crate) fn next_unsent(&mut self) -> Option<&Unfinished> {
        let (number, unfinished) = self.messages.range(self.unsent..).next()?;
        self.unsent = number + 1;
        Some(unfinished)
    }

    /// Removes a message, or returns `None` if it is finished already.
    pub(crate) fn finish(&mut self, id: MessageId) -> Option<Unfinished> {
        let finished = self.messages.remove(&self.numbers.remove(&id)?)?;
        self.bytes -= finished.bytes;
        self.debug_assert_consistent();
        Some(finished)
    }

    /// Like [`finish`](Self::finish), but the message takes up room until it is [released](Self::release).
    pub(crate) fn set_aside(&mut self, id: MessageId) -> Option<Unfinished> {
        let unfinished = self.messages.remove(&self.numbers.remove(&id)?)?;
        self.aside += 1;
        self.debug_assert_consistent();
        Some(unfinished)
    }

    pub(crate) fn release(&mut self, unfinished: &Unfinished) {
        debug_assert!(self.aside > 0, "only a message that was set aside is released");
        self.aside -= 1;
        self.bytes -= unfinished.bytes;
        self.debug_assert_consistent();
    }

    fn debug_assert_consistent(&self) {
        let count = self.messages.len() + self.aside;
        debug_assert!(count <= MAX_MESSAGES, "no more is read than there is room for");
        debug_assert!(count > 0 || self.bytes == 0, "an empty window has no bytes");
        debug_assert_eq!(self.numbers.len(), self.messages.len(), "each message has its own ID");
    }

    /// Returns the number of messages that were set aside and not released yet.
    pub(crate) fn aside(&self) -> usize {
        self.aside
    }

    pub(crate) fn contains(&self, id: MessageId) -> bool {
        self.numbers.contains_key(&id)
    }

    pub(crate) fn topics(&self) -> impl Iterator<Item = &str> {
        self.messages.values().map(|unfinished| &*unfinished.message.topic)
    }

    /// Starts again from the oldest message, for a new link.
    pub(crate) fn rewind(&mut self) {
        self.unsent = 0;
    }

    /// Returns whether the current link has messages that it has not finished.
    pub(crate) fn has_in_flight(&self) -> bool {
        self.messages.first_key_value().is_some_and(|(number, _)| *number < self.unsent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trial::test_message;

    fn push(window: &mut Window, bytes: usize) -> MessageId {
        let message = test_message("t", "", 0).unwrap();
        let id = message.id;
        window.push(Unfinished { message, packet_id: None, expires_at: None, bytes });
        id
    }

    fn unsent(window: &mut Window) -> Vec<MessageId> {
        std::iter::from_fn(|| window.next_unsent().map(|next| next.message.id)).collect()
    }

    #[test]
    fn a_new_link_gets_the_unfinished_messages_in_order() {
        let mut window = Window::default();
        let ids = [1; 4].map(|bytes| push(&mut window, bytes));
        assert!(!window.has_in_flight());
        assert_eq!(unsent(&mut window), ids);
        assert!(
            window.finish(ids[2]).is_some()
                && window.finish(ids[0]).is_some()
                && window.finish(ids[0]).is_none()
        );
        assert!(window.has_in_flight() && unsent(&mut window).is_empty());
        let last = push(&mut window, 1);
        window.rewind();
        assert_eq!(unsent(&mut window), [ids[1], ids[3], last]);
    }

    #[test]
    fn the_window_is_bounded_by_count_and_by_size() {
        let mut window = Window::default();
        let large = push(&mut window, MAX_BYTES);
        assert_eq!(window.room(), 0);
        window.finish(large);
        for room in (1..=MAX_MESSAGES).rev() {
            assert_eq!(window.room(), room);
            push(&mut window, 1);
        }
        assert_eq!(window.room(), 0);
    }
}
