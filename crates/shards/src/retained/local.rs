//! Reads retained messages from a local replica: from its state, and large payloads from the message store.
//!
//! A read uses one state snapshot however slow its client is, but pins nothing on disk. If a payload was superseded
//! meanwhile, the topic's newer message is returned instead. Start at [`LocalRetained::read`].

use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use thiserror::Error;
use tokio::sync::mpsc;
use tokio::time::timeout;
use zwerm_control::{Groups, NodeContext, group_of};
use zwerm_raft::NodeId;
use zwerm_runtime::MemoryBudget;
use zwerm_state_machine::RetainedEntry;
use zwerm_state_machine::records::Message;
use zwerm_store::StoreError;
use zwerm_wire::{TopicFilter, TopicName};

use crate::queue::MESSAGE_OVERHEAD;
use crate::replica::ShardView;
use crate::replicas::Replicas;

/// The approximate limits of one batch, in messages and in bytes.
const MAX_BATCH_MESSAGES: usize = 256;
const MAX_BATCH_BYTES: usize = 256 * 1024;
/// How long to wait for a state that no longer refers to an unreadable payload.
const SUPERSEDE_TIMEOUT: Duration = Duration::from_secs(1);

/// A batch of matching messages. There is no order across shards.
pub type RetainedMessages = Vec<Arc<Message>>;

/// Why a payload cannot be read from this replica.
#[derive(Debug, Error)]
enum PayloadError {
    #[error("the payload is missing from this replica")]
    Missing,
    #[error(transparent)]
    Disk(#[from] StoreError),
}

/// Reads retained messages from this node's replicas.
#[derive(Debug)]
pub struct LocalRetained {
    context: NodeContext,
    groups: Arc<Groups>,
    replicas: Arc<Replicas>,
}

impl LocalRetained {
    /// Creates a reader for the local `replicas`.
    #[must_use]
    pub fn new(context: NodeContext, groups: Arc<Groups>, replicas: Arc<Replicas>) -> Self {
        Self { context, groups, replicas }
    }

    pub(super) fn node(&self) -> NodeId {
        self.context.own.id
    }

    /// Reads one shard that this node leads, starting after the topic `after`, which advances as messages are sent.
    /// Returns `false` if the rest cannot be read here for now.
    pub async fn read(
        &self,
        shard: u32,
        filter: &TopicFilter,
        after: &mut Option<String>,
        into: &mpsc::Sender<RetainedMessages>,
    ) -> bool {
        let (Some(group), Some(view)) = (self.groups.get(group_of(shard)), self.replicas.get(shard)) else {
            return false;
        };
        group.linearize().await.is_ok() && self.read_view(&view, filter, after, into).await
    }

    /// Reads a replica in its current state, without confirming leadership, until it is done or `into` is closed.
    pub(super) async fn read_view(
        &self,
        view: &ShardView,
        filter: &TopicFilter,
        after: &mut Option<String>,
        into: &mpsc::Sender<RetainedMessages>,
    ) -> bool {
        let state = view.state();
        let now_ms = self.context.now_ms();
        let before = after.clone();
        let was_sent =
            |topic: &str| before.as_ref().is_some_and(|before| compare_topics(topic, before).is_le());
        let mut batch = RetainedMessages::new();
        let mut bytes = 0;
        let mut is_complete = true;
        for (topic, entry) in state.retained(filter, now_ms).skip_while(|(topic, _)| was_sent(topic)) {
            let Ok(found) = load_latest(view, &topic, entry.clone(), now_ms).await else {
                is_complete = false;
                break;
            };
            let Some(message) = found else { continue };
            bytes += message.encoded_len();
            batch.push(message);
            let lacks_memory = bytes + batch.len() * MESSAGE_OVERHEAD >= MemoryBudget::MIN_BUFFER
                && view.messages().memory.is_low();
            if batch.len() == MAX_BATCH_MESSAGES || bytes > MAX_BATCH_BYTES || lacks_memory {
                bytes = 0;
                if !send(std::mem::take(&mut batch), after, into).await {
                    break;
                }
            }
        }
        send(batch, after, into).await;
        is_complete
    }
}

impl ShardView {
    /// Returns the retained message of a topic with its payload, without confirming that the replica is up to date.
    ///
    /// # Errors
    /// Describes why the payload cannot be read from this replica.
    pub async fn retained_message(
        &self,
        topic: &TopicName,
        now_ms: u64,
    ) -> Result<Option<Arc<Message>>, String> {
        let Some(entry) = self.state().retained_message(topic, now_ms).cloned() else { return Ok(None) };
        load_latest(self, topic, entry, now_ms).await.map_err(|error| error.to_string())
    }
}

/// Sends a batch and advances `after`. Returns `false` if the receiver is gone, which completes the read.
async fn send(
    batch: RetainedMessages,
    after: &mut Option<String>,
    into: &mpsc::Sender<RetainedMessages>,
) -> bool {
    let Some(last) = batch.last() else { return true };
    *after = Some(last.topic.clone());
    into.send(batch).await.is_ok()
}

/// Returns the full message of an entry, or of the entry that superseded it. Returns `None` if it was deleted.
async fn load_latest(
    view: &ShardView,
    topic: &TopicName,
    mut entry: RetainedEntry,
    now_ms: u64,
) -> Result<Option<Arc<Message>>, PayloadError> {
    let error = loop {
        let Some(number) = entry.out_of_line else { return Ok(Some(Arc::new(entry.message(topic)))) };
        let read = async {
            Ok(view.messages().get(number.get()).await?.ok_or(PayloadError::Missing)?.payload.clone())
        };
        let error = match view.shared_payloads().payload(number.get(), read).await {
            Ok(payload) => return Ok(Some(Arc::new(Message { payload, ..entry.message(topic) }))),
            Err(error) => error,
        };
        // The disk may be ahead of the state: see `zwerm_raft::Records`.
        let newest = || view.state().retained_message(topic, now_ms).cloned();
        let is_superseded = |_: &u64| newest().is_none_or(|newest| newest.out_of_line != entry.out_of_line);
        if !matches!(timeout(SUPERSEDE_TIMEOUT, view.applied().wait_for(is_superseded)).await, Ok(Ok(_))) {
            break error;
        }
        let Some(newer) = newest() else { return Ok(None) };
        entry = newer;
    };
    let reason = &error as &dyn std::error::Error;
    tracing::warn!(
        topic = &**topic,
        error = reason,
        "failed to read a retained message; falling back to the shard's leader"
    );
    Err(error)
}

/// Compares topics level by level, which is the state machine's order of retained messages.
fn compare_topics(one: &str, other: &str) -> std::cmp::Ordering {
    one.split('/').cmp(other.split('/'))
}

#[cfg(test)]
mod tests {
    use zwerm_routing::RetainedIndex;

    use super::*;

    #[test]
    fn topics_are_ordered_as_the_index_orders_them() {
        let mut index = RetainedIndex::new();
        let deep = ["x"; 70].join("/");
        let topics =
            ["a", "a/b", "a/b/c", "a/", "a!", "/", "", "b", "a/c", "a/b!", &deep, &format!("{deep}/y")];
        for topic in topics.into_iter().filter(|topic| !topic.is_empty()) {
            index.insert(&TopicName::new(topic).unwrap(), ());
        }
        let found: Vec<String> = index.iter().map(|(topic, ())| topic.to_string()).collect();
        assert_eq!(found.len(), topics.len() - 1);
        assert!(found.is_sorted_by(|one, other| compare_topics(one, other).is_lt()), "{found:?}");
    }
}
