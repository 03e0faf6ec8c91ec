//! Reads the queue of a persistent session from a replica of its shard. Start at [`ListQueue`] and [`SearchQueue`].

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use zwerm_api_types::{DeadLetter, QueuedMessage};
use zwerm_state_machine::Queued;
use zwerm_state_machine::records::Message;

use crate::payload::describe;
use crate::replicas::{MAX_LOADED_BYTES, ShardRead, Snapshot, Snapshots};
use crate::run::{MAX_ITEM_BYTES, MAX_SCANNED, json_len};

/// The number of bytes that are shown of each payload.
const SHOWN_PAYLOAD_BYTES: usize = 4096;

/// The limits of one read from the disk.
const MAX_BATCH_MESSAGES: usize = 256;
const MAX_BATCH_BYTES: usize = 1024 * 1024;

/// Visits the messages of a queue after a position, until `visit` declines one or a limit is reached. Returns the
/// position after which to continue, or `None` at the end of the queue.
async fn walk(
    shard: &Snapshot,
    client_id: &str,
    mut after: u64,
    mut visit: impl FnMut(&Queued, &Message) -> ControlFlow<()>,
) -> Result<Option<u64>, String> {
    let mut scanned = 0;
    let mut bytes = 0;
    loop {
        // The latest state is used, because the messages that were acknowledged meanwhile are deleted.
        let batch: Vec<Queued> =
            shard.view.state().queue(client_id, after).take(MAX_BATCH_MESSAGES).collect();
        if batch.is_empty() {
            return Ok(None);
        }
        if scanned >= MAX_SCANNED || bytes >= MAX_LOADED_BYTES {
            return Ok(Some(after));
        }
        let numbers = batch.iter().map(|queued| queued.message).collect();
        let loaded = shard.view.messages().load(numbers, MAX_BATCH_BYTES).await;
        let loaded: HashMap<_, _> = loaded.map_err(|error| error.to_string())?.into_iter().collect();
        for (index, queued) in batch.iter().enumerate() {
            match loaded.get(&queued.message) {
                Some(message) if visit(queued, message).is_break() => return Ok(Some(after)),
                Some(message) => bytes += message.payload.len() + message.topic.len(),
                // The first message is loaded unless it was deleted. A later one may just not have been reached.
                None if index == 0 => {}
                None => break,
            }
            after = queued.position;
            scanned += 1;
        }
    }
}

fn row(queued: &Queued, message: &Message, with_payload: bool) -> QueuedMessage {
    describe_message(queued.position, queued.qos as u8, message, with_payload.then_some(SHOWN_PAYLOAD_BYTES))
}

/// Describes a dead letter with its whole payload.
pub(crate) fn whole_row(position: u64, message: &Message) -> QueuedMessage {
    describe_message(position, 1, message, Some(usize::MAX))
}

fn describe_message(position: u64, qos: u8, message: &Message, shown_bytes: Option<usize>) -> QueuedMessage {
    QueuedMessage {
        position,
        persistent: true,
        topic: message.topic.clone(),
        qos,
        size: message.payload.len() as u64,
        publisher: message.publisher.clone(),
        received_ms: Some(message.received_ms).filter(|at_ms| *at_ms > 0),
        expires_ms: Some(message.expires_at_ms).filter(|at_ms| *at_ms > 0),
        payload: shown_bytes.map(|shown| describe(&message.payload, message.payload.len(), shown)),
        dead_letter: message.moved.as_ref().filter(|moved| !moved.reason.is_empty()).map(|moved| {
            DeadLetter {
                id: moved.id().to_string(),
                at_ms: moved.rejected_ms,
                reason: moved.reason.clone(),
                detail: moved.detail.clone(),
            }
        }),
    }
}

/// Lists the messages of a persistent queue after a position.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ListQueue {
    pub(crate) client_id: String,
    pub(crate) after: u64,
    pub(crate) limit: usize,
    pub(crate) with_payload: bool,
}

/// The answer to [`ListQueue`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct QueuePart {
    pub(crate) items: Vec<QueuedMessage>,
    /// The position after which the queue continues, or `None` at its end.
    pub(crate) resume_after: Option<u64>,
}

impl ShardRead for ListQueue {
    const NAME: &'static str = "list_queue";
    type Reply = QueuePart;

    fn catch_up(&self) -> Duration {
        // The entry of the client was read just before.
        Duration::ZERO
    }

    async fn read(self, snapshots: Snapshots) -> Result<QueuePart, String> {
        let Some(shard) = snapshots.shards.first() else { return Ok(QueuePart::default()) };
        let mut items = Vec::new();
        let mut bytes = 0;
        let visit = |queued: &Queued, message: &Message| {
            let item = row(queued, message, self.with_payload);
            bytes += json_len(&item) + 1;
            if !items.is_empty() && (items.len() >= self.limit || bytes > MAX_ITEM_BYTES) {
                return ControlFlow::Break(());
            }
            items.push(item);
            ControlFlow::Continue(())
        };
        let resume_after = walk(shard, &self.client_id, self.after, visit).await?;
        Ok(QueuePart { items, resume_after })
    }
}

/// Searches the beginning of a persistent queue for a topic.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SearchQueue {
    pub(crate) client_id: String,
    pub(crate) topic: String,
}

/// The messages with one topic that wait for a client. The search stops at the first one that has not expired.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct QueueSearch {
    /// The first message that has not expired, after the number of messages that are ahead of it.
    pub(crate) first_live: Option<(u64, QueuedMessage)>,
    /// The number of expired messages before it.
    pub(crate) expired: u64,
    /// The latest of their expiry times.
    pub(crate) last_expired_ms: Option<u64>,
    /// The number of messages that were examined.
    pub(crate) scanned: u64,
    /// Whether the search found a live message, or examined everything that waits.
    pub(crate) complete: bool,
}

impl QueueSearch {
    /// Records a message with the topic, and stops the search if it has not expired.
    pub(crate) fn record(&mut self, ahead: u64, message: QueuedMessage, now_ms: u64) -> ControlFlow<()> {
        if message.expires_ms.is_some_and(|at_ms| at_ms <= now_ms) {
            self.expired += 1;
            self.last_expired_ms = self.last_expired_ms.max(message.expires_ms);
            return ControlFlow::Continue(());
        }
        self.first_live = Some((ahead, message));
        ControlFlow::Break(())
    }
}

impl ShardRead for SearchQueue {
    const NAME: &'static str = "search_queue";
    type Reply = QueueSearch;

    fn catch_up(&self) -> Duration {
        // The entry of the client was read just before.
        Duration::ZERO
    }

    async fn read(self, snapshots: Snapshots) -> Result<QueueSearch, String> {
        let mut search = QueueSearch::default();
        let Some(shard) = snapshots.shards.first() else { return Ok(search) };
        let visit = |queued: &Queued, message: &Message| {
            search.scanned += 1;
            if message.topic != self.topic {
                return ControlFlow::Continue(());
            }
            search.record(search.scanned - 1, row(queued, message, false), snapshots.now_ms)
        };
        let resume_after = walk(shard, &self.client_id, 0, visit).await?;
        search.complete = resume_after.is_none() || search.first_live.is_some();
        Ok(search)
    }
}
