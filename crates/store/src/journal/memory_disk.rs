//! [`MemoryDisk`]: in-memory segment files for tests and the simulation.
//!
//! A simulated power loss can independently undo each unsynced sector, change of file length, file creation and file
//! deletion.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use super::disk::{SegmentDisk, SegmentFile};
use crate::CrashPoint;

/// The unit that a disk writes atomically, in bytes.
const SECTOR: usize = 512;

/// An in-memory directory. A test keeps it in an `Arc` across simulated restarts.
#[derive(Debug, Default)]
pub struct MemoryDisk {
    files: Mutex<BTreeMap<u32, Arc<MemoryFile>>>,
    /// The names created or deleted since the last directory sync, and the file that each referred to at that sync.
    unsynced: Mutex<BTreeMap<u32, Option<Arc<MemoryFile>>>>,
    condition: Arc<Mutex<Condition>>,
    crash_point: CrashPoint,
}

#[derive(Debug, Default)]
struct Condition {
    full: bool,
    failing: bool,
    /// The bytes read since the last power loss.
    bytes_read: u64,
}

#[derive(Debug)]
struct MemoryFile {
    name: u32,
    content: Mutex<Content>,
    condition: Arc<Mutex<Condition>>,
    crash_point: CrashPoint,
}

/// An open file.
struct Handle(Arc<MemoryFile>);

#[derive(Debug, Default)]
struct Content {
    bytes: Vec<u8>,
    /// The contents of each modified sector at the last sync, by sector number. A sector that was beyond the end of the
    /// file is empty.
    unsynced: BTreeMap<usize, Vec<u8>>,
    synced_len: usize,
}

impl MemoryDisk {
    /// Creates an empty disk.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty disk whose writes and syncs are subject to a crash point.
    #[must_use]
    pub fn with_crash_point(crash_point: &CrashPoint) -> Self {
        Self { crash_point: crash_point.clone(), ..Self::default() }
    }

    /// Simulates a power loss. `is_written` is called for each unsynced change, and decides whether it survives.
    pub fn crash(&self, mut is_written: impl FnMut() -> bool) {
        let mut files = self.files.lock();
        for (name, previous) in std::mem::take(&mut *self.unsynced.lock()) {
            if !is_written() {
                files.remove(&name);
                files.extend(previous.map(|file| (name, file)));
            }
        }
        files.values().for_each(|file| file.content.lock().crash(&mut is_written));
        *self.condition.lock() = Condition::default();
    }

    /// Sets whether the disk is full. While it is, no file can be created or extended.
    pub fn set_full(&self, full: bool) {
        self.condition.lock().full = full;
    }

    /// Makes file syncs fail until the next power loss.
    pub fn fail_syncs(&self) {
        self.condition.lock().failing = true;
    }

    /// Returns a fully synced copy of the current contents.
    #[must_use]
    pub fn copy(&self) -> Self {
        let copy = Self::new();
        for (name, file) in self.files.lock().iter() {
            copy.replace(*name, file.content.lock().bytes.clone());
        }
        copy
    }

    /// The name and the bytes of each file.
    pub fn contents(&self) -> BTreeMap<u32, Vec<u8>> {
        self.files.lock().iter().map(|(name, file)| (*name, file.content.lock().bytes.clone())).collect()
    }

    /// Durably replaces the bytes of a file, or creates it, as a faulty disk would. Open handles see the new bytes.
    pub fn replace(&self, name: u32, bytes: Vec<u8>) {
        let condition = Arc::clone(&self.condition);
        let crash_point = self.crash_point.clone();
        let new = || Arc::new(MemoryFile { name, content: Mutex::default(), condition, crash_point });
        let content = Content { synced_len: bytes.len(), bytes, unsynced: BTreeMap::new() };
        *self.files.lock().entry(name).or_insert_with(new).content.lock() = content;
    }

    /// Returns the bytes read since the last power loss.
    pub fn bytes_read(&self) -> u64 {
        self.condition.lock().bytes_read
    }

    /// Returns the total size of all files in bytes.
    pub fn bytes(&self) -> u64 {
        self.files.lock().values().map(|file| file.content.lock().bytes.len() as u64).sum()
    }
}

impl Content {
    fn write(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        for sector in offset / SECTOR..end.div_ceil(SECTOR) {
            let held = self.bytes.get(sector * SECTOR..).unwrap_or_default();
            let held = held.get(..SECTOR).unwrap_or(held);
            self.unsynced.entry(sector).or_insert_with(|| held.to_vec());
        }
        if self.bytes.len() < end {
            self.bytes.resize(end, 0);
        }
        self.bytes[offset..end].copy_from_slice(bytes);
    }

    fn crash(&mut self, is_written: &mut impl FnMut() -> bool) {
        if self.bytes.len() > self.synced_len && !is_written() {
            self.bytes.truncate(self.synced_len);
        }
        for (sector, held) in std::mem::take(&mut self.unsynced) {
            if is_written() {
                continue;
            }
            let now = self.bytes.get_mut(sector * SECTOR..).unwrap_or_default();
            let len = now.len().min(SECTOR);
            let (overlap, new) = now[..len].split_at_mut(held.len().min(len));
            overlap.copy_from_slice(&held[..overlap.len()]);
            new.fill(0);
        }
        self.synced_len = self.bytes.len();
    }
}

impl SegmentDisk for MemoryDisk {
    fn files(&self) -> io::Result<Vec<Arc<dyn SegmentFile>>> {
        let open = |file: &Arc<MemoryFile>| Arc::new(Handle(Arc::clone(file))) as Arc<dyn SegmentFile>;
        Ok(self.files.lock().values().map(open).collect())
    }

    fn create(&self, name: u32) -> io::Result<Arc<dyn SegmentFile>> {
        self.crash_point.check()?;
        if self.condition.lock().full {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let mut files = self.files.lock();
        if files.contains_key(&name) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let condition = Arc::clone(&self.condition);
        let crash_point = self.crash_point.clone();
        let file = Arc::new(MemoryFile { name, content: Mutex::default(), condition, crash_point });
        files.insert(name, Arc::clone(&file));
        self.unsynced.lock().entry(name).or_insert(None);
        Ok(Arc::new(Handle(file)))
    }

    fn remove(&self, name: u32) -> io::Result<()> {
        self.crash_point.check()?;
        let file = self.files.lock().remove(&name).ok_or(io::ErrorKind::NotFound)?;
        self.unsynced.lock().entry(name).or_insert(Some(file));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.crash_point.check()?;
        self.unsynced.lock().clear();
        Ok(())
    }
}

impl SegmentFile for Handle {
    fn name(&self) -> u32 {
        self.0.name
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.0.content.lock().bytes.len() as u64)
    }

    fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let content = self.0.content.lock();
        let from = usize::try_from(offset).ok().and_then(|offset| content.bytes.get(offset..));
        let found = from.and_then(|from| from.get(..into.len())).ok_or(io::ErrorKind::UnexpectedEof)?;
        into.copy_from_slice(found);
        self.0.condition.lock().bytes_read += into.len() as u64;
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.crash_point.check()?;
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        let mut content = self.0.content.lock();
        if self.0.condition.lock().full && offset + bytes.len() > content.bytes.len() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        content.write(offset, bytes);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.0.crash_point.check()?;
        if self.0.condition.lock().failing {
            return Err(io::Error::other("injected sync failure"));
        }
        let mut content = self.0.content.lock();
        content.unsynced.clear();
        content.synced_len = content.bytes.len();
        Ok(())
    }
}
