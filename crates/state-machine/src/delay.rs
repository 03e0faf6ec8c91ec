//! Delayed messages, which are stored until they are due and then moved to the outbox.
//!
//! Messages with the same due time keep their order. Start at [`Delayed::delay`].

use imbl::OrdMap;

use crate::limits::{MAX_DELAYED, MAX_DUE};
use crate::message;
use crate::messages::Messages;
use crate::outbox::{Outbox, OutboxEntry, Target};
use crate::outbox_dedup::{self, Destination, OutboxDedup};
use crate::outcome::{APPLIED, Outcome};
use crate::records::shard_reply::Reply;
use crate::records::{CancelDelayed, Delay, DelayedRecord, Refusal, Trimmed};

/// Message sizes, keyed by due time and message number. Cloning is O(1).
#[derive(Debug, Clone, Default)]
pub(crate) struct Delayed(OrdMap<(u64, u64), u32>);

impl Delayed {
    pub(crate) fn next_ms(&self) -> Option<u64> {
        self.0.get_min().map(|((due_ms, _), _)| *due_ms)
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = DelayedRecord> {
        self.0.iter().map(|(&(due_ms, number), &bytes)| DelayedRecord { number, due_ms, bytes })
    }

    pub(crate) fn schedule(&self, from: (u64, u64)) -> impl Iterator<Item = (u64, u64)> {
        self.0.range(from..).map(|(key, _)| *key)
    }

    /// Deletes those of the messages that have not moved to the outbox.
    pub(crate) fn cancel(&mut self, cancel: &CancelDelayed, messages: &mut Messages) -> Reply {
        let mut cancelled = 0;
        for record in &cancel.messages {
            if self.0.remove(&(record.due_ms, record.number)).is_some() {
                messages.release(record.number);
                cancelled += 1;
            }
        }
        Reply::Trimmed(Trimmed { messages: cancelled })
    }

    /// Restores a message, or returns `None` if it is already present.
    pub(crate) fn restore(&mut self, record: DelayedRecord) -> Option<()> {
        self.0.insert((record.due_ms, record.number), record.bytes).is_none().then_some(())
    }

    /// Removes the first due message, and returns its number and size.
    fn take_due(&mut self, now_ms: u64) -> Option<(u64, u32)> {
        let (first, bytes) = self.0.get_min().filter(|((due_ms, _), _)| *due_ms <= now_ms)?;
        let first = *first;
        let bytes = *bytes;
        self.0.remove(&first);
        Some((first.1, bytes))
    }

    /// Stores a message until it is due.
    pub(crate) fn delay(
        &mut self,
        delay: &Delay,
        now_ms: u64,
        arrivals: &mut OutboxDedup,
        messages: &mut Messages,
    ) -> Outcome {
        let message = delay.message.as_ref().ok_or(Refusal::Invalid)?;
        message::validate_message(message)?;
        let origin = delay.origin.as_ref();
        outbox_dedup::check_origin(origin)?;
        if self.0.len() >= MAX_DELAYED {
            return Err(Refusal::Busy);
        }
        // A delayed message goes to no subscription yet, so it can share that deduplication key.
        if arrivals.is_new(origin, Destination::Plain) {
            let due_ms = now_ms.saturating_add(u64::from(delay.delay_s) * 1_000);
            let number = messages.store_referenced(message);
            self.0.insert((due_ms, number), message::size(message));
        }
        APPLIED
    }

    /// Moves a bounded number of due messages to the outbox, stopping when it is full.
    pub(crate) fn publish_delayed(&mut self, now_ms: u64, outbox: &mut Outbox) {
        for _ in 0..MAX_DUE {
            if outbox.is_full() {
                return;
            }
            let Some((message, bytes)) = self.take_due(now_ms) else { return };
            outbox.push(OutboxEntry::new(message, Target::All, bytes));
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}
