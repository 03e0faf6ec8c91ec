//! The readable parts of one node's log and snapshots of a group.

use std::collections::BTreeSet;

use zwerm_store::keyspace::{
    ChunkKey, KeySpace, LogKey, RaftCommitted, RaftLog, RaftPurged, RaftSnapshot, RaftSnapshotChunk,
};
use zwerm_store::{Engine, StoreError};

use crate::consensus::{Entry, LogId};
use crate::{proto, record};

/// A snapshot of which at least one chunk exists.
#[derive(Debug, Clone, Copy)]
pub(super) struct StoredSnapshot {
    number: u64,
    /// The index of the first entry that the snapshot may not include.
    pub(super) next_index: u64,
}

/// One node's copy of a group. Each `end` is the index after the last entry that it describes.
pub(super) struct LogCopy<'a> {
    store: &'a dyn Engine,
    group: u32,
    /// The position of the store among those that were given.
    pub(super) position: usize,
    /// The ID of each readable entry, and the first index of the record that contains it.
    entries: Vec<(LogId, u64)>,
    /// The entries of the record that was read last.
    cached: Vec<Entry>,
    pub(super) snapshots: Vec<StoredSnapshot>,
    /// The greatest ID of an entry or a snapshot.
    pub(super) last: Option<LogId>,
    pub(super) end: u64,
    pub(super) committed_end: u64,
    pub(super) damaged_end: u64,
}

impl std::fmt::Debug for LogCopy<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogCopy")
            .field("position", &self.position)
            .field("last", &self.last)
            .finish_non_exhaustive()
    }
}

impl<'a> LogCopy<'a> {
    pub(super) fn read(store: &'a dyn Engine, position: usize, group: u32) -> Result<Self, StoreError> {
        let committed = proto::parse_log_id(readable(store, &RaftCommitted::key(group)));
        let purged = proto::parse_log_id(readable(store, &RaftPurged::key(group)));
        let current: Option<proto::SnapshotRecord> = readable(store, &RaftSnapshot::key(group));
        let current = current.and_then(|record| Some((record.number, LogId::from(record.meta?.last?))));
        let snapshot_id = current.map(|(_, id)| id);
        let (entries, damaged_end) = read_entry_ids(store, group)?;
        let last = entries.last().map(|(id, _)| *id).max(snapshot_id).max(purged);
        let committed_end = end_of(committed.max(purged).max(snapshot_id));
        // A log is purged only up to its snapshot, so the rest of the log follows any current snapshot without a gap.
        let snapshot = |number| match current {
            Some((current, id)) if current == number => {
                Some(StoredSnapshot { number, next_index: id.index + 1 })
            }
            Some((current, _)) if current > number => None,
            _ => Some(StoredSnapshot { number, next_index: end_of(purged) }),
        };
        let snapshots = snapshot_numbers(store, group)?.into_iter().rev().filter_map(snapshot).collect();
        let end = end_of(last).max(committed_end).max(damaged_end);
        let cached = Vec::new();
        Ok(Self { store, group, position, entries, cached, snapshots, last, end, committed_end, damaged_end })
    }

    /// Returns the ID of the first readable entry at or after `index`.
    pub(super) fn first_id_from(&self, index: u64) -> Option<LogId> {
        self.first_from(index).map(|(id, _)| id)
    }

    pub(super) fn id_at(&self, index: u64) -> Option<LogId> {
        self.first_id_from(index).filter(|id| id.index == index)
    }

    pub(super) fn entry(&mut self, index: u64) -> Option<Entry> {
        let (id, first_index) = self.first_from(index).filter(|(id, _)| id.index == index)?;
        if !self.cached.iter().any(|entry| entry.log_id == id) {
            self.cached = read_record(self.store, self.group, first_index)?;
        }
        self.cached.iter().find(|entry| entry.log_id == id).cloned()
    }

    pub(super) fn load_snapshot(&self, snapshot: StoredSnapshot) -> Result<Vec<u8>, StoreError> {
        let key =
            |chunk| RaftSnapshotChunk::key(ChunkKey { group: self.group, snapshot: snapshot.number, chunk });
        let mut bytes = Vec::new();
        for key in self.store.keys(&key(0), &key(u32::MAX), usize::MAX)? {
            bytes.extend_from_slice(&self.store.get(&key)?.unwrap_or_default());
        }
        Ok(bytes)
    }

    fn first_from(&self, index: u64) -> Option<(LogId, u64)> {
        self.entries.get(self.entries.partition_point(|(id, _)| id.index < index)).copied()
    }
}

fn end_of(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| id.index + 1)
}

/// Returns a record unless it is missing or damaged.
fn readable<M: prost::Message + Default>(store: &dyn Engine, key: &[u8]) -> Option<M> {
    record::decode(store.get(key).ok()??).ok()
}

fn snapshot_numbers(store: &dyn Engine, group: u32) -> Result<BTreeSet<u64>, StoreError> {
    let key = |snapshot| RaftSnapshotChunk::key(ChunkKey { group, snapshot, chunk: 0 });
    let keys = store.keys(&key(0), &key(u64::MAX), usize::MAX)?;
    Ok(keys.iter().filter_map(|key| Some(RaftSnapshotChunk::parse(key)?.snapshot)).collect())
}

/// Returns the readable entries as [`LogCopy`] keeps them, and the index after the start of the last damaged record.
fn read_entry_ids(store: &dyn Engine, group: u32) -> Result<(Vec<(LogId, u64)>, u64), StoreError> {
    let key = |first_index| RaftLog::key(LogKey { group, first_index, chunk: 0 });
    let keys = store.keys(&key(0), &key(u64::MAX), usize::MAX)?;
    let records: BTreeSet<u64> =
        keys.iter().filter_map(|key| Some(RaftLog::parse(key)?.first_index)).collect();
    let mut ids = Vec::<(LogId, u64)>::new();
    let mut damaged_end = 0;
    for first_index in records {
        let Some(entries) = read_record(store, group, first_index) else {
            damaged_end = first_index + 1;
            continue;
        };
        for id in entries.iter().map(|entry| entry.log_id) {
            // If a deletion was lost, entries that a later leader replaced reappear. They have older IDs.
            if ids.last().is_none_or(|(last, _)| id > *last) {
                ids.truncate(ids.partition_point(|(existing, _)| existing.index < id.index));
                ids.push((id, first_index));
            }
        }
    }
    Ok((ids, damaged_end))
}

fn read_record(store: &dyn Engine, group: u32, first_index: u64) -> Option<Vec<Entry>> {
    let key = |chunk| RaftLog::key(LogKey { group, first_index, chunk });
    let chunks = store.scan(&key(0), &key(u32::MAX), usize::MAX, false).ok()?;
    let chunks: Vec<&[u8]> = chunks.iter().map(|(_, value)| value.as_ref()).collect();
    let entries = record::unpack_entries(chunks.concat().into()).ok()?;
    (entries.first()?.log_id.index == first_index).then_some(entries)
}
