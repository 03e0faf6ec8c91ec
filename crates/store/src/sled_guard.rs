//! Keeps the files of a damaged sled database as they were found.
//!
//! sled cannot open read-only. It takes a damaged record for the end of its log and overwrites what follows, before the
//! watermark can show that data is missing. So its files are copied before it opens them, and put back if they turn out to be
//! damaged. This is best effort: a large database, or one on a volume without much free space, is opened without a copy.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The directory of the copy, inside the database directory.
const COPY_DIR: &str = "before-open";
/// The size up to which the files are copied. Copying this much delays a start by about a second.
const MAX_COPY_BYTES: u64 = 256 << 20;
/// The free space that the copy needs, as a multiple of its size: the database must still find room to open.
const FREE_SPACE_FACTOR: u64 = 4;

/// A copy of sled's files. Dropping it deletes the copy.
pub(crate) struct SledGuard {
    database: PathBuf,
    copy: PathBuf,
}

impl SledGuard {
    /// Copies the files of the database in a directory, if that is affordable.
    pub(crate) fn take(database: &Path) -> Option<Self> {
        let guard = Self { database: database.to_owned(), copy: database.join(COPY_DIR) };
        // A start that was interrupted may have left one.
        let _ = fs::remove_dir_all(&guard.copy);
        let copied = guard
            .copy_files()
            .inspect_err(|error| tracing::debug!(%error, "opening the database without a copy"));
        copied.is_ok().then_some(guard)
    }

    fn copy_files(&self) -> io::Result<()> {
        let files = sled_files(&self.database)?;
        let bytes = files.iter().map(|file| Ok(file.metadata()?.len())).sum::<io::Result<u64>>()?;
        let volume = rustix::fs::statvfs(&self.database)?;
        if bytes > MAX_COPY_BYTES
            || bytes * FREE_SPACE_FACTOR > volume.f_bavail.saturating_mul(volume.f_frsize)
        {
            return Err(io::Error::other("the database is too large"));
        }
        fs::create_dir(&self.copy)?;
        files.iter().try_for_each(|file| fs::copy(file.path(), self.copy.join(file.file_name())).map(drop))
    }

    /// Replaces the files that sled has modified with the copy.
    pub(crate) fn restore(self) {
        let restore = || {
            let originals = sled_files(&self.copy)?;
            originals.iter().try_for_each(|file| fs::File::open(file.path())?.sync_all())?;
            for file in sled_files(&self.database)? {
                if !self.copy.join(file.file_name()).exists() {
                    fs::remove_file(file.path())?;
                }
            }
            originals
                .iter()
                .try_for_each(|file| fs::rename(file.path(), self.database.join(file.file_name())))?;
            fs::File::open(&self.database)?.sync_all()
        };
        if let Err(error) = restore() {
            tracing::warn!(%error, "failed to restore the files of the damaged database after sled had opened them");
        }
    }
}

impl Drop for SledGuard {
    fn drop(&mut self) {
        // What is left is deleted at the next start.
        let _ = fs::remove_dir_all(&self.copy);
    }
}

/// Lists sled's files, which are all regular files in the directory. The journals have their own subdirectories.
fn sled_files(dir: &Path) -> io::Result<Vec<fs::DirEntry>> {
    let entries = fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()?;
    Ok(entries.into_iter().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file())).collect())
}
