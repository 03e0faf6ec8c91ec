//! [`MessageLog`]: on-disk storage for the messages that one shard's queues refer to.
//!
//! Messages are opaque bytes identified by number, and the caller tracks which numbers are still referenced. Start at
//! [`MessageLog::store`] and [`MessageReader::read`].
//!
//! The messages of one log entry share records, called *runs*, of about [`RUN_BYTES`]. With millions of small records,
//! an engine would spend its time on bookkeeping (see `examples/queue_cost.rs` for measurements).
//!
//! A run is created by exactly one log entry, from the contents of that entry alone, so every replica creates the same
//! runs. After that it only loses messages, and is deleted with the last one. So any version of a run, written by any
//! replica at any time, contains everything that the newest committed state refers to, and may replace any other
//! version. This makes it safe to copy runs between running replicas (as snapshot transfers in `zwerm-raft` do), and to
//! reapply the log after a crash.

pub(crate) mod run;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use self::run::Run;
use crate::chunking::{PartFinder, no_parts, part_finder_for};
use crate::keyspace::{KeySpace, MessageKey, ShardMessage};
use crate::{Batch, Engine, StoreError};

/// The maximum bytes of messages in a run of several messages. sled keeps 16 values in a page and limits a page to
/// 1/256 of its cache, so at this size a page still fits in a cache of 32 MiB.
const RUN_BYTES: usize = 8 << 10;

/// The messages of one shard. The shard's state machine owns it, and all other users have a [`MessageReader`].
///
/// No message is written before [`commit`](Self::commit).
pub struct MessageLog {
    engine: Arc<dyn Engine>,
    group: u32,
    parts: PartFinder,
    /// The runs stored since the last commit, by first number.
    stored: BTreeMap<u64, Run>,
    /// The numbers of deleted messages that may still be on disk.
    forgotten: Vec<u64>,
    /// The partly consumed run from the last time that space was freed, as it is on disk.
    partial: Option<Run>,
}

impl std::fmt::Debug for MessageLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MessageLog").field("group", &self.group).finish_non_exhaustive()
    }
}

impl MessageLog {
    /// Creates the message log of a shard's Raft group. It performs no I/O.
    pub fn new(group: u32, engine: Arc<dyn Engine>) -> Self {
        let stored = BTreeMap::new();
        let forgotten = Vec::new();
        Self { engine, group, parts: no_parts, stored, forgotten, partial: None }
    }

    /// Sets the function that finds the parts of a message that can be deduplicated.
    #[must_use]
    pub fn with_parts(self, parts: PartFinder) -> Self {
        Self { parts: part_finder_for(self.engine.as_ref(), parts), ..self }
    }

    /// Returns a reader for committed messages.
    pub fn reader(&self) -> MessageReader {
        MessageReader { engine: Arc::clone(&self.engine), group: self.group }
    }

    /// Adds all messages of *one* log entry, in ascending order of number. Numbers must increase from entry to entry.
    pub fn store(&mut self, messages: impl IntoIterator<Item = (u64, Bytes)>) {
        let mut open: Option<(usize, Run)> = None;
        for (number, message) in messages {
            let size = message.len();
            match &mut open {
                Some((bytes, run)) if *bytes + size <= RUN_BYTES => {
                    *bytes += size;
                    run.messages.push((number, message));
                }
                _ => {
                    let new = Run { first: number, messages: vec![(number, message)] };
                    self.seal(open.replace((size, new)));
                }
            }
        }
        self.seal(open);
    }

    fn seal(&mut self, open: Option<(usize, Run)>) {
        self.stored.extend(open.map(|(_, run)| (run.first, run)));
    }

    /// Marks a message as no longer referenced.
    pub fn forget(&mut self, number: u64) {
        // A message that is stored and deleted between two commits is never written.
        if !holds_number(&self.stored, number) {
            self.forgotten.push(number);
        }
    }

    /// Returns whether [`free`](Self::free) has anything to do.
    #[must_use]
    pub fn has_forgotten(&self) -> bool {
        !self.forgotten.is_empty()
    }

    /// Frees the space of deleted messages without writing new ones, which may be deleted soon. For the same reason,
    /// the last partly deleted run is not rewritten. `is_referenced` is the same as for [`commit`](Self::commit).
    ///
    /// # Errors
    /// The same as [`commit`](Self::commit).
    pub fn free(&mut self, is_referenced: impl Fn(u64) -> bool) -> Result<(), StoreError> {
        if self.forgotten.is_empty() {
            return Ok(());
        }
        let mut batch = self.deletions(&is_referenced)?;
        if let Some(run) =
            self.partial.take_if(|run| !run.messages.iter().any(|(number, _)| is_referenced(*number)))
        {
            batch.delete(Self::key_from(self.group, run.first));
        }
        if batch.is_empty() { Ok(()) } else { self.engine.commit(batch) }
    }

    /// Builds a batch that deletes or shrinks the runs that lost messages, except the last one, which is left in
    /// `partial`.
    fn deletions(&mut self, is_referenced: &impl Fn(u64) -> bool) -> Result<Batch, StoreError> {
        let engine = self.engine.as_ref();
        let mut batch = Batch::new();
        let mut forgotten = std::mem::take(&mut self.forgotten);
        forgotten.retain(|number| !is_referenced(*number));
        forgotten.sort_unstable();
        for stretch in forgotten.chunk_by(|one, next| one + 1 == *next) {
            let deleted = match *stretch {
                [first, .., last] => run::delete_within(engine, &mut batch, self.group, first..last + 1)?,
                _ => 0..0,
            };
            for &number in stretch.iter().filter(|number| !deleted.contains(number)) {
                let holds = |run: &Run| run.find(number).is_some();
                if self.partial.as_ref().is_some_and(holds) {
                    continue;
                }
                if let Some(run) = self.partial.take() {
                    shrink(&mut batch, self.group, self.parts, &run, is_referenced);
                }
                let found = if_readable(run::first_chunk(engine, self.group, number))?;
                let Some((first, value)) = found else { continue };
                if !run::has_more_chunks(&value) {
                    self.partial = Some(Run::parse(first, value)?).filter(holds);
                } else if first == number {
                    run::delete(engine, &mut batch, self.group, first, &value)?;
                }
            }
        }
        Ok(batch)
    }

    /// Writes all changes since the last commit in one batch, without syncing. `is_referenced` reports whether the current
    /// state refers to a number, and must return `true` for every message that is still needed.
    ///
    /// # Errors
    /// Fails on an I/O error. Nothing is written then, and the replica must stop.
    pub fn commit(&mut self, is_referenced: impl Fn(u64) -> bool) -> Result<(), StoreError> {
        let mut batch = self.deletions(&is_referenced)?;
        let engine = self.engine.as_ref();
        if let Some(run) = self.partial.take() {
            shrink(&mut batch, self.group, self.parts, &run, &is_referenced);
        }
        for run in std::mem::take(&mut self.stored).into_values() {
            let live = run.live(&is_referenced);
            if !live.messages.is_empty() {
                live.put(&mut batch, self.group, self.parts);
            } else if let Some(value) = if_readable(engine.get(&Self::key_from(self.group, run.first)))? {
                // The run was written before a restart, or copied from another replica.
                run::delete(engine, &mut batch, self.group, run.first, &value)?;
            }
        }
        if batch.is_empty() { Ok(()) } else { self.engine.commit(batch) }
    }

    /// Returns the key range of a group's records.
    pub fn keys(group: u32) -> Range<Vec<u8>> {
        ShardMessage::group_range(group)
    }

    /// Returns the smallest key of a record that begins at or after `number`.
    pub fn key_from(group: u32, number: u64) -> Vec<u8> {
        ShardMessage::key(MessageKey { group, number, chunk: 0 })
    }

    /// Returns the message numbers in the record that this key and value belong to.
    ///
    /// # Errors
    /// Returns [`StoreError::Damaged`] if they are not part of a valid record.
    pub fn numbers(key: &[u8], value: &[u8]) -> Result<Vec<u64>, StoreError> {
        run::numbers(key, value)
    }
}

/// Leaves an unreadable record where it is instead of freeing it. The engine's observer has recorded the damage, and the replica
/// must keep applying entries until its node is rebuilt.
fn if_readable<T>(read: Result<Option<T>, StoreError>) -> Result<Option<T>, StoreError> {
    match read {
        Err(StoreError::Damaged(_)) => Ok(None),
        read => read,
    }
}

fn holds_number(stored: &BTreeMap<u64, Run>, number: u64) -> bool {
    stored.range(..=number).next_back().is_some_and(|(_, run)| run.find(number).is_some())
}

/// Deletes a run with no referenced message, and rewrites one that is at least half garbage. A record is thus at most
/// twice its live size, and the bytes rewritten never exceed those first written.
fn shrink(batch: &mut Batch, group: u32, parts: PartFinder, run: &Run, is_referenced: &impl Fn(u64) -> bool) {
    let live = run.live(is_referenced);
    if live.messages.is_empty() {
        batch.delete(MessageLog::key_from(group, run.first));
    } else if live.bytes() * 2 <= run.bytes() {
        live.put(batch, group, parts);
    }
}

/// Reads the messages of one shard; clones are cheap.
#[derive(Clone)]
pub struct MessageReader {
    engine: Arc<dyn Engine>,
    group: u32,
}

impl std::fmt::Debug for MessageReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MessageReader").field("group", &self.group).finish_non_exhaustive()
    }
}

impl MessageReader {
    /// Reads the messages with these numbers, in the same order. Ascending numbers are cheapest. This blocks on the
    /// disk.
    ///
    /// `None` means that the message was already deleted, by a log entry that this replica may not have applied yet.
    /// That happens if the record was copied from a replica that is ahead, or was written before a restart. A caller
    /// whose state still refers to the message must wait for the next state.
    ///
    /// # Errors
    /// The same as [`Engine::get`].
    pub fn read(&self, numbers: &[u64]) -> Result<Vec<Option<Bytes>>, StoreError> {
        self.read_iter(numbers).collect()
    }

    /// Like `read`, but lazy, for callers that may stop early.
    pub fn read_iter(&self, numbers: &[u64]) -> impl Iterator<Item = Result<Option<Bytes>, StoreError>> {
        let mut run: Option<Run> = None;
        numbers.iter().map(move |&number| {
            if run.as_ref().and_then(|run| run.find(number)).is_none() {
                run = Run::load(self.engine.as_ref(), self.group, number)?;
            }
            Ok(run.as_ref().and_then(|run| run.detached(number)))
        })
    }
}

#[cfg(test)]
mod tests;
