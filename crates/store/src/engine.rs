//! The storage engine interface and its durability guarantees.

use bytes::Bytes;

use crate::{Batch, StoreError};

/// A persistent ordered map of bytes. After [`sync`](Self::sync), its contents survive a power loss.
///
/// All calls block, so async callers use a separate thread (see the log writer of `zwerm-raft`).
pub trait Engine: Send + Sync + 'static {
    /// Returns the value of `key`.
    ///
    /// # Errors
    /// Fails if the disk cannot be read or the data is damaged.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Returns up to `limit` pairs with `from <= key < to`, in key order, or backward from the end if `reverse` is set.
    ///
    /// # Errors
    /// Fails if the disk cannot be read or the data is damaged.
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError>;

    /// Returns up to `limit` keys with `from <= key < to`, in order. This is cheaper than [`scan`](Self::scan) for
    /// large values.
    ///
    /// # Errors
    /// Fails if the disk cannot be read or the data is damaged.
    fn keys(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Bytes>, StoreError> {
        Ok(self.scan(from, to, limit, false)?.into_iter().map(|(key, _)| key).collect())
    }

    /// Applies a batch atomically. The writes are visible to all readers on return. They are guaranteed durable only
    /// after the next [`sync`](Self::sync), and never become durable before an earlier commit.
    ///
    /// # Errors
    /// Returns [`StoreError::ValueTooLarge`] without writing anything, or fails on an I/O error.
    fn commit(&self, batch: Batch) -> Result<(), StoreError>;

    /// Blocks until every commit that returned before this call is on disk (with [`SyncMode::Fsync`]).
    ///
    /// # Errors
    /// Fails on an I/O error. Everything written since the last successful sync may then be lost, even if a later sync
    /// succeeds, because the kernel reports a lost page only once. The caller must stop acknowledging writes.
    fn sync(&self) -> Result<(), StoreError>;

    /// Returns the durability that [`sync`](Self::sync) provides.
    fn sync_mode(&self) -> SyncMode {
        SyncMode::Fsync
    }

    /// Returns `true` if the engine deduplicates large values that are stored under several keys.
    fn deduplicates(&self) -> bool {
        false
    }

    /// Returns the engine's disk usage in bytes.
    ///
    /// # Errors
    /// Fails if the file system cannot be queried.
    fn size_on_disk(&self) -> Result<u64, StoreError>;

    /// Returns the memory of the engine's index in bytes, if that grows with the number of keys. It does not wait for the disk.
    fn index_bytes(&self) -> usize {
        0
    }

    /// Does a bounded step of compaction, if that would free more than `slack` bytes of a file set. The step temporarily takes
    /// at most `room` bytes. Returns whether it did something, in which case another call may do more.
    ///
    /// # Errors
    /// As [`commit`](Self::commit).
    fn reclaim(&self, _slack: u64, _max_extra_bytes: u64) -> Result<bool, StoreError> {
        Ok(false)
    }

    /// Describes a value that compaction could not read. Commits still succeed, but the files grow until it is gone.
    fn compaction_damage(&self) -> Option<String> {
        None
    }

    /// Returns the engine's commit counters, which are zero if it does not count commits.
    fn position(&self) -> SyncPosition {
        SyncPosition::default()
    }

    /// Checks that the engine's files are still in place and could be opened again. Values are checked when they are read.
    ///
    /// # Errors
    /// [`StoreError::Damaged`], with the file and the offset.
    fn verify_files(&self) -> Result<(), StoreError> {
        Ok(())
    }
}

/// A count of commits that only grows, also across restarts, unless the storage is rolled back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SyncPosition {
    /// The count when the engine was opened. It increases with each opening.
    pub opened: u64,
    /// The count that [`Engine::sync`] has made durable.
    pub synced: u64,
}

/// The durability that [`Engine::sync`] provides.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SyncMode {
    /// The data is on disk, and survives a power loss.
    #[default]
    Fsync,
    /// The data is in the page cache. It survives `kill -9`, but not a power loss.
    Os,
}
