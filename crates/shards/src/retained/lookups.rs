//! Batched lookups: the filters of all waiting clients go to each shard leader in one call, to all leaders at once.
//!
//! A leader returns small results in its reply, and otherwise names the shards that the caller must read by itself. An
//! idle node sends a lookup immediately. A node is busy while its batches have several callers, and then spaces them in
//! proportion to their calls, so that its rate of calls does not grow with the cluster. Start at [`Lookups::look_up`].
//!
//! # Why a lookup is linearizable (P5)
//!
//! The caller queues its filters after they are routed. A batch is closed before its first call is sent, and a leader
//! searches a shard only after a confirmation that began after the call arrived (`Group::linearize_locally`). So the
//! search sees every message that was committed before the subscription was routed, and later ones are delivered live.
//!
//! A node that is deposed, partitioned or restarted cannot confirm, and refuses the shard. It is then requested from
//! another node, as it is after a failed call. Each shard is in one call at a time, and only an answer marks it as
//! searched, so no topic is returned twice and no failure looks like an empty result. Nothing is cached between batches.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use zwerm_control::Membership;
use zwerm_peers::proto::LookupRequest;
use zwerm_peers::{CallError, Peers};
use zwerm_raft::NodeId;
use zwerm_runtime::Tasks;
use zwerm_sabotage::inject_bug;
use zwerm_wire::TopicFilter;

use super::answer::{Answer, LookupServer};
use super::batch::{Batch, Lookup};
use super::leaders::{Leaders, abandoned};
use super::search::Matches;

/// The maximum number of queued lookups. Further callers wait in [`Lookups::look_up`].
const MAX_QUEUED: usize = 4_096;
/// The maximum number of batches in progress. There are several only while a leader is slow or missing.
const MAX_BATCHES: usize = 64;
/// A batch is closed when it reaches one of these limits.
const MAX_BATCH_FILTERS: usize = 2_048;
const MAX_BATCH_BYTES: usize = 128 * 1024;
/// The time between the batches of a busy node, for each peer that the previous one called, and at most.
const PAUSE_PER_CALL: Duration = Duration::from_millis(3);
const MAX_PAUSE: Duration = Duration::from_millis(100);
/// How long an unfinished batch delays the next, whose callers may not need the leader that is slow.
const MAX_OVERLAP_WAIT: Duration = Duration::from_millis(100);
/// The timeout of a call. It is about as long as the failure detector's timeout.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long a batch looks for leaders. It covers an election. After that, each caller keeps trying by itself.
const BATCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The queue of this node's lookups.
#[derive(Debug)]
pub(super) struct Lookups(mpsc::Sender<Lookup>);

impl Lookups {
    /// Starts the task that sends the batches.
    pub(super) fn start(sender: BatchSender, tasks: &Tasks) -> Self {
        let (lookups, queue) = mpsc::channel(MAX_QUEUED);
        tasks.spawn_essential("retained lookups", async move { sender.run(queue).await });
        Self(lookups)
    }

    /// Returns the matches of each filter, or `None` if the node is stopping. The caller limits the size of `filters`.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(super) async fn look_up(&self, filters: Vec<TopicFilter>) -> Option<Vec<Matches>> {
        let (reply, replied) = oneshot::channel();
        self.0.send(Lookup { filters, reply }).await.ok()?;
        replied.await.ok()
    }
}

/// Forms batches and sends them to the leaders.
pub(super) struct BatchSender {
    pub(super) node: NodeId,
    pub(super) membership: Arc<Membership>,
    pub(super) leaders: Arc<Leaders>,
    pub(super) server: Arc<LookupServer>,
    pub(super) peers: Peers,
}

/// The part of a batch that is for one node.
struct Call {
    /// The node to ask, or `None` if the shards have no known replica.
    node: Option<NodeId>,
    shards: Vec<u32>,
    /// The position of each filter in the batch.
    positions: Vec<usize>,
    filters: Vec<TopicFilter>,
    /// The number of earlier attempts for these shards.
    attempt: usize,
}

impl BatchSender {
    async fn run(&self, mut queue: mpsc::Receiver<Lookup>) {
        let mut batches = FuturesUnordered::new();
        // When the next batch may start if all earlier ones are complete, and if they are not.
        let mut paced = None;
        let mut overdue = Instant::now();
        loop {
            let start = if batches.is_empty() { paced } else { Some(overdue) };
            let next = async {
                if let Some(start) = start.filter(|start| *start > Instant::now()) {
                    sleep_until(start).await;
                }
                queue.recv().await
            };
            // Both branches are cancel safe.
            let first = tokio::select! {
                biased;
                Some(()) = batches.next() => continue,
                first = next, if batches.len() < MAX_BATCHES => first,
            };
            let Some(first) = first else { return };
            let (lookups, is_full) = fill(first, &mut queue);
            let is_busy = lookups.len() > 1;
            let now = Instant::now();
            let batch = Batch::new(lookups, self.membership.shards());
            let calls = self.plan(&batch, batch.missing(), 0);
            // A single node pauses too, because each batch visits all its shards.
            let remote = calls.iter().filter(|call| call.node != Some(self.node)).count().max(1);
            let pause = PAUSE_PER_CALL.saturating_mul(u32::try_from(remote).unwrap_or(u32::MAX));
            // Waiting cannot make a full batch larger, and would limit the throughput.
            paced = (is_busy && !is_full).then(|| now + pause.min(MAX_PAUSE));
            overdue = if is_full { now } else { now + MAX_OVERLAP_WAIT };
            batches.push(self.complete(batch, calls, is_busy));
        }
    }

    fn plan(&self, batch: &Batch, shards: impl Iterator<Item = u32>, attempt: usize) -> Vec<Call> {
        let call = |(node, shards): (Option<NodeId>, Vec<u32>)| {
            let (positions, filters) = batch.filters_for(&shards);
            Call { node, shards, positions, filters, attempt }
        };
        inject_bug!(FreshLookup if attempt == 0, return vec![call((Some(self.node), shards.collect()))]);
        self.leaders.group(shards, attempt).into_iter().map(call).collect()
    }

    /// Makes the calls of a batch, and retries the shards that are refused.
    async fn complete(&self, mut batch: Batch, calls: Vec<Call>, may_wait: bool) {
        let mut calls: FuturesUnordered<_> =
            calls.into_iter().map(|call| self.call(call, may_wait)).collect();
        let search = async {
            while let Some((call, Answer { matches, refused })) = calls.next().await {
                let is_refused = |shard: &u32| refused.iter().any(|(refused, _)| refused == shard);
                let (again, searched): (Vec<u32>, Vec<u32>) = call.shards.into_iter().partition(is_refused);
                let in_batch = |(position, matches)| Some((*call.positions.get::<usize>(position)?, matches));
                batch.record(searched.into_iter(), matches.into_iter().filter_map(in_batch));
                if !again.is_empty() {
                    let retries = self.plan(&batch, again.into_iter(), call.attempt + 1);
                    calls.extend(retries.into_iter().map(|call| self.call(call, may_wait)));
                }
            }
        };
        if timeout(BATCH_TIMEOUT, search).await.is_err() {
            batch.give_up();
        }
    }

    /// Makes one call. A failure counts as a refusal of all its shards.
    async fn call(&self, call: Call, may_wait: bool) -> (Call, Answer) {
        let refusal = || Answer {
            matches: Vec::new(),
            refused: call.shards.iter().map(|shard| (*shard, None)).collect(),
        };
        let answer = match call.node {
            None => refusal(),
            Some(node) if node == self.node => self.server.answer(&call.shards, &call.filters, may_wait).await,
            Some(node) => self.call_peer(node, &call, may_wait).await.unwrap_or_else(|error| {
                tracing::debug!(node = format_args!("{node:016x}"), %error, "failed to look up retained messages; retrying");
                refusal()
            }),
        };
        if let Some(node) = call.node {
            answer.refused.iter().for_each(|(shard, leader)| self.leaders.redirect(*shard, node, *leader));
        }
        inject_bug!(RetryRefusedLookup, return (call, Answer { refused: Vec::new(), ..answer }));
        // The first retry is immediate, because it usually follows a redirect.
        if !answer.refused.is_empty() && call.attempt > 0 {
            sleep(RETRY_DELAY).await;
        }
        (call, answer)
    }

    async fn call_peer(&self, node: NodeId, call: &Call, may_wait: bool) -> Result<Answer, CallError> {
        let filters = call.filters.iter().map(|filter| filter.as_byte_string().as_bytes().clone()).collect();
        let request = LookupRequest { shards: call.shards.clone(), filters, may_wait };
        tokio::select! {
            biased;
            reply = self.peers.look_up(node, &request, CALL_TIMEOUT) => Answer::from_reply(reply?),
            () = self.leaders.until_stale(node, &call.shards) => Err(abandoned()),
        }
    }
}

/// Returns `first` with the lookups that are queued behind it, and whether they reach the limits of a batch.
fn fill(first: Lookup, queue: &mut mpsc::Receiver<Lookup>) -> (Vec<Lookup>, bool) {
    let mut lookups = Vec::new();
    let mut filters = 0;
    let mut bytes = 0;
    for lookup in std::iter::once(first).chain(std::iter::from_fn(|| queue.try_recv().ok())) {
        filters += lookup.filters.len();
        bytes += lookup.filters.iter().map(|filter| filter.as_str().len()).sum::<usize>();
        lookups.push(lookup);
        if filters >= MAX_BATCH_FILTERS || bytes >= MAX_BATCH_BYTES {
            return (lookups, true);
        }
    }
    (lookups, false)
}
