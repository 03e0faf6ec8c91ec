//! The deduplication index of recently written values.
//!
//! The Raft log, a queue and other shards often store the same message within milliseconds, so a later write can refer
//! to the earlier bytes. Values are indexed by length and checksum, so the caller must compare the bytes. Start at
//! [`DedupIndex::find`].

use std::collections::{HashMap, VecDeque};

use super::index::ValueLocation;

/// The maximum number of values in the index.
const MAX_ENTRIES: usize = 4_096;

/// The locations of the most recent large values.
#[derive(Debug)]
pub(super) struct DedupIndex {
    /// The minimum size in bytes that is worth deduplicating.
    min_bytes: usize,
    locations: HashMap<(u32, u32), ValueLocation>,
    order: VecDeque<(u32, u32)>,
}

impl DedupIndex {
    /// Creates an index for values of at least `min_bytes` bytes.
    pub(super) fn new(min_bytes: usize) -> Self {
        Self { min_bytes, locations: HashMap::new(), order: VecDeque::new() }
    }

    /// Returns `true` if a value is large enough to deduplicate.
    pub(super) fn is_eligible(&self, value: &[u8]) -> bool {
        value.len() >= self.min_bytes
    }

    /// Returns the location of the most recent value with this length and checksum.
    pub(super) fn find(&self, len: usize, checksum: u32) -> Option<ValueLocation> {
        let len = u32::try_from(len).ok()?;
        self.locations.get(&(len, checksum)).copied()
    }

    /// Records a newly written value.
    pub(super) fn record(&mut self, location: ValueLocation) {
        let fingerprint = (location.len, location.checksum);
        if (location.len as usize) < self.min_bytes || self.locations.insert(fingerprint, location).is_some()
        {
            return;
        }
        self.order.push_back(fingerprint);
        if self.order.len() > MAX_ENTRIES
            && let Some(oldest) = self.order.pop_front()
        {
            self.locations.remove(&oldest);
        }
        debug_assert_eq!(self.locations.len(), self.order.len(), "every value is in the eviction order");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_large_values_are_indexed() {
        let mut twins = DedupIndex::new(100);
        let location = |len, checksum| ValueLocation { segment: 1, offset: 0, len, checksum };
        twins.record(location(99, 1));
        twins.record(location(100, 1));
        assert_eq!((twins.find(99, 1), twins.find(100, 1)), (None, Some(location(100, 1))));
        let newer = ValueLocation { segment: 2, ..location(100, 1) };
        twins.record(newer);
        assert_eq!(twins.find(100, 1), Some(newer));
        (2..=MAX_ENTRIES as u32 + 1).for_each(|checksum| twins.record(location(100, checksum)));
        assert_eq!((twins.find(100, 1), twins.locations.len()), (None, MAX_ENTRIES));
    }
}
