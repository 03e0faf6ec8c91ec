//! Reads the files of a store without changing them, and collects the damage that a scan finds.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use parking_lot::Mutex;

use super::error::{FileDamage, SalvageError};
use super::index::Slot;
use crate::StoreError;
use crate::journal::frame::PAGE;

/// The file number of a value whose file no longer exists.
pub(super) const MISSING_FILE: u32 = u32::MAX;

/// The files that contain values. Only one is open at a time, because a store may have thousands.
#[derive(Debug, Default)]
pub(super) struct Files {
    paths: Vec<PathBuf>,
    open: Mutex<Option<(u32, File)>>,
}

impl Files {
    /// Registers a file and returns its number.
    pub(super) fn add(&mut self, path: &Path) -> u32 {
        self.paths.push(path.to_owned());
        u32::try_from(self.paths.len() - 1).unwrap_or(MISSING_FILE)
    }

    /// Reads a value and verifies its checksum.
    pub(super) fn read(&self, slot: &Slot) -> Result<Bytes, StoreError> {
        let number = slot.location.file;
        let offset = slot.location.offset;
        let path = self.paths.get(number as usize);
        let path = path.ok_or_else(|| StoreError::Damaged("the segment of a value is missing".to_owned()))?;
        let mut open = self.open.lock();
        let file = match open.take() {
            Some((cached, file)) if cached == number => file,
            _ => File::open(path).map_err(StoreError::io("open a file of a salvaged store"))?,
        };
        let mut value = vec![0; slot.location.len as usize];
        let read = file.read_exact_at(&mut value, offset);
        *open = Some((number, file));
        if read.is_err() || crc32fast::hash(&value) != slot.location.checksum {
            let path = path.display();
            return Err(StoreError::Damaged(format!("the value at offset {offset} of {path} is damaged")));
        }
        Ok(value.into())
    }

    pub(super) fn size(&self) -> io::Result<u64> {
        self.paths.iter().map(|path| Ok(path.metadata()?.len())).sum()
    }
}

/// The state of a scan that all files of a store share.
pub(super) struct Scan<'a> {
    pub(super) files: Files,
    pub(super) damage: Vec<FileDamage>,
    pub(super) progress: &'a mut dyn FnMut(u64),
}

impl<'a> Scan<'a> {
    pub(super) fn new(progress: &'a mut dyn FnMut(u64)) -> Self {
        Self { files: Files::default(), damage: Vec::new(), progress }
    }

    /// Records a problem, unless one is already known for the same path.
    pub(super) fn report(&mut self, path: &Path, problem: impl Into<String>) {
        if !self.damage.iter().any(|damage| damage.path == path) {
            self.damage.push(FileDamage { path: path.to_owned(), problem: problem.into() });
        }
    }
}

/// A file that is open for scanning.
pub(super) struct Input {
    file: File,
    pub(super) len: u64,
}

impl Input {
    /// Opens a file read-only. Returns `None` if it does not exist.
    pub(super) fn open(path: &Path) -> Result<Option<Self>, SalvageError> {
        let open = || File::open(path).and_then(|file| Ok(Self { len: file.metadata()?.len(), file }));
        unless_missing(path, open())
    }

    /// Reads up to `len` bytes. A page that the disk cannot read is returned as zeros, which no checksum accepts.
    pub(super) fn read(&self, offset: u64, len: u64) -> Vec<u8> {
        let len = len.min(self.len.saturating_sub(offset));
        let mut bytes = vec![0; usize::try_from(len).unwrap_or_default()];
        if self.file.read_exact_at(&mut bytes, offset).is_err() {
            for (page, offset) in bytes.chunks_mut(PAGE).zip((offset..).step_by(PAGE)) {
                if self.file.read_exact_at(page, offset).is_err() {
                    page.fill(0);
                }
            }
        }
        bytes
    }
}

/// Returns the segment files of a journal in the order of their names.
pub(super) fn segment_files(directory: &Path) -> Result<Vec<PathBuf>, SalvageError> {
    let list = || std::fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect();
    let mut paths: Vec<PathBuf> = unless_missing(directory, list())?.unwrap_or_default();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
    paths.sort_unstable();
    Ok(paths)
}

fn unless_missing<T>(path: &Path, result: io::Result<T>) -> Result<Option<T>, SalvageError> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(SalvageError::Io { path: path.to_owned(), source }),
    }
}
