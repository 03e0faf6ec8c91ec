//! [`Journal`]: a log-structured engine for data that is written often and rarely read, such as Raft logs.
//!
//! A commit is one sequential write, and a sync is one `fdatasync` of one file. Values stay where they were written,
//! and an in-memory index of about 70 bytes per key locates them.
//!
//! * **Segments.** The log is split into files that are reclaimed oldest first. When a segment has no live data, its
//!   file is reused, because syncing a file that does not grow takes half as long.
//! * **Compaction.** A single live value would pin its segment and all later ones forever. Once a third of the log is
//!   garbage, each commit also rewrites some values from the oldest segment.
//! * **Deduplication.** A recently written value is not written again (`dedup.rs`), for example when a queue or another
//!   shard stores a message that is already in the log. The new key points to the existing bytes, whose segment is kept
//!   as long as any key refers to them.
//! * **Crash safety.** Each frame records the oldest live segment. A file is reused only after a frame that excludes it
//!   is on disk, so deleted data never reappears.
//!
//! Start at [`Journal::open`]. Recovery is in `recovery.rs`.

mod dedup;
mod disk;
mod frame;
mod index;
#[cfg(any(test, feature = "test-doubles"))]
mod memory_disk;
mod recovery;
pub mod salvage;
mod summary;
mod verify;
mod writer;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RwLock};

pub(crate) use self::disk::open_file;
pub use self::disk::{SegmentDir, SegmentDisk, SegmentFile};
#[cfg(any(test, feature = "test-doubles"))]
pub use self::memory_disk::MemoryDisk;
pub(crate) use self::recovery::holds_data;
use self::recovery::recover;
pub(crate) use self::writer::Value;
use self::writer::{Shared, Writer};
use crate::watermark::Slot;
use crate::{Batch, Engine, StoreError, SyncMode, SyncPosition};

/// The default segment size in bytes. Larger segments roll over less often, but a few live values pin more space.
/// Smaller ones need more open files, and queues can hold many gigabytes.
const SEGMENT_BYTES: u64 = 16 << 20;

/// The settings of a journal.
#[derive(Debug, Clone, Copy)]
pub struct JournalConfig {
    /// A random ID, chosen when the journal is created. It must be unknown to clients, so that they cannot forge
    /// frames.
    pub mark: u64,
    /// The durability of a sync.
    pub mode: SyncMode,
    /// The approximate size of a segment in bytes.
    pub segment_bytes: u64,
    /// The number of free files that are kept for reuse.
    pub spare_files: usize,
    /// Whether a summary is written for each full segment. Opening then scans only the last segment, at a cost of about
    /// 40 more bytes per value.
    pub writes_summaries: bool,
    /// The minimum size in bytes of values that are deduplicated against recent writes. `None` disables deduplication.
    pub dedup_from: Option<usize>,
    /// Whether megabytes are written between syncs. If so, writeback starts early, so that the sync at the end of a
    /// segment is short, and frames are not padded.
    pub is_rarely_synced: bool,
}

impl JournalConfig {
    /// Returns the default settings of a node.
    #[must_use]
    pub fn new(mark: u64, mode: SyncMode) -> Self {
        Self {
            mark,
            mode,
            segment_bytes: SEGMENT_BYTES,
            spare_files: 1,
            writes_summaries: false,
            dedup_from: None,
            is_rarely_synced: false,
        }
    }
}

/// An ordered map whose values are stored in an append-only log.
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
    /// Durably creates an empty journal, deleting any existing files.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn create(disk: Arc<dyn SegmentDisk>, config: JournalConfig) -> Result<Self, StoreError> {
        let make = || {
            disk.files()?.iter().try_for_each(|file| disk.remove(file.name()))?;
            disk.create(0)
        };
        let file = make().map_err(StoreError::io("create a journal"))?;
        Self::begin(Writer::create(disk, file, config)?, config.mode)
    }

    /// Opens an existing journal.
    ///
    /// # Errors
    /// Returns [`StoreError::Damaged`] if the journal does not exist, or if synced data is missing.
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

    /// Like [`scan`](Engine::scan), but locates the values without reading them.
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
            // The writer is unlocked during the sync, so that commits can continue.
            let synced = file.sync();
            self.writer.lock().synced(next, synced)?;
        }
        self.synced.fetch_max(next, Ordering::Release);
        Ok(())
    }

    fn sync_mode(&self) -> SyncMode {
        self.mode
    }

    fn deduplicates(&self) -> bool {
        self.writer.lock().keeps_one_copy()
    }

    fn size_on_disk(&self) -> Result<u64, StoreError> {
        self.writer.lock().size().map_err(StoreError::io("read the size of a journal"))
    }

    fn index_bytes(&self) -> usize {
        self.shared.read().index_bytes()
    }

    fn reclaim(&self, slack: u64, room: u64) -> Result<bool, StoreError> {
        let mut writer = self.writer.lock();
        let reclaimed = writer.reclaim(slack, room);
        // On a nearly full volume, the next step follows at once, and would overtake the commits that are waiting.
        MutexGuard::unlock_fair(writer);
        reclaimed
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
            // A segment that was reclaimed in the meantime may already be deleted.
            let is_still_live =
                || expected(segment.segment).is_some_and(|now| now.segment == segment.segment);
            if let Err(error) = segment.verify()
                && is_still_live()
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
