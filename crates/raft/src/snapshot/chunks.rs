//! The chunks of a group's snapshots in the engine. All operations that use the engine block.
//!
//! Each snapshot has its own number. Its chunks exist for as long as a [`Chunks`] refers to them, so a transfer can finish
//! even if a newer snapshot has replaced the one that it sends. Start at [`Draft`], which writes them.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use zwerm_store::keyspace::{ChunkKey, KeySpace, RaftSnapshotChunk, key_after};
use zwerm_store::{Batch, Engine, StoreError};

/// The number of chunks written or deleted per batch (1 MiB), kept small so that log commits are not delayed.
const CHUNKS_PER_BATCH: u32 = 16;

/// The chunks of all snapshots of one group.
pub(super) struct ChunkStore {
    pub(super) group: u32,
    pub(super) engine: Arc<dyn Engine>,
    next_number: AtomicU64,
    /// Held during a commit, so that none is in progress once the store is closed.
    committing: Mutex<()>,
    /// Set when the group is closed. It may then be erased or reopened, so nothing is written anymore.
    closed: AtomicBool,
    /// The numbers of the snapshots that nothing refers to anymore.
    unused: Mutex<Vec<u64>>,
}

impl ChunkStore {
    /// Opens the store, and deletes all chunks except those of the snapshot `current`.
    pub(super) fn open(
        group: u32,
        engine: Arc<dyn Engine>,
        current: Option<u64>,
    ) -> Result<Self, StoreError> {
        let next_number = AtomicU64::new(current.map_or(1, |number| number + 1));
        let store = Self {
            group,
            engine,
            next_number,
            committing: Mutex::default(),
            closed: AtomicBool::new(false),
            unused: Mutex::default(),
        };
        store.remove(|number| Some(number) != current)?;
        Ok(store)
    }

    /// Waits for a commit in progress, and discards all later ones.
    pub(super) fn close(&self) {
        let _committed = self.committing.lock();
        self.closed.store(true, Ordering::Release);
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    pub(super) fn has_unused(&self) -> bool {
        !self.unused.lock().is_empty()
    }

    /// Deletes the chunks that nothing refers to anymore.
    pub(super) fn remove_unused(&self) -> Result<(), StoreError> {
        let unused = std::mem::take(&mut *self.unused.lock());
        if unused.is_empty() { Ok(()) } else { self.remove(|number| unused.contains(&number)) }
    }

    fn key(&self, snapshot: u64, chunk: u32) -> Vec<u8> {
        RaftSnapshotChunk::key(ChunkKey { group: self.group, snapshot, chunk })
    }

    fn commit(&self, batch: Batch) -> Result<(), StoreError> {
        let _committing = self.committing.lock();
        if batch.is_empty() || self.is_closed() { Ok(()) } else { self.engine.commit(batch) }
    }

    /// Deletes the chunks of the snapshots whose number is `unwanted`.
    fn remove(&self, unwanted: impl Fn(u64) -> bool) -> Result<(), StoreError> {
        let mut from = self.key(0, 0);
        let end = self.key(u64::MAX, u32::MAX);
        loop {
            let page = self.engine.keys(&from, &end, CHUNKS_PER_BATCH as usize)?;
            let Some(last) = page.last() else { return Ok(()) };
            from = key_after(last);
            let mut batch = Batch::new();
            for key in page {
                if RaftSnapshotChunk::parse(&key).is_some_and(|key| unwanted(key.snapshot)) {
                    batch.delete(key);
                }
            }
            self.commit(batch)?;
        }
    }
}

/// The chunks of one snapshot. Dropping it marks them as unused, unless the snapshot record may refer to them.
pub(crate) struct Chunks {
    pub(super) store: Arc<ChunkStore>,
    pub(super) number: u64,
    pub(super) count: u32,
    pub(super) bytes: u64,
    /// Whether the snapshot record on disk may refer to these chunks.
    pub(super) is_recorded: AtomicBool,
}

impl Chunks {
    pub(super) fn read(&self, chunk: u32) -> Result<Bytes, StoreError> {
        let store = &self.store;
        let value = store.engine.get(&store.key(self.number, chunk))?;
        // The chunks of a closed group may have been erased or replaced, which is no damage.
        if store.is_closed() {
            let source = io::Error::other("the group is closed");
            return Err(StoreError::Io { action: "read a snapshot", source });
        }
        value.ok_or_else(|| {
            StoreError::Damaged(format!("chunk {chunk} of the snapshot of group {} is missing", store.group))
        })
    }
}

impl Drop for Chunks {
    fn drop(&mut self) {
        if !*self.is_recorded.get_mut() {
            self.store.unused.lock().push(self.number);
        }
    }
}

impl fmt::Debug for Chunks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Chunks")
            .field("number", &self.number)
            .field("bytes", &self.bytes)
            .finish_non_exhaustive()
    }
}

/// A snapshot that is being written. It holds at most one batch of chunks in memory.
pub(crate) struct Draft {
    chunks: Chunks,
    /// The first chunk. It is written last, because its header may depend on all the others.
    first: Vec<u8>,
    /// The chunk that is being filled.
    open: Vec<u8>,
    batch: Batch,
}

impl Draft {
    pub(super) fn new(store: Arc<ChunkStore>) -> Self {
        let number = store.next_number.fetch_add(1, Ordering::Relaxed);
        let chunks = Chunks { store, number, count: 0, bytes: 0, is_recorded: AtomicBool::new(false) };
        Self { chunks, first: Vec::new(), open: Vec::new(), batch: Batch::new() }
    }

    /// Returns the number of bytes written so far.
    pub(super) fn len(&self) -> u64 {
        self.chunks.bytes
    }

    /// Appends bytes.
    pub(super) fn write(&mut self, mut bytes: &[u8]) -> Result<(), StoreError> {
        self.chunks.bytes += bytes.len() as u64;
        while !bytes.is_empty() {
            if self.open.len() == Batch::MAX_VALUE {
                self.seal_chunk()?;
            }
            let (fitting, rest) = bytes.split_at(bytes.len().min(Batch::MAX_VALUE - self.open.len()));
            self.open.extend_from_slice(fitting);
            bytes = rest;
        }
        Ok(())
    }

    /// Overwrites the first bytes with `header`, and commits the remaining chunks. It does not sync them.
    pub(super) fn finish(mut self, header: &[u8]) -> Result<Chunks, StoreError> {
        self.seal_chunk()?;
        let Self { chunks, mut first, mut batch, .. } = self;
        debug_assert_eq!(
            u64::from(chunks.count),
            chunks.bytes.div_ceil(Batch::MAX_VALUE as u64).max(1),
            "every chunk of a snapshot except the last is full"
        );
        overwrite_start(&mut first, header)?;
        batch.put(chunks.store.key(chunks.number, 0), Bytes::from(first));
        chunks.store.commit(batch)?;
        Ok(chunks)
    }

    fn seal_chunk(&mut self) -> Result<(), StoreError> {
        let value = std::mem::take(&mut self.open);
        let Chunks { store, number, count, .. } = &mut self.chunks;
        if *count == 0 {
            self.first = value;
        } else {
            self.batch.put(store.key(*number, *count), Bytes::from(value));
        }
        *count = count.checked_add(1).ok_or(StoreError::ValueTooLarge(usize::MAX))?;
        if count.is_multiple_of(CHUNKS_PER_BATCH) {
            store.commit(std::mem::replace(&mut self.batch, Batch::new()))?;
        }
        Ok(())
    }
}

/// Replaces the first bytes of a snapshot with its header.
pub(super) fn overwrite_start(bytes: &mut [u8], header: &[u8]) -> Result<(), StoreError> {
    let start = bytes.get_mut(..header.len()).ok_or(StoreError::ValueTooLarge(header.len()))?;
    start.copy_from_slice(header);
    Ok(())
}
