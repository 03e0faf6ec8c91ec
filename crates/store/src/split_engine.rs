//! Key-value separation: [`SplitEngine`] stores messages and snapshots in journals instead of the database.
//!
//! These values are written once and deleted once, and the database would rewrite them several times and keep their
//! space. There are three journals:
//!
//! * **The log journal** stores messages that were split around their payloads. It already has those payloads in the
//!   Raft log, so the log and all queues share one copy (`chunking.rs`).
//! * **The queue journal** stores other runs of messages. In the log journal they would outlive the entries around
//!   them, and be written a third time by compaction.
//! * **The snapshot journal** stores snapshot chunks, so that appends do not wait for them.
//!
//! A power loss can truncate each store by a different amount. Separation is therefore used only for key spaces in
//! which any version of a value is acceptable: messages (`message_log`), and snapshot chunks, which nothing refers to
//! before a sync. Start at [`SplitEngine::commit`](Engine::commit).
//!
//! Reads and deletions also cover the database, where format 1 stores all such values, and 0.2.0 and 0.3.0 stored those below
//! 512 bytes. They cannot be migrated at startup: sled rarely returns space, so a node would need room for a second copy of
//! its queues, and one without it must still start.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::batch::Write;
use crate::journal::Value;
use crate::keyspace::{KeySpace, RaftSnapshotChunk, ShardMessage};
use crate::message_log::run::has_more_chunks;
use crate::sync_counter::SyncCounter;
use crate::{Batch, Engine, Journal, StoreError, SyncMode};

/// One of the journals. If several have a key, the later variant takes precedence, and any journal takes precedence
/// over the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum JournalKind {
    Chunks,
    Queues,
    Log,
}

impl JournalKind {
    const ALL: [Self; 3] = [Self::Chunks, Self::Queues, Self::Log];

    /// Returns the prefix of the key space that this journal stores for the database.
    fn prefix(self) -> u8 {
        match self {
            Self::Chunks => RaftSnapshotChunk::PREFIX,
            Self::Queues | Self::Log => ShardMessage::PREFIX,
        }
    }

    /// Returns the journals that may have a key, in ascending order of precedence.
    fn for_key(key: &[u8]) -> impl DoubleEndedIterator<Item = Self> {
        Self::ALL.into_iter().filter(|kind| key.first() == Some(&kind.prefix()))
    }

    /// Returns the journal that a value belongs in, or `None` for the database.
    fn for_value(key: &[u8], value: &[u8]) -> Option<Self> {
        if is_chunk(key, value) { Some(Self::Log) } else { Self::for_key(key).next() }
    }
}

/// Returns `true` for a chunk of a split message. A power loss must not separate it from the other chunks.
fn is_chunk(key: &[u8], value: &[u8]) -> bool {
    ShardMessage::parse(key).is_some_and(|key| key.chunk > 0 || has_more_chunks(value))
}

/// A database and the journals that store its messages and snapshots.
pub(crate) struct SplitEngine {
    pub(crate) database: Arc<dyn Engine>,
    pub(crate) chunks: Journal,
    pub(crate) queues: Journal,
    pub(crate) log: Arc<Journal>,
    /// Syncs the database, if the node has a watermark.
    pub(crate) counter: Option<SyncCounter>,
}

impl SplitEngine {
    fn journal(&self, kind: JournalKind) -> &Journal {
        match kind {
            JournalKind::Chunks => &self.chunks,
            JournalKind::Queues => &self.queues,
            JournalKind::Log => &self.log,
        }
    }

    /// Splits a batch into one for the database and one for each journal.
    fn split(&self, batch: Batch) -> Result<(Batch, [Batch; 3]), StoreError> {
        let mut direct = Batch::new();
        let mut journaled = JournalKind::ALL.map(|_| Batch::new());
        // The journals that earlier writes of this batch put each key in.
        let mut put: HashMap<Vec<u8>, [bool; 3]> = HashMap::new();
        for write in batch.into_writes() {
            let (Write::Put { key, .. } | Write::Delete { key }) = &write;
            let was_put = put.get(key).copied().unwrap_or_default();
            let kinds = JournalKind::for_key(key)
                .filter(|&kind| was_put[kind as usize] || self.journal(kind).contains(key));
            if let Write::Put { value, .. } = &write {
                match kinds.chain(JournalKind::for_value(key, value)).max() {
                    Some(kind) => {
                        put.entry(key.clone()).or_default()[kind as usize] = true;
                        journaled[kind as usize].push(write);
                    }
                    None => direct.push(write),
                }
                continue;
            }
            // After a restart or a transfer from another node, several stores may have the key.
            let mut was_journaled = false;
            for kind in kinds {
                journaled[kind as usize].push(write.clone());
                was_journaled = true;
            }
            if !was_journaled || self.database.get(key)?.is_some() {
                direct.push(write);
            }
        }
        Ok((direct, journaled))
    }

    /// Locates the journaled values in a key range without reading them.
    fn find(&self, from: &[u8], to: &[u8], limit: usize, reverse: bool) -> Vec<(Bytes, Value)> {
        JournalKind::ALL.into_iter().fold(Vec::new(), |found, kind| {
            let space = ([kind.prefix()], [kind.prefix() + 1]);
            let more = self.journal(kind).find(from.max(&space.0), to.min(&space.1), limit, reverse);
            merge(found, more, limit, reverse).collect()
        })
    }
}

/// Merges two sorted lists. If both have a key, the second list wins.
fn merge<T>(
    direct: Vec<(Bytes, T)>,
    journaled: Vec<(Bytes, T)>,
    limit: usize,
    reverse: bool,
) -> impl Iterator<Item = (Bytes, T)> {
    let mut direct = direct.into_iter().peekable();
    let mut journaled = journaled.into_iter().peekable();
    let next = move || {
        let is_journaled = match (direct.peek(), journaled.peek()) {
            (Some((direct, _)), Some((journaled, _))) => {
                if reverse {
                    journaled >= direct
                } else {
                    journaled <= direct
                }
            }
            (direct, _) => direct.is_none(),
        };
        if !is_journaled {
            return direct.next();
        }
        let next = journaled.next()?;
        direct.next_if(|(key, _)| *key == next.0);
        Some(next)
    };
    std::iter::from_fn(next).take(limit)
}

impl Engine for SplitEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let journaled =
            JournalKind::for_key(key).rev().find_map(|kind| self.journal(kind).get(key).transpose());
        journaled.map_or_else(|| self.database.get(key), |value| value.map(Some))
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        let direct = self.database.scan(from, to, limit, reverse)?;
        let direct = direct.into_iter().map(|(key, value)| (key, Ok(value))).collect();
        // Journaled values are read after the merge, so that none beyond the limit is read.
        let journaled = self.find(from, to, limit, reverse).into_iter();
        let journaled = journaled.map(|(key, value)| (key, Err(value))).collect();
        let read =
            |(key, value): (Bytes, Result<Bytes, Value>)| Ok((key, value.or_else(|found| found.read())?));
        merge(direct, journaled, limit, reverse).map(read).collect()
    }

    fn keys(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Bytes>, StoreError> {
        let direct = self.database.keys(from, to, limit)?.into_iter().map(|key| (key, ())).collect();
        let journaled = self.find(from, to, limit, false).into_iter().map(|(key, _)| (key, ())).collect();
        Ok(merge(direct, journaled, limit, false).map(|(key, ())| key).collect())
    }

    fn commit(&self, batch: Batch) -> Result<(), StoreError> {
        batch.check()?;
        let (direct, journaled) = self.split(batch)?;
        for (kind, journaled) in JournalKind::ALL.into_iter().zip(journaled) {
            self.journal(kind).commit(journaled)?;
        }
        if direct.is_empty() { Ok(()) } else { self.database.commit(direct) }
    }

    fn sync(&self) -> Result<(), StoreError> {
        JournalKind::ALL.into_iter().try_for_each(|kind| self.journal(kind).sync())?;
        self.counter.as_ref().map_or_else(|| self.database.sync(), SyncCounter::sync)
    }

    fn sync_mode(&self) -> SyncMode {
        self.database.sync_mode()
    }

    fn deduplicates(&self) -> bool {
        self.log.deduplicates()
    }

    fn size_on_disk(&self) -> Result<u64, StoreError> {
        // The log journal reports its own size.
        Ok(self.database.size_on_disk()? + self.chunks.size_on_disk()? + self.queues.size_on_disk()?)
    }

    fn index_bytes(&self) -> usize {
        self.chunks.index_bytes() + self.queues.index_bytes()
    }

    fn reclaim(&self, slack: u64, room: u64) -> Result<bool, StoreError> {
        // The log journal is a separate engine, and is compacted on its own.
        Ok(self.chunks.reclaim(slack, room)? | self.queues.reclaim(slack, room)?)
    }

    fn compaction_damage(&self) -> Option<String> {
        self.chunks.compaction_damage().or_else(|| self.queues.compaction_damage())
    }

    fn verify_files(&self) -> Result<(), StoreError> {
        // The log journal verifies its own files.
        self.database.verify_files()?;
        self.chunks.verify_files()?;
        self.queues.verify_files()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::MessageKey;
    use crate::{JournalConfig, MemoryDisk, MemoryEngine};

    fn engine() -> SplitEngine {
        let config = JournalConfig { segment_bytes: 100_000, ..JournalConfig::new(1, SyncMode::Fsync) };
        let journal = || Journal::create(Arc::new(MemoryDisk::new()), config).unwrap();
        let database = Arc::new(MemoryEngine::new());
        SplitEngine {
            database,
            chunks: journal(),
            queues: journal(),
            log: Arc::new(journal()),
            counter: None,
        }
    }

    fn put(engine: &dyn Engine, key: &[u8], value: &[u8]) {
        let mut batch = Batch::new();
        batch.put(key, value.to_vec());
        engine.commit(batch).unwrap();
    }

    #[test]
    fn conforms() {
        crate::conformance::all(engine);
    }

    #[test]
    fn small_messages_bypass_the_database() {
        let engine = engine();
        let key = ShardMessage::key(MessageKey { group: 1, number: 7, chunk: 0 });
        put(&engine, &key, b"small");
        assert!(engine.database.keys(&[], &[0xff], 9).unwrap().is_empty());
        assert_eq!(engine.queues.get(&key).unwrap().unwrap(), "small");
    }

    #[test]
    fn scan_merges_all_stores_in_order() {
        let engine = engine();
        let key = |number: u8| [ShardMessage::PREFIX, number];
        let values: Vec<Vec<u8>> =
            (0..6).map(|number| vec![number; if number % 2 == 0 { 5_000 } else { 5 }]).collect();
        for (value, number) in values.iter().zip(0..) {
            // The small values are where an earlier release left them.
            put(if number % 2 == 0 { &engine } else { engine.database.as_ref() }, &key(number), value);
        }
        put(&engine, &[1], &[9; 5_000]);
        assert_eq!(
            (engine.database.keys(&[], &[0xff], 9).unwrap().len(), engine.find(&[], &[0xff], 9, false).len()),
            (4, 3)
        );
        for reverse in [false, true] {
            for limit in 0..7 {
                let found = engine.scan(&key(0), &key(9), limit, reverse).unwrap();
                let found: Vec<_> = found.into_iter().map(|(_, value)| value.to_vec()).collect();
                let mut wanted = values.clone();
                if reverse {
                    wanted.reverse();
                }
                wanted.truncate(limit);
                assert_eq!(found, wanted);
            }
        }
        assert_eq!(engine.keys(&key(1), &key(4), 9).unwrap(), [key(1), key(2), key(3)].map(Vec::from));
    }

    #[test]
    fn key_put_and_deleted_in_one_batch_is_absent() {
        let engine = engine();
        for value in [vec![1; 5], vec![1; 5_000]] {
            let mut batch = Batch::new();
            batch.put([ShardMessage::PREFIX, 1], value);
            batch.put([ShardMessage::PREFIX, 1], vec![2; 3]);
            batch.delete([ShardMessage::PREFIX, 1]);
            engine.commit(batch).unwrap();
            assert_eq!(engine.keys(&[], &[0xff], 9).unwrap(), Vec::<Bytes>::new());
        }
    }

    #[test]
    fn a_power_cut_leaves_all_of_a_message_or_nothing() {
        let engine = engine();
        let key = |chunk| ShardMessage::key(MessageKey { group: 1, number: 7, chunk });
        let mut batch = Batch::new();
        batch.put(key(0), vec![1; Batch::MAX_VALUE]);
        batch.put(key(1), vec![1; 5]);
        engine.commit(batch).unwrap();
        // Both chunks are in one frame of the journal.
        assert_eq!(engine.log.keys(&[], &[0xff], 9).unwrap(), [key(0), key(1)]);
        assert!(engine.database.keys(&[], &[0xff], 9).unwrap().is_empty());
    }

    #[test]
    fn message_rewritten_in_chunks_is_read_in_its_latest_form() {
        let engine = engine();
        let key = ShardMessage::key(MessageKey { group: 1, number: 7, chunk: 0 });
        let whole = vec![0; 9_000];
        let piece = vec![1; 20];
        for value in [&whole, &piece, &whole] {
            put(&engine, &key, value);
            assert_eq!(engine.get(&key).unwrap().unwrap(), *value);
            let found = engine.scan(&key, &[0xff], 9, true).unwrap();
            assert_eq!(found, [(key.clone().into(), value.clone().into())]);
        }
        assert!(engine.queues.contains(&key) && engine.log.contains(&key));
        let mut batch = Batch::new();
        batch.delete(key.clone());
        engine.commit(batch).unwrap();
        assert_eq!(engine.get(&key).unwrap(), None);
    }

    #[test]
    fn shrunk_value_stays_in_its_journal_and_deletion_covers_all_stores() {
        let engine = engine();
        let key = [ShardMessage::PREFIX, 7];
        put(&engine, &key, &[1; 5_000]);
        put(&engine, &key, &[2; 5]);
        assert!(engine.database.get(&key).unwrap().is_none());
        assert_eq!(engine.get(&key).unwrap().unwrap(), vec![2; 5]);
        // Simulate a restart, after which a value that had shrunk is rewritten in its original form.
        put(engine.database.as_ref(), &key, &[3; 5]);
        assert_eq!(engine.get(&key).unwrap().unwrap(), vec![2; 5]);
        assert_eq!(engine.scan(&key, &[0xff], 9, false).unwrap().len(), 1);
        let mut batch = Batch::new();
        batch.delete(key);
        engine.commit(batch).unwrap();
        assert!(engine.get(&key).unwrap().is_none() && engine.database.get(&key).unwrap().is_none());
    }
}
