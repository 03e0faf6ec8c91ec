//! The in-memory tail of one group's log.
//!
//! It holds every entry that is not yet in the engine, and, within a byte budget, those that the state machine or a
//! follower still needs. So the disk is read only for a node that lags.

use std::collections::VecDeque;
use std::ops::Range;

use openraft::EntryPayload;

use crate::consensus::{Entry, LogId};

/// The memory overhead of an entry in bytes, in addition to its command.
const ENTRY_OVERHEAD: usize = 96;

/// The most recent entries of a log, which are contiguous.
#[derive(Debug)]
pub(crate) struct Tail {
    entries: VecDeque<Entry>,
    bytes: usize,
    budget: usize,
    /// The index of the first entry, or of the next entry if the tail is empty.
    first: u64,
    /// Entries below this index are in the engine.
    written: u64,
    /// Incremented by each truncation, so that the completion of an earlier write is not attributed to the new entries.
    generation: u64,
}

impl Tail {
    /// Creates an empty tail for a log whose next entry has index `next`.
    pub(crate) fn new(next: u64, budget: usize) -> Self {
        Self { entries: VecDeque::new(), bytes: 0, budget, first: next, written: next, generation: 0 }
    }

    /// Returns the index of the first entry in memory. Earlier entries are read from the engine.
    pub(crate) fn first(&self) -> u64 {
        self.first
    }

    /// Returns the index after the last entry.
    pub(crate) fn next(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    /// Returns the current truncation generation, for [`Self::written`].
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// Appends an entry. If the tail is empty, it restarts at the entry's index.
    pub(crate) fn push(&mut self, entry: Entry) {
        if self.entries.is_empty() {
            self.first = entry.log_id.index;
            self.written = self.written.min(self.first);
        }
        debug_assert_eq!(entry.log_id.index, self.next(), "the entries of a log are consecutive");
        self.bytes += cost(&entry);
        self.entries.push_back(entry);
    }

    /// Records that the engine has all entries below `index`, unless the log was truncated since `generation`.
    pub(crate) fn written(&mut self, generation: u64, index: u64) {
        debug_assert!(generation <= self.generation, "the truncation generation never decreases");
        if generation == self.generation {
            debug_assert!(index <= self.next(), "only appended entries are written");
            self.written = self.written.max(index);
        }
        self.evict();
    }

    /// Returns the entries of `range` that are in memory, up to about `max_bytes` but at least one.
    pub(crate) fn read(&self, range: Range<u64>, max_bytes: usize) -> Vec<Entry> {
        let skip = usize::try_from(range.start.saturating_sub(self.first)).unwrap_or(usize::MAX);
        let count = range.end.saturating_sub(range.start.max(self.first));
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            let fits = bytes == 0 || bytes < max_bytes;
            bytes += cost(entry);
            fits
        };
        self.entries.iter().skip(skip).take(count).take_while(fits).cloned().collect()
    }

    /// Returns the ID of the last entry, if it is in memory.
    pub(crate) fn last_id(&self) -> Option<LogId> {
        self.entries.back().map(|entry| entry.log_id)
    }

    /// Drops the entries from index `next` on.
    pub(crate) fn truncate(&mut self, next: u64) {
        while self.next() > next && self.pop_back() {}
        self.first = self.first.min(next);
        self.written = self.written.min(next);
        self.generation += 1;
    }

    /// Drops the entries below `first`.
    pub(crate) fn purge(&mut self, first: u64) {
        while self.first < first && self.pop_front() {}
        self.first = self.first.max(first);
        self.written = self.written.max(first);
    }

    /// Drops the entries up to `index` that the engine has, because no reader is likely to need them again.
    pub(crate) fn release(&mut self, index: u64) {
        while self.first <= index && self.first < self.written && self.pop_front() {}
    }

    fn evict(&mut self) {
        while self.bytes > self.budget && self.first < self.written && self.pop_front() {}
    }

    fn pop_front(&mut self) -> bool {
        let Some(entry) = self.entries.pop_front() else { return false };
        debug_assert_eq!(entry.log_id.index, self.first, "the tail begins at its first index");
        self.bytes -= cost(&entry);
        self.first += 1;
        debug_assert_eq!(self.entries.is_empty(), self.bytes == 0, "only an empty tail has no bytes");
        true
    }

    fn pop_back(&mut self) -> bool {
        let Some(entry) = self.entries.pop_back() else { return false };
        self.bytes -= cost(&entry);
        debug_assert_eq!(self.entries.is_empty(), self.bytes == 0, "only an empty tail has no bytes");
        true
    }
}

fn cost(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(command) => command.0.len() + ENTRY_OVERHEAD,
        EntryPayload::Blank | EntryPayload::Membership(_) => ENTRY_OVERHEAD,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::consensus::{Command, LeaderId};

    fn entry(index: u64) -> Entry {
        let payload = EntryPayload::Normal(Command(Bytes::from_static(&[0; 4])));
        Entry { log_id: LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index }, payload }
    }

    fn tail(range: Range<u64>, budget_entries: usize) -> Tail {
        let mut tail = Tail::new(range.start, budget_entries * (ENTRY_OVERHEAD + 4));
        range.for_each(|index| tail.push(entry(index)));
        tail
    }

    fn indexes(tail: &Tail, range: Range<u64>) -> Vec<u64> {
        tail.read(range, usize::MAX).iter().map(|entry| entry.log_id.index).collect()
    }

    #[test]
    fn entries_stay_until_the_engine_holds_them_and_then_as_long_as_the_budget_allows() {
        let mut tail = tail(5..15, 3);
        assert_eq!(tail.first(), 5);
        tail.written(0, 10);
        assert_eq!(tail.first(), 10, "unwritten entries stay although the budget is exceeded");
        tail.written(0, 15);
        assert_eq!((tail.first(), tail.next()), (12, 15));
        assert_eq!(indexes(&tail, 0..100), [12, 13, 14]);
        assert_eq!(indexes(&tail, 13..14), [13]);
        assert!(indexes(&tail, 15..20).is_empty());
    }

    #[test]
    fn released_entries_are_dropped_only_if_the_engine_holds_them() {
        let mut tail = tail(5..15, 100);
        tail.written(0, 10);
        tail.release(6);
        assert_eq!(tail.first(), 7);
        tail.release(12);
        assert_eq!(indexes(&tail, 0..100), [10, 11, 12, 13, 14]);
        tail.written(0, 15);
        tail.release(14);
        assert_eq!((tail.first(), tail.next(), tail.bytes), (15, 15, 0));
    }

    #[test]
    fn a_read_is_limited_in_bytes_but_gives_at_least_one_entry() {
        let tail = tail(0..10, 100);
        assert_eq!(tail.read(2..9, 1).len(), 1);
        assert_eq!(tail.read(2..9, 2 * (ENTRY_OVERHEAD + 4)).len(), 2);
    }

    #[test]
    fn write_completion_from_before_a_truncation_is_ignored() {
        let mut tail = tail(0..10, 0);
        let before = tail.generation();
        tail.truncate(5);
        (5..8).for_each(|index| tail.push(entry(index)));
        tail.written(before, 10);
        assert_eq!(tail.first(), 0);
        tail.written(tail.generation(), 8);
        assert_eq!(tail.first(), 8);
    }

    #[test]
    fn truncation_below_the_tail_restarts_it_at_that_index() {
        let mut tail = tail(0..10, 0);
        tail.written(0, 10);
        tail.truncate(4);
        assert_eq!((tail.first(), tail.next()), (4, 4));
        tail.push(entry(4));
        assert_eq!(tail.last_id().map(|id| id.index), Some(4));
    }

    #[test]
    fn purge_beyond_the_end_restarts_the_tail_after_it() {
        let mut tail = tail(0..10, 100);
        tail.purge(3);
        assert_eq!((tail.first(), tail.next()), (3, 10));
        tail.purge(20);
        assert_eq!((tail.first(), tail.next(), tail.last_id()), (20, 20, None));
    }
}
