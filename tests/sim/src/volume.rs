//! The data directory of a simulated node, and the ways in which a bad disk can damage it.

use std::collections::BTreeMap;
use std::sync::Arc;

use zwerm_store::keyspace::{KeySpace, ShardMessage, key_after};
use zwerm_store::{
    Batch, Engine, Files, JournalConfig, MemoryDisk, MemoryEngine, Owner, SegmentDisk, StoreError, Stores,
    SyncMode, WatermarkFile,
};

use crate::rng::Rng;

/// The size of a journal file: small, so that a run has several.
const SEGMENT_BYTES: u64 = 64 << 10;
const PAGE_BYTES: usize = 4 << 10;

/// The directories of a volume that contain files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Directory {
    Log,
    Snapshots,
    Queues,
    Watermark,
}

impl Directory {
    pub(crate) const ALL: [Self; 4] = [Self::Log, Self::Snapshots, Self::Queues, Self::Watermark];
}

/// A way to damage one file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileDamage {
    FlipBit,
    ZeroPage,
    Truncate,
    Delete,
}

/// Everything that outlives the process of a node.
pub(crate) struct Volume {
    /// The node ID and the number of starts, as in `node.toml`.
    pub(crate) owner: Owner,
    /// Why the node must not use this data again, as in `damage.toml`.
    pub(crate) damage: Option<String>,
    pub(crate) database: Arc<MemoryEngine>,
    directories: [Arc<MemoryDisk>; 4],
}

impl Volume {
    /// The empty volume of a node with this ID.
    pub(crate) fn new(node: u64) -> Self {
        Self {
            owner: Owner { node, start: 0 },
            damage: None,
            database: Arc::default(),
            directories: Default::default(),
        }
    }

    /// A snapshot of the volume.
    pub(crate) fn copy(&self) -> Self {
        let directories = self.directories.each_ref().map(|directory| Arc::new(directory.copy()));
        Self {
            owner: self.owner,
            damage: self.damage.clone(),
            database: Arc::new(self.database.copy()),
            directories,
        }
    }

    pub(crate) fn directory(&self, directory: Directory) -> &Arc<MemoryDisk> {
        &self.directories[directory as usize]
    }

    /// Replaces one directory with a copy from another volume.
    pub(crate) fn replace_directory(&mut self, directory: Directory, from: &Self) {
        self.directories[directory as usize] = Arc::new(from.directory(directory).copy());
    }

    /// Increments the start counter and opens the stores.
    pub(crate) fn open(&mut self) -> Result<Stores, StoreError> {
        self.owner.start += 1;
        if let Some(cause) = &self.damage {
            return Err(StoreError::Damaged(cause.clone()));
        }
        let [log, chunks, queues, watermark] = self.directories.clone();
        let file =
            watermark.files().and_then(|mut files| files.pop().map_or_else(|| watermark.create(0), Ok));
        let file = file.and_then(|file| watermark.sync().map(|()| file));
        let file = file.map_err(|source| StoreError::Io { action: "open the watermark", source })?;
        let files = Files { log, chunks, queues, watermark: Some(WatermarkFile { file, owner: self.owner }) };
        let mark = self.owner.node.wrapping_mul(1_000).wrapping_add(self.owner.start);
        let config =
            JournalConfig { segment_bytes: SEGMENT_BYTES, ..JournalConfig::new(mark, SyncMode::Fsync) };
        Stores::open(self.database.clone(), files, config)
    }

    /// Discards a random part of the unsynced writes.
    pub(crate) fn cut_power(&self, rng: &mut Rng) {
        let surviving = rng.within(0..self.database.unsynced() as u64 + 1);
        self.database.crash_keeping(usize::try_from(surviving).unwrap_or_default());
        self.directories.iter().for_each(|directory| directory.crash(|| rng.within(0..2) == 1));
    }

    /// Makes every write that needs space fail, or succeed again.
    pub(crate) fn fill(&self, full: bool) {
        self.database.set_full(full);
        self.directories.iter().for_each(|directory| directory.set_full(full));
    }

    /// Damages a random file, and returns a description of the damage.
    pub(crate) fn damage_file(&self, harm: FileDamage, rng: &mut Rng) -> String {
        let directory = rng.pick(&[
            Directory::Log,
            Directory::Log,
            Directory::Snapshots,
            Directory::Queues,
            Directory::Queues,
            Directory::Watermark,
        ]);
        let (directory, disk) = directory
            .map_or((Directory::Log, self.directory(Directory::Log)), |directory| {
                (directory, self.directory(directory))
            });
        let mut files = disk.contents();
        let name = rng.pick(&files.keys().copied().collect::<Vec<_>>());
        let Some((name, mut bytes)) = name.and_then(|name| files.remove_entry(&name)) else {
            return format!("{directory:?} has no file");
        };
        // The trailing zeros of a file hold no data.
        let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or_default();
        let at = usize::try_from(rng.within(0..used as u64 + 1)).unwrap_or_default();
        match harm {
            FileDamage::FlipBit => {
                bytes.get_mut(at).into_iter().for_each(|byte| *byte ^= 1 << rng.within(0..8))
            }
            FileDamage::ZeroPage => {
                bytes.iter_mut().skip(at - at % PAGE_BYTES).take(PAGE_BYTES).for_each(|byte| *byte = 0)
            }
            FileDamage::Truncate => bytes.truncate(at),
            FileDamage::Delete => {
                let deleted = disk.remove(name).and_then(|()| disk.sync());
                return format!("{harm:?} {directory:?}/{name}: {deleted:?}");
            }
        }
        disk.replace(name, bytes);
        format!("{harm:?} {directory:?}/{name} at {at}")
    }

    /// Returns the contents of all journals.
    pub(crate) fn journals(&self) -> Vec<BTreeMap<u32, Vec<u8>>> {
        [Directory::Log, Directory::Snapshots, Directory::Queues]
            .map(|directory| self.directory(directory).contents())
            .into()
    }

    /// Checks that a copy of the volume opens, and that every value in it can be read.
    pub(crate) fn verify(&self) -> Result<(), StoreError> {
        let Stores { state, log } = self.copy().open()?;
        [state, log].iter().try_for_each(|engine| engine.scan(&[], &[0xff], usize::MAX, false).map(drop))
    }
}

/// Deletes the stored messages of a shard's group without a trace, as when the database loses a page.
pub(crate) fn lose_messages(state: &dyn Engine, group: u32) -> Result<(), StoreError> {
    let first = ShardMessage::key(zwerm_store::keyspace::MessageKey { group, number: 0, chunk: 0 });
    let mut batch = Batch::new();
    state
        .keys(&first, &key_after(&ShardMessage::group_range(group).end), usize::MAX)?
        .into_iter()
        .for_each(|key| batch.delete(key));
    state.commit(batch)?;
    state.sync()
}
