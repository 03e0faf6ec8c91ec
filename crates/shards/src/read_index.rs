//! Makes this node's replicas new enough for linearizable reads (`ReadIndex` of Raft).
//!
//! Only the leader of a shard can say how far a replica must be, and has to ask a quorum whether it still leads. So all
//! who want to read a shard at the same time share one question: who comes while one is under way goes with the next,
//! and a leader is asked at once about all shards that it leads. It does not know what is read. Start at
//! [`ReadLine::catch_up`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::timeout;
use zwerm_control::{Groups, Membership, group_of};
use zwerm_machine::level::READ_INDEX;
use zwerm_peers::proto::ReadIndexRequest;
use zwerm_peers::{Own, Peers};
use zwerm_raft::NodeId;

use crate::replica::ShardView;
use crate::replicas::Replicas;

/// Replicas that are waited for at a time; who waits twice for one counts twice. More wait in [`ReadLine::catch_up`].
const QUEUE: usize = 4_096;
/// How long a leader may take to answer, and a replica to get there; after that leaders are asked to read. As long as a
/// node may be silent before it counts as dead.
const PATIENCE: Duration = Duration::from_secs(2);

/// Replicas of this node, by shard, that have applied all that was committed before
/// [`Retained::catch_up`](crate::Retained::catch_up) was called.
#[derive(Debug, Default)]
pub struct CaughtUp(BTreeMap<u32, Arc<ShardView>>);

impl CaughtUp {
    /// Whether this node's replica of a shard is among them.
    #[must_use]
    pub fn has(&self, shard: u32) -> bool {
        self.0.contains_key(&shard)
    }

    /// Where to read a shard.
    pub(crate) fn replica(&self, shard: u32) -> Option<&ShardView> {
        self.0.get(&shard).map(|view| &**view)
    }
}

/// Gets the replica; dropped unsent: it cannot be read.
type Waiting = oneshot::Sender<Arc<ShardView>>;

/// Where to wait.
#[derive(Debug)]
pub struct ReadLine {
    membership: Arc<Membership>,
    replicas: Arc<Replicas>,
    line: mpsc::Sender<(u32, Waiting)>,
    places: Semaphore,
}

/// The other end of [`ReadLine`].
#[derive(Debug)]
pub struct ReadQueue(mpsc::Receiver<(u32, Waiting)>);

impl ReadLine {
    /// Where to wait for these replicas, and what [`ReadIndex::run`] answers.
    #[must_use]
    pub fn new(membership: Arc<Membership>, replicas: Arc<Replicas>) -> (Self, ReadQueue) {
        let (line, receiver) = mpsc::channel(QUEUE);
        (Self { membership, replicas, line, places: Semaphore::new(QUEUE) }, ReadQueue(receiver))
    }

    async fn caught_up(&self, shard: u32) -> Option<(u32, Arc<ShardView>)> {
        let _place = self.places.acquire().await.ok()?;
        let (waiting, caught_up) = oneshot::channel();
        self.line.send((shard, waiting)).await.ok()?;
        Some((shard, caught_up.await.ok()?))
    }

    /// Waits until this node's replicas of these shards have applied all that is committed by now, and says which have:
    /// not those that it does not hold, and none that lags or has no leader.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn catch_up(&self, shards: impl Iterator<Item = u32>) -> CaughtUp {
        let can_ask = self.membership.level() >= READ_INDEX;
        let is_here = |shard: &u32| can_ask && self.replicas.readable(*shard).is_some();
        let caught_up = join_all(shards.filter(is_here).map(|shard| self.caught_up(shard))).await;
        CaughtUp(caught_up.into_iter().flatten().collect())
    }
}

/// What a leader said of a shard.
struct Answer {
    shard: u32,
    /// 0: nothing.
    index: u64,
    waiting: Vec<Waiting>,
}

/// Asks leaders how far replicas must be, and answers others who ask.
#[derive(Debug)]
pub struct ReadIndex {
    own: Arc<Own>,
    groups: Arc<Groups>,
    replicas: Arc<Replicas>,
    peers: Peers,
}

impl ReadIndex {
    /// For these replicas.
    #[must_use]
    pub fn new(own: Arc<Own>, groups: Arc<Groups>, replicas: Arc<Replicas>, peers: Peers) -> Self {
        Self { own, groups, replicas, peers }
    }

    /// Answers until the node stops.
    pub async fn run(&self, queue: &mut ReadQueue) {
        let mut waiting: BTreeMap<u32, Vec<Waiting>> = BTreeMap::new();
        let mut asked: BTreeSet<u32> = BTreeSet::new();
        let (mut questions, mut following) = (FuturesUnordered::new(), FuturesUnordered::new());
        let mut came = Vec::new();
        loop {
            // All are cancel safe; a branch whose futures are all done is passed over.
            tokio::select! {
                count = queue.0.recv_many(&mut came, QUEUE) => if count == 0 { return },
                Some(answers) = questions.next() => {
                    for Answer { shard, index, waiting } in answers {
                        asked.remove(&shard);
                        following.push(self.follow(shard, index, waiting));
                    }
                }
                Some(()) = following.next() => continue,
            }
            for (shard, waits) in came.drain(..) {
                waiting.entry(shard).or_default().push(waits);
            }
            for (leader, shards) in self.by_leader(waiting.keys().filter(|shard| !asked.contains(shard))) {
                asked.extend(&shards);
                let waiting = shards.into_iter().filter_map(|shard| waiting.remove_entry(&shard)).collect();
                questions.push(self.ask(leader, waiting));
            }
        }
    }

    /// Whom to ask about which shards; this node about those that nobody is known to lead.
    fn by_leader<'a>(&self, shards: impl Iterator<Item = &'a u32>) -> BTreeMap<NodeId, Vec<u32>> {
        let mut leaders: BTreeMap<NodeId, Vec<u32>> = BTreeMap::new();
        for shard in shards {
            let leader = self.groups.leader_of(group_of(*shard)).unwrap_or(self.own.id);
            leaders.entry(leader).or_default().push(*shard);
        }
        leaders
    }

    async fn ask(&self, leader: NodeId, waiting: Vec<(u32, Vec<Waiting>)>) -> Vec<Answer> {
        let shards: Vec<u32> = waiting.iter().map(|(shard, _)| *shard).collect();
        let indices = if leader == self.own.id {
            self.indices(&shards).await
        } else {
            let reply = self.peers.read_index(leader, ReadIndexRequest { shards }, PATIENCE).await;
            reply
                .inspect_err(|error| tracing::debug!(%error, "a leader did not say how far to read"))
                .unwrap_or_default()
                .indices
        };
        let indices = indices.into_iter().chain(std::iter::repeat(0));
        waiting
            .into_iter()
            .zip(indices)
            .map(|((shard, waiting), index)| Answer { shard, index, waiting })
            .collect()
    }

    /// Waits until a replica has applied everything that is committed by now. Returns false if it has not in time.
    pub(crate) async fn catch_up(&self, shard: u32, view: &ShardView) -> bool {
        let leader = self.groups.leader_of(group_of(shard)).unwrap_or(self.own.id);
        let answer = self.ask(leader, vec![(shard, Vec::new())]).await.pop();
        let Some(Answer { index: index @ 1.., .. }) = answer else { return false };
        matches!(timeout(PATIENCE, view.applied().wait_for(|applied| *applied >= index)).await, Ok(Ok(_)))
    }

    /// Tells who waits when this node's replica is there.
    async fn follow(&self, shard: u32, index: u64, waiting: Vec<Waiting>) {
        let Some(view) = self.replicas.readable(shard).filter(|_| index > 0) else { return };
        let mut applied = view.applied();
        if matches!(timeout(PATIENCE, applied.wait_for(|applied| *applied >= index)).await, Ok(Ok(_))) {
            // Who is gone has lost its connection.
            waiting.into_iter().for_each(|waits| drop(waits.send(Arc::clone(&view))));
        }
    }

    /// How far a replica must have applied the log of each of these shards for a linearizable read; 0 where this node
    /// does not lead.
    pub async fn indices(&self, shards: &[u32]) -> Vec<u64> {
        let index = async |shard: &u32| match self.groups.get(group_of(*shard)) {
            Some(group) => group.linearize().await.unwrap_or_default(),
            None => 0,
        };
        join_all(shards.iter().map(index)).await
    }
}
