//! Detects lost writes in the database by counting its syncs.
//!
//! sled treats a damaged record as the torn end of its log, and silently opens with an older state. Each sync therefore
//! stores a counter in the database and then in the watermark. A database whose counter is lower has lost synced data.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::keyspace::{KeySpace, SyncCount};
use crate::watermark::Slot;
use crate::{Batch, Engine, StoreError, SyncMode};

/// Syncs a database and counts the syncs.
pub(crate) struct SyncCounter {
    database: Arc<dyn Engine>,
    watermark: Slot,
    /// Held while the counter is committed, so that the stored value never decreases.
    count: Mutex<u64>,
}

impl SyncCounter {
    /// Compares the counter of a database with its watermark. Writes nothing.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] if the database has lost synced data.
    pub(crate) fn check(database: Arc<dyn Engine>, watermark: Slot) -> Result<Self, StoreError> {
        let stored = database.get(&SyncCount::key(()))?;
        let count = stored.and_then(|bytes| bytes.as_ref().try_into().ok()).map_or(0, u64::from_be_bytes);
        let expected = watermark.get();
        if count < expected {
            return Err(StoreError::Damaged(format!(
                "the file db/db has lost data: it contains sync {count}, but sync {expected} had completed"
            )));
        }
        Ok(Self { database, watermark, count: Mutex::new(count) })
    }

    /// Syncs the database and advances the watermark.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        if self.database.sync_mode() == SyncMode::Os {
            return self.database.sync();
        }
        let count = {
            let mut count = self.count.lock();
            *count += 1;
            let mut batch = Batch::new();
            batch.put(SyncCount::key(()), count.to_be_bytes().to_vec());
            self.database.commit(batch)?;
            *count
        };
        self.database.sync()?;
        self.watermark.advance(count);
        Ok(())
    }
}
