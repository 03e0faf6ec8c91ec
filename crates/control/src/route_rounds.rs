//! Route rounds: the control group's leader commits the route changes of all nodes and shards together.
//!
//! Each entry of the control group costs messages to and from every node: the append, the commit notification and the
//! report that it is applied. If each node's changes had their own entry, that would grow with the square of the number
//! of nodes. So under load, the leader commits one round at a time, with all changes that have arrived meanwhile, and
//! each node's cost per second is bounded whatever the number of nodes and subscriptions. An idle leader does not wait.
//!
//! A round only delays and groups proposals, so P4 is unaffected. Each proposer still gets the state machine's reply to
//! its own command, and waits for the barrier at the index of the entry that contains it. If a round fails, for example
//! because the leader has changed, all its proposers retry, which is safe because route commands are idempotent.
//!
//! Start at [`RouteRounds::propose`] and [`run_rounds`].

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use zwerm_raft::{Group, ProposeError, Proposed};
use zwerm_state_machine::records::control_command::Command;
use zwerm_state_machine::records::{ControlCommand, RouteBatch, RouteBatchReply};

use crate::context::NodeContext;
use crate::heartbeat_table::HeartbeatTable;

/// The minimum time between the starts of two rounds under load.
const ROUND_INTERVAL: Duration = Duration::from_millis(10);
/// The pause after a round under load, in which its proposers can submit their next changes.
const ROUND_GAP: Duration = Duration::from_millis(2);
/// The longest time that a round delays the next one, for example because a node has failed.
const MAX_ROUND_WAIT: Duration = Duration::from_millis(250);
/// The number of consecutive busy rounds that start without waiting, so that a few clients who subscribe at the same
/// moment are not delayed.
const BURST_ROUNDS: u32 = 8;
/// The size from which a single command probably holds the changes of several clients.
const BUSY_COMMAND_BYTES: usize = 128;
/// A round takes no further commands once it has this size.
const MAX_ROUND_BYTES: usize = 1 << 20;
/// The maximum number of queued commands. Further proposers wait in [`RouteRounds::propose`].
const QUEUE_CAPACITY: usize = 4_096;

type Outcome = Result<Proposed, ProposeError>;

/// A stamped route command, and its proposer.
#[derive(Debug)]
struct Proposal {
    command: Bytes,
    done: oneshot::Sender<Outcome>,
}

/// The queue of the route commands that wait for a round.
#[derive(Debug)]
pub(crate) struct RouteRounds(mpsc::Sender<Proposal>);

/// The receiving end of the queue, which [`Groups::run_route_rounds`](crate::Groups::run_route_rounds) serves.
#[derive(Debug)]
pub struct RoundQueue(mpsc::Receiver<Proposal>);

impl RouteRounds {
    pub(crate) fn new() -> (Self, RoundQueue) {
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        (Self(sender), RoundQueue(receiver))
    }

    /// Commits a stamped route command in the next round. Dropping the future leaves the outcome unknown.
    pub(crate) async fn propose(&self, command: Bytes) -> Outcome {
        let (done, outcome) = oneshot::channel();
        self.0.send(Proposal { command, done }).await.map_err(|_| ProposeError::Closed)?;
        outcome.await.unwrap_or(Err(ProposeError::Closed))
    }
}

/// Commits the queued commands to the control group until the node shuts down.
pub(crate) async fn run_rounds(
    queue: RoundQueue,
    ctx: &NodeContext,
    group: &Group,
    heartbeats: &HeartbeatTable,
) {
    let run = |round| async move {
        let Some(index) = commit(ctx, group, round).await else { return };
        // The round lasts until all nodes have applied it, so rounds grow when the cluster is slow.
        let mut applied = heartbeats.watch_applied();
        let _ = timeout(MAX_ROUND_WAIT, applied.wait_for(|applied| *applied >= index)).await;
    };
    pace(queue, run).await;
}

/// Groups the queued commands into rounds, and calls `run` for each.
async fn pace<F: Future<Output = ()>>(RoundQueue(mut queue): RoundQueue, run: impl Fn(Vec<Proposal>) -> F) {
    let mut running = FuturesUnordered::new();
    let mut started_at = Instant::now();
    let mut ended_at = Instant::now();
    // Whether the last round served several clients, and how many rounds in a row followed or overlapped such a round.
    let mut was_shared = false;
    let mut busy_rounds = 0_u32;
    loop {
        // Both branches are cancel safe.
        let first = tokio::select! {
            biased;
            Some(()) = running.next() => {
                ended_at = Instant::now();
                continue;
            }
            first = queue.recv() => first,
        };
        let Some(first) = first else { return };
        let is_busy = !running.is_empty() || (was_shared && ended_at.elapsed() < MAX_ROUND_WAIT);
        busy_rounds = if is_busy { busy_rounds.saturating_add(1) } else { 0 };
        if busy_rounds > BURST_ROUNDS {
            let ended = async {
                while running.next().await.is_some() {
                    ended_at = Instant::now();
                }
            };
            if timeout_at(started_at + MAX_ROUND_WAIT, ended).await.is_ok() {
                sleep_until((started_at + ROUND_INTERVAL).max(ended_at + ROUND_GAP)).await;
            }
        }
        let mut bytes = first.command.len();
        let mut round = vec![first];
        while bytes < MAX_ROUND_BYTES
            && let Ok(next) = queue.try_recv()
        {
            bytes += next.command.len();
            round.push(next);
        }
        started_at = Instant::now();
        was_shared = round.len() > 1 || bytes >= BUSY_COMMAND_BYTES;
        running.push(run(round));
    }
}

/// Commits a round and answers its proposers. Returns the last index that was committed, if any.
async fn commit(ctx: &NodeContext, group: &Group, mut round: Vec<Proposal>) -> Option<u64> {
    // A proposer that has given up retries, and no longer holds the gate that a backup waits for.
    round.retain(|proposal| !proposal.done.is_closed());
    if round.len() < 2 {
        let Proposal { command, done } = round.pop()?;
        return answer(done, group.propose(command).await);
    }
    let commands = round.iter().map(|proposal| proposal.command.clone()).collect();
    // No command was admitted above the cluster's level, so a node that supports it can apply them all.
    let at_ms = ctx.now_ms();
    let level = ctx.control.level();
    let batch = ControlCommand { at_ms, level, command: Some(Command::RouteBatch(RouteBatch { commands })) };
    let proposed = group.propose(batch.encode_to_vec().into()).await;
    let replies =
        proposed.as_ref().ok().and_then(|proposed| RouteBatchReply::decode(proposed.reply.clone()).ok());
    let mut replies = replies.unwrap_or_default().replies.into_iter();
    let answer_next = |proposal: Proposal| {
        let own = |Proposed { index, .. }| replies.next().map(|reply| Proposed { index, reply });
        let missing =
            || ProposeError::Unavailable { reason: "the reply to a route batch is incomplete".into() };
        answer(proposal.done, proposed.clone().map(own).and_then(|own| own.ok_or_else(missing)))
    };
    round.into_iter().map(answer_next).max().flatten()
}

/// Answers a proposer, and returns the index of its command if that was committed.
fn answer(done: oneshot::Sender<Outcome>, outcome: Outcome) -> Option<u64> {
    let index = outcome.as_ref().ok().map(|proposed| proposed.index);
    // A proposer that is gone has timed out, and retries.
    let _ = done.send(outcome);
    index
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Lets each proposer submit one small command after the other for a second. A round is committed after a
    /// millisecond, and applied everywhere `apply_time` later. Returns the rounds, the commands and the longest wait.
    async fn load(proposers: u64, apply_time: Duration) -> (u32, u32, Duration) {
        let (rounds, queue) = RouteRounds::new();
        let count = Cell::new(0);
        let commands = Cell::new(0);
        let longest = Cell::new(Duration::ZERO);
        let run = |round: Vec<Proposal>| {
            count.set(count.get() + 1);
            async move {
                tokio::time::sleep(Duration::from_millis(1)).await;
                for Proposal { command, done } in round {
                    answer(done, Ok(Proposed { index: 1, reply: command }));
                }
                tokio::time::sleep(apply_time).await;
            }
        };
        let end = Instant::now() + SECOND;
        let rounds = &rounds;
        let commands = &commands;
        let longest = &longest;
        let proposer = |id: u64| async move {
            let command = Bytes::from(id.to_be_bytes().to_vec());
            while Instant::now() < end {
                tokio::time::sleep(Duration::from_millis(1 + id % 5)).await;
                let submitted_at = Instant::now();
                assert_eq!(rounds.propose(command.clone()).await.unwrap().reply, command);
                commands.set(commands.get() + 1);
                longest.set(longest.get().max(submitted_at.elapsed()));
            }
        };
        tokio::select! {
            () = pace(queue, run) => panic!("the queue is still open"),
            _ = futures::future::join_all((0..proposers).map(proposer)) => {}
        }
        (count.get(), commands.get(), longest.get())
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_subscribes_alone_never_waits_for_a_round() {
        assert_eq!(load(1, Duration::ZERO).await, (500, 500, Duration::from_millis(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn rounds_per_second_do_not_depend_on_the_number_of_proposers() {
        for proposers in [3, 9, 100] {
            let (rounds, commands, longest) = load(proposers, Duration::from_millis(2)).await;
            assert!(rounds <= 103 + BURST_ROUNDS, "{rounds} rounds for {proposers} proposers");
            assert!(u64::from(commands) >= 95 * proposers, "{commands} commands of {proposers} proposers");
            assert!(longest <= ROUND_INTERVAL + ROUND_GAP, "{longest:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_nodes_make_rounds_larger_and_a_failed_node_does_not_stop_them() {
        let (rounds, ..) = load(9, Duration::from_millis(100)).await;
        assert!(rounds <= 13 + BURST_ROUNDS, "{rounds}");
        let (.., longest) = load(9, 10 * SECOND).await;
        assert!(longest <= MAX_ROUND_WAIT + ROUND_GAP, "{longest:?}");
    }
}
