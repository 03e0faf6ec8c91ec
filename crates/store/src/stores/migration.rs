//! Brings a new or old database to the current [format](crate::format) at startup. Start at [`run`].
//!
//! The missing journals are written and synced first. One synced batch then binds them to the database and raises its version.
//! After an earlier power loss, the next start creates them again. A new database takes the same steps with an empty log.

use std::sync::Arc;
use std::time::Instant;

use zwerm_sabotage::inject_bug;

use super::Files;
use crate::format::{SEPARATE_LOG, SEPARATE_QUEUES};
use crate::journal::holds_data;
use crate::keyspace::{Format, KeySpace, LogMark, RaftSnapshot, RaftVote, key_after};
use crate::{Batch, Engine, Journal, JournalConfig, SegmentDisk, StoreError};

/// The number of key-value pairs migrated per batch.
const MIGRATION_BATCH: usize = 64;
/// The approximate bytes processed between syncs. An engine must not accumulate gigabytes of unsynced changes.
const MAX_UNSYNCED_BYTES: usize = 8 << 20;

/// Creates the journals that a database in `format` lacks.
pub(super) fn run(
    state: &dyn Engine,
    format: u32,
    files: &Files,
    config: JournalConfig,
) -> Result<(), StoreError> {
    let create = |disk| Journal::create(Arc::clone(disk), config).map(drop);
    match format {
        SEPARATE_QUEUES.. => return Ok(()),
        SEPARATE_LOG => {
            reject_orphaned(files.queues.as_ref())?;
            create(&files.queues)?;
        }
        _ => {
            // With a log in the database, the journals can only be a copy of it that was interrupted.
            let (from, end) = log_keys();
            if state.keys(&from, &end, 1)?.is_empty() {
                reject_orphaned_journals(files)?;
            }
            let moved = migrate_log(state, Arc::clone(&files.log), config);
            if let Err(error) =
                moved.and_then(|()| create(&files.chunks)).and_then(|()| create(&files.queues))
            {
                tracing::error!(
                    "failed to migrate the Raft log out of the database; the migration needs free space equal to the \
                     size of the log, and leaves the data unchanged until it succeeds"
                );
                for disk in [&files.log, &files.chunks, &files.queues] {
                    remove_files(disk.as_ref())?;
                }
                return Err(error);
            }
        }
    }
    let mut batch = Batch::new();
    batch.put(LogMark::key(()), config.mark.to_be_bytes().to_vec());
    batch.put(Format::key(()), SEPARATE_QUEUES.to_be_bytes().to_vec());
    state.commit(batch)?;
    state.sync()
}

/// Fails if any journal holds data. For a database that seems new: creating its journals would delete what may be the last
/// copy.
pub(crate) fn reject_orphaned_journals(files: &Files) -> Result<(), StoreError> {
    [&files.log, &files.chunks, &files.queues].into_iter().try_for_each(|disk| reject_orphaned(disk.as_ref()))
}

fn reject_orphaned(disk: &dyn SegmentDisk) -> Result<(), StoreError> {
    inject_bug!(KeepOrphanedJournals, return Ok(()));
    if holds_data(disk)? {
        let path = disk.path();
        return Err(StoreError::Damaged(format!(
            "the file db/db is missing or empty, but {path} holds data"
        )));
    }
    Ok(())
}

/// Returns the key range of the log in a database: votes, log IDs and entries.
pub(super) fn log_keys() -> (Vec<u8>, Vec<u8>) {
    (vec![RaftVote::PREFIX], vec![RaftSnapshot::PREFIX])
}

/// Copies the log to a journal and syncs it. The copy is not authoritative until the new format version is synced.
fn migrate_log(
    state: &dyn Engine,
    disk: Arc<dyn SegmentDisk>,
    config: JournalConfig,
) -> Result<(), StoreError> {
    let (mut from, end) = log_keys();
    let started_at = Instant::now();
    let log = Journal::create(disk, config)?;
    let mut bytes = 0;
    loop {
        let page = state.scan(&from, &end, MIGRATION_BATCH, false)?;
        let Some((last, _)) = page.last() else { break };
        if bytes == 0 {
            tracing::info!(
                "migrating the Raft log from the database to separate files; this happens once and takes about one \
                 second per 50 MB"
            );
        }
        from = key_after(last);
        let mut batch = Batch::new();
        page.into_iter().for_each(|(key, value)| batch.put(key, value));
        bytes += batch.bytes();
        log.commit(batch)?;
    }
    log.sync()?;
    if bytes > 0 {
        tracing::info!(bytes, seconds = started_at.elapsed().as_secs_f32(), "Raft log migration finished");
    }
    Ok(())
}

fn remove_files(disk: &dyn SegmentDisk) -> Result<(), StoreError> {
    let remove = || disk.files()?.iter().try_for_each(|file| disk.remove(file.name()));
    remove().map_err(StoreError::io("delete a copy of the log"))
}

/// Deletes the migrated log from the database, once its journal has opened. If this is interrupted, the next start finishes it.
pub(super) fn delete_migrated(state: &dyn Engine) -> Result<(), StoreError> {
    let (mut from, end) = log_keys();
    let mut unsynced = 0;
    loop {
        let page = state.scan(&from, &end, MIGRATION_BATCH, false)?;
        let Some((last, _)) = page.last() else { break };
        from = key_after(last);
        unsynced += page.iter().map(|(_, value)| value.len()).sum::<usize>();
        let mut batch = Batch::new();
        page.into_iter().for_each(|(key, _)| batch.delete(key));
        state.commit(batch)?;
        if unsynced >= MAX_UNSYNCED_BYTES {
            unsynced = 0;
            state.sync()?;
        }
    }
    if unsynced > 0 { state.sync() } else { Ok(()) }
}
