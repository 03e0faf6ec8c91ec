//! What the mailbox of a persistent session tells `durable/merge.rs`, which orders it against the session's queue.
//!
//! Start at [`Waiting`].

use std::sync::atomic::Ordering;

use zwerm_wire::TopicName;

use super::{Backlog as _, Delivery, Mailbox, Queue, Queued};
use crate::delivery::Scope;
use crate::message::Message;

/// The number of messages that are compared with one from the queue, besides those of a replay. It bounds the time for which publishers wait for the lock.
const MAX_COMPARED: usize = 1_024;

/// The bits of `Mailbox::paths`.
const USES_QUEUE: u8 = 1;
const USES_ONLY_MAILBOX: u8 = 2;
const MIXED_PATHS: u8 = USES_QUEUE | USES_ONLY_MAILBOX;
const HAS_UNSUBSCRIBED: u8 = 4;
/// The bits from this one on count the [`SwitchGuard`]s.
const ONE_SWITCH: u8 = 8;

/// Makes the queue wait until it is dropped, because older messages for the mailbox may still be in a lane.
#[derive(Debug)]
pub(crate) struct SwitchGuard<'a>(&'a Mailbox);

impl Drop for SwitchGuard<'_> {
    fn drop(&mut self) {
        self.0.paths.fetch_sub(ONE_SWITCH, Ordering::AcqRel);
        self.0.notifier().notify();
    }
}

/// The messages in a mailbox while its connection takes some.
#[derive(Debug)]
pub(crate) struct Waiting<'a> {
    pub(super) mailbox: &'a Mailbox,
    pub(super) queue: &'a Queue,
    /// How many the connection can take.
    pub(super) offered: usize,
}

impl Waiting<'_> {
    /// Returns how many the connection can take, which is also how many are due if none has to wait.
    #[inline(always)]
    pub(crate) fn all(waiting: &Waiting<'_>) -> usize {
        waiting.offered
    }

    /// Returns those that the connection can take, in order.
    pub(crate) fn offered(&self) -> impl Iterator<Item = &Message> {
        self.queue.items.iter().take(self.offered).map(|queued| &*queued.delivery.message)
    }

    /// Returns how many there are in all.
    pub(crate) fn len(&self) -> usize {
        self.queue.items.len()
    }

    /// Returns whether waiting any longer risks dropping some.
    pub(crate) fn is_half_full(&self) -> bool {
        self.mailbox.is_half_full(self.queue)
    }
}

impl Queue {
    /// Returns the number of messages, including those that are held behind a replay.
    pub(super) fn len_with_held(&self) -> usize {
        self.items.len() + self.replays.as_ref().map_or(0, |replays| replays.size().messages)
    }
}

impl Mailbox {
    fn is_half_full(&self, queue: &Queue) -> bool {
        self.exceeds_limits(queue.size().doubled()) || self.is_memory_low()
    }

    /// Returns whether the connection must be woken, because the messages that it has left here pile up.
    #[inline(always)]
    pub(super) fn must_resume(&self, queue: &Queue) -> bool {
        queue.is_paused && self.is_half_full(queue)
    }

    /// Records what a persistent session's subscription has queued, before it takes effect.
    pub(crate) fn note_path(&self, queued: Scope) {
        let bit = if queued == Scope::Nothing { USES_ONLY_MAILBOX } else { USES_QUEUE };
        self.paths.fetch_or(bit, Ordering::AcqRel);
    }

    /// Returns whether any subscription of this connection has had messages queued.
    pub(crate) fn uses_queue(&self) -> bool {
        self.paths.load(Ordering::Acquire) & USES_QUEUE != 0
    }

    /// Returns whether the connection has had subscriptions of both kinds, so that messages may switch to the queue.
    pub(crate) fn has_mixed_paths(&self) -> bool {
        self.paths.load(Ordering::Acquire) & MIXED_PATHS == MIXED_PATHS
    }

    /// Records that subscriptions are switching to the queue.
    pub(crate) fn begin_switch(&self) -> SwitchGuard<'_> {
        self.paths.fetch_add(ONE_SWITCH, Ordering::AcqRel);
        SwitchGuard(self)
    }

    pub(crate) fn is_switching(&self) -> bool {
        self.paths.load(Ordering::Acquire) >= ONE_SWITCH
    }

    /// Records that the client or an administrator removes subscriptions, whose messages may stay in the queue.
    pub(crate) fn note_unsubscribe(&self) {
        self.paths.fetch_or(HAS_UNSUBSCRIBED, Ordering::AcqRel);
    }

    /// Returns the number of waiting messages, if that has happened since the last call.
    pub(crate) fn take_unsubscribed(&self) -> Option<usize> {
        let paths = self.paths.fetch_and(!HAS_UNSUBSCRIBED, Ordering::AcqRel);
        (paths & HAS_UNSUBSCRIBED != 0).then(|| self.queue.lock().len_with_held())
    }

    /// Returns the number of messages up to the last one that `is_older` selects, or 0 if it selects none near the front. It is
    /// given the messages in order, with their indexes.
    pub(crate) fn count_through(&self, mut is_older: impl FnMut(usize, &Message) -> bool) -> usize {
        let queue = self.queue.lock();
        let held = queue.replays.iter().flat_map(|replays| replays.deliveries());
        let replayed = queue.replays.as_ref().map_or(0, |replays| replays.unsent);
        let all = queue.deliveries().chain(held).take(replayed + MAX_COMPARED);
        let older = all.enumerate().filter(|(index, delivery)| is_older(*index, &delivery.message));
        older.last().map_or(0, |(index, _)| index + 1)
    }

    /// Moves the first `count` messages of a topic to the front, also from behind a replay. Returns how many there were.
    ///
    /// It does nothing and returns `None` if there are too many messages to compare, because the rest would never come near the front.
    #[cold]
    pub(crate) fn bring_forward(&self, topic: &TopicName, count: usize) -> Option<usize> {
        let queue = &mut *self.queue.lock();
        if queue.len_with_held() > MAX_COMPARED {
            return None;
        }
        let mut moved = Vec::new();
        let mut index = 0;
        while moved.len() < count
            && let Some(queued) = queue.items.get(index)
        {
            if queued.delivery.message.topic() == topic {
                moved.extend(queue.items.remove(index));
            } else {
                index += 1;
            }
        }
        if let Some(replays) = &mut queue.replays {
            for delivery in replays.release_topic(topic, count - moved.len()) {
                let size = delivery.message.size();
                queue.bytes += size;
                queue.allowed_by = 0;
                moved.push(Queued { delivery, size, ack_guard: None });
            }
            // This counts twice those that were part of the replay, which only holds live messages a little longer.
            replays.unsent += if replays.unsent > 0 { moved.len() } else { 0 };
        }
        let count = moved.len();
        moved.into_iter().rev().for_each(|queued| queue.items.push_front(queued));
        Some(count)
    }

    /// Records deliveries from the queue, so that no replay in this mailbox follows them with an older value (P5).
    pub(crate) fn note_queued(&self, deliveries: &[Delivery]) {
        let mut values = deliveries.iter().filter(|delivery| delivery.message.retain()).peekable();
        if values.peek().is_some()
            && let Some(replays) = &mut self.queue.lock().replays
        {
            values.for_each(|delivery| replays.note_queued(&delivery.message));
        }
    }
}
