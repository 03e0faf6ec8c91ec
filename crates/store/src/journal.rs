//! [`Journal`]: an engine for what is written much and read seldom, as the logs of Raft groups.
//!
//! A commit is one write behind the last one, and a sync one `fdatasync` of one file. Values stay where they were written;
//! an index in memory says where, with some 70 bytes for each.
//!
//! * **Segments.** The log is in files of some size, the oldest first to go: when nothing in it is wanted any more, its
//!   file is written over. A file that has its length already takes a sync half as long as one that grows.
//! * **Moving.** One value that nobody deletes would keep its segment, and all behind it, for ever. When a third of
//!   all is not wanted any more, each commit also writes some values of the oldest segment anew.
//! * **One copy.** A value that was written a short while ago, as when a queue or another shard stores a message that is in the
//!   log, is not written again (`twins.rs`): its key is told where it lies, in a segment that is kept as long as one of its keys
//!   is.
//! * **What a restart sees.** Frames say which segment was the oldest that counted. A file is written over only after a
//!   frame is on the disk that says that it does not: what was deleted does not come back.
//!
//! Knows no Raft. Start at [`Journal::open`]; what a restart finds is in `recovery.rs`.

mod disk;
mod frame;
mod index;
mod memory_disk;
mod recovery;
pub mod salvage;
mod summary;
mod twins;
mod verify;
mod writer;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

pub(crate) use self::disk::open_file;
pub use self::disk::{SegmentDisk, SegmentFile, SegmentFolder};
pub use self::memory_disk::MemoryDisk;
pub(crate) use self::recovery::holds_data;
use self::recovery::recover;
pub(crate) use self::writer::Value;
use self::writer::{Shared, Writer};
use crate::watermark::Slot;
use crate::{Batch, Engine, StoreError, SyncMode, SyncPosition};

/// Bytes of a segment. Larger ones are begun less often, and are kept longer for a few values. Many gigabytes of messages may wait,
/// and each file is held open.
const SEGMENT_BYTES: u64 = 16 << 20;

/// How a journal is kept.
#[derive(Debug, Clone, Copy)]
pub struct JournalConfig {
    /// Drawn when the journal is made, and known to nobody who sends messages.
    pub mark: u64,
    /// What a sync waits for.
    pub mode: SyncMode,
    /// Bytes of a segment, about.
    pub segment_bytes: u64,
    /// Files that are kept to be written over.
    pub spare_files: usize,
    /// Whether full segments are summed up. Then opening reads the last one only, for some 40 bytes more of each value.
    pub sums_up: bool,
    /// Values from this size on are kept once when several keys get the same within a short while; `None`: each by itself.
    pub one_copy_from: Option<usize>,
    /// Megabytes come between two syncs. Then the disk is asked to take them meanwhile, so that the sync at the end of a segment
    /// keeps nobody waiting, and frames are not padded.
    pub is_synced_seldom: bool,
    /// Messages and chunks of snapshots of at least this size go to the journals, and smaller ones to the database.
    pub journaled_from: usize,
}

impl JournalConfig {
    /// As nodes have it.
    #[must_use]
    pub fn new(mark: u64, mode: SyncMode) -> Self {
        Self {
            mark,
            mode,
            segment_bytes: SEGMENT_BYTES,
            spare_files: 1,
            sums_up: false,
            one_copy_from: None,
            is_synced_seldom: false,
            journaled_from: crate::by_size::LARGE,
        }
    }
}

/// An ordered map whose values lie in a log.
pub struct Journal {
    mode: SyncMode,
    writer: Mutex<Writer>,
    shared: Arc<RwLock<Shared>>,
    /// The [`SyncPosition`], in frames.
    opened: u64,
    synced: AtomicU64,
}

impl std::fmt::Debug for Journal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Journal").field("mode", &self.mode).finish_non_exhaustive()
    }
}

impl Journal {
    /// Makes an empty journal, durably; what is there is deleted.
    ///
    /// # Errors
    /// When the disk refuses.
    pub fn create(disk: Arc<dyn SegmentDisk>, config: JournalConfig) -> Result<Self, StoreError> {
        let make = || {
            disk.files()?.iter().try_for_each(|file| disk.remove(file.name()))?;
            disk.create(0)
        };
        let file = make().map_err(StoreError::io("make the log"))?;
        Self::begin(Writer::create(disk, file, config)?, config.mode)
    }

    /// Opens a journal.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] if it is not there, or if something is missing that was synced.
    pub fn open(disk: Arc<dyn SegmentDisk>, config: JournalConfig) -> Result<Self, StoreError> {
        Self::open_checked(disk, config, None)
    }

    /// Opens a journal that must reach its watermark, and advances that with each sync.
    pub(crate) fn open_checked(
        disk: Arc<dyn SegmentDisk>,
        config: JournalConfig,
        watermark: Option<Slot>,
    ) -> Result<Self, StoreError> {
        let recovered = recover(disk.as_ref(), config.mark, watermark.as_ref().map_or(0, Slot::get))?;
        Self::begin(Writer::resume(disk, recovered, config)?.with_watermark(watermark), config.mode)
    }

    /// Whether a key has a value.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.shared.read().find(key).is_some()
    }

    /// As [`scan`](Engine::scan), but no value is read yet.
    pub(crate) fn find(&self, from: &[u8], to: &[u8], limit: usize, reverse: bool) -> Vec<(Bytes, Value)> {
        let found = self.shared.read().scan(from, to, limit, reverse);
        found.into_iter().map(|(key, value)| (Bytes::copy_from_slice(&key), value)).collect()
    }

    fn begin(mut writer: Writer, mode: SyncMode) -> Result<Self, StoreError> {
        let opened = writer.next_frame();
        writer.begin()?;
        let synced = AtomicU64::new(writer.next_frame());
        Ok(Self { mode, shared: writer.shared(), writer: Mutex::new(writer), opened, synced })
    }
}

impl Engine for Journal {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let value = self.shared.read().find(key);
        value.map(|value| value.read()).transpose()
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        let found = self.find(from, to, limit, reverse);
        found.into_iter().map(|(key, value)| Ok((key, value.read()?))).collect()
    }

    fn keys(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Bytes>, StoreError> {
        Ok(self.find(from, to, limit, false).into_iter().map(|(key, _)| key).collect())
    }

    fn commit(&self, batch: Batch) -> Result<(), StoreError> {
        batch.check()?;
        if batch.is_empty() { Ok(()) } else { self.writer.lock().commit(&batch.into_writes()) }
    }

    fn sync(&self) -> Result<(), StoreError> {
        let (file, next) = self.writer.lock().unsynced()?;
        if self.mode == SyncMode::Fsync {
            // Others commit meanwhile.
            let synced = file.sync();
            self.writer.lock().synced(next, synced)?;
        }
        self.synced.fetch_max(next, Ordering::Release);
        Ok(())
    }

    fn sync_mode(&self) -> SyncMode {
        self.mode
    }

    fn keeps_one_copy(&self) -> bool {
        self.writer.lock().keeps_one_copy()
    }

    fn size_on_disk(&self) -> Result<u64, StoreError> {
        self.writer.lock().size().map_err(StoreError::io("ask for the size of the log"))
    }

    fn reclaim(&self, slack: u64, room: u64) -> Result<bool, StoreError> {
        self.writer.lock().reclaim(slack, room)
    }

    fn compaction_damage(&self) -> Option<String> {
        self.shared.read().compaction_damage()
    }

    fn position(&self) -> SyncPosition {
        SyncPosition { opened: self.opened, synced: self.synced.load(Ordering::Acquire) }
    }

    fn verify_files(&self) -> Result<(), StoreError> {
        let expected = |from| self.writer.lock().expected(from);
        let mut from = 0;
        while let Some(segment) = expected(from) {
            // A segment that was given up meanwhile may be deleted already.
            let still_counts = || expected(segment.segment).is_some_and(|now| now.segment == segment.segment);
            if let Err(error) = segment.verify()
                && still_counts()
            {
                return Err(error);
            }
            from = segment.segment + 1;
        }
        Ok(())
    }
}

#[cfg(test)]
mod power_cuts;
#[cfg(test)]
mod tests;
