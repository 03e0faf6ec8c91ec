//! The in-memory index: the location of each key's value, and the live data in each segment. Start at [`Index::write`].

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use smallvec::SmallVec;

use super::disk::{SegmentFile, read_at};
#[cfg(test)]
use super::power_cuts::{Rule, is_broken};
use crate::StoreError;

/// A key, stored inline. Raft log keys have at most 17 bytes.
pub(super) type Key = SmallVec<u8, 24>;

/// The location and checksum of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ValueLocation {
    pub(super) segment: u32,
    pub(super) offset: u32,
    pub(super) len: u32,
    pub(super) checksum: u32,
}

impl ValueLocation {
    /// Returns `true` if the bytes at this location in the segment's file equal `value`.
    pub(super) fn contains(self, file: &dyn SegmentFile, value: &[u8]) -> bool {
        self.bytes(file).is_ok_and(|bytes| bytes == value)
    }

    /// Reads the bytes at this location without verifying them.
    fn bytes(self, file: &dyn SegmentFile) -> Result<Vec<u8>, StoreError> {
        let mut bytes = vec![0; self.len as usize];
        read_at(file, u64::from(self.offset), &mut bytes)?;
        Ok(bytes)
    }

    /// Returns `true` if `bytes` match the checksum.
    pub(super) fn matches_checksum(self, bytes: &[u8]) -> bool {
        #[cfg(test)]
        if is_broken(Rule::ValuesChecked) {
            return true;
        }
        crc32fast::hash(bytes) == self.checksum
    }

    /// Reads the value from the file of its segment.
    pub(super) fn read(self, file: &dyn SegmentFile) -> Result<Bytes, StoreError> {
        let bytes = self.bytes(file)?;
        if self.matches_checksum(&bytes) {
            return Ok(bytes.into());
        }
        Err(StoreError::Damaged(format!(
            "{} has a checksum mismatch in the {} bytes at offset {}",
            file.path(),
            self.len,
            self.offset
        )))
    }
}

/// The effect of a write on a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Entry {
    /// The key has a newly written value.
    New(ValueLocation),
    /// The key refers to a value that was already written for another key.
    Reference(ValueLocation),
    Deleted,
}

impl Entry {
    pub(super) fn location(self) -> Option<ValueLocation> {
        match self {
            Self::New(location) | Self::Reference(location) => Some(location),
            Self::Deleted => None,
        }
    }

    /// Converts a frame-relative offset to a segment offset, for a frame at `frame_start`.
    pub(super) fn relocate(self, frame_start: u64) -> Self {
        // Segments are small enough for offsets to fit in 32 bits.
        let frame_start = u32::try_from(frame_start).unwrap_or(u32::MAX);
        match self {
            Self::New(location) => {
                Self::New(ValueLocation { offset: frame_start.saturating_add(location.offset), ..location })
            }
            other => other,
        }
    }
}

/// All keys that have a value.
#[derive(Debug, Default)]
pub(super) struct Index {
    locations: BTreeMap<Key, ValueLocation>,
    /// The reference counts of values that several keys share, by segment and offset.
    ref_counts: BTreeMap<(u32, u32), u32>,
    /// The live data of each segment.
    live: BTreeMap<u32, Live>,
}

/// The amount of live data in a segment.
#[derive(Debug, Default)]
struct Live {
    /// The exact number of keys. The segment can be reclaimed when it reaches zero.
    keys: u64,
    /// The approximate bytes of keys and values, used only to decide when to compact.
    bytes: u64,
}

fn cost(key: &[u8], location: ValueLocation) -> u64 {
    key.len() as u64 + u64::from(location.len)
}

impl Index {
    pub(super) fn get(&self, key: &[u8]) -> Option<ValueLocation> {
        self.locations.get(key).copied()
    }

    pub(super) fn write(&mut self, key: &[u8], entry: Entry) {
        let before = match entry.location() {
            Some(location) => self.locations.insert(Key::from(key), location),
            None => self.locations.remove(key),
        };
        // Add the new reference first, because a key may be rewritten to a value that only it refers to.
        match entry {
            Entry::New(location) => self.add_reference(location.segment, cost(key, location)),
            Entry::Reference(location) => {
                *self.ref_counts.entry((location.segment, location.offset)).or_insert(1) += 1;
                self.add_reference(location.segment, key.len() as u64);
            }
            Entry::Deleted => {}
        }
        if let Some(before) = before {
            self.remove_reference(key, before);
        }
    }

    fn add_reference(&mut self, segment: u32, bytes: u64) {
        let live = self.live.entry(segment).or_default();
        live.keys += 1;
        live.bytes += bytes;
    }

    fn remove_reference(&mut self, key: &[u8], location: ValueLocation) {
        let at = (location.segment, location.offset);
        let cost = match self.ref_counts.get_mut(&at) {
            Some(keys) => {
                debug_assert!(*keys > 1, "only a value that several keys share has a reference count");
                *keys -= 1;
                if *keys == 1 {
                    self.ref_counts.remove(&at);
                }
                key.len() as u64
            }
            None => cost(key, location),
        };
        let live = self.live.get_mut(&location.segment);
        debug_assert!(live.is_some(), "the segment of every key is live");
        let Some(live) = live else { return };
        live.keys -= 1;
        live.bytes = live.bytes.saturating_sub(cost);
        if live.keys == 0 {
            self.live.remove(&location.segment);
        }
    }

    /// Returns up to `limit` entries with `from <= key < to`, in order or in reverse.
    pub(super) fn range(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Vec<(Key, ValueLocation)> {
        if from >= to {
            return Vec::new();
        }
        let range = self.locations.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)));
        let pair = |(key, location): (&Key, &ValueLocation)| (key.clone(), *location);
        if reverse {
            range.rev().take(limit).map(pair).collect()
        } else {
            range.take(limit).map(pair).collect()
        }
    }

    /// Returns `true` if a segment has no live data.
    pub(super) fn is_dead(&self, segment: u32) -> bool {
        !self.live.contains_key(&segment)
    }

    /// Returns the approximate live bytes of a segment.
    pub(super) fn live_in(&self, segment: u32) -> u64 {
        self.live.get(&segment).map_or(0, |live| live.bytes)
    }

    /// Returns the approximate live bytes of all segments.
    pub(super) fn live(&self) -> u64 {
        self.live.values().map(|live| live.bytes).sum()
    }

    /// The number of keys.
    pub(super) fn keys(&self) -> u64 {
        self.locations.len() as u64
    }

    /// Returns the sum of the key counts of all segments.
    pub(super) fn live_keys(&self) -> u64 {
        self.live.values().map(|live| live.keys).sum()
    }

    /// Returns the keys whose values are in a segment, by descending offset. Keys that share a value are adjacent, so
    /// they still share it after compaction.
    pub(super) fn keys_in(&self, segment: u32) -> Vec<Key> {
        let inside = self.locations.iter().filter(|(_, location)| location.segment == segment);
        let mut inside: Vec<_> = inside.collect();
        debug_assert_eq!(
            inside.len() as u64,
            self.live.get(&segment).map_or(0, |live| live.keys),
            "the key count of a segment is exact"
        );
        inside.sort_by_key(|(_, location)| Reverse(location.offset));
        inside.into_iter().map(|(key, _)| key.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_is_live_until_its_last_key_is_deleted() {
        let location = |offset, len| ValueLocation { segment: 1, offset, len, checksum: 0 };
        let mut index = Index::default();
        // An empty value has the same offset as the next value, which is referenced again after its first key is
        // deleted.
        for (key, entry) in [
            ("stays", Entry::New(location(0, 60))),
            ("empty", Entry::New(location(60, 0))),
            ("first", Entry::New(location(60, 600))),
            ("first", Entry::Deleted),
            ("again", Entry::Reference(location(60, 600))),
            ("empty", Entry::Deleted),
            ("again", Entry::Deleted),
        ] {
            index.write(key.as_bytes(), entry);
            assert!(!index.is_dead(1), "after {entry:?} of {key}");
        }
        index.write(b"stays", Entry::Deleted);
        assert!(index.is_dead(1));
    }
}
