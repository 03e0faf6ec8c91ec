//! Housekeeping by a shard's leader: fires timers, releases what dead nodes owned, and transfers leadership to the
//! preferred leader to keep leaders balanced.
//!
//! It runs for every local replica and is idle while another node leads. It only proposes commands, and the state
//! machine determines their effect. Publishing has its own tasks (`outbox.rs`, `shard_routes.rs`), so that neither
//! blocks the other. Start at [`run_leader_maintenance`].

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;
use zwerm_control::{ControlView, NodeContext, is_reliable_successor, shard_of_group, until_next};
use zwerm_raft::{Group, NodeId};
use zwerm_sabotage::inject_bug;
use zwerm_state_machine::Shard;
use zwerm_state_machine::records::{OwnerLost, Tick, shard_command::Command};

use crate::proposal_queue::ShardClient;
use crate::replica::ShardView;

/// The maximum time between timer checks, in Raft heartbeats. All shards of a node check at the same moment, so it
/// wakes only once.
const CHECK_HEARTBEATS: u32 = 3;
/// How long a leader stays before it transfers to the preferred leader. `TRANSFER_STAGGER` is added per shard number, so that
/// leaders move one at a time after a restart.
const MIN_LEADER_TENURE: Duration = Duration::from_secs(5);
const TRANSFER_STAGGER: Duration = Duration::from_millis(150);
/// The maximum lag, in log entries, of the target of a transfer.
const MAX_TRANSFER_LAG: u64 = 16;
/// The longest time that the target may need to store an entry.
const MAX_WRITE_TIME: Duration = Duration::from_millis(250);
/// How long after the start of a suspension a node gets no leadership back, so that a flapping node disturbs others once.
const SUSPENSION_COOLDOWN_MS: u64 = 30_000;

/// For each node, the newest incarnation that has been reported to the shard as dead.
type ReportedIncarnations = BTreeMap<NodeId, u64>;

/// Runs the housekeeping of one shard until it is closed. `heartbeat` is the Raft heartbeat interval.
pub(crate) async fn run_leader_maintenance(
    context: &NodeContext,
    heartbeat: Duration,
    group: &Group,
    view: &ShardView,
    client: &ShardClient,
) {
    let mut role = group.role();
    let mut work = view.leader_work();
    let mut control = context.control.watch_topology();
    let mut reported = ReportedIncarnations::new();
    let mut leading = None;
    let shard = shard_of_group(group.id());
    loop {
        let state = view.state();
        let leads = group.is_leader();
        if leads {
            let since = *leading.get_or_insert_with(|| {
                view.set_leader_since(Some(context.now_ms()));
                Instant::now()
            });
            report_dead_owners(context, client, &mut reported).await;
            if state.next_due_ms().is_some_and(|due| due <= context.now_ms())
                && client.submit(Command::Tick(Tick {})).await.is_ok()
            {
                continue;
            }
            transfer_to_preferred(context, shard, group, client, since).await;
        } else {
            reported.clear();
            leading = None;
            view.set_leader_since(None);
        }
        let wait = until_due(context, heartbeat, &state);
        // A follower waits indefinitely, and would keep this version of the shard in memory.
        drop(state);
        // All branches are cancel safe. A closed watch means that the node is shutting down.
        tokio::select! {
            changed = role.changed() => if changed.is_err() { return },
            changed = work.changed(), if leads => if changed.is_err() { return },
            changed = control.changed(), if leads => if changed.is_err() { return },
            () = tokio::time::sleep(wait), if leads => {}
        }
    }
}

/// Transfers leadership to the shard's preferred leader, if that node is healthy and has caught up.
async fn transfer_to_preferred(
    context: &NodeContext,
    shard: u32,
    group: &Group,
    client: &ShardClient,
    since: Instant,
) {
    if since.elapsed() < MIN_LEADER_TENURE + TRANSFER_STAGGER * shard {
        return;
    }
    let control = context.control.state();
    let Some(placement) = control.placement_of(shard).filter(|placement| placement.next.is_empty()) else {
        return;
    };
    let first = placement.voters.first().copied();
    let Some(successor) = first.filter(|node| *node != context.own.id) else { return };
    let is_stable = control
        .instability(successor)
        .is_none_or(|instability| context.now_ms() >= instability.last_ms + SUSPENSION_COOLDOWN_MS);
    let is_healthy = is_stable
        && is_reliable_successor(&control, group, successor)
        && control.node(successor).is_some_and(|node| !node.damaged && !node.full);
    // This would not be enough by itself, because in an idle shard a node that is cut off has caught up too.
    let has_caught_up = {
        let status = group.watch();
        let status = status.borrow();
        status.matched.get(&successor).is_some_and(|matched| matched + MAX_TRANSFER_LAG >= status.last_log)
    };
    if is_healthy && has_caught_up && writes_promptly(group, client, successor).await {
        match group.transfer_leader(successor).await {
            Ok(()) => tracing::debug!(
                shard,
                successor = format_args!("{successor:016x}"),
                "transferred leadership to the preferred leader"
            ),
            Err(error) => tracing::debug!(shard, %error, "failed to transfer leadership; retrying"),
        }
    }
}

/// Tests whether a follower stores an entry quickly. Taking over needs several syncs, during which the shard has no leader.
/// Omitting a transfer is always safe, because it only balances the load.
async fn writes_promptly(group: &Group, client: &ShardClient, follower: NodeId) -> bool {
    inject_bug!(TestSuccessorDisk, return true);
    let test = async {
        client.submit(Command::Tick(Tick {})).await.ok()?;
        let index = group.status().applied;
        let mut status = group.watch();
        status
            .wait_for(|status| status.matched.get(&follower).is_some_and(|at| *at >= index))
            .await
            .ok()
            .map(drop)
    };
    matches!(tokio::time::timeout(MAX_WRITE_TIME, test).await, Ok(Some(())))
}

fn until_due(context: &NodeContext, heartbeat: Duration, state: &Shard) -> Duration {
    let now = context.now_ms();
    let next_check = until_next(heartbeat * CHECK_HEARTBEATS, now);
    let due = state.next_due_ms().map(|due| Duration::from_millis(due.saturating_sub(now).max(1)));
    due.map_or(next_check, |due| due.min(next_check))
}

/// Reports newly dead incarnations to the shard. A new leader reports all of them, because it cannot see how far its
/// predecessor got and duplicates have no effect.
async fn report_dead_owners(
    context: &NodeContext,
    client: &ShardClient,
    reported: &mut ReportedIncarnations,
) {
    let dead = dead_incarnations(&context.control);
    let unreported =
        dead.into_iter().filter(|(node, dead)| reported.get(node).is_none_or(|known| known < dead));
    let result = join_all(unreported.map(async |(node, incarnation)| {
        // The state that declares the node dead has every route that was confirmed before, even without a lease.
        let presence = context.control.state().presence(node, false);
        let result = client.submit(Command::OwnerLost(OwnerLost { node, incarnation, presence })).await;
        result.is_ok().then_some((node, incarnation))
    }));
    reported.extend(result.await.into_iter().flatten());
}

/// Returns the newest dead incarnation of each node. All incarnations of a removed node are dead.
fn dead_incarnations(control: &ControlView) -> Vec<(NodeId, u64)> {
    let control = control.state();
    let dead = |node: &zwerm_state_machine::records::Node| {
        let incarnation = if node.up { node.incarnation.saturating_sub(1) } else { node.incarnation };
        (incarnation > 0).then_some((node.id, incarnation))
    };
    control.nodes().filter_map(dead).chain(control.removed().map(|node| (node, u64::MAX))).collect()
}
