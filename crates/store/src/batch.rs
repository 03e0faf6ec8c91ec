//! Atomic write batches.

use bytes::Bytes;

use crate::StoreError;

/// One write of a [`Batch`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Write {
    /// Sets `key` to `value`.
    Put {
        /// Key, with its key-space prefix.
        key: Vec<u8>,
        /// Value, at most [`Batch::MAX_VALUE`] bytes.
        value: Bytes,
    },
    /// Removes `key` if it exists.
    Delete {
        /// Key, with its key-space prefix.
        key: Vec<u8>,
    },
}

/// Writes that [`Engine::commit`](crate::Engine::commit) applies atomically and in order. The last write to a key wins.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Batch {
    writes: Vec<Write>,
    bytes: usize,
}

impl Batch {
    /// The maximum size of a value in bytes. sled moves a page larger than a quarter of its segment into a file that it
    /// never syncs. Small values keep every page far below that (see the `sled_engine` module).
    pub const MAX_VALUE: usize = 64 << 10;

    /// Creates an empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets `key` to `value`.
    pub fn put(&mut self, key: impl Into<Vec<u8>>, value: impl Into<Bytes>) {
        let key = key.into();
        let value = value.into();
        self.bytes += key.len() + value.len();
        self.writes.push(Write::Put { key, value });
    }

    /// Removes `key`.
    pub fn delete(&mut self, key: impl Into<Vec<u8>>) {
        let key = key.into();
        self.bytes += key.len();
        self.writes.push(Write::Delete { key });
    }

    /// Adds a write.
    pub fn push(&mut self, write: Write) {
        match write {
            Write::Put { key, value } => self.put(key, value),
            Write::Delete { key } => self.delete(key),
        }
    }

    /// Whether there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Returns the number of writes.
    pub fn len(&self) -> usize {
        self.writes.len()
    }

    /// Returns the total size of all keys and values in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds all writes of `other` after those of `self`.
    pub fn append(&mut self, mut other: Self) {
        self.bytes += other.bytes;
        self.writes.append(&mut other.writes);
    }

    /// Returns the writes in order.
    pub fn into_writes(self) -> Vec<Write> {
        self.writes
    }

    /// Rejects a batch that an engine could not store durably.
    ///
    /// # Errors
    /// Returns [`StoreError::ValueTooLarge`] for the first value over [`Self::MAX_VALUE`].
    pub(crate) fn check(&self) -> Result<(), StoreError> {
        for write in &self.writes {
            if let Write::Put { value, .. } = write
                && value.len() > Self::MAX_VALUE
            {
                return Err(StoreError::ValueTooLarge(value.len()));
            }
        }
        Ok(())
    }
}
