//! The watermark: a small file outside the stores that records how far each of them is known to be synced.
//!
//! A store cannot tell by itself whether its end was torn by a power loss, which is harmless, or lost after it was
//! synced, which violates durability. The watermark is written after each successful sync and is not synced itself, so
//! it costs no disk latency and is never ahead of the stores. A store that ends below its watermark has lost data.
//!
//! ```text
//! "zww1" | CRC-32 of the rest (4) | node ID (8) | start (8) | store mark (8) | log, snapshots, queues, database (8 each)
//! ```
//!
//! Numbers are little-endian. The record fits in one sector, so a power loss leaves the old or the new one. A missing
//! or damaged watermark proves nothing about the stores, and is written again. Older releases ignore the file, and it
//! remains a valid lower bound.

use std::sync::Arc;

use parking_lot::Mutex;
use zwerm_sabotage::inject_bug;

use crate::{SegmentFile, StoreError};

const MAGIC: [u8; 4] = *b"zww1";
const RECORD_BYTES: usize = 64;

/// The node that opens the stores, according to its identity file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Owner {
    /// The node ID.
    pub node: u64,
    /// How often the node has started, this time included.
    pub start: u64,
}

/// The file that holds the watermark, and the node that it must belong to.
#[derive(Clone)]
pub struct WatermarkFile {
    /// The file, which is empty for a new node.
    pub file: Arc<dyn SegmentFile>,
    /// The node that is starting.
    pub owner: Owner,
}

impl std::fmt::Debug for WatermarkFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WatermarkFile").field("owner", &self.owner).finish_non_exhaustive()
    }
}

/// One of the stores that has a position in the watermark.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Store {
    Log,
    Snapshots,
    Queues,
    Database,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Record {
    owner: Owner,
    mark: u64,
    synced: [u64; 4],
}

impl Record {
    fn encode(&self) -> [u8; RECORD_BYTES] {
        let mut bytes = [0; RECORD_BYTES];
        let numbers = [self.owner.node, self.owner.start, self.mark].into_iter().chain(self.synced);
        for (field, number) in bytes[8..].as_chunks_mut().0.iter_mut().zip(numbers) {
            *field = number.to_le_bytes();
        }
        let checksum = crc32fast::hash(&bytes[8..]);
        bytes[..4].copy_from_slice(&MAGIC);
        bytes[4..8].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8; RECORD_BYTES]) -> Option<Self> {
        let (fields, _) = bytes[8..].as_chunks::<8>();
        let numbers: Vec<u64> = fields.iter().copied().map(u64::from_le_bytes).collect();
        let [node, start, mark, synced @ ..] = <[u64; 7]>::try_from(numbers).ok()?;
        let record = Self { owner: Owner { node, start }, mark, synced };
        (record.encode() == *bytes).then_some(record)
    }
}

/// The watermark of an open set of stores.
pub(crate) struct Watermark {
    file: Arc<dyn SegmentFile>,
    record: Mutex<Record>,
}

impl Watermark {
    /// Reads the watermark and checks that the database, which has `mark` or is empty, belongs to the node. Writes nothing.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] if the database or the node's identity is not the one that was here before.
    pub(crate) fn check(source: &WatermarkFile, mark: Option<u64>) -> Result<Self, StoreError> {
        let WatermarkFile { file, owner } = source.clone();
        let mut synced = [0; 4];
        match read(file.as_ref()) {
            Some(found) if found.owner.node == owner.node => {
                check_same_node(&found, owner, mark)?;
                synced = found.synced;
            }
            Some(found) if Some(found.mark) == mark => {
                return Err(StoreError::Damaged(format!(
                    "the database belongs to node {:016x}, but node.toml has the ID {:016x}",
                    found.owner.node, owner.node
                )));
            }
            // There is none, or it was left by an earlier node in this directory.
            _ => {}
        }
        Ok(Self { file, record: Mutex::new(Record { owner, mark: mark.unwrap_or_default(), synced }) })
    }

    /// Durably records that the stores with this mark belong to the node in its current start.
    pub(crate) fn begin(&self, mark: u64) -> Result<(), StoreError> {
        let mut record = self.record.lock();
        record.mark = mark;
        let written = self.file.write(0, &record.encode()).and_then(|()| self.file.sync());
        written.map_err(StoreError::io("write the watermark"))
    }

    /// The position of one store.
    pub(crate) fn slot(self: &Arc<Self>, store: Store) -> Slot {
        Slot { watermark: Arc::clone(self), store }
    }
}

fn read(file: &dyn SegmentFile) -> Option<Record> {
    inject_bug!(Watermark, return None);
    if file.size().is_ok_and(|size| size == 0) {
        return None;
    }
    let mut bytes = [0; RECORD_BYTES];
    let record = file.read(0, &mut bytes).ok().and_then(|()| Record::decode(&bytes));
    if record.is_none() {
        tracing::warn!(
            file = file.path(),
            "the watermark is unreadable and will be rewritten; this start cannot check the stores for lost writes"
        );
    }
    record
}

fn check_same_node(found: &Record, owner: Owner, mark: Option<u64>) -> Result<(), StoreError> {
    let problem = if mark.is_none() {
        "the file db/db is missing or empty, although this node has stored data before".to_owned()
    } else if mark != Some(found.mark) {
        "the file db/db is not the one that this node used before".to_owned()
    } else if found.owner.start >= owner.start {
        format!(
            "node.toml was rolled back: this is start {}, but the database was already used in start {}",
            owner.start, found.owner.start
        )
    } else {
        return Ok(());
    };
    Err(StoreError::Damaged(problem))
}

/// The position of one store in the watermark.
#[derive(Clone)]
pub(crate) struct Slot {
    watermark: Arc<Watermark>,
    store: Store,
}

impl Slot {
    /// How far the store is known to be synced.
    pub(crate) fn get(&self) -> u64 {
        self.watermark.record.lock().synced[self.store as usize]
    }

    /// Records a successful sync. A watermark that cannot be written stays a valid lower bound.
    pub(crate) fn advance(&self, synced: u64) {
        let mut record = self.watermark.record.lock();
        if synced <= record.synced[self.store as usize] {
            return;
        }
        record.synced[self.store as usize] = synced;
        if let Err(error) = self.watermark.file.write(0, &record.encode()) {
            tracing::debug!(%error, "failed to advance the watermark");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watermark_encoding_is_stable_and_detects_any_flipped_bit() {
        let record = Record { owner: Owner { node: 1, start: 2 }, mark: 3, synced: [4, 5, 6, 7] };
        let bytes = record.encode();
        assert_eq!(
            hex::encode(bytes),
            "7a777731015e7f5f0100000000000000020000000000000003000000000000000400000000000000\
             050000000000000006000000000000000700000000000000"
        );
        assert_eq!(Record::decode(&bytes), Some(record));
        for at in 0..RECORD_BYTES {
            let mut flipped = bytes;
            flipped[at] ^= 1;
            assert_eq!(Record::decode(&flipped), None, "byte {at}");
        }
    }
}
