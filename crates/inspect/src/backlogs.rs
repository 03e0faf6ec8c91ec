//! Finds the persistent sessions with the most queued messages.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use zwerm_api_types::{Missing, NodeId, SlowClient};
use zwerm_cluster::ShardView;
use zwerm_state_machine::Session;

use crate::local::Local;
use crate::replicas::{Coverage, ShardRead, Snapshot, Snapshots, read_all};
use crate::run::{MAX_ITEM_BYTES, json_len};

/// The size of the messages that are loaded to find their age. It is small because dashboards ask every few seconds.
const MAX_LOADED_BYTES: usize = 4 * 1024 * 1024;

/// Asks for the longest queues, the longest first.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LongestQueues {
    limit: usize,
}

/// The queue of one session.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Backlog {
    client_id: String,
    /// The node of the client, if it is connected.
    node: Option<NodeId>,
    messages: u64,
    bytes: u64,
    oldest_ms: Option<u64>,
}

/// A backlog without its age, and where its oldest message is stored.
type Located = (Backlog, Arc<ShardView>, Option<u64>);

fn longest(snapshots: &Snapshots, limit: usize) -> Vec<Located> {
    let mut sessions: Vec<(&Session, &Snapshot)> = Vec::new();
    for shard in &snapshots.shards {
        sessions.extend(shard.state.longest_queues(limit).into_iter().map(|session| (session, shard)));
    }
    sessions.sort_by_key(|(session, _)| (Reverse(session.queued_messages()), session.client_id()));
    let locate = |(session, shard): (&Session, &Snapshot)| {
        let id = session.client_id();
        let owner = shard.state.owner(id).map(|entry| entry.owner).filter(|owner| owner.connected);
        let backlog = Backlog {
            client_id: id.to_owned(),
            node: owner.map(|owner| NodeId(owner.node)),
            messages: session.queued_messages(),
            bytes: session.queued_bytes(),
            oldest_ms: None,
        };
        (backlog, Arc::clone(&shard.view), shard.state.queue(id, 0).next().map(|queued| queued.message))
    };
    sessions.into_iter().take(limit).map(locate).collect()
}

impl ShardRead for LongestQueues {
    const NAME: &'static str = "longest_queues";
    type Reply = Vec<Backlog>;

    fn catch_up(&self) -> Duration {
        Duration::ZERO
    }

    async fn read(self, snapshots: Snapshots) -> Result<Self::Reply, String> {
        let mut backlogs = Vec::new();
        let mut loaded_bytes = 0;
        let mut reply_bytes = 0;
        for (mut backlog, view, oldest) in snapshots.scan(move |shards| longest(shards, self.limit)).await? {
            // The age is optional, so a message that cannot be read does not fail the list.
            if let Some(number) = oldest.filter(|_| loaded_bytes < MAX_LOADED_BYTES)
                && let Ok(Some(message)) = view.messages().get(number).await
            {
                loaded_bytes += message.payload.len();
                backlog.oldest_ms = Some(message.received_ms).filter(|at_ms| *at_ms > 0);
            }
            reply_bytes += json_len(&backlog) + 1;
            if reply_bytes > MAX_ITEM_BYTES {
                break;
            }
            backlogs.push(backlog);
        }
        Ok(backlogs)
    }
}

/// Returns the persistent sessions with the most queued messages, the longest queue first. The cause is `offline`, or
/// empty for a connected client, because only its node can tell.
pub(crate) async fn largest_queues(local: &Arc<Local>, limit: usize) -> (Vec<SlowClient>, Vec<Missing>) {
    let mut coverage = Coverage::default();
    let mut backlogs: Vec<Backlog> =
        read_all(local, LongestQueues { limit }, &mut coverage).await.into_iter().flatten().collect();
    backlogs
        .sort_by(|one, other| other.messages.cmp(&one.messages).then(one.client_id.cmp(&other.client_id)));
    let control = local.cluster.control.state();
    let clients = backlogs.into_iter().take(limit).map(|backlog| {
        let node = backlog.node.and_then(|node| control.node(node.0)).map(|node| node.name.clone());
        SlowClient {
            client_id: backlog.client_id,
            cause: if node.is_none() { "offline".to_owned() } else { String::new() },
            node,
            queued_messages: backlog.messages,
            queued_bytes: backlog.bytes,
            oldest_ms: backlog.oldest_ms,
        }
    });
    (clients.collect(), coverage.missing)
}
