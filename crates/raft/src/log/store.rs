//! [`LogStore`]: openraft's log storage for one group.
//!
//! The in-memory [`GroupLog`] is up to date as soon as a call returns, and the [`Writer`] persists the change in the
//! background. Readers never wait for a write.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use zwerm_store::{Engine, PartFinder, StoreError, part_finder_for};

use super::disk::{self, StoredLogState};
use super::tail::Tail;
use super::writer::{Work, Writer};
use crate::CommandReader;
use crate::consensus::{Entry, LogId, Types, Vote};
use crate::disk::Disk;
use crate::election::ElectionDelay;

/// The current in-memory state of a group's log.
#[derive(Debug)]
pub(crate) struct GroupLog {
    group: u32,
    /// Finds the parts of a command that are stored as separate values.
    parts: PartFinder,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    last: Option<LogId>,
    /// The index of the first entry, or of the next entry if the log is empty.
    first: u64,
    tail: Tail,
}

impl GroupLog {
    pub(crate) fn group(&self) -> u32 {
        self.group
    }

    pub(crate) fn parts(&self) -> PartFinder {
        self.parts
    }

    /// Records that the engine has the entries below `next` that were appended in `generation`.
    pub(crate) fn written(&self, generation: u64, next: u64) {
        self.state.lock().tail.written(generation, next);
    }
}

/// A handle to one group's log. Clones share it; openraft has one for its core and one per reader.
#[derive(Clone)]
pub(crate) struct LogStore {
    log: Arc<GroupLog>,
    disk: Disk,
    writer: Arc<Writer>,
    election_delay: Arc<ElectionDelay>,
    max_read_bytes: usize,
}

impl LogStore {
    /// Restores a group's log. Blocks.
    pub(crate) fn open(
        group: u32,
        parts: PartFinder,
        disk: Disk,
        writer: Arc<Writer>,
        cache_bytes: usize,
        max_read_bytes: usize,
    ) -> Result<Self, StoreError> {
        let parts = part_finder_for(disk.engine().as_ref(), parts);
        let StoredLogState { vote, committed, purged, last, first } =
            disk::restore(disk.engine().as_ref(), group)?;
        let tail = Tail::new(last.map_or(0, |id| id.index + 1), cache_bytes);
        let first = first.unwrap_or_else(|| tail.next());
        let state = Mutex::new(State { vote, committed, purged, last, first, tail });
        let log = Arc::new(GroupLog { group, parts, state });
        let election_delay = Arc::new(ElectionDelay::new(Arc::clone(&writer)));
        Ok(Self { log, disk, writer, election_delay, max_read_bytes })
    }

    /// Returns the delay that each saved vote starts.
    pub(crate) fn election_delay(&self) -> &ElectionDelay {
        &self.election_delay
    }

    /// Returns a reader for the commands in this log.
    pub(crate) fn command_reader(&self) -> CommandReader {
        let store = self.clone();
        Box::new(move |from| {
            let store = store.clone();
            Box::pin(async move {
                let entries = store.read(from..u64::MAX, store.max_read_bytes).await?;
                if entries.first().is_some_and(|first| first.log_id.index != from) {
                    return Ok(Vec::new());
                }
                let commands = entries.into_iter().map(|entry| match entry.payload {
                    EntryPayload::Normal(command) => Some(command.0),
                    EntryPayload::Blank | EntryPayload::Membership(_) => None,
                });
                Ok(commands.collect())
            })
        })
    }

    /// The last entry that was deleted because a snapshot covers it.
    pub(crate) fn purged(&self) -> Option<LogId> {
        self.log.state.lock().purged
    }

    /// Frees the memory of the entries up to `index`. They can still be read from disk.
    pub(crate) fn release(&self, index: u64) {
        self.log.state.lock().tail.release(index);
    }

    /// Deletes the purged records that the node had not deleted when it stopped.
    pub(crate) async fn resume_purge(&self) -> io::Result<()> {
        let Some(upto) = self.log.state.lock().purged else { return Ok(()) };
        self.writer.submit(Work::Purge { group: self.log.group, upto }).await
    }

    /// Submits work to the writer and waits until it is durable.
    async fn submit_and_wait(
        &self,
        work: impl FnOnce(oneshot::Sender<io::Result<()>>) -> Work,
    ) -> io::Result<()> {
        let (done, answer) = oneshot::channel();
        self.writer.submit(work(done)).await?;
        answer.await.map_err(|_| io::Error::other("the log writer has stopped"))?
    }

    /// Reads entries up to about `max_bytes`, but at least one if there is one.
    async fn read(&self, range: Range<u64>, max_bytes: usize) -> io::Result<Vec<Entry>> {
        let (range, cached, cached_from) = {
            let state = self.log.state.lock();
            let start = range.start.max(state.first);
            let end = range.end.min(state.tail.next());
            let cached_from = state.tail.first();
            (start..end, state.tail.read(start..end, max_bytes), cached_from)
        };
        if range.start >= range.end || range.start >= cached_from {
            return Ok(cached);
        }
        let upper = range.end.min(cached_from);
        let older = self.read_disk(range.start..upper, max_bytes).await?;
        // A size-limited read may have stopped before it reached the entries in memory.
        let stopped = older.last().is_some_and(|last| last.log_id.index + 1 < upper);
        let cached = if stopped { Vec::new() } else { cached };
        self.join(range.start, older, cached)
    }

    async fn read_disk(&self, range: Range<u64>, max_bytes: usize) -> io::Result<Vec<Entry>> {
        let group = self.log.group;
        let read = move |engine: &dyn Engine| disk::entries(engine, group, range, max_bytes);
        self.disk.run(read).await.map_err(io::Error::other)
    }

    /// Joins the entries from disk and from memory, and fails if there is a gap. A concurrent purge may have removed
    /// the first entries.
    fn join(&self, start: u64, older: Vec<Entry>, cached: Vec<Entry>) -> io::Result<Vec<Entry>> {
        let start = start.max(self.log.state.lock().first);
        let entries = older.into_iter().chain(cached).skip_while(|entry| entry.log_id.index < start);
        let mut found = Vec::new();
        for (entry, expected) in entries.zip(start..) {
            if entry.log_id.index != expected {
                let reason = format!("the log of group {} is missing entry {expected}", self.log.group);
                return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
            }
            found.push(entry);
        }
        Ok(found)
    }
}

fn bounds(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(&start) => start,
        Bound::Excluded(&before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(&last) => last.saturating_add(1),
        Bound::Excluded(&end) => end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.read(bounds(&range), usize::MAX).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        self.read(start..end, self.max_read_bytes).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.log.state.lock().vote)
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let state = self.log.state.lock();
        Ok(LogState { last_purged_log_id: state.purged, last_log_id: state.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let group = self.log.group;
        debug_assert!(
            self.log.state.lock().vote.is_none_or(|saved| saved.leader_id.term <= vote.leader_id.term),
            "the term of the saved vote never decreases"
        );
        self.submit_and_wait(|done| Work::Vote { group, vote: *vote, done }).await?;
        self.log.state.lock().vote = Some(*vote);
        self.election_delay.vote_saved(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let Some(id) = committed else { return Ok(()) };
        self.log.state.lock().committed = Some(id);
        self.writer.save_committed(self.log.group, id);
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.log.state.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, done: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let generation = {
            let mut state = self.log.state.lock();
            if state.first == state.tail.next() {
                state.first = entries.first().map_or(state.first, |entry| entry.log_id.index);
            }
            entries.iter().cloned().for_each(|entry| state.tail.push(entry));
            state.last = state.tail.last_id().or(state.last);
            state.tail.generation()
        };
        self.writer.submit(Work::Append { log: Arc::clone(&self.log), entries, generation, done }).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let next = last.map_or(0, |id| id.index + 1);
        {
            let mut state = self.log.state.lock();
            if next >= state.tail.next() {
                return Ok(());
            }
            state.tail.truncate(next);
            state.last = last.max(state.purged);
            state.first = state.first.min(next);
        }
        let group = self.log.group;
        self.submit_and_wait(|done| Work::Truncate { group, next, done }).await
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        {
            let mut state = self.log.state.lock();
            if state.purged >= Some(upto) {
                return Ok(());
            }
            state.purged = Some(upto);
            state.tail.purge(upto.index + 1);
            state.first = state.first.max(upto.index + 1);
            state.last = state.last.max(Some(upto));
        }
        self.writer.submit(Work::Purge { group: self.log.group, upto }).await
    }
}

#[cfg(test)]
mod tests;
