//! The contents of a snapshot as openraft passes them around, and their reader. Start at [`SnapshotData`].

use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use zwerm_store::StoreError;

use super::chunks::{Chunks, overwrite_start};
use crate::SnapshotEncoder;

/// A handle to the bytes of a snapshot. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) enum SnapshotData {
    /// Chunks in the engine, which are not deleted while this handle exists.
    Stored(Arc<Chunks>),
    /// One buffer, for a new group's initial state and for a node that cannot rely on its disk.
    Buffered(Bytes),
}

impl SnapshotData {
    /// Encodes a state into one buffer.
    pub(crate) fn buffer(encode: SnapshotEncoder) -> Result<Self, StoreError> {
        let mut bytes = Vec::new();
        let header = encode(&mut |piece| bytes.extend_from_slice(piece));
        overwrite_start(&mut bytes, &header)?;
        Ok(Self::Buffered(bytes.into()))
    }

    /// Returns the size in bytes.
    pub(crate) fn len(&self) -> u64 {
        match self {
            Self::Stored(chunks) => chunks.bytes,
            Self::Buffered(bytes) => bytes.len() as u64,
        }
    }

    /// Returns a reader that starts at the first byte.
    pub(crate) fn reader(&self) -> SnapshotReader {
        let (chunks, unread) = match self {
            Self::Stored(chunks) => (Some(Arc::clone(chunks)), Bytes::new()),
            Self::Buffered(bytes) => (None, bytes.clone()),
        };
        SnapshotReader { chunks, next_chunk: 0, loaded: 0, unread, failure: None }
    }

    /// Checks that all chunks can be read. It blocks.
    pub(crate) fn verify(&self) -> Result<(), StoreError> {
        let mut reader = self.reader();
        while !reader.next_piece(usize::MAX)?.is_empty() {}
        Ok(())
    }
}

/// Reads a snapshot from start to end, holding one chunk at a time. Reading blocks.
pub(crate) struct SnapshotReader {
    chunks: Option<Arc<Chunks>>,
    next_chunk: u32,
    /// The bytes of the chunks before `next_chunk`.
    loaded: u64,
    unread: Bytes,
    /// The error behind a failed [`io::Read::read`].
    pub(crate) failure: Option<StoreError>,
}

impl SnapshotReader {
    /// Returns up to `max` bytes of one chunk, or none at the end.
    pub(super) fn next_piece(&mut self, max: usize) -> Result<Bytes, StoreError> {
        self.load()?;
        Ok(self.unread.split_to(max.min(self.unread.len())))
    }

    /// Returns the next `len` bytes, or fewer at the end.
    pub(crate) fn next_bytes(&mut self, len: usize) -> Result<Bytes, StoreError> {
        let mut bytes = BytesMut::new();
        loop {
            let piece = self.next_piece(len - bytes.len())?;
            if piece.is_empty() {
                return Ok(bytes.freeze());
            }
            bytes.extend_from_slice(&piece);
        }
    }

    /// Loads the next chunk if the previous one has been read.
    fn load(&mut self) -> Result<(), StoreError> {
        let Some(chunks) = &self.chunks else { return Ok(()) };
        while self.unread.is_empty() && self.next_chunk < chunks.count {
            self.unread = chunks.read(self.next_chunk)?;
            self.next_chunk += 1;
            self.loaded += self.unread.len() as u64;
        }
        if self.next_chunk == chunks.count && self.loaded != chunks.bytes {
            let found = self.loaded;
            let expected = chunks.bytes;
            return Err(StoreError::Damaged(format!("snapshot has {found} bytes, expected {expected}")));
        }
        Ok(())
    }
}

impl io::Read for SnapshotReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Err(error) = self.load() {
            return Err(io::Error::other(self.failure.insert(error).to_string()));
        }
        let len = io::Read::read(&mut self.unread.as_ref(), buffer)?;
        bytes::Buf::advance(&mut self.unread, len);
        Ok(len)
    }
}
