//! Opens the stores in a directory of the file system.

use std::path::Path;
use std::sync::Arc;

use crate::journal::open_file;
use crate::sled_engine::DATA_FILE;
use crate::sled_guard::SledGuard;
use crate::stores::reject_orphaned_journals;
use crate::sync_timer::SyncTimer;
use crate::{
    Ballast, Files, JournalConfig, Owner, SegmentDir, SledEngine, StoreError, Stores, SyncMode, SyncTimers,
    WatermarkFile,
};

/// The name of the database directory within a node's data directory.
pub const DATABASE_DIR: &str = "db";
/// The name of the watermark file within a node's data directory. It is outside the database directory, so that the
/// loss of that whole directory is detected.
pub const WATERMARK_FILE: &str = "watermark";

/// The names of the journal directories within the database directory.
const LOG_DIR: &str = "log";
const CHUNKS_DIR: &str = "snapshots";
const QUEUES_DIR: &str = "queues";

/// How a node opens the stores in its data directory.
#[derive(Debug, Clone, Copy)]
pub struct NodeStorage {
    /// The node that is starting.
    pub owner: Owner,
    /// The size of the database's page cache.
    pub cache_bytes: u64,
    /// The settings of the journals. The mark is used for new ones, and must be random.
    pub journals: JournalConfig,
}

impl Stores {
    /// Opens or creates the stores in a directory, without a watermark. `mark` must be random.
    /// See [`SledEngine::open`] and [`open`](Self::open).
    ///
    /// # Errors
    /// The errors of those two functions.
    pub fn open_dir(dir: &Path, cache_bytes: u64, mode: SyncMode, mark: u64) -> Result<Self, StoreError> {
        let syncs = SyncTimers::default();
        let files = journals(dir, None, &syncs)?;
        open_with(dir, cache_bytes, JournalConfig::new(mark, mode), files, &syncs)
    }

    /// Opens the stores of a node and checks them against its watermark. Writes that find the volume full release the
    /// [`Ballast`], and `syncs` records how long writes and syncs take.
    ///
    /// # Errors
    /// As [`open_dir`](Self::open_dir). [`StoreError::Damaged`] also if synced data is missing.
    pub fn open_node(
        data_dir: &Path,
        NodeStorage { owner, cache_bytes, journals: config }: NodeStorage,
        syncs: &SyncTimers,
    ) -> Result<Self, StoreError> {
        let dir = data_dir.join(DATABASE_DIR);
        let file = open_file(&data_dir.join(WATERMARK_FILE), Arc::clone(&syncs.watermark));
        let file = file.map_err(StoreError::io("open the watermark"))?;
        let watermark = Some(WatermarkFile { file, owner });
        let files = Files { watermark, ..journals(&dir, Some(&Ballast::new(data_dir)), syncs)? };
        let guard = SledGuard::take(&dir);
        let opened = open_with(&dir, cache_bytes, config, files, syncs);
        if let (Some(guard), Err(StoreError::Damaged(_))) = (guard, &opened) {
            guard.restore();
        }
        opened
    }
}

fn journals(dir: &Path, ballast: Option<&Ballast>, syncs: &SyncTimers) -> Result<Files, StoreError> {
    let open = |name, timer: &Arc<SyncTimer>| {
        let journal = SegmentDir::open(&dir.join(name))?.with_ballast(ballast.cloned());
        Ok::<_, StoreError>(Arc::new(journal.with_timer(Arc::clone(timer))))
    };
    let log = open(LOG_DIR, &syncs.log)?;
    let chunks = open(CHUNKS_DIR, &syncs.snapshots)?;
    let queues = open(QUEUES_DIR, &syncs.queues)?;
    Ok(Files { log, chunks, queues, watermark: None })
}

fn open_with(
    dir: &Path,
    cache_bytes: u64,
    config: JournalConfig,
    files: Files,
    syncs: &SyncTimers,
) -> Result<Stores, StoreError> {
    // sled would create a new database in place of the missing one.
    if !dir.join(DATA_FILE).exists() {
        reject_orphaned_journals(&files)?;
    }
    let database = SledEngine::open(dir, cache_bytes, config.mode)?.with_timer(Arc::clone(&syncs.state));
    Stores::open(Arc::new(database), files, config)
}
