//! Proposal batching: drains each shard's proposal queue into numbered batches, and retries each batch until it is
//! committed.
//!
//! Only one batch per shard is in flight, which preserves the submission order. The sequence number makes a batch take
//! effect once, however often it is proposed. `cycle.rs` decides when a batch leaves. Start at
//! [`Batches::start`].

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use prost::Message as _;
use tokio::time::Instant;
use zwerm_control::{NodeContext, ProposalRouter, group_of};
use zwerm_lanes::ack::WakeBatch;
use zwerm_peers::proto::KickRequest;
use zwerm_raft::Pace;
use zwerm_runtime::{MemoryShare, Tasks};
use zwerm_state_machine::records::{
    Owner, Release, ShardBatch, ShardCommand, ShardReplies, ShardReply, shard_command::Command,
    shard_reply::Reply,
};

use crate::commands::Shards;
use crate::cycle::{Cycle, Urgency};
use crate::large_window::{LargeWindow, queued_payload};
use crate::proposal_queue::{Job, Responder, ShardClient, ShardQueue};
use crate::takeover::Takeovers;

/// The approximate limits of one batch, in commands and in bytes.
const MAX_BATCH_COMMANDS: usize = 1_024;
const MAX_BATCH_BYTES: usize = 1024 * 1024;
/// For this long after an urgent command, a queue's batches wait at the leader no longer than it could. The next such command
/// would be stuck behind them.
const URGENT_PERIOD: Duration = Duration::from_millis(250);

/// Runs the proposal queues of all shards.
#[derive(Debug, Clone)]
pub struct Batches {
    ctx: NodeContext,
    router: Arc<ProposalRouter>,
    shards: Arc<Shards>,
    takeovers: Arc<Takeovers>,
    tasks: Tasks,
    cycle: Arc<Cycle>,
}

impl Batches {
    /// Creates the runner. `takeovers` closes the previous connection when an abandoned claim is released, and
    /// `commit_interval` is the longest time for which a message waits for others.
    #[must_use]
    pub fn new(
        ctx: NodeContext,
        router: Arc<ProposalRouter>,
        shards: Arc<Shards>,
        takeovers: Arc<Takeovers>,
        tasks: Tasks,
        commit_interval: Duration,
    ) -> Self {
        Self { ctx, router, shards, takeovers, tasks, cycle: Arc::new(Cycle::new(commit_interval)) }
    }

    /// Creates a proposal queue for each shard and serves them until shutdown. Called once.
    pub fn start(&self, shards: u32) {
        let large = LargeWindow::new(self.shards.memory.share(MemoryShare::Proposals));
        let start_queue = |shard| {
            let (client, queue) = ShardClient::new(
                Arc::clone(&self.shards.counters),
                Arc::clone(&self.cycle),
                Arc::clone(&large),
            );
            let serving = self.clone();
            self.tasks.spawn_essential("proposal queue", async move { serving.serve(shard, &queue).await });
            client
        };
        self.shards.open((0..shards).map(start_queue).collect());
        let shards = Arc::clone(&self.shards);
        self.tasks.spawn_essential("space limit", async move { shards.follow_space().await });
    }

    /// Serves one shard's proposal queue until the node shuts down.
    async fn serve(&self, shard: u32, queue: &ShardQueue) {
        let mut sequence = 0;
        // Releases of abandoned claims go ahead of the queue.
        let mut first: Vec<Job> = Vec::new();
        // The shortest recent interval, and until when it counts.
        let (mut shortest, mut shortest_until) = (Duration::ZERO, Instant::now());
        loop {
            let (mut jobs, tick) = if first.is_empty() {
                let cluster = || (self.nodes_up(), self.ctx.now_ms());
                let tick = queue.wait_due(|urgency| self.cycle.tick(urgency, cluster)).await;
                (queue.take(MAX_BATCH_COMMANDS, MAX_BATCH_BYTES), tick)
            } else {
                (std::mem::take(&mut first), None)
            };
            jobs.retain(|job| !job.is_abandoned());
            if jobs.is_empty() {
                continue;
            }
            let began = Instant::now();
            let has_joins = jobs.iter().any(|job| job.urgency == Urgency::Join);
            let mut pace = Duration::ZERO;
            if jobs.iter().any(|job| job.urgency < Urgency::Deferred) {
                let interval = tick.map_or(Duration::ZERO, |tick| tick.interval);
                if began >= shortest_until || interval <= shortest {
                    shortest = interval;
                    let is_urgent = jobs.iter().any(|job| job.urgency < Urgency::Join);
                    shortest_until = if is_urgent { began + URGENT_PERIOD } else { began };
                }
                pace = self.pace(shortest);
            }
            sequence += 1;
            let counters = queue.counters();
            counters.commands.fetch_add(jobs.len() as u64, Ordering::Relaxed);
            first = self.propose(shard, jobs, sequence, pace).await;
            counters.batches.fetch_add(1, Ordering::Relaxed);
            if has_joins {
                self.cycle.record_latency(began.elapsed().saturating_sub(Pace::gather_time(pace)));
            }
        }
    }

    /// Returns the interval to announce to the leader, or zero if it should not wait for other nodes.
    fn pace(&self, interval: Duration) -> Duration {
        let is_paced = !interval.is_zero() && self.nodes_up() > 1;
        if is_paced { interval } else { Duration::ZERO }
    }

    fn nodes_up(&self) -> usize {
        self.ctx.control.state().nodes().filter(|node| node.up).count()
    }

    /// Proposes a batch until it is committed. Returns the follow-up jobs that release abandoned claims.
    async fn propose(&self, shard: u32, jobs: Vec<Job>, sequence: u64, pace: Duration) -> Vec<Job> {
        let mut commands = Vec::with_capacity(jobs.len());
        let mut answers = Vec::with_capacity(jobs.len());
        let mut tickets = Vec::with_capacity(jobs.len());
        let mut permits = Vec::new();
        for Job { command, responder, ticket, large, .. } in jobs {
            if let Some(permit) = large {
                permits.push(permit);
                queued_payload(&command).inspect(|payload| self.router.expect_repeats(payload));
            }
            tickets.extend(ticket);
            commands.push(ShardCommand { command: Some(command), at_ms: 0 });
            answers.push(responder);
        }
        let batch = ShardBatch {
            commands,
            producer_node: self.ctx.own.id,
            producer_incarnation: self.ctx.own.boot_incarnation,
            sequence,
            level: 0,
            orders_streams: false,
        };
        let pace_ms = u32::try_from(pace.as_millis()).unwrap_or(u32::MAX);
        let reply = self.router.propose_batch(group_of(shard), batch, pace_ms).await;
        drop(tickets);
        drop(permits);
        let replies = ShardReplies::decode(reply).map(|replies| replies.replies).unwrap_or_default();
        if replies.len() != answers.len() {
            // The sequence number was not the producer's next one, so nothing was applied.
            tracing::error!(
                shard,
                sequence,
                replies = replies.len(),
                "a shard returned the wrong number of replies for a batch"
            );
        }
        self.shards.counters.dropped_full.fetch_add(dropped(&replies), Ordering::Relaxed);
        let mut replies = replies.into_iter();
        let mut wakes = WakeBatch::default();
        answers
            .into_iter()
            .filter_map(|responder| {
                self.handle_reply(responder, replies.next().unwrap_or_default(), &mut wakes)
            })
            .collect()
    }

    fn handle_reply(&self, answer: Responder, reply: ShardReply, wakes: &mut WakeBatch) -> Option<Job> {
        match answer {
            // A failed send means that the connection is gone.
            Responder::Channel(sender) => drop(sender.send(reply)),
            Responder::Claim(client_id, sender) => {
                return sender.send(reply).err().and_then(|reply| self.release_abandoned(client_id, &reply));
            }
            Responder::Completion(done) => done.resolve(reply.reply, wakes),
            Responder::Discard => {}
        }
        None
    }

    /// Releases a claim whose connection closed while the claim was in flight, so that it does not own the client ID
    /// forever. The client never got a CONNACK, so no will is published. The previous connection is still superseded
    /// and must be closed.
    fn release_abandoned(&self, client_id: String, reply: &ShardReply) -> Option<Job> {
        let Some(Reply::Claimed(claimed)) = &reply.reply else { return None };
        if claimed.waits {
            return None; // it was not done
        }
        let epoch = claimed.epoch;
        let release = Release { client_id, epoch, ..Release::default() };
        let Some(Owner { node, incarnation, connected: true, .. }) = claimed.previous else {
            return Some(Job::new(Command::Release(release), Responder::Discard));
        };
        let request = KickRequest { client_id: release.client_id.clone(), epoch, incarnation, node };
        let takeover = self.takeovers.take_over(request);
        let releasing = Arc::clone(&self.shards);
        self.tasks.spawn("takeover", async move {
            // Until the takeover is complete, new claimants must go through this node, because only it has a record of
            // the previous connection.
            takeover.await;
            let Ok(shard) = releasing.client_of(&release.client_id) else { return };
            if let Err(error) = shard.release(release).await {
                // The node is shutting down, and its claims are released when it is declared down.
                tracing::debug!(%error, "failed to release an abandoned claim");
            }
        });
        None
    }
}

/// Counts the messages that full session queues rejected or evicted.
fn dropped(replies: &[ShardReply]) -> u64 {
    let dropped = replies.iter().filter_map(|reply| match &reply.reply {
        Some(Reply::Enqueued(enqueued)) => Some(u64::from(enqueued.dropped)),
        _ => None,
    });
    dropped.sum()
}
