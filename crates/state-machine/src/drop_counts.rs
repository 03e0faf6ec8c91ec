//! Counts the messages that the queues of connectors lose to their limits and to operators (P16).
//!
//! The counts are kept apart from the sessions, because very few have one. Start at [`Shard::dropped_messages`].

use imbl::OrdMap;

use crate::Shard;
use crate::outcome::{APPLIED, Outcome};
use crate::records::{CountDrops, Refusal};

/// The drops of one queue.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DropCount {
    pub(crate) messages: u64,
    /// The number of messages that operators have skipped.
    pub(crate) removed: u64,
    /// The position of the last of them. The owner may still acknowledge it, but it was not dropped.
    pub(crate) last_removed: u64,
}

/// The counts by session number. A session without an entry is not counted.
#[derive(Debug, Clone, Default)]
pub(crate) struct DropCounts(OrdMap<u64, DropCount>);

impl DropCounts {
    pub(crate) fn get(&self, session: u64) -> Option<DropCount> {
        self.0.get(&session).copied()
    }

    pub(crate) fn start(&mut self, session: u64, count: DropCount) {
        self.0.entry(session).or_insert(count);
    }

    pub(crate) fn end(&mut self, session: u64) {
        self.0.remove(&session);
    }

    pub(crate) fn add(&mut self, session: u64, messages: u64) {
        if let Some(count) = self.0.get_mut(&session) {
            count.messages += messages;
        }
    }

    pub(crate) fn record_removal(&mut self, session: u64, position: u64) {
        if let Some(count) = self.0.get_mut(&session) {
            count.removed += 1;
            count.last_removed = position;
        }
    }

    /// Takes back the drop of a message that the session's owner had read before, and has finished after all.
    pub(crate) fn revoke(&mut self, session: u64, position: u64) {
        if let Some(count) = self.0.get_mut(&session).filter(|count| count.last_removed != position) {
            count.messages = count.messages.saturating_sub(1);
        }
    }
}

impl Shard {
    /// Returns how many messages a client's queue has lost because it or the disk was full, if they are counted.
    #[must_use]
    pub fn dropped_messages(&self, client_id: &str) -> Option<u64> {
        self.drop_counts.get(self.session(client_id)?.number()).map(|count| count.messages)
    }

    /// Returns how many messages were removed from a client's queue on request, if its drops are counted.
    #[must_use]
    pub fn removed_messages(&self, client_id: &str) -> Option<u64> {
        self.drop_counts.get(self.session(client_id)?.number()).map(|count| count.removed)
    }

    pub(crate) fn count_drops(&mut self, count: &CountDrops) -> Outcome {
        let session = self.session(&count.client_id).ok_or(Refusal::NoSession)?.number();
        self.drop_counts.start(session, DropCount::default());
        APPLIED
    }
}
