//! The file abstraction for segments, [`SegmentDisk`], and its implementation on the file system.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::sync_timer::SyncTimer;
use crate::{Ballast, StoreError};

/// A directory of files that are named by number.
pub trait SegmentDisk: Send + Sync + 'static {
    /// Returns the directory's path, for error messages.
    fn path(&self) -> String {
        "the journal".to_owned()
    }

    /// Returns all files, in no particular order.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    fn files(&self) -> io::Result<Vec<Arc<dyn SegmentFile>>>;

    /// Creates an empty file. Until the directory is synced, a power loss may remove the file even if its contents were
    /// synced.
    ///
    /// # Errors
    /// Fails if the file exists, or on an I/O error.
    fn create(&self, name: u32) -> io::Result<Arc<dyn SegmentFile>>;

    /// Deletes a file. It may reappear after a power loss.
    ///
    /// # Errors
    /// Fails on an I/O error.
    fn remove(&self, name: u32) -> io::Result<()>;

    /// Syncs the directory, which makes file creations and deletions durable.
    ///
    /// # Errors
    /// Fails on an I/O error.
    fn sync(&self) -> io::Result<()>;
}

/// An open file. The writer must ensure that no reader accesses the bytes that it is writing.
pub trait SegmentFile: Send + Sync {
    /// Returns the number that names the file.
    fn name(&self) -> u32;

    /// Returns the file's path, for error messages.
    fn path(&self) -> String {
        format!("{:08}.log", self.name())
    }

    /// Whether its name still leads to this file. A file that was deleted stays readable while it is open.
    fn is_in_place(&self) -> bool {
        true
    }

    /// Returns the file's length in bytes.
    ///
    /// # Errors
    /// Fails on an I/O error.
    fn size(&self) -> io::Result<u64>;

    /// Fills `into` with the bytes at `offset`.
    ///
    /// # Errors
    /// Fails if the file is too short, or on an I/O error.
    fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()>;

    /// Writes at `offset`, extending the file if necessary.
    ///
    /// # Errors
    /// Fails on an I/O error or a full disk. Some of the bytes may have been written.
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Starts writeback of a byte range. This is only a hint: it does not wait, and guarantees nothing.
    fn write_back(&self, _bytes: Range<u64>) {}

    /// Blocks until all earlier writes are on disk.
    ///
    /// # Errors
    /// Fails on an I/O error. Writes since the last sync may then be lost, even if a later sync succeeds.
    fn sync(&self) -> io::Result<()>;
}

/// Reads bytes that were written earlier. A failure counts as damage, because the file is truncated or a sector is
/// unreadable.
pub(super) fn read_at(file: &dyn SegmentFile, offset: u64, into: &mut [u8]) -> Result<(), StoreError> {
    file.read(offset, into).map_err(|error| {
        let problem = match error.kind() {
            io::ErrorKind::UnexpectedEof => "the file is truncated".to_owned(),
            _ => error.to_string(),
        };
        StoreError::Damaged(format!("{} cannot be read at offset {offset}: {problem}", file.path()))
    })
}

/// A directory of segment files on the file system.
#[derive(Debug)]
pub struct SegmentDir {
    path: PathBuf,
    ballast: Option<Ballast>,
    timer: Arc<SyncTimer>,
}

impl SegmentDir {
    /// Opens the directory, and durably creates it if it is missing.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        let open = || {
            std::fs::create_dir_all(path)?;
            let path = path.canonicalize()?;
            path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())?;
            Ok(Self { path, ballast: None, timer: Arc::default() })
        };
        open().map_err(with_path(path)).map_err(StoreError::io("open the directory of a journal"))
    }

    /// Releases this ballast, and tries again, when a write finds the volume full.
    #[must_use]
    pub fn with_ballast(self, ballast: Option<Ballast>) -> Self {
        Self { ballast, ..self }
    }

    /// Records the writes and syncs in this timer.
    pub(crate) fn with_timer(self, timer: Arc<SyncTimer>) -> Self {
        Self { timer, ..self }
    }

    fn path_of(&self, name: u32) -> PathBuf {
        self.path.join(format!("{name:08}.log"))
    }

    fn open_file(&self, name: u32, new: bool) -> io::Result<Arc<dyn SegmentFile>> {
        let path = self.path_of(name);
        let ballast = self.ballast.clone();
        let open = || File::options().read(true).write(true).create_new(new).open(&path);
        let file = self.timer.time_write(|| retry_with_ballast(ballast.as_ref(), open));
        let file = file.map_err(with_path(&path))?;
        Ok(Arc::new(DiskFile { name, path, file, ballast, timer: Arc::clone(&self.timer) }))
    }
}

/// Opens a file that belongs to no journal, and creates it if it is missing.
pub(crate) fn open_file(path: &Path, timer: Arc<SyncTimer>) -> io::Result<Arc<dyn SegmentFile>> {
    let file = File::options().read(true).write(true).create(true).truncate(false).open(path);
    Ok(Arc::new(DiskFile {
        name: 0,
        path: path.to_owned(),
        file: file.map_err(with_path(path))?,
        ballast: None,
        timer,
    }))
}

/// Adds the path to an error.
fn with_path(path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

fn retry_with_ballast<T>(ballast: Option<&Ballast>, operation: impl Fn() -> io::Result<T>) -> io::Result<T> {
    ballast.map_or_else(&operation, |ballast| ballast.retry(&operation))
}

impl SegmentDisk for SegmentDir {
    fn path(&self) -> String {
        self.path.display().to_string()
    }

    fn files(&self) -> io::Result<Vec<Arc<dyn SegmentFile>>> {
        let mut found = Vec::new();
        for entry in std::fs::read_dir(&self.path)? {
            let name = entry?.file_name();
            let number = name.to_str().and_then(|name| name.strip_suffix(".log")?.parse().ok());
            if let Some(number) = number {
                found.push(self.open_file(number, false)?);
            }
        }
        Ok(found)
    }

    fn create(&self, name: u32) -> io::Result<Arc<dyn SegmentFile>> {
        self.open_file(name, true)
    }

    fn remove(&self, name: u32) -> io::Result<()> {
        self.timer.time_write(|| std::fs::remove_file(self.path_of(name)))
    }

    fn sync(&self) -> io::Result<()> {
        self.timer.time(|| File::open(&self.path)?.sync_all())
    }
}

struct DiskFile {
    name: u32,
    path: PathBuf,
    file: File,
    ballast: Option<Ballast>,
    timer: Arc<SyncTimer>,
}

impl SegmentFile for DiskFile {
    fn name(&self) -> u32 {
        self.name
    }

    fn path(&self) -> String {
        self.path.display().to_string()
    }

    fn is_in_place(&self) -> bool {
        match (std::fs::metadata(&self.path), self.file.metadata()) {
            (Ok(named), Ok(open)) => named.ino() == open.ino(),
            (Err(error), _) => error.kind() != io::ErrorKind::NotFound,
            (Ok(_), Err(_)) => true,
        }
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(into, offset)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let write = || retry_with_ballast(self.ballast.as_ref(), || self.file.write_all_at(bytes, offset));
        self.timer.time_write(write).map_err(with_path(&self.path))
    }

    #[cfg(target_os = "linux")]
    fn write_back(&self, bytes: Range<u64>) {
        use rustix::fs::{Advice, fadvise};
        // On Linux this starts writeback of dirty pages without evicting them. `sync_file_range` would require
        // `unsafe`.
        let len = std::num::NonZeroU64::new(bytes.end - bytes.start);
        // This is only a hint, so a failure does not matter.
        let _ = fadvise(&self.file, bytes.start, len, Advice::DontNeed);
    }

    fn sync(&self) -> io::Result<()> {
        // On macOS, the standard library uses `F_FULLFSYNC`, because `fsync` leaves the data in the drive's cache.
        self.timer.time(|| self.file.sync_data()).map_err(with_path(&self.path))
    }
}
