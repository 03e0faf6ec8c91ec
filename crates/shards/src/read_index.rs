//! Linearizable reads from local replicas, using Raft's `ReadIndex` protocol.
//!
//! Only a shard's leader can supply the read index, and it must confirm its leadership with a quorum first. Requests
//! are therefore batched: concurrent readers of a shard share one request, those that arrive while it is in flight
//! share the next, and one request covers all shards with the same leader. Start at [`ReadIndexClient::catch_up`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::timeout;
use zwerm_control::{Groups, group_of};
use zwerm_peers::proto::ReadIndexRequest;
use zwerm_peers::{LocalNode, Peers};
use zwerm_raft::NodeId;

use crate::replica::ShardView;
use crate::replicas::Replicas;
use crate::stale_target::until_leader_changes;

/// The maximum number of concurrent waits, counted per caller and shard. Further callers wait in
/// [`ReadIndexClient::catch_up`].
const MAX_WAITERS: usize = 4_096;
/// The timeout for the leader's reply, and again for the replica to catch up. After that, the read goes to the leader.
/// It is about as long as the failure detector's timeout.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(2);

/// The local replicas, by shard, that have applied everything committed before
/// [`Retained::catch_up`](crate::Retained::catch_up) was called.
#[derive(Debug, Default)]
pub struct CaughtUp(BTreeMap<u32, Arc<ShardView>>);

impl CaughtUp {
    /// Returns whether the local replica of `shard` has caught up.
    #[must_use]
    pub fn has(&self, shard: u32) -> bool {
        self.0.contains_key(&shard)
    }

    /// Returns the local replica of `shard`, if it has caught up.
    pub(crate) fn replica(&self, shard: u32) -> Option<&ShardView> {
        self.0.get(&shard).map(|view| &**view)
    }
}

/// Receives the replica once it has caught up. Dropping the sender means that it cannot be read.
type Waiter = oneshot::Sender<Arc<ShardView>>;

/// A handle for waiting until local replicas have caught up.
#[derive(Debug)]
pub struct ReadIndexClient {
    replicas: Arc<Replicas>,
    requests: mpsc::Sender<(u32, Waiter)>,
    permits: Semaphore,
}

/// The receiving end of [`ReadIndexClient`].
#[derive(Debug)]
pub struct ReadQueue(mpsc::Receiver<(u32, Waiter)>);

impl ReadIndexClient {
    /// Creates the handle and the queue that [`ReadIndex::run`] serves.
    #[must_use]
    pub fn new(replicas: Arc<Replicas>) -> (Self, ReadQueue) {
        let (requests, receiver) = mpsc::channel(MAX_WAITERS);
        (Self { replicas, requests, permits: Semaphore::new(MAX_WAITERS) }, ReadQueue(receiver))
    }

    async fn caught_up(&self, shard: u32) -> Option<(u32, Arc<ShardView>)> {
        let _permit = self.permits.acquire().await.ok()?;
        let (waiting, caught_up) = oneshot::channel();
        self.requests.send((shard, waiting)).await.ok()?;
        Some((shard, caught_up.await.ok()?))
    }

    /// Waits until the local replicas of `shards` have applied everything committed so far, and returns those that
    /// have. Shards that have no local replica, lag, or have no leader are omitted.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn catch_up(&self, shards: impl Iterator<Item = u32>) -> CaughtUp {
        let is_local = |shard: &u32| self.replicas.readable(*shard).is_some();
        let caught_up = join_all(shards.filter(is_local).map(|shard| self.caught_up(shard))).await;
        CaughtUp(caught_up.into_iter().flatten().collect())
    }
}

/// A leader's read index for one shard, with the callers waiting for it.
struct IndexReply {
    shard: u32,
    /// The read index, or 0 if none was obtained.
    index: u64,
    waiting: Vec<Waiter>,
}

/// Requests read indices from leaders, and serves them for the shards that this node leads.
#[derive(Debug)]
pub struct ReadIndex {
    local_node: Arc<LocalNode>,
    groups: Arc<Groups>,
    replicas: Arc<Replicas>,
    peers: Peers,
}

impl ReadIndex {
    /// Creates the service for the local `replicas`.
    #[must_use]
    pub fn new(
        local_node: Arc<LocalNode>,
        groups: Arc<Groups>,
        replicas: Arc<Replicas>,
        peers: Peers,
    ) -> Self {
        Self { local_node, groups, replicas, peers }
    }

    /// Serves waiters until the node shuts down.
    pub async fn run(&self, queue: &mut ReadQueue) {
        let mut waiting: BTreeMap<u32, Vec<Waiter>> = BTreeMap::new();
        let mut inflight: BTreeSet<u32> = BTreeSet::new();
        let mut queries = FuturesUnordered::new();
        let mut following = FuturesUnordered::new();
        let mut received = Vec::new();
        loop {
            // All branches are cancel safe. A branch with no pending futures is skipped.
            tokio::select! {
                count = queue.0.recv_many(&mut received, MAX_WAITERS) => if count == 0 { return },
                Some(replies) = queries.next() => {
                    for IndexReply { shard, index, waiting } in replies {
                        inflight.remove(&shard);
                        following.push(self.notify_when_applied(shard, index, waiting));
                    }
                }
                Some(()) = following.next() => continue,
            }
            for (shard, waiter) in received.drain(..) {
                waiting.entry(shard).or_default().push(waiter);
            }
            for (leader, shards) in self.by_leader(waiting.keys().filter(|shard| !inflight.contains(shard))) {
                inflight.extend(&shards);
                let waiting = shards.into_iter().filter_map(|shard| waiting.remove_entry(&shard)).collect();
                queries.push(self.query(leader, waiting));
            }
        }
    }

    /// Groups shards by leader. Shards without a known leader are assigned to this node.
    fn by_leader<'a>(&self, shards: impl Iterator<Item = &'a u32>) -> BTreeMap<NodeId, Vec<u32>> {
        let mut leaders: BTreeMap<NodeId, Vec<u32>> = BTreeMap::new();
        for shard in shards {
            let leader = self.groups.leader_of(group_of(*shard)).unwrap_or(self.local_node.id);
            leaders.entry(leader).or_default().push(*shard);
        }
        leaders
    }

    async fn query(&self, leader: NodeId, waiting: Vec<(u32, Vec<Waiter>)>) -> Vec<IndexReply> {
        let shards: Vec<u32> = waiting.iter().map(|(shard, _)| *shard).collect();
        let indices = if leader == self.local_node.id {
            self.indices(&shards).await
        } else {
            let request = ReadIndexRequest { shards: shards.clone() };
            let reply = tokio::select! {
                biased;
                reply = self.peers.read_index(leader, request, READ_INDEX_TIMEOUT) => reply
                    .inspect_err(|error| tracing::debug!(%error, "failed to get a read index from the leader"))
                    .ok(),
                () = until_leader_changes(leader, &shards, |shard| self.groups.leader_of(group_of(shard))) => None,
            };
            reply.unwrap_or_default().indices
        };
        let indices = indices.into_iter().chain(std::iter::repeat(0));
        waiting
            .into_iter()
            .zip(indices)
            .map(|((shard, waiting), index)| IndexReply { shard, index, waiting })
            .collect()
    }

    /// Waits until a replica has applied everything that is committed by now. Returns false if it has not in time.
    pub(crate) async fn catch_up(&self, shard: u32, view: &ShardView) -> bool {
        let leader = self.groups.leader_of(group_of(shard)).unwrap_or(self.local_node.id);
        let reply = self.query(leader, vec![(shard, Vec::new())]).await.pop();
        let Some(IndexReply { index: index @ 1.., .. }) = reply else { return false };
        matches!(
            timeout(READ_INDEX_TIMEOUT, view.applied().wait_for(|applied| *applied >= index)).await,
            Ok(Ok(_))
        )
    }

    /// Notifies the waiters once the local replica has applied `index`.
    async fn notify_when_applied(&self, shard: u32, index: u64, waiting: Vec<Waiter>) {
        let Some(view) = self.replicas.readable(shard).filter(|_| index > 0) else { return };
        let mut applied = view.applied();
        if matches!(
            timeout(READ_INDEX_TIMEOUT, applied.wait_for(|applied| *applied >= index)).await,
            Ok(Ok(_))
        ) {
            // A waiter that is gone has lost its connection.
            waiting.into_iter().for_each(|waiter| drop(waiter.send(Arc::clone(&view))));
        }
    }

    /// Returns the read index of each shard, or 0 for shards that this node does not lead.
    pub async fn indices(&self, shards: &[u32]) -> Vec<u64> {
        let index = async |shard: &u32| match self.groups.get(group_of(*shard)) {
            Some(group) => group.linearize().await.unwrap_or_default(),
            None => 0,
        };
        join_all(shards.iter().map(index)).await
    }
}
