//! Read access to the messages that a shard's queues refer to.
//!
//! The newest messages are in memory, and may otherwise exist only in the Raft log. The rest are in the storage engine,
//! encoded as `zwerm.records.v1.Message`. A message number always refers to the same bytes and is never reused.
//! [`MessageLog`] defines the disk layout. Start at [`MessageStore::get`].

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::watch;
use zwerm_raft::{DiskWork, GroupId};
use zwerm_runtime::MemoryBudget;
use zwerm_sabotage::inject_bug;
use zwerm_state_machine::message::content_size;
use zwerm_state_machine::records::Message;
use zwerm_store::{Engine, MessageLog, MessageReader, StoreError};

use super::history::HistoryCache;
use crate::shared_payloads::SharedPayloads;

/// The largest size of the in-memory message cache per shard, in bytes. The oldest messages are evicted first.
const CACHE_BYTES: usize = 2 << 20;
/// The size in bytes from which readers share a record.
const MIN_SHARED_BYTES: usize = 128 << 10;
/// The approximate memory overhead of one message, in bytes.
pub(crate) const MESSAGE_OVERHEAD: usize = 256;

/// Messages with their numbers.
type Numbered = Vec<(u64, Arc<Message>)>;

/// The cache of the most recently stored messages.
#[derive(Debug, Default)]
struct MessageCache {
    messages: BTreeMap<u64, Arc<Message>>,
    bytes: usize,
}

/// Returns the memory of a cached message in bytes.
pub(crate) fn cost(message: &Message) -> usize {
    const USER_PROPERTY_OVERHEAD: usize = 64;
    MESSAGE_OVERHEAD
        + content_size(message)
        + message.properties.as_ref().map_or(0, |properties| properties.user.len() * USER_PROPERTY_OVERHEAD)
}

impl MessageCache {
    fn insert(&mut self, number: u64, message: Message, max_bytes: usize) {
        self.bytes += cost(&message);
        if let Some(old) = self.messages.insert(number, Arc::new(message)) {
            self.bytes -= cost(&old);
        }
        while self.bytes > max_bytes {
            let Some((_, oldest)) = self.messages.pop_first() else { break };
            self.bytes -= cost(&oldest);
        }
    }

    fn remove(&mut self, number: u64) {
        if let Some(message) = self.messages.remove(&number) {
            self.bytes -= cost(&message);
        }
    }
}

/// The messages of one shard on this node, for its readers.
#[derive(Debug)]
pub struct MessageStore {
    disk: MessageReader,
    disk_work: DiskWork,
    recent: Mutex<MessageCache>,
    /// It has half of `cache_bytes` in addition, and stays empty unless a stream of this shard is read from the disk.
    history: Mutex<HistoryCache>,
    pub(crate) cache_bytes: usize,
    pub(crate) memory: MemoryBudget,
    /// The large records that readers hold, so that a fleet that downloads one message shares its buffer.
    large: SharedPayloads,
    /// The last message that a reader did not find.
    suspect: watch::Sender<u64>,
}

/// The result of [`MessageStore::check`].
#[derive(Debug, Default)]
pub(crate) struct CheckResult {
    /// How many of the messages were checked.
    pub(crate) messages: usize,
    pub(crate) bytes: usize,
    /// Those that are neither in memory nor readable on the disk.
    pub(crate) missed: Vec<u64>,
    /// What is wrong with the first missed message.
    pub(crate) problem: Option<String>,
}

impl MessageStore {
    pub(crate) fn new(group: GroupId, engine: Arc<dyn Engine>, disk_work: DiskWork) -> Self {
        let disk = MessageLog::new(group.0, engine).reader();
        Self {
            disk,
            disk_work,
            recent: Mutex::default(),
            history: Mutex::default(),
            cache_bytes: CACHE_BYTES,
            memory: MemoryBudget::default(),
            large: SharedPayloads::default(),
            suspect: watch::Sender::new(0),
        }
    }

    /// Limits the cache, and makes reads from the disk subject to a budget.
    pub(crate) fn within(self, memory: MemoryBudget, cache_bytes: usize) -> Self {
        Self { cache_bytes: cache_bytes.min(CACHE_BYTES), memory, ..self }
    }

    /// Asks the auditor to check whether a message that could not be read is lost.
    pub(crate) fn suspect(&self, number: u64) {
        self.suspect.send_replace(number);
    }

    /// Watches the calls of [`suspect`](Self::suspect), including the last one before this call.
    pub(crate) fn suspects(&self) -> watch::Receiver<u64> {
        let mut suspects = self.suspect.subscribe();
        suspects.mark_changed();
        suspects
    }

    /// Reads messages from the disk, in order, until about `bytes` were read, and returns those that are missing.
    pub(crate) async fn check(&self, numbers: Vec<u64>, bytes: usize) -> CheckResult {
        // A message leaves memory only after it is written, so memory has to be checked first.
        let in_memory: Vec<bool> = self.recent(&numbers).iter().map(Option::is_some).collect();
        let disk = self.disk.clone();
        self.disk_work.run(move || check(&disk, &numbers, &in_memory, bytes)).await.unwrap_or_default()
    }

    /// Updates the cache with stored and deleted messages. Called before readers can see a state that refers to them.
    pub(crate) fn update_cache(&self, stored: Vec<(u64, Message)>, deleted: &[u64]) {
        let mut recent = self.recent.lock();
        for (number, message) in stored {
            // A message that exceeds the cache is evicted at once, so it needs no copy.
            let message = if cost(&message) > self.cache_bytes { message } else { detached(message) };
            recent.insert(number, message, self.cache_bytes);
        }
        deleted.iter().for_each(|&number| recent.remove(number));
    }

    /// Looks up `numbers` in the cache, in order, with `None` for each miss.
    pub(crate) fn recent<'a>(&self, numbers: impl IntoIterator<Item = &'a u64>) -> Vec<Option<Arc<Message>>> {
        let recent = self.recent.lock();
        numbers.into_iter().map(|number| recent.messages.get(number).cloned()).collect()
    }

    /// Returns one message without blocking the task. Returns `None` if it was deleted, possibly by an entry that the
    /// reader's state does not include yet.
    ///
    /// # Errors
    /// Fails on a disk error or damaged data.
    pub async fn get(&self, number: u64) -> Result<Option<Arc<Message>>, StoreError> {
        if let Some(message) = self.recent.lock().messages.get(&number) {
            return Ok(Some(Arc::clone(message)));
        }
        let found = self.load(vec![number], 1).await?;
        Ok(found.into_iter().next().map(|(_, message)| message))
    }

    /// Loads messages in order, up to about `bytes`, without blocking the task. Deleted messages are skipped.
    ///
    /// # Errors
    /// Fails on a disk error or damaged data.
    pub async fn load(&self, numbers: Vec<u64>, bytes: usize) -> Result<Numbered, StoreError> {
        let found = self.load_records(numbers, bytes).await?.into_iter();
        found.map(|(number, record)| Ok((number, Arc::new(decode(record)?)))).collect()
    }

    /// Like [`load`](Self::load), for a reader of a stream, which shares what it loads with the others.
    pub(super) async fn load_history(&self, numbers: Vec<u64>, bytes: usize) -> Result<Numbered, StoreError> {
        let shared = self.shared_history(numbers.iter().copied(), bytes);
        if !shared.is_empty() {
            return Ok(shared);
        }
        let found = self.load(numbers, bytes).await?;
        let max_bytes = if self.memory.is_low() { 0 } else { self.cache_bytes / 2 };
        self.history.lock().extend(&found, max_bytes);
        Ok(found)
    }

    /// Returns the first of these messages, up to about `bytes`, as far as a reader of a stream has recently loaded them.
    pub(super) fn shared_history(&self, numbers: impl Iterator<Item = u64>, bytes: usize) -> Numbered {
        let history = self.history.lock();
        let found = numbers.map_while(|number| Some((number, history.get(number)?)));
        take_bytes(found, bytes).collect()
    }

    /// Loads messages in their encoded form. One call reads either from the disk or from the cache, depending on where
    /// the first message is, because the newest messages may not be on disk yet.
    ///
    /// # Errors
    /// See [`load`](Self::load).
    pub async fn load_records(
        &self,
        mut numbers: Vec<u64>,
        bytes: usize,
    ) -> Result<Vec<(u64, Bytes)>, StoreError> {
        let recent = self.recent(&numbers);
        if recent.first().is_some_and(Option::is_some) {
            let recent =
                numbers.into_iter().zip(recent).map_while(|(number, message)| Some((number, message?)));
            let fitting = take_bytes(recent, bytes);
            return Ok(fitting.map(|(number, message)| (number, message.encode_to_vec().into())).collect());
        }
        numbers.truncate(recent.iter().take_while(|message| message.is_none()).count());
        let disk = self.disk.clone();
        let shared = || numbers.first().and_then(|first| Some(vec![(*first, self.large.loaded(*first)?)]));
        if let Some(found) = shared() {
            return Ok(found);
        }
        let _permit = self.memory.admit_load().await;
        if let Some(found) = shared() {
            return Ok(found);
        }
        let bytes = if self.memory.is_low() { bytes.min(MemoryBudget::MIN_BUFFER) } else { bytes };
        let done = self.disk_work.run(move || read(&disk, &numbers, bytes)).await;
        let (found, missed) =
            done.map_err(|error| StoreError::Damaged(format!("the read task panicked: {error}")))?;
        inject_bug!(MissingMessage, missed = None);
        missed.into_iter().for_each(|number| self.suspect(number));
        let mut found = found?;
        for (number, record) in found.iter_mut().filter(|(_, record)| record.len() >= MIN_SHARED_BYTES) {
            *record =
                self.large.payload(*number, std::future::ready(Ok::<_, StoreError>(record.clone()))).await?;
        }
        Ok(found)
    }
}

/// Takes messages until they cost `bytes`. The last one may exceed that, so that a large message can be read at all.
fn take_bytes(
    messages: impl Iterator<Item = (u64, Arc<Message>)>,
    bytes: usize,
) -> impl Iterator<Item = (u64, Arc<Message>)> {
    let mut taken = 0;
    messages.take_while(move |(_, message)| {
        let fits = taken < bytes;
        taken += cost(message);
        fits
    })
}

/// Encoded messages with their numbers.
type Records = Vec<(u64, Bytes)>;

/// Returns the records, and the first message that is missing or unreadable.
fn read(disk: &MessageReader, numbers: &[u64], bytes: usize) -> (Result<Records, StoreError>, Option<u64>) {
    let mut found = Vec::new();
    let mut read = 0;
    let mut missed = None;
    for (&number, record) in numbers.iter().zip(disk.read_iter(numbers)) {
        match record {
            Ok(Some(record)) => {
                read += MESSAGE_OVERHEAD + record.len();
                found.push((number, record));
            }
            Ok(None) => missed = missed.or(Some(number)),
            Err(error) if found.is_empty() => return (Err(error), Some(number)),
            // The messages before it are intact.
            Err(_) => return (Ok(found), Some(number)),
        }
        if read >= bytes {
            break;
        }
    }
    (Ok(found), missed)
}

fn check(disk: &MessageReader, numbers: &[u64], in_memory: &[bool], bytes: usize) -> CheckResult {
    let mut checked = CheckResult::default();
    for ((number, in_memory), record) in numbers.iter().zip(in_memory).zip(disk.read_iter(numbers)) {
        checked.messages += 1;
        match record {
            Ok(Some(record)) => checked.bytes += record.len(),
            Ok(None) if *in_memory => {}
            missed => {
                checked.missed.push(*number);
                let absent = || "not found in db/db, db/queues/* or db/log/*".to_owned();
                checked
                    .problem
                    .get_or_insert_with(|| missed.err().map_or_else(absent, |error| error.to_string()));
            }
        }
        if checked.bytes >= bytes {
            break;
        }
    }
    checked
}

fn decode(record: Bytes) -> Result<Message, StoreError> {
    Message::decode(record)
        .map_err(|error| StoreError::Damaged(format!("failed to decode a queued message: {error}")))
}

/// Returns a copy that shares no buffer with its log entry, which may be much larger.
fn detached(mut message: Message) -> Message {
    message.payload = Bytes::copy_from_slice(&message.payload);
    if let Some(data) =
        message.properties.as_mut().and_then(|properties| properties.correlation_data.as_mut())
    {
        *data = Bytes::copy_from_slice(data);
    }
    message
}

#[cfg(test)]
mod tests {
    use zwerm_state_machine::records::Properties;
    use zwerm_store::MemoryEngine;

    use super::*;

    const GROUP: GroupId = GroupId(3);

    fn message(size: usize) -> Message {
        let payload = vec![7; size].into();
        Message { topic: "a/b".to_owned(), payload, qos: 1, ..Message::default() }
    }

    /// Returns a store whose disk holds messages 1 to `count`.
    fn store(count: u64, size: usize) -> MessageStore {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
        let mut log = MessageLog::new(GROUP.0, Arc::clone(&engine));
        log.store((1..=count).map(|number| (number, message(size).encode_to_vec().into())));
        log.commit(|_| true).unwrap();
        MessageStore::new(GROUP, engine, DiskWork::Threads)
    }

    #[test]
    fn message_record_format_is_stable() {
        let message = Message {
            topic: "a/b".to_owned(),
            payload: "21.5".into(),
            qos: 1,
            retain: true,
            properties: Some(Box::new(Properties {
                content_type: Some("t".to_owned()),
                ..Properties::default()
            })),
            expires_at_ms: 300,
            publisher: "p".to_owned(),
            publisher_epoch: 0,
            version: 0,
            received_ms: 0,
            moved: None,
            follows_mailbox: false,
            user: String::new(),
        };
        let record = message.encode_to_vec();
        assert_eq!(hex::encode(&record), "0a03612f62120432312e35180120012a0312017430ac023a0170");
        assert_eq!(decode(record.into()).unwrap(), message);
    }

    #[tokio::test]
    async fn load_stops_at_its_byte_limit_and_skips_missing_messages() {
        let store = store(200, 10_000);
        let found = store.load((1..=200).collect(), 256 << 10).await.unwrap();
        assert!((25..=40).contains(&found.len()), "{}", found.len());
        assert!(found.iter().map(|(number, _)| *number).eq(1..=found.len() as u64));
        let found = store.load(vec![199, 200, 201], 1 << 20).await.unwrap();
        assert_eq!(found.iter().map(|(number, _)| *number).collect::<Vec<_>>(), [199, 200]);
    }

    #[tokio::test]
    async fn unwritten_messages_are_read_in_their_disk_encoding() {
        let store = store(3, 10);
        for number in 4..=6 {
            store.update_cache(vec![(number, message(10))], &[]);
        }
        let record = Bytes::from(message(10).encode_to_vec());
        for (from, found) in [(1, 1..=3), (4, 4..=6), (6, 6..=6)] {
            let records = store.load_records((from..=6).collect(), 1 << 20).await.unwrap();
            assert_eq!(records, found.map(|number| (number, record.clone())).collect::<Vec<_>>());
        }
        assert_eq!(store.load_records((4..=6).collect(), 300).await.unwrap().len(), 2);
    }

    #[tokio::test]
    async fn cache_is_bounded_and_misses_are_read_from_disk() {
        let many = 2 * CACHE_BYTES as u64 / 100_000;
        let store = store(many, 100_000);
        for number in 1..=many {
            store.update_cache(vec![(number, message(100_000))], &[]);
        }
        let found = store.recent([&1, &many]);
        assert!(found[0].is_none() && found[1].is_some());
        assert!(store.recent.lock().bytes <= CACHE_BYTES);
        for number in [1, many] {
            assert_eq!(store.get(number).await.unwrap().as_deref(), Some(&message(100_000)));
        }
        store.update_cache(Vec::new(), &(1..=many).collect::<Vec<_>>());
        assert_eq!(store.recent.lock().bytes, 0);
        assert_eq!(store.get(many + 1).await.unwrap(), None);
    }
}
