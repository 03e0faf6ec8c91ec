//! [`MemoryDisk`]: the files of segments in memory, for tests and the simulation. A power cut may lose each sector that was
//! not synced by itself, the length of a file, and that a file was made or deleted.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use super::disk::{SegmentDisk, SegmentFile};
use crate::Fuse;

/// What a disk writes as a whole.
const SECTOR: usize = 512;

/// A folder in memory. Outlives the "process" of a test in an `Arc`.
#[derive(Debug, Default)]
pub struct MemoryDisk {
    files: Mutex<BTreeMap<u32, Arc<MemoryFile>>>,
    /// Names that were given or deleted since the last sync of the folder, and the file that had each then.
    unsynced: Mutex<BTreeMap<u32, Option<Arc<MemoryFile>>>>,
    condition: Arc<Mutex<Condition>>,
    fuse: Fuse,
}

#[derive(Debug, Default)]
struct Condition {
    full: bool,
    failing: bool,
    /// Since the last power cut.
    bytes_read: u64,
}

#[derive(Debug)]
struct MemoryFile {
    name: u32,
    content: Mutex<Content>,
    condition: Arc<Mutex<Condition>>,
    fuse: Fuse,
}

/// An open file.
struct Handle(Arc<MemoryFile>);

#[derive(Debug, Default)]
struct Content {
    bytes: Vec<u8>,
    /// By number: what a sector held at the last sync. One behind the end was not there.
    unsynced: BTreeMap<usize, Vec<u8>>,
    synced_len: usize,
}

impl MemoryDisk {
    /// An empty disk.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The same, whose changes and syncs pass a fuse.
    #[must_use]
    pub fn behind(fuse: &Fuse) -> Self {
        Self { fuse: fuse.clone(), ..Self::default() }
    }

    /// A power cut. `is_written` is asked for each thing that was not synced: whether the disk happened to have it.
    pub fn crash(&self, mut is_written: impl FnMut() -> bool) {
        let mut files = self.files.lock();
        for (name, had) in std::mem::take(&mut *self.unsynced.lock()) {
            if !is_written() {
                files.remove(&name);
                files.extend(had.map(|file| (name, file)));
            }
        }
        files.values().for_each(|file| file.content.lock().crash(&mut is_written));
        *self.condition.lock() = Condition::default();
    }

    /// Fills the disk, or makes room on it again: while it is full no file grows.
    pub fn fill(&self, full: bool) {
        self.condition.lock().full = full;
    }

    /// Syncs fail until a power cut.
    pub fn fail_syncs(&self) {
        self.condition.lock().failing = true;
    }

    /// A copy of what the files hold now, all of it synced.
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
        let (condition, fuse) = (Arc::clone(&self.condition), self.fuse.clone());
        let new = || Arc::new(MemoryFile { name, content: Mutex::default(), condition, fuse });
        let content = Content { synced_len: bytes.len(), bytes, unsynced: BTreeMap::new() };
        *self.files.lock().entry(name).or_insert_with(new).content.lock() = content;
    }

    /// Bytes that were read since the last power cut.
    pub fn bytes_read(&self) -> u64 {
        self.condition.lock().bytes_read
    }

    /// Bytes of all files.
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
            let (kept, new) = now[..len].split_at_mut(held.len().min(len));
            kept.copy_from_slice(&held[..kept.len()]);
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
        self.fuse.pass()?;
        if self.condition.lock().full {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let mut files = self.files.lock();
        if files.contains_key(&name) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let (condition, fuse) = (Arc::clone(&self.condition), self.fuse.clone());
        let file = Arc::new(MemoryFile { name, content: Mutex::default(), condition, fuse });
        files.insert(name, Arc::clone(&file));
        self.unsynced.lock().entry(name).or_insert(None);
        Ok(Arc::new(Handle(file)))
    }

    fn remove(&self, name: u32) -> io::Result<()> {
        self.fuse.pass()?;
        let file = self.files.lock().remove(&name).ok_or(io::ErrorKind::NotFound)?;
        self.unsynced.lock().entry(name).or_insert(Some(file));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.fuse.pass()?;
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
        self.0.fuse.pass()?;
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        let mut content = self.0.content.lock();
        if self.0.condition.lock().full && offset + bytes.len() > content.bytes.len() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        content.write(offset, bytes);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.0.fuse.pass()?;
        if self.0.condition.lock().failing {
            return Err(io::Error::other("told to fail"));
        }
        let mut content = self.0.content.lock();
        content.unsynced.clear();
        content.synced_len = content.bytes.len();
        Ok(())
    }
}
