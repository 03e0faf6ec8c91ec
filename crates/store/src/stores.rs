//! [`Stores`]: the state store and the log store of a node.
//!
//! A power loss can truncate the two stores by different amounts. That is safe because a snapshot is synced before the
//! log entries that it covers are purged, and reapplying the log rewrites any lost state. Start at [`Stores::open`].

mod migration;

use std::sync::Arc;

pub(crate) use self::migration::reject_orphaned_journals;
use crate::format::{self, SEPARATE_LOG};
use crate::keyspace::{KeySpace, LogMark};
use crate::split_engine::SplitEngine;
use crate::sync_counter::SyncCounter;
use crate::watermark::{Store, Watermark};
use crate::{Engine, Journal, JournalConfig, SegmentDisk, StoreError, WatermarkFile};

/// The minimum size in bytes of values that are deduplicated.
const MIN_DEDUP_BYTES: usize = 4 << 10;
/// The number of spare log files, which matches what one snapshot frees. Under steady load no log file then grows,
/// which would double the time of its syncs.
const SPARE_LOG_FILES: usize = 4;

/// The files that a node keeps in addition to the database.
#[derive(Clone)]
pub struct Files {
    /// The journal for Raft logs and large messages.
    pub log: Arc<dyn SegmentDisk>,
    /// The journal for snapshot chunks.
    pub chunks: Arc<dyn SegmentDisk>,
    /// The journal for other queued messages.
    pub queues: Arc<dyn SegmentDisk>,
    /// Records how far each store is known to be synced. Without it, losing the end of a store looks like a power loss.
    pub watermark: Option<WatermarkFile>,
}

impl std::fmt::Debug for Files {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Files").finish_non_exhaustive()
    }
}

/// The state of a node, and the Raft logs from which it can be rebuilt. Each is synced separately.
#[derive(Clone)]
pub struct Stores {
    /// Snapshots, messages, and the node's cluster metadata.
    pub state: Arc<dyn Engine>,
    /// Votes and logs of Raft groups.
    pub log: Arc<dyn Engine>,
}

impl std::fmt::Debug for Stores {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stores").field("is_one", &self.is_single()).finish_non_exhaustive()
    }
}

impl Stores {
    /// Uses one engine for both the state and the logs.
    pub fn single(engine: Arc<dyn Engine>) -> Self {
        Self { log: Arc::clone(&engine), state: engine }
    }

    fn is_single(&self) -> bool {
        Arc::ptr_eq(&self.state, &self.log)
    }

    /// Opens the journals of a database, which it first migrates to the current format.
    ///
    /// `config.mark` is used for new journals, and must be freshly random on each call.
    ///
    /// # Errors
    /// Returns [`StoreError::Damaged`] if synced data is missing, and fails on an I/O error.
    pub fn open(state: Arc<dyn Engine>, files: Files, config: JournalConfig) -> Result<Self, StoreError> {
        let config = JournalConfig { writes_summaries: true, dedup_from: Some(MIN_DEDUP_BYTES), ..config };
        let format = format::check(state.as_ref())?;
        let mark = (format >= SEPARATE_LOG).then(|| read_mark(state.as_ref())).transpose()?;
        let watermark =
            files.watermark.as_ref().map(|file| Watermark::check(file, mark).map(Arc::new)).transpose()?;
        let slot = |store| watermark.as_ref().map(|watermark| watermark.slot(store));
        let counter =
            slot(Store::Database).map(|slot| SyncCounter::check(Arc::clone(&state), slot)).transpose()?;
        // A killed process may have left a snapshot record unsynced, and this process will delete journal data based on
        // that record.
        state.sync()?;
        let config = JournalConfig { mark: mark.unwrap_or(config.mark), ..config };
        migration::run(state.as_ref(), format, &files, config)?;
        watermark.as_ref().map_or(Ok(()), |watermark| watermark.begin(config.mark))?;
        let log_config = JournalConfig { spare_files: SPARE_LOG_FILES, ..config };
        let log = Arc::new(Journal::open_checked(files.log, log_config, slot(Store::Log))?);
        migration::delete_migrated(state.as_ref())?;
        let config = JournalConfig { is_rarely_synced: true, spare_files: 0, ..config };
        let chunks = Journal::open_checked(files.chunks, config, slot(Store::Snapshots))?;
        let queues = Journal::open_checked(files.queues, config, slot(Store::Queues))?;
        let state = SplitEngine { database: state, chunks, queues, log: Arc::clone(&log), counter };
        Ok(Self { state: Arc::new(state), log })
    }

    /// Returns the memory of the indexes of both stores in bytes.
    #[must_use]
    pub fn index_bytes(&self) -> usize {
        self.state.index_bytes() + if self.is_single() { 0 } else { self.log.index_bytes() }
    }

    /// Returns the disk usage of both stores in bytes.
    ///
    /// # Errors
    /// Fails if the file system cannot be queried.
    pub fn size_on_disk(&self) -> Result<u64, StoreError> {
        let log = if self.is_single() { 0 } else { self.log.size_on_disk()? };
        Ok(self.state.size_on_disk()? + log)
    }
}

fn read_mark(state: &dyn Engine) -> Result<u64, StoreError> {
    let mark = state.get(&LogMark::key(()))?;
    let mark = mark.and_then(|mark| Some(u64::from_be_bytes(mark.as_ref().try_into().ok()?)));
    mark.ok_or_else(|| {
        StoreError::Damaged("the file db/db does not contain the ID of its journals".to_owned())
    })
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use bytes::Bytes;

    use super::migration::log_keys;
    use super::*;
    use crate::keyspace::{Format, LogKey, RaftLog, RaftSnapshot, RaftVote};
    use crate::{Batch, CrashPoint, MemoryDisk, MemoryEngine, MessageLog, SyncMode};

    fn open(state: &Arc<MemoryEngine>, disk: &Disks) -> Result<Stores, StoreError> {
        let config = JournalConfig { segment_bytes: 10_000, ..JournalConfig::new(0x5eed, SyncMode::Fsync) };
        let files =
            Files { log: disk.0.clone(), chunks: disk.1.clone(), queues: disk.2.clone(), watermark: None };
        Stores::open(Arc::<MemoryEngine>::clone(state), files, config)
    }

    type Disks = (Arc<MemoryDisk>, Arc<MemoryDisk>, Arc<MemoryDisk>);

    /// Fills a database as an older release would have left it.
    fn old(engine: MemoryEngine) -> (Arc<MemoryEngine>, Vec<(Bytes, Bytes)>) {
        let engine = Arc::new(engine);
        format::check(engine.as_ref()).unwrap();
        let mut batch = Batch::new();
        for group in 0..3 {
            batch.put(RaftVote::key(group), vec![1; 20]);
            for first_index in 0..100 {
                batch.put(RaftLog::key(LogKey { group, first_index, chunk: 0 }), vec![group as u8; 200]);
            }
        }
        batch.put(RaftSnapshot::key(1), vec![7; 10]);
        engine.commit(batch).unwrap();
        engine.sync().unwrap();
        let log = log_of(engine.as_ref());
        (engine, log)
    }

    fn log_of(engine: &dyn Engine) -> Vec<(Bytes, Bytes)> {
        let (from, to) = log_keys();
        engine.scan(&from, &to, usize::MAX, false).unwrap()
    }

    /// Treats a whole message as its payload.
    fn all_of_it(message: &Bytes) -> Vec<Bytes> {
        vec![message.clone()]
    }

    #[test]
    fn the_log_and_all_queues_have_one_copy_of_a_large_message() {
        let state = Arc::new(MemoryEngine::new());
        let disk = Disks::default();
        let stores = open(&state, &disk).unwrap();
        let message = |number: u8| Bytes::from(vec![number; 30_000]);
        let key = |group, first_index| RaftLog::key(LogKey { group, first_index, chunk: 1 });
        for number in 1..=4 {
            let mut batch = Batch::new();
            (0..3).for_each(|group| batch.put(key(group, number.into()), message(number)));
            stores.log.commit(batch).unwrap();
        }
        let queue = |group| MessageLog::new(group, Arc::clone(&stores.state)).with_parts(all_of_it);
        for group in 0..5 {
            let mut queue = queue(group);
            queue.store((1..=4).map(|number| (number.into(), message(number))));
            queue.commit(|_| true).unwrap();
        }
        let bytes = stores.size_on_disk().unwrap();
        // The oldest of these small segments is reclaimed next, so its values are written once more.
        assert!(
            (120_000..200_000).contains(&bytes),
            "{bytes} bytes on disk for 120,000 bytes with eight references"
        );
        // The log entries are deleted first.
        for number in 1..=4 {
            let mut batch = Batch::new();
            (0..3).for_each(|group| batch.delete(key(group, number)));
            stores.log.commit(batch).unwrap();
        }
        drop(stores);
        let stores = open(&state, &disk).unwrap();
        let mut queue = MessageLog::new(3, Arc::clone(&stores.state)).with_parts(all_of_it);
        let read = queue.reader().read(&[1, 2, 3, 4]).unwrap();
        assert_eq!(read, [1, 2, 3, 4].map(|number| Some(message(number))));
        (1..=4).for_each(|number| queue.forget(number));
        queue.commit(|_| false).unwrap();
        let Range { start, end } = MessageLog::keys(3);
        assert!(stores.state.keys(&start, &end, 9).unwrap().is_empty());
    }

    #[test]
    fn small_queued_messages_do_not_pin_the_log_and_are_reclaimed() {
        let state = Arc::new(MemoryEngine::new());
        let disk = Disks::default();
        let stores = open(&state, &disk).unwrap();
        let mut queue = MessageLog::new(1, Arc::clone(&stores.state));
        let log = disk.0.bytes();
        for number in 1..=1_000 {
            queue.store([(number, vec![7; 1_000].into())]);
            queue.commit(|_| true).unwrap();
        }
        let full = disk.2.bytes();
        assert!(full > 1_000_000 && disk.0.bytes() == log && state.size_on_disk().unwrap() < 1_000);
        for taken in [250, 500] {
            (taken - 249..=taken).for_each(|number| queue.forget(number));
            queue.free(|number| number > taken).unwrap();
        }
        assert!(disk.2.bytes() < full * 6 / 10, "{} of {full}", disk.2.bytes());
    }

    #[test]
    fn state_sync_covers_messages_in_every_journal() {
        for is_synced in [false, true] {
            let state = Arc::new(MemoryEngine::new());
            let disk = Disks::default();
            let engine = open(&state, &disk).unwrap().state;
            let messages = [10, 1_000, 9_000].map(|size| Bytes::from(vec![7; size]));
            let mut queue = MessageLog::new(1, Arc::clone(&engine)).with_parts(all_of_it);
            (1..).zip(messages.clone()).for_each(|message| queue.store([message]));
            queue.commit(|_| true).unwrap();
            if is_synced {
                engine.sync().unwrap();
            }
            state.crash();
            [&disk.0, &disk.1, &disk.2].into_iter().for_each(|files| files.crash(|| false));
            let queue = MessageLog::new(1, open(&state, &disk).unwrap().state);
            assert_eq!(
                queue.reader().read(&[1, 2, 3]).unwrap(),
                messages.map(|message| is_synced.then_some(message))
            );
        }
    }

    #[test]
    fn format_2_gains_a_queue_journal_that_is_then_required() {
        let state = Arc::new(MemoryEngine::new());
        let mut disk = Disks::default();
        let mut queue = MessageLog::new(1, open(&state, &disk).unwrap().log);
        let message = Bytes::from(vec![7; 5_000]);
        queue.store([(1, message.clone())]);
        queue.commit(|_| true).unwrap();
        let mut batch = Batch::new();
        batch.put(Format::key(()), SEPARATE_LOG.to_be_bytes().to_vec());
        state.commit(batch).unwrap();
        disk.2 = Arc::default();
        let queue = MessageLog::new(1, open(&state, &disk).unwrap().state);
        assert_eq!(queue.reader().read(&[1]).unwrap(), [Some(message)]);
        disk.2 = Arc::default();
        assert!(matches!(open(&state, &disk), Err(StoreError::Damaged(_))));
    }

    #[test]
    fn log_is_migrated_and_deleted_from_the_database() {
        let (state, log) = old(MemoryEngine::new());
        let disk = Disks::default();
        let stores = open(&state, &disk).unwrap();
        assert_eq!(log_of(stores.log.as_ref()), log);
        assert_eq!(log_of(state.as_ref()), []);
        assert!(state.get(&RaftSnapshot::key(1)).unwrap().is_some());
        drop(stores);
        assert_eq!(log_of(open(&state, &disk).unwrap().log.as_ref()), log, "it stays there");
    }

    #[test]
    fn migration_survives_a_crash_at_any_point() {
        // Unsynced data is either lost or kept, independently in the database and in the files.
        for (surviving, is_written) in [(0, false), (0, true), (usize::MAX, false), (usize::MAX, true)] {
            for point in 0.. {
                let fuse = CrashPoint::default();
                let files = || Arc::new(MemoryDisk::with_crash_point(&fuse));
                let (state, log) = old(MemoryEngine::with_crash_point(&fuse));
                let disk = (files(), files(), files());
                fuse.crash_after(point);
                let done = open(&state, &disk).is_ok();
                fuse.reset();
                state.crash_keeping(surviving);
                [&disk.0, &disk.1, &disk.2].into_iter().for_each(|files| files.crash(|| is_written));
                assert_eq!(log_of(open(&state, &disk).unwrap().log.as_ref()), log, "crash at {point}");
                assert_eq!(log_of(state.as_ref()), []);
                if done {
                    assert!(point > 30, "only {point} calls");
                    break;
                }
            }
        }
    }

    #[test]
    fn migration_of_format_2_survives_a_crash_at_any_point() {
        for (surviving, is_written) in [(0, false), (0, true), (usize::MAX, false), (usize::MAX, true)] {
            for point in 0.. {
                let fuse = CrashPoint::default();
                let files = || Arc::new(MemoryDisk::with_crash_point(&fuse));
                let (state, log) = old(MemoryEngine::with_crash_point(&fuse));
                let mut disk = (files(), files(), files());
                drop(open(&state, &disk).unwrap());
                let mut batch = Batch::new();
                batch.put(Format::key(()), SEPARATE_LOG.to_be_bytes().to_vec());
                state.commit(batch).unwrap();
                state.sync().unwrap();
                disk.2 = files();
                fuse.crash_after(point);
                let done = open(&state, &disk).is_ok();
                fuse.reset();
                state.crash_keeping(surviving);
                [&disk.0, &disk.1, &disk.2].into_iter().for_each(|files| files.crash(|| is_written));
                assert_eq!(log_of(open(&state, &disk).unwrap().log.as_ref()), log, "crash at {point}");
                assert_eq!(format::check(state.as_ref()).unwrap(), format::CURRENT);
                if done {
                    assert!(point > 5, "only {point} calls");
                    break;
                }
            }
        }
    }

    #[test]
    fn migration_without_free_space_fails_and_loses_nothing() {
        let (state, log) = old(MemoryEngine::new());
        let disk = Disks::default();
        disk.0.set_full(true);
        assert!(open(&state, &disk).unwrap_err().is_out_of_space());
        assert_eq!(format::check(state.as_ref()).unwrap(), 1);
        disk.0.set_full(false);
        assert_eq!(log_of(open(&state, &disk).unwrap().log.as_ref()), log);
    }

    #[test]
    fn missing_log_is_damage() {
        let (state, _) = old(MemoryEngine::new());
        drop(open(&state, &Disks::default()).unwrap());
        let error = open(&state, &Disks::default()).unwrap_err();
        assert!(error.to_string().contains("are missing or invalid"), "{error}");
    }
}
