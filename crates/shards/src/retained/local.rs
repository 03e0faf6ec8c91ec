//! Reads retained messages from a replica of this node: from its state, and large payloads from where those of queues are.
//!
//! A read goes by one state however long its client takes, but keeps nothing on the disk. Where a payload has made way meanwhile,
//! the topic's newer message takes its place. Start at [`LocalRetained::read`].

use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tokio::sync::mpsc;
use tokio::time::timeout;
use zwerm_control::{Groups, Here, group_of};
use zwerm_machine::RetainedEntry;
use zwerm_machine::records::Message;
use zwerm_raft::NodeId;
use zwerm_store::StoreError;
use zwerm_wire::{TopicFilter, TopicName};

use crate::replica::ShardView;
use crate::replicas::Replicas;

/// Messages and bytes handed on at a time, about.
const BATCH: usize = 256;
const BATCH_BYTES: usize = 256 * 1024;
/// For the state that no longer names a payload that cannot be read.
const PATIENCE: Duration = Duration::from_secs(1);

/// Messages that matched, in no order across shards.
pub type RetainedMessages = Vec<Arc<Message>>;

/// Why a payload is not to be had here.
#[derive(Debug, Error)]
enum Unread {
    #[error("this replica does not have its payload")]
    Gone,
    #[error(transparent)]
    Disk(#[from] StoreError),
}

/// Reads what this node holds.
#[derive(Debug)]
pub struct LocalRetained {
    here: Here,
    groups: Arc<Groups>,
    replicas: Arc<Replicas>,
}

impl LocalRetained {
    /// From these replicas.
    #[must_use]
    pub fn new(here: Here, groups: Arc<Groups>, replicas: Arc<Replicas>) -> Self {
        Self { here, groups, replicas }
    }

    pub(super) fn node(&self) -> NodeId {
        self.here.own.id
    }

    /// Reads one shard that this node leads, behind a topic, which moves on with what is sent. False: the rest is not to be had
    /// here, for now.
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

    /// The same of a replica as it is, while somebody listens.
    pub(super) async fn read_view(
        &self,
        view: &ShardView,
        filter: &TopicFilter,
        after: &mut Option<String>,
        into: &mpsc::Sender<RetainedMessages>,
    ) -> bool {
        let (state, now_ms, before) = (view.state(), self.here.now_ms(), after.clone());
        let came = |topic: &str| before.as_ref().is_some_and(|before| in_order(topic, before).is_le());
        let (mut batch, mut bytes, mut is_whole) = (RetainedMessages::new(), 0, true);
        for (topic, entry) in state.retained(filter, now_ms).skip_while(|(topic, _)| came(topic)) {
            let Ok(found) = this_or_newer(view, &topic, entry.clone(), now_ms).await else {
                is_whole = false;
                break;
            };
            let Some(message) = found else { continue };
            bytes += message.payload.len() + message.topic.len();
            batch.push(message);
            if batch.len() == BATCH || bytes > BATCH_BYTES {
                bytes = 0;
                if !send(std::mem::take(&mut batch), after, into).await {
                    break;
                }
            }
        }
        send(batch, after, into).await;
        is_whole
    }
}

/// False: nobody listens any more, so nothing is missing.
async fn send(
    batch: RetainedMessages,
    after: &mut Option<String>,
    into: &mpsc::Sender<RetainedMessages>,
) -> bool {
    let Some(last) = batch.last() else { return true };
    *after = Some(last.topic.clone());
    into.send(batch).await.is_ok()
}

/// The whole message of an entry, or of the one that has replaced it; `None`: it was deleted.
async fn this_or_newer(
    view: &ShardView,
    topic: &TopicName,
    mut entry: RetainedEntry,
    now_ms: u64,
) -> Result<Option<Arc<Message>>, Unread> {
    let error = loop {
        let Some(number) = entry.apart else { return Ok(Some(entry.message)) };
        let read =
            async { Ok(view.messages().get(number.get()).await?.ok_or(Unread::Gone)?.payload.clone()) };
        let error = match view.lent().payload(number.get(), read).await {
            Ok(payload) => return Ok(Some(Arc::new(Message { payload, ..Message::clone(&entry.message) }))),
            Err(error) => error,
        };
        // The disk may be ahead of the state: see `zwerm_raft::Records`.
        let newest = || view.state().retained_of(topic, now_ms).cloned();
        let has_made_way = |_: &u64| newest().is_none_or(|newest| newest.apart != entry.apart);
        if !matches!(timeout(PATIENCE, view.applied().wait_for(has_made_way)).await, Ok(Ok(_))) {
            break error;
        }
        let Some(newer) = newest() else { return Ok(None) };
        entry = newer;
    };
    let reason = &error as &dyn std::error::Error;
    tracing::warn!(
        topic = &**topic,
        error = reason,
        "a retained message cannot be read; asking the shard's leader"
    );
    Err(error)
}

/// How the machine's retained messages are ordered: level by level.
fn in_order(one: &str, other: &str) -> std::cmp::Ordering {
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
        assert!(found.is_sorted_by(|one, other| in_order(one, other).is_lt()), "{found:?}");
    }
}
