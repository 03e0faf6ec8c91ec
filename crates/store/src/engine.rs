//! The door to the disk: what every engine promises.

use bytes::Bytes;

use crate::{Batch, StoreError};

/// An ordered map of bytes that survives the process, and after [`sync`](Self::sync) the power.
///
/// All calls block: async callers use a thread of their own (see `zwerm-raft`'s log writer).
pub trait Engine: Send + Sync + 'static {
    /// The value of `key`.
    ///
    /// # Errors
    /// When the disk cannot be read or its bytes are damaged.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Up to `limit` pairs with `from <= key < to`, in key order, or from the end backwards if `reverse`.
    ///
    /// # Errors
    /// When the disk cannot be read or its bytes are damaged.
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError>;

    /// Up to `limit` keys with `from <= key < to`, in order. Cheaper than [`scan`](Self::scan) where values are large.
    ///
    /// # Errors
    /// When the disk cannot be read or its bytes are damaged.
    fn keys(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Bytes>, StoreError> {
        Ok(self.scan(from, to, limit, false)?.into_iter().map(|(key, _)| key).collect())
    }

    /// Applies all writes or none. Visible to every reader when it returns; durable only after the next
    /// [`sync`](Self::sync), and never before an earlier commit is.
    ///
    /// # Errors
    /// [`StoreError::ValueTooLarge`] (nothing is written), or when the disk refuses.
    fn commit(&self, batch: Batch) -> Result<(), StoreError>;

    /// Returns when every commit that returned before this call is on the disk (with [`SyncMode::Fsync`]).
    ///
    /// # Errors
    /// When the disk refuses. What was written since the last success may be lost, and a later success
    /// does not change that (the kernel reports a lost page once): the caller must stop promising.
    fn sync(&self) -> Result<(), StoreError>;

    /// What [`sync`](Self::sync) waits for.
    fn sync_mode(&self) -> SyncMode {
        SyncMode::Fsync
    }

    /// Whether a large value that several keys have lies there once.
    fn keeps_one_copy(&self) -> bool {
        false
    }

    /// Bytes the engine occupies.
    ///
    /// # Errors
    /// When the file system cannot be asked.
    fn size_on_disk(&self) -> Result<u64, StoreError>;

    /// Does a bounded step of compaction, if that would free more than `slack` bytes of a file set. The step temporarily takes
    /// at most `room` bytes. Returns whether it did something, in which case another call may do more.
    ///
    /// # Errors
    /// As [`commit`](Self::commit).
    fn reclaim(&self, _slack: u64, _room: u64) -> Result<bool, StoreError> {
        Ok(false)
    }

    /// While this is set, the engine stores new data only where [`reclaim`](Self::reclaim) can return its space to the file
    /// system, even if that takes more memory.
    fn set_space_scarce(&self, _is_scarce: bool) {}

    /// Describes a value that compaction could not read. Commits still succeed, but the files grow until it is gone.
    fn compaction_damage(&self) -> Option<String> {
        None
    }

    /// How far the engine has come. It is zero for an engine that does not count its commits.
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
    /// What was found when the engine was opened. It is larger each time.
    pub opened: u64,
    /// What [`Engine::sync`] has confirmed.
    pub synced: u64,
}

/// What [`Engine::sync`] waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SyncMode {
    /// The disk has it: survives a power cut.
    #[default]
    Fsync,
    /// The operating system has it: survives `kill -9`, not a power cut.
    Os,
}
