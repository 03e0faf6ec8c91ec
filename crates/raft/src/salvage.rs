//! Reconstructs the history of a Raft group from the stores of stopped nodes, any of which may be damaged.
//!
//! The copy with the greatest last log ID is authoritative, as it would be in an election: if any copy has a committed entry,
//! this one has it too. The other copies supply snapshots, and entries that are damaged in the authoritative copy.
//! [`History::bases`] lists the states that a replay can start from, and [`History::replay`] returns what follows one of them.

mod copy;

use std::cmp::Reverse;
use std::ops::RangeInclusive;

use bytes::Bytes;
use openraft::EntryPayload;
use zwerm_store::keyspace::{KeySpace, RaftSnapshotChunk, RaftVote, group_of};
use zwerm_store::{Engine, StoreError};

use self::copy::{LogCopy, StoredSnapshot};
use crate::GroupId;
use crate::consensus::LogId;

/// Returns the highest group that has a vote, a log or a snapshot in a store.
///
/// # Errors
/// Fails if the keys of the store cannot be listed.
pub fn highest_group(store: &dyn Engine) -> Result<Option<GroupId>, StoreError> {
    let keys = store.keys(&[RaftVote::PREFIX], &[RaftSnapshotChunk::PREFIX + 1], usize::MAX)?;
    Ok(keys.iter().filter_map(|key| group_of(key)).max().map(GroupId))
}

/// A state that a replay can start from.
///
/// If the record that describes a snapshot is lost, its index is unknown, and the replay begins with entries that the snapshot
/// may already include. The state machine must ignore commands that it has applied before.
#[derive(Debug, Clone, Copy)]
pub struct Base {
    /// The index of the first entry to replay.
    next_index: u64,
    /// The position of the copy and its snapshot, or `None` for the empty state.
    snapshot: Option<(usize, StoredSnapshot)>,
}

/// One step of a replay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// An entry for the state machine.
    Command {
        /// The index of the entry.
        index: u64,
        /// The encoded command.
        command: Bytes,
        /// Whether any copy knows that the entry is committed. Nodes record this lazily, so most other entries are too.
        is_committed: bool,
    },
    /// The indexes of entries that existed but that no copy can supply.
    Gap(RangeInclusive<u64>),
}

/// All copies of one group.
#[derive(Debug)]
pub struct History<'a> {
    /// The most advanced copy comes first.
    copies: Vec<LogCopy<'a>>,
}

impl<'a> History<'a> {
    /// Reads the logs of a group from all stores that have it.
    ///
    /// # Errors
    /// Fails if the keys of a store cannot be listed. Damaged values are not errors.
    pub fn read(stores: &[&'a dyn Engine], group: GroupId) -> Result<Self, StoreError> {
        let copies =
            stores.iter().enumerate().map(|(position, store)| LogCopy::read(*store, position, group.0));
        let mut copies = copies.collect::<Result<Vec<_>, _>>()?;
        copies.retain(|copy| copy.end > 0 || !copy.snapshots.is_empty());
        copies.sort_by_key(|copy| Reverse(copy.last));
        Ok(Self { copies })
    }

    /// Returns the position of the store with the most advanced copy, or `None` if no store has the group.
    #[must_use]
    pub fn source(&self) -> Option<usize> {
        self.copies.first().map(|copy| copy.position)
    }

    /// Returns the index of the last entry or snapshot of the most advanced copy.
    #[must_use]
    pub fn last_index(&self) -> Option<u64> {
        Some(self.copies.first()?.last?.index)
    }

    /// Returns the states that a replay can start from, the most recent first. The empty state is always among them.
    #[must_use]
    pub fn bases(&self) -> Vec<Base> {
        let mut bases = vec![Base { next_index: 0, snapshot: None }];
        for (position, copy) in self.copies.iter().enumerate() {
            let base = |snapshot: &StoredSnapshot| Base {
                next_index: snapshot.next_index,
                snapshot: Some((position, *snapshot)),
            };
            bases.extend(copy.snapshots.iter().map(base));
        }
        bases.sort_by_key(|base| Reverse((base.next_index, base.snapshot.is_some())));
        bases
    }

    /// Reads the snapshot of a base, or returns `None` for the empty state. The caller must verify that it is complete.
    ///
    /// # Errors
    /// Fails if a chunk of the snapshot is damaged.
    pub fn snapshot(&self, base: &Base) -> Result<Option<Vec<u8>>, StoreError> {
        let found =
            base.snapshot.and_then(|(position, snapshot)| Some((self.copies.get(position)?, snapshot)));
        found.map(|(copy, snapshot)| copy.load_snapshot(snapshot)).transpose()
    }

    /// Returns the commands that follow a base, including those that are not known to be committed, and the gaps among them.
    pub fn replay(&mut self, base: &Base) -> impl Iterator<Item = Step> {
        let committed_end = self.copies.iter().map(|copy| copy.committed_end).max().unwrap_or_default();
        let damaged_end = self.copies.iter().map(|copy| copy.damaged_end).max().unwrap_or_default();
        let end = self.copies.first().map_or(0, |copy| copy.end).max(committed_end).max(damaged_end);
        let mut next = base.next_index;
        std::iter::from_fn(move || {
            while next < end {
                let index = next;
                let Some(entry) = self.holder(index).and_then(|copy| self.copies[copy].entry(index)) else {
                    next = self.next_available(index + 1).map_or(end, |available| available.min(end));
                    return Some(Step::Gap(index..=next - 1));
                };
                next += 1;
                if let EntryPayload::Normal(command) = entry.payload {
                    return Some(Step::Command {
                        index,
                        command: command.0,
                        is_committed: index < committed_end,
                    });
                }
            }
            None
        })
    }

    /// Returns the position of a copy whose entry at `index` certainly belongs to the authoritative log.
    fn holder(&self, index: u64) -> Option<usize> {
        let best = self.copies.first()?;
        if best.id_at(index).is_some() {
            return Some(0);
        }
        // A leader never changes its own log, so its entry precedes every later entry of the same leader.
        let following = best.first_id_from(index).or(best.last).filter(|id| id.index >= index);
        let has_same_leader =
            |id: LogId| following.is_some_and(|following| following.leader_id == id.leader_id);
        let is_valid = |copy: &LogCopy<'_>| {
            copy.id_at(index).is_some_and(|id| index < copy.committed_end || has_same_leader(id))
        };
        self.copies.iter().position(is_valid)
    }

    fn next_available(&self, mut from: u64) -> Option<u64> {
        loop {
            let index = self.copies.iter().filter_map(|copy| Some(copy.first_id_from(from)?.index)).min()?;
            if self.holder(index).is_some() {
                return Some(index);
            }
            from = index + 1;
        }
    }
}

#[cfg(test)]
mod tests;
