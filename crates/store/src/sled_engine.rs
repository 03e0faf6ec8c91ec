//! [`SledEngine`]: the engine a node runs on, sled 0.34 with the rules that make it durable and small.
//!
//! 1. **Own `fdatasync`.** sled's `flush` waits for `sync_file_range` only, which neither commits the file's
//!    extents nor empties the disk's write cache (in power-cut simulations it lost acknowledged data in 21 of
//!    30 cuts). [`SledEngine::sync`](Engine::sync) flushes and then calls `fdatasync` on a handle of its own
//!    on sled's data file. The directory entries are synced once, after creation.
//! 2. **Segments of 8 MiB, values of at most 64 KiB.** sled moves a page of over a quarter of its segment to
//!    a file under `blobs/` that it never syncs; it splits a page of more than 16 values, so none is much larger than
//!    one mebibyte. The segment size is fixed when the database is created; sled has five segments in memory.
//! 3. No compression, a bounded page cache, `LowSpace` mode.
//! 4. **sled's background thread runs, often** ([`CLEAN_EVERY_MS`]). Nobody else moves the live pages out of
//!    segments that are mostly garbage fast enough: without it a database keeps about the size it once had (a
//!    million messages stored and forgotten: 1.1 GB left; with it 80 MB). sled writes over such a segment once the
//!    segment that has its pages now and one more are full; a sync must come in between, or a power cut may take
//!    both copies. The thread ends each round of moving with a sync, and a round lasts half its interval at most:
//!    so the interval is short. For the same reason a commit syncs when some MiB were not synced ([`MOST_UNSYNCED`]).
//!
//! What the tests here do not prove: that the *disk* keeps what `fdatasync` returned for. That needs a
//! simulated power cut below the file system (root); the design study did it (0 of 40 cuts bad under these
//! rules). Here: sync reaches `fdatasync` on the right file, its failure is reported and stays, and a
//! killed process (`kill -9`) loses nothing that was synced.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;

use crate::batch::Write;
use crate::{Batch, Engine, StoreError, SyncMode};

/// Segment size in bytes of new databases; cannot change for an existing one.
const SEGMENT_BYTES: usize = 8 << 20;
/// Segment size of databases that were created before it was halved.
const FORMER_SEGMENT_BYTES: usize = 16 << 20;

/// Interval of sled's background thread in milliseconds; see the fourth rule.
const CLEAN_EVERY_MS: u64 = 100;

/// Bytes committed without a sync, at most; see the fourth rule.
const MOST_UNSYNCED: usize = 4 << 20;

/// The error number of an I/O error on every Unix.
const EIO: i32 = 5;

/// Name of sled's data file in its directory.
pub(crate) const DATA_FILE: &str = "db";

/// Puts the data of an open file on the disk. A trait, so that a test can see and refuse the call.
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
    /// A sync failed: pages may be lost and a later success would not tell.
    failed: AtomicBool,
    dir: PathBuf,
    /// The inode of the data file when it was opened.
    inode: u64,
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
        let (unsynced, failed) = Default::default();
        let inode = data.metadata().map_err(StoreError::io("inspect the data file"))?.ino();
        let engine = Self { db, data: Box::new(data), mode, unsynced, failed, dir: dir.to_owned(), inode };
        sync_directories(dir)?;
        crate::format::check(&engine)?;
        Ok(engine)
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

/// Opens or creates a database, with the segments that it has.
fn open_database(dir: &Path, cache_bytes: u64) -> Result<sled::Db, StoreError> {
    let open = || match open_with(SEGMENT_BYTES, dir, cache_bytes) {
        // sled's word for: it was created with other settings.
        Err(sled::Error::Unsupported(_)) => open_with(FORMER_SEGMENT_BYTES, dir, cache_bytes),
        opened => opened,
    };
    let opened = match open() {
        // Who comes so far holds sled's lock: nobody else is writing them.
        Err(sled::Error::Corruption { .. }) if remove_unfinished(dir)? => open(),
        opened => opened,
    };
    opened.map_err(|error| open_error(dir, error))
}

/// Deletes snapshots of its page table that sled began and did not finish, as when the disk was full: it takes such a
/// file for the newest one, and never opens the database again. All is in its log as well. Whether there was any.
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

/// sled panics instead of failing on some damaged files (its issue 1387): that is a damaged database, not a
/// programming error.
fn open_with(segment_bytes: usize, dir: &Path, cache_bytes: u64) -> sled::Result<sled::Db> {
    let config = sled::Config::new()
        .path(dir)
        .segment_size(segment_bytes)
        .cache_capacity(cache_bytes)
        .flush_every_ms(Some(CLEAN_EVERY_MS))
        .mode(sled::Mode::LowSpace)
        .use_compression(false);
    // A failed open leaves nothing of `config` that anybody looks at again.
    std::panic::catch_unwind(AssertUnwindSafe(|| config.open()))
        .unwrap_or_else(|_| Err(sled::Error::ReportableBug(format!("sled cannot open {}", dir.display()))))
}

/// sled reports a held lock only in words.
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
        let (bytes, mut writes) = (batch.bytes(), sled::Batch::default());
        for write in batch.into_writes() {
            match write {
                Write::Put { key, value } => writes.insert(key, value.as_ref()),
                Write::Delete { key } => writes.remove(key),
            }
        }
        self.guarded(|| self.db.apply_batch(writes))?;
        // See the fourth rule.
        let unsynced = self.unsynced.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if unsynced < MOST_UNSYNCED { Ok(()) } else { self.sync() }
    }

    fn sync(&self) -> Result<(), StoreError> {
        if self.failed.load(Ordering::Acquire) {
            return Err(StoreError::after_failure());
        }
        self.unsynced.store(0, Ordering::Relaxed);
        self.sync_disk().inspect_err(|_| self.failed.store(true, Ordering::Release))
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
