//! Recounts the totals that a shard maintains incrementally. It visits the whole state, so it runs only when a snapshot
//! is written, and only with debug assertions. Start at [`Shard::assert_counts`].

use crate::Shard;
use crate::memory::{self, MemoryTally};
use crate::session::QueueUsage;

/// A summary of message references that needs no allocation and does not depend on their order.
#[derive(Debug, Default, PartialEq, Eq)]
struct References {
    count: u64,
    /// The wrapping sum of the referenced numbers, which reveals a reference that is counted for the wrong message.
    sum: u64,
}

impl References {
    fn add(&mut self, number: u64, count: u32) {
        self.count += u64::from(count);
        self.sum = self.sum.wrapping_add(number.wrapping_mul(u64::from(count)));
    }
}

impl Shard {
    /// Asserts that the queue sizes and the reference counts match the state that they are derived from.
    pub(crate) fn assert_counts(&self) {
        let mut held = References::default();
        for session in self.sessions.values().chain(self.ended.values()) {
            let mut usage = QueueUsage::default();
            for pending in session.queue.pending_messages() {
                usage.add(QueueUsage::single(pending.bytes));
                held.add(pending.message, 1);
            }
            debug_assert_eq!(
                session.queue.usage(),
                usage,
                "the size of a queue is that of its pending messages"
            );
            session.received.values().for_each(|received| held.add(received.message, 1));
        }
        self.outbox.iter().for_each(|(_, entry)| held.add(entry.message, 1));
        self.delayed.records().for_each(|delayed| held.add(delayed.number, 1));
        let retained = (&self.retained).into_iter().filter_map(|(_, entry)| entry.out_of_line);
        retained.for_each(|number| held.add(number.get(), 1));

        let mut counted = References::default();
        self.messages.iter().for_each(|(number, count)| counted.add(number, count));
        debug_assert_eq!(counted, held, "a message has one reference for each place that holds it");

        let mut queued = QueueUsage::default();
        self.sessions.values().for_each(|session| queued.add(session.queue.usage()));
        debug_assert_eq!(self.queued, queued, "the total of a shard is the sum of its live queues");

        let filters = self.sessions.values().flat_map(|session| session.subscriptions.keys());
        let tally = MemoryTally {
            retained_bytes: (&self.retained)
                .into_iter()
                .map(|(topic, entry)| memory::of_retained(topic, entry))
                .sum(),
            client_bytes: self.clients.iter().map(|(client, entry)| memory::of_client(client, entry)).sum(),
            subscription_bytes: filters.map(memory::of_subscription).sum(),
            received: self
                .sessions
                .values()
                .chain(self.ended.values())
                .map(|session| session.received.len())
                .sum(),
        };
        debug_assert_eq!(self.tally, tally, "the memory of a shard is the sum of what it holds");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SnapshotError;
    use crate::outbox::{OutboxEntry, Target};
    use crate::records::shard_record::Record;
    use crate::records::{Claim, DelayedRecord, Message};

    /// Creates a shard with a persistent session, and with message 1 both delayed and in the outbox.
    fn shard() -> Shard {
        let mut shard = Shard::new();
        let claim = Claim { client_id: "c".into(), incarnation: 1, expiry_s: 9, ..Claim::default() };
        shard.claim(&claim, 1).unwrap();
        let number = shard.messages.store_referenced(&Message::default());
        shard.outbox.push(OutboxEntry::new(number, Target::All, 1));
        shard.messages.add_reference(number);
        shard.delayed.restore(DelayedRecord { number, due_ms: 5, bytes: 1 }).unwrap();
        shard
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "one reference for each place that holds it")]
    fn snapshot_detects_a_leaked_reference() {
        let mut shard = shard();
        shard.messages.add_reference(1);
        let _ = shard.encode_snapshot();
    }

    #[test]
    fn duplicate_record_that_would_break_a_count_is_damage() {
        let mut records = shard().snapshot_records().unwrap();
        records
            .retain(|record| matches!(record, Record::Session(_) | Record::Outbox(_) | Record::Delayed(_)));
        assert_eq!(records.len(), 3);
        for record in records {
            assert!(matches!(shard().restore_record(record), Err(SnapshotError::Damaged(_))));
        }
    }
}
