//! Stores one group's snapshot in the engine. All operations that use the engine block.
//!
//! A snapshot consists of chunks of at most 64 KiB under its own number, and one record holds the current number.
//! Writing that record switches snapshots atomically. A node that crashes earlier keeps the old snapshot and some
//! orphaned chunks, which are deleted at the next startup.
//!
//! A snapshot is encoded, sent, received and restored in pieces, so it need not fit into memory next to the state.
//! `chunks.rs` writes the pieces, `data.rs` reads them, and `receiver.rs` takes them from the leader. Start at
//! [`SnapshotStore::save`].

mod chunks;
mod data;
mod receiver;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use zwerm_store::keyspace::{KeySpace, RaftSnapshot};
use zwerm_store::{Batch, Engine, StoreError};

use self::chunks::{ChunkStore, Chunks, Draft};
pub(crate) use self::data::SnapshotData;
pub(crate) use self::receiver::{Received, SnapshotReceiver};
use crate::consensus::{LeaderId, LogId, Membership, SnapshotMeta};
use crate::log::disk::damaged;
use crate::{SnapshotEncoder, proto, record};

/// A snapshot's position in the log, and its contents.
pub(crate) type Snapshot = openraft::Snapshot<LeaderId, Membership, SnapshotData>;

/// A group's snapshots on disk: the current one, or none.
pub(crate) struct SnapshotStore {
    chunks: Arc<ChunkStore>,
    /// Locked while the snapshot is switched, because building and installing can run concurrently.
    current: Mutex<Option<CurrentSnapshot>>,
}

#[derive(Debug)]
struct CurrentSnapshot {
    chunks: Arc<Chunks>,
    meta: SnapshotMeta,
}

impl SnapshotStore {
    /// Finds the current snapshot and removes the remains of all others.
    pub(crate) fn open(group: u32, engine: Arc<dyn Engine>) -> Result<Self, StoreError> {
        let found = engine.get(&RaftSnapshot::key(group))?.map(parse).transpose()?;
        let store =
            Arc::new(ChunkStore::open(group, engine, found.as_ref().map(|(record, _)| record.number))?);
        let current = found.map(|(proto::SnapshotRecord { number, bytes, chunks: count, .. }, meta)| {
            let store = Arc::clone(&store);
            let is_recorded = AtomicBool::new(true);
            CurrentSnapshot { chunks: Arc::new(Chunks { store, number, count, bytes, is_recorded }), meta }
        });
        Ok(Self { chunks: store, current: Mutex::new(current) })
    }

    /// Returns the current snapshot, after checking that all of it can be read.
    pub(crate) fn load(&self) -> Result<Option<Snapshot>, StoreError> {
        let current = self.current.lock().as_ref().map(|CurrentSnapshot { chunks, meta }| Snapshot {
            meta: meta.clone(),
            snapshot: SnapshotData::Stored(Arc::clone(chunks)),
        });
        current.map(|current| current.snapshot.verify().map(|()| current)).transpose()
    }

    /// Returns `true` if the current snapshot covers at least as much of the log as `meta`.
    pub(crate) fn covers(&self, meta: &SnapshotMeta) -> bool {
        self.current.lock().as_ref().is_some_and(|current| current.meta.last_log_id >= meta.last_log_id)
    }

    /// Whether the current snapshot includes an entry.
    pub(crate) fn includes(&self, entry: LogId) -> bool {
        self.current.lock().as_ref().is_some_and(|current| current.meta.last_log_id >= Some(entry))
    }

    /// Writes the chunks of a state while it is being encoded. They are kept only if they are then [saved](Self::save).
    pub(crate) fn write(&self, encode: SnapshotEncoder) -> Result<SnapshotData, StoreError> {
        let mut draft = self.draft();
        let mut written = Ok(());
        let header = encode(&mut |piece| {
            if written.is_ok() {
                written = draft.write(piece);
            }
        });
        written?;
        Ok(SnapshotData::Stored(Arc::new(draft.finish(&header)?)))
    }

    /// Durably makes a snapshot the current one, unless the current one covers at least as much.
    pub(crate) fn save(&self, meta: &SnapshotMeta, data: &SnapshotData) -> Result<(), StoreError> {
        if !self.covers(meta) {
            self.switch_to(CurrentSnapshot { chunks: self.chunks_of(data)?, meta: meta.clone() })?;
        }
        self.remove_unused()
    }

    /// Whether there are chunks for [`remove_unused`](Self::remove_unused) to delete. It does not block.
    pub(crate) fn has_unused(&self) -> bool {
        self.chunks.has_unused()
    }

    /// Deletes the snapshots that are neither current nor in use, such as one that was replaced while it was being sent.
    pub(crate) fn remove_unused(&self) -> Result<(), StoreError> {
        self.chunks.remove_unused()
    }

    /// Waits for a write in progress, and disables further writes.
    pub(crate) fn close(&self) {
        let _switched = self.current.lock();
        self.chunks.close();
    }

    fn draft(&self) -> Draft {
        Draft::new(Arc::clone(&self.chunks))
    }

    /// Returns the chunks of a snapshot in this store, and writes them if they are elsewhere.
    fn chunks_of(&self, data: &SnapshotData) -> Result<Arc<Chunks>, StoreError> {
        if let SnapshotData::Stored(chunks) = data
            && Arc::ptr_eq(&chunks.store, &self.chunks)
        {
            return Ok(Arc::clone(chunks));
        }
        let mut reader = data.reader();
        let mut draft = self.draft();
        loop {
            let piece = reader.next_piece(usize::MAX)?;
            if piece.is_empty() {
                return draft.finish(&[]).map(Arc::new);
            }
            draft.write(&piece)?;
        }
    }

    fn switch_to(&self, new: CurrentSnapshot) -> Result<(), StoreError> {
        let mut current = self.current.lock();
        if self.chunks.is_closed()
            || current.as_ref().is_some_and(|current| current.meta.last_log_id >= new.meta.last_log_id)
        {
            return Ok(());
        }
        let engine = &self.chunks.engine;
        let Chunks { number, count, bytes, is_recorded, .. } = new.chunks.as_ref();
        debug_assert!(
            current.as_ref().is_none_or(|current| current.chunks.number != *number),
            "a new snapshot has its own number"
        );
        // Sync the chunks before writing the record that refers to them, because only a sync orders commits on disk.
        // The snapshot's state machine records were committed before this, so it makes them durable too.
        engine.sync()?;
        // The record may reach the disk even if one of the next steps fails, so both snapshots must then stay.
        is_recorded.store(true, Ordering::Release);
        let meta = Some((&new.meta).into());
        let record = proto::SnapshotRecord { number: *number, meta, bytes: *bytes, chunks: *count };
        let mut batch = Batch::new();
        batch.put(RaftSnapshot::key(self.chunks.group), record::encode(&record));
        engine.commit(batch)?;
        engine.sync()?;
        if let Some(old) = current.replace(new) {
            old.chunks.is_recorded.store(false, Ordering::Release);
        }
        Ok(())
    }
}

fn parse(value: Bytes) -> Result<(proto::SnapshotRecord, SnapshotMeta), StoreError> {
    let mut record: proto::SnapshotRecord = record::decode(value).map_err(damaged)?;
    let meta = proto::required(record.meta.take(), "snapshot meta").and_then(TryInto::try_into);
    Ok((record, meta.map_err(damaged)?))
}

#[cfg(test)]
mod tests {
    use zwerm_store::MemoryEngine;
    use zwerm_store::keyspace::{ChunkKey, RaftSnapshotChunk};

    use super::*;
    use crate::consensus::StoredMembership;

    fn meta(index: u64) -> SnapshotMeta {
        let last_log_id = Some(LogId { leader_id: LeaderId { term: 3, node_id: 7 }, index });
        let membership = openraft::Membership::new_with_defaults(vec![[7].into()], []);
        SnapshotMeta { last_log_id, last_membership: StoredMembership::new(last_log_id, membership) }
    }

    fn chunks(engine: &dyn Engine) -> usize {
        let from = [RaftSnapshotChunk::PREFIX];
        let to = [RaftSnapshotChunk::PREFIX + 1];
        engine.scan(&from, &to, usize::MAX, false).unwrap().len()
    }

    fn filled(byte: u8, len: usize) -> SnapshotData {
        SnapshotData::Buffered(vec![byte; len].into())
    }

    fn contents(data: &SnapshotData) -> Bytes {
        data.reader().next_bytes(usize::MAX).unwrap()
    }

    #[test]
    fn newer_snapshot_is_saved_durably_and_an_older_one_is_ignored() {
        let engine = Arc::new(MemoryEngine::new());
        let store = SnapshotStore::open(7, engine.clone()).unwrap();
        assert!(store.load().unwrap().is_none());
        store.save(&meta(10), &filled(1, 200_000)).unwrap();
        store.save(&meta(20), &filled(2, 70_000)).unwrap();
        store.save(&meta(15), &filled(3, 10)).unwrap();
        assert_eq!(chunks(engine.as_ref()), 2);
        engine.crash();
        let found = SnapshotStore::open(7, engine).unwrap().load().unwrap().unwrap();
        assert_eq!((found.meta, contents(&found.snapshot)), (meta(20), Bytes::from(vec![2; 70_000])));
    }

    #[test]
    fn unfinished_snapshot_is_removed_and_the_previous_one_kept() {
        let engine = Arc::new(MemoryEngine::new());
        let store = SnapshotStore::open(7, engine.clone()).unwrap();
        store.save(&meta(10), &filled(0, 0)).unwrap();
        let _unsaved = store.chunks_of(&filled(9, 300_000)).unwrap();
        assert_eq!(chunks(engine.as_ref()), 1 + 5);
        let store = SnapshotStore::open(7, engine.clone()).unwrap();
        assert_eq!(chunks(engine.as_ref()), 1);
        assert_eq!(contents(&store.load().unwrap().unwrap().snapshot), Bytes::new());
    }

    #[test]
    fn chunks_are_written_while_the_state_is_encoded_and_the_header_last() {
        let engine = Arc::new(MemoryEngine::new());
        let store = SnapshotStore::open(7, engine.clone()).unwrap();
        let watched = engine.clone();
        let encode: SnapshotEncoder = Box::new(move |out| {
            for piece in 0..80 {
                out(&vec![piece; 50_000]);
                let unwritten =
                    (usize::from(piece) + 1) * 50_000 - chunks(watched.as_ref()) * Batch::MAX_VALUE;
                assert!(unwritten <= 17 * Batch::MAX_VALUE, "{unwritten} bytes are in memory");
            }
            b"head".to_vec()
        });
        store.save(&meta(10), &store.write(encode).unwrap()).unwrap();
        let mut expected: Vec<u8> = (0..80).flat_map(|piece| vec![piece; 50_000]).collect();
        expected[..4].copy_from_slice(b"head");
        engine.crash();
        let found = SnapshotStore::open(7, engine).unwrap().load().unwrap().unwrap();
        assert!(contents(&found.snapshot) == expected);
    }

    #[test]
    fn replaced_snapshot_stays_until_its_last_reader_is_done() {
        let engine = Arc::new(MemoryEngine::new());
        let store = SnapshotStore::open(7, engine.clone()).unwrap();
        store.save(&meta(10), &filled(1, 200_000)).unwrap();
        let mut sending = store.load().unwrap().unwrap().snapshot.reader();
        assert_eq!(sending.next_bytes(70_000).unwrap().len(), 70_000);
        store.save(&meta(20), &filled(2, 10)).unwrap();
        assert!(sending.next_bytes(usize::MAX).unwrap() == vec![1; 130_000] && !store.has_unused());
        drop(sending);
        store.remove_unused().unwrap();
        assert_eq!(chunks(engine.as_ref()), 1);
    }

    #[test]
    fn closed_store_writes_nothing_and_reports_no_damage() {
        let engine = Arc::new(MemoryEngine::new());
        let store = SnapshotStore::open(7, engine.clone()).unwrap();
        store.close();
        let data = store.write(Box::new(|out| {
            out(&vec![1; 2 << 20]);
            Vec::new()
        }));
        store.save(&meta(10), data.as_ref().unwrap()).unwrap();
        assert_eq!((chunks(engine.as_ref()), store.covers(&meta(10))), (0, false));
        assert!(matches!(data.unwrap().verify(), Err(StoreError::Io { .. })));
    }

    #[test]
    fn a_snapshot_whose_sync_fails_covers_nothing() {
        let engine = Arc::new(MemoryEngine::new());
        let store = SnapshotStore::open(7, engine.clone()).unwrap();
        engine.fail_next_sync();
        assert!(store.save(&meta(10), &filled(0, 0)).is_err());
        assert!(!store.covers(&meta(10)));
    }

    #[test]
    fn a_missing_chunk_is_damage() {
        let engine = Arc::new(MemoryEngine::new());
        let store = SnapshotStore::open(7, engine.clone()).unwrap();
        store.save(&meta(10), &filled(1, 200_000)).unwrap();
        let mut batch = Batch::new();
        batch.delete(RaftSnapshotChunk::key(ChunkKey { group: 7, snapshot: 1, chunk: 2 }));
        engine.commit(batch).unwrap();
        assert!(matches!(store.load(), Err(StoreError::Damaged(_))));
    }

    #[test]
    fn snapshot_record_encoding_is_stable() {
        let engine = Arc::new(MemoryEngine::new());
        let store = SnapshotStore::open(7, engine.clone()).unwrap();
        store.save(&meta(10), &filled(0, 1)).unwrap();
        store.save(&meta(20), &filled(0, 300)).unwrap();
        let record = engine.get(&RaftSnapshot::key(7)).unwrap().unwrap();
        assert_eq!(
            hex::encode(&record),
            "01080212380a0d080311070000000000000018141227\
             0a0d080311070000000000000018141216\
             0a0a0a080700000000000000120807000000000000001\
             8ac022001"
        );
        assert_eq!(parse(record).unwrap().1, meta(20));
    }
}
