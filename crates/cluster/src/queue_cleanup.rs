//! Frees disk space that queues occupy: finds the largest ones, trims them, and deletes whole sessions.

use std::cmp::Reverse;

use prost::Message as _;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use zwerm_shards::{ShardError, TakeoverResult};
use zwerm_state_machine::records::{Claim, Release};

use crate::data::ClusterData;

/// The queues that one round of trimming considers.
const MAX_TRIMMED_QUEUES: usize = 256;

/// The size of a client's queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueSize {
    /// The client ID, which may contain control characters.
    pub client_id: String,
    /// The shard that holds the queue.
    pub shard: u32,
    /// The number of queued messages.
    pub messages: u64,
    /// The bytes of their topics, payloads and properties.
    pub bytes: u64,
    /// Whether it is a stream.
    pub is_stream: bool,
}

/// A session that was deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeletedSession {
    /// Whether its client was connected, and has been disconnected.
    pub was_connected: bool,
}

impl ClusterData {
    /// Returns the largest queues that this node stores, the largest first. It visits every session.
    #[must_use]
    pub fn largest_queues(&self, count: usize) -> Vec<QueueSize> {
        self.largest_queues_in(count, |_| true)
    }

    fn largest_queues_in(&self, count: usize, includes: impl Fn(u32) -> bool) -> Vec<QueueSize> {
        let mut largest = Vec::new();
        for (&shard, view) in self.replicas.all().iter().filter(|(shard, _)| includes(**shard)) {
            largest.extend(view.state().largest_queues(count).into_iter().map(|session| QueueSize {
                client_id: session.client_id().to_owned(),
                shard,
                messages: session.queued_messages(),
                bytes: session.queued_bytes(),
                is_stream: session.is_stream(),
            }));
        }
        largest.sort_by_key(|queue| Reverse(queue.bytes));
        largest.truncate(count);
        largest
    }

    /// Drops about `bytes` from the largest queues of the shards that are full, and returns what it dropped from each.
    /// Streams go first, because no subscriber waits for their messages.
    ///
    /// Every full node may call this. Of the full replicas of a shard, only one acts.
    pub async fn trim_largest_queues(&self, bytes: u64) -> Vec<QueueSize> {
        // If the set could change between two shards, a small queue might count as the largest.
        let full = self.shards.space.full();
        let queues = self.largest_queues_in(MAX_TRIMMED_QUEUES, |shard| full.contains(&shard));
        let chosen = cuts(queues, bytes).into_iter().filter(|(queue, _)| self.is_trimmer(queue.shard));
        let trimmed = chosen.map(async |(queue, keep_bytes)| {
            // It fails only if the session has ended meanwhile, or this node is stopping.
            let messages = self.shards.trim(&queue.client_id, keep_bytes).await.ok()?;
            (messages > 0).then(|| QueueSize { messages, bytes: queue.bytes - keep_bytes, ..queue })
        });
        futures::future::join_all(trimmed).await.into_iter().flatten().collect()
    }

    /// Returns whether this node has the lowest ID among the shard's replicas that are up and full.
    fn is_trimmer(&self, shard: u32) -> bool {
        let control = self.control.state();
        let voters = control.placement_of(shard).into_iter().flat_map(|placement| &placement.voters);
        let first = voters.filter(|id| control.node(**id).is_some_and(|node| node.up && node.full)).min();
        first == Some(&self.own.id)
    }

    /// Deletes the session of a client with its queue, and disconnects the client. Returns `None` if there is neither.
    ///
    /// This is a connection with a clean start that ends at once, so it works on a full cluster.
    ///
    /// # Errors
    /// See [`ShardError`].
    ///
    /// # Cancel safety
    /// The deletion continues when the future is dropped.
    pub async fn delete_session(&self, client_id: &str) -> Result<Option<DeletedSession>, ShardError> {
        let cluster = self.clone();
        let client_id = client_id.to_owned();
        let (done, result) = oneshot::channel();
        self.tasks.spawn("session deletion", async move {
            done.send(cluster.claim_and_release(client_id).await).unwrap_or_default()
        });
        result.await.unwrap_or(Err(ShardError::Unavailable))
    }

    async fn claim_and_release(&self, client_id: String) -> Result<Option<DeletedSession>, ShardError> {
        let claim = Claim {
            client_id: client_id.clone(),
            node: self.own.id,
            incarnation: self.own.incarnation(),
            clean_start: true,
            ignore_owner: true,
            presence: self.presence().map(|presence| presence.encode_to_vec()).unwrap_or_default().into(),
            silent: true,
            arrived_ms: self.now_ms(),
            ..Claim::default()
        };
        let TakeoverResult { claimed, waited_for_previous, claim_guard } =
            self.takeovers.acquire(&self.shards, claim, &CancellationToken::new()).await?;
        let connected = claimed.previous.filter(|previous| previous.connected);
        let ended = connected.map(|previous| {
            self.takeovers.close_connection(previous.node, previous.incarnation, &client_id, claimed.epoch)
        });
        drop(claim_guard);
        if let Some(ended) = ended {
            ended.await;
        }
        self.shards.release(Release { client_id, epoch: claimed.epoch, ..Release::default() }).await?;
        Ok((waited_for_previous || claimed.previous.is_some())
            .then_some(DeletedSession { was_connected: waited_for_previous }))
    }
}

/// Returns the queues to shorten, each with the size that it keeps. `queues` are in descending order of size.
fn cuts(queues: Vec<QueueSize>, mut excess: u64) -> Vec<(QueueSize, u64)> {
    let (streams, others): (Vec<_>, Vec<_>) = queues.into_iter().partition(|queue| queue.is_stream);
    let mut cuts = Vec::new();
    for group in [streams, others] {
        let sizes: Vec<u64> = group.iter().map(|queue| queue.bytes).collect();
        let keep_bytes = common_size(&sizes, excess);
        excess = excess.saturating_sub(sizes.iter().sum());
        cuts.extend(
            group.into_iter().filter(|queue| queue.bytes > keep_bytes).map(|queue| (queue, keep_bytes)),
        );
    }
    cuts
}

/// Returns the size to which the largest queues are cut so that they lose `excess` bytes together. `sizes` are in
/// descending order.
fn common_size(sizes: &[u64], excess: u64) -> u64 {
    let mut sum = 0;
    for (index, size) in sizes.iter().enumerate() {
        sum += size;
        let level = sum.saturating_sub(excess) / (index as u64 + 1);
        if sizes.get(index + 1).is_none_or(|next| *next <= level) {
            return level;
        }
    }
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_is_trimmed_only_when_the_larger_ones_are_down_to_its_size() {
        for (excess, expected) in [(30, 70), (60, 40), (80, 30), (135, 5), (500, 0)] {
            assert_eq!(common_size(&[100, 40, 10], excess), expected, "{excess} bytes");
        }
    }

    #[test]
    fn other_queues_lose_only_what_the_streams_cannot_give() {
        let queue = |bytes, is_stream| QueueSize {
            client_id: String::new(),
            shard: 0,
            messages: 1,
            bytes,
            is_stream,
        };
        let kept = |excess| {
            let cuts = cuts(vec![queue(100, false), queue(40, true), queue(10, false)], excess);
            cuts.into_iter().map(|(queue, keep_bytes)| (queue.bytes, keep_bytes)).collect::<Vec<_>>()
        };
        assert_eq!(kept(30), [(40, 10)]);
        assert_eq!(kept(40), [(40, 0)]);
        assert_eq!(kept(70), [(40, 0), (100, 70)]);
    }
}
