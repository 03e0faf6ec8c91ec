//! [`SledEngine`]: sled 0.34, with the four rules that keep it durable and small.
//!
//! 1. **Call `fdatasync` directly.** sled's `flush` waits only for `sync_file_range`, which neither commits the file's
//!    extents nor flushes the disk's write cache.
//!    [`SledEngine::sync`](Engine::sync) flushes and then calls `fdatasync` on a separate handle to sled's data file.
//!    The directory entries are synced once, when the database is opened.
//! 2. **Use 8 MiB segments and values of at most 64 KiB.** sled moves a page larger than a quarter of a segment to a
//!    file under `blobs/` that it never syncs. It splits pages of more than 16 values, so no page is much larger than 1
//!    MiB. The segment size is fixed when the database is created, and sled keeps five segments in memory.
//! 3. **Use no compression, a bounded page cache, and `LowSpace` mode.**
//! 4. **Run sled's background thread often** ([`FLUSH_INTERVAL_MS`]). Nothing else compacts segments fast enough. Without
//!    it a database stays near its peak size. sled overwrites a compacted segment once the segment with its moved pages
//!    and one more are full. A sync must happen in between, or a power loss can destroy both copies. The thread syncs
//!    after each round of compaction, and a round lasts at most half the interval, so the interval is short. For the
//!    same reason, a commit syncs once a few MiB are unsynced ([`MAX_UNSYNCED_BYTES`]).

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;

use crate::batch::Write;
use crate::sync_timer::SyncTimer;
use crate::{Batch, Engine, StoreError, SyncMode};

/// Segment size in bytes of new databases; cannot change for an existing one.
const SEGMENT_BYTES: usize = 8 << 20;
/// The segment size of databases from before 0.1.0. Every release opens them, and only a full copy could change it.
const LEGACY_SEGMENT_BYTES: usize = 16 << 20;

/// Interval of sled's background thread in milliseconds; see the fourth rule.
const FLUSH_INTERVAL_MS: u64 = 100;

/// The number of unsynced bytes at which a commit syncs; see the fourth rule.
const MAX_UNSYNCED_BYTES: usize = 4 << 20;

/// The error number of an I/O error on every Unix.
const EIO: i32 = 5;

/// Name of sled's data file in its directory.
pub(crate) const DATA_FILE: &str = "db";

/// Syncs an open file. This is a trait so that tests can observe the call and make it fail.
trait DataSync: Send + Sync {
    fn sync_data(&self) -> io::Result<()>;
}

impl DataSync for File {
    fn sync_data(&self) -> io::Result<()> {
        Self::sync_data(self)
    }
}

/// A sled database in a directory of its own.
pub struct SledEngine {
    db: sled::Db,
    data: Box<dyn DataSync>,
    mode: SyncMode,
    /// Bytes committed since the last sync.
    unsynced: AtomicUsize,
    /// Set once a sync has failed. Pages may be lost, and a later sync would not report that.
    failed: AtomicBool,
    dir: PathBuf,
    /// The inode of the data file when it was opened.
    inode: u64,
    timer: Arc<SyncTimer>,
}

impl std::fmt::Debug for SledEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SledEngine").field("dir", &self.dir).field("mode", &self.mode).finish_non_exhaustive()
    }
}

impl SledEngine {
    /// Opens the database in `dir`, or creates it there, and checks its format. `cache_bytes` bounds sled's
    /// page cache.
    ///
    /// # Errors
    /// [`StoreError::Locked`] if another process has it open, [`StoreError::NewerFormat`], or as [`Engine`].
    pub fn open(dir: &Path, cache_bytes: u64, mode: SyncMode) -> Result<Self, StoreError> {
        std::fs::create_dir_all(dir).map_err(StoreError::io("create the data directory"))?;
        let db = open_database(dir, cache_bytes)?;
        let data = File::options()
            .read(true)
            .write(true)
            .open(dir.join(DATA_FILE))
            .map_err(StoreError::io("open the data file for syncing"))?;
        let inode = data.metadata().map_err(StoreError::io("inspect the data file"))?.ino();
        let engine = Self {
            db,
            data: Box::new(data),
            mode,
            unsynced: AtomicUsize::new(0),
            failed: AtomicBool::new(false),
            dir: dir.to_owned(),
            inode,
            timer: Arc::default(),
        };
        sync_directories(dir)?;
        crate::format::check(&engine)?;
        Ok(engine)
    }

    /// Records the writes and syncs in this timer.
    pub(crate) fn with_timer(self, timer: Arc<SyncTimer>) -> Self {
        Self { timer, ..self }
    }

    /// Runs an operation of sled, which panics on some damaged pages instead of returning an error.
    fn guarded<T>(&self, operation: impl FnOnce() -> sled::Result<T>) -> Result<T, StoreError> {
        // The node stops using the database after this error.
        let done = std::panic::catch_unwind(AssertUnwindSafe(operation));
        let panicked = || sled::Error::ReportableBug("a page is invalid".to_owned());
        done.unwrap_or_else(|_| Err(panicked())).map_err(|error| from_sled(&self.dir, error))
    }

    /// Runs a read, for which an unreadable sector is damage.
    fn read<T>(&self, operation: impl FnOnce() -> sled::Result<T>) -> Result<T, StoreError> {
        self.guarded(|| operation().map_err(unreadable_as_damage))
    }

    fn sync_disk(&self) -> Result<(), StoreError> {
        self.guarded(|| self.db.flush())?;
        if self.mode == SyncMode::Fsync {
            self.data.sync_data().map_err(StoreError::io("sync the data file"))?;
        }
        Ok(())
    }
}

/// Opens or creates a database, with whichever segment size it uses.
fn open_database(dir: &Path, cache_bytes: u64) -> Result<sled::Db, StoreError> {
    let open = || match open_with(SEGMENT_BYTES, dir, cache_bytes) {
        // sled returns this error if the database was created with other settings.
        Err(sled::Error::Unsupported(_)) => open_with(LEGACY_SEGMENT_BYTES, dir, cache_bytes),
        opened => opened,
    };
    let opened = match open() {
        // This error occurs only with sled's lock held, so no other process is writing those files.
        Err(sled::Error::Corruption { .. }) if remove_unfinished(dir)? => open(),
        opened => opened,
    };
    opened.map_err(|error| open_error(dir, error))
}

/// Deletes page table snapshots that sled did not finish, for example on a full disk. sled would take such a file for
/// its newest snapshot and never open the database again. Its log has the same data. Returns `true` if any file was
/// deleted.
fn remove_unfinished(dir: &Path) -> Result<bool, StoreError> {
    let failed = StoreError::io("delete an unfinished snapshot of the database");
    let remove = || {
        let mut removed = false;
        for entry in std::fs::read_dir(dir)? {
            let entry = entry?;
            let name = entry.file_name();
            let name = name.to_string_lossy();
            if name.starts_with("snap.") && name.ends_with(".generating") {
                std::fs::remove_file(entry.path())?;
                removed = true;
            }
        }
        Ok(removed)
    };
    remove().map_err(failed)
}

/// Opens sled and catches panics. sled panics on some damaged files (sled issue 1387), which indicates a damaged
/// database and not a programming error.
fn open_with(segment_bytes: usize, dir: &Path, cache_bytes: u64) -> sled::Result<sled::Db> {
    let config = sled::Config::new()
        .path(dir)
        .segment_size(segment_bytes)
        .cache_capacity(cache_bytes)
        .flush_every_ms(Some(FLUSH_INTERVAL_MS))
        .mode(sled::Mode::LowSpace)
        .use_compression(false);
    // This is unwind safe, because `config` is not used after a failed open.
    std::panic::catch_unwind(AssertUnwindSafe(|| config.open()))
        .unwrap_or_else(|_| Err(sled::Error::ReportableBug(format!("sled cannot open {}", dir.display()))))
}

/// Converts an error from opening. sled reports a held lock only in the message text.
fn open_error(dir: &Path, error: sled::Error) -> StoreError {
    match error {
        sled::Error::Io(io) if io.to_string().starts_with("could not acquire lock") => {
            StoreError::Locked(dir.to_owned())
        }
        other => from_sled(dir, unreadable_as_damage(other)),
    }
}

/// Marks the error that a disk returns for an unreadable sector, so that it counts as damage.
fn unreadable_as_damage(error: sled::Error) -> sled::Error {
    match error {
        sled::Error::Io(source) if source.raw_os_error() == Some(EIO) => {
            sled::Error::Io(io::Error::new(io::ErrorKind::InvalidData, source))
        }
        other => other,
    }
}

fn from_sled(dir: &Path, error: sled::Error) -> StoreError {
    use io::ErrorKind::{InvalidData, InvalidInput, NotFound, UnexpectedEof};
    match error {
        // The other kinds mean that a file is shorter than its contents say, or that it refers to nothing.
        sled::Error::Io(source)
            if !matches!(source.kind(), UnexpectedEof | InvalidData | InvalidInput | NotFound) =>
        {
            let source = io::Error::new(source.kind(), format!("{}: {source}", dir.display()));
            StoreError::Io { action: "use the database", source }
        }
        other => StoreError::Damaged(format!(
            "the database files in {} (db, conf or snap.*) are unreadable: {other}",
            dir.display()
        )),
    }
}

/// Makes the names of new files durable: those in `dir`, and `dir` in its parent.
fn sync_directories(dir: &Path) -> Result<(), StoreError> {
    let dir = dir.canonicalize().map_err(StoreError::io("resolve the data directory"))?;
    for directory in [Some(dir.as_path()), dir.parent()].into_iter().flatten() {
        File::open(directory)
            .and_then(|handle| handle.sync_all())
            .map_err(StoreError::io("sync the data directory"))?;
    }
    Ok(())
}

impl Engine for SledEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.read(|| self.db.get(key))?.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        if from >= to {
            return Ok(Vec::new());
        }
        let pair = |found: Result<(sled::IVec, sled::IVec), sled::Error>| {
            let (key, value) = found?;
            Ok((Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&value)))
        };
        let range = self.db.range(from..to);
        self.read(|| {
            if reverse {
                range.rev().take(limit).map(pair).collect()
            } else {
                range.take(limit).map(pair).collect()
            }
        })
    }

    fn commit(&self, batch: Batch) -> Result<(), StoreError> {
        batch.check()?;
        let bytes = batch.bytes();
        let mut writes = sled::Batch::default();
        for write in batch.into_writes() {
            match write {
                Write::Put { key, value } => writes.insert(key, value.as_ref()),
                Write::Delete { key } => writes.remove(key),
            }
        }
        self.timer.time_write(|| self.guarded(|| self.db.apply_batch(writes)))?;
        // See the fourth rule.
        let unsynced = self.unsynced.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if unsynced < MAX_UNSYNCED_BYTES { Ok(()) } else { self.sync() }
    }

    fn sync(&self) -> Result<(), StoreError> {
        if self.failed.load(Ordering::Acquire) {
            return Err(StoreError::after_failure());
        }
        self.unsynced.store(0, Ordering::Relaxed);
        self.timer.time(|| self.sync_disk()).inspect_err(|_| self.failed.store(true, Ordering::Release))
    }

    fn sync_mode(&self) -> SyncMode {
        self.mode
    }

    fn size_on_disk(&self) -> Result<u64, StoreError> {
        self.db.size_on_disk().map_err(|error| from_sled(&self.dir, error))
    }

    fn verify_files(&self) -> Result<(), StoreError> {
        let path = self.dir.join(DATA_FILE);
        if std::fs::metadata(&path).is_ok_and(|found| found.ino() == self.inode) {
            return Ok(());
        }
        Err(StoreError::Damaged(format!(
            "{} was deleted or replaced while the node was running",
            path.display()
        )))
    }
}

#[cfg(test)]
mod tests;
