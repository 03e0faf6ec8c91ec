//! Online shard migration: how a shard's leader applies a placement change from the control group.
//!
//! New replicas join as learners and catch up. The voters then change in one step (joint consensus), and when all new
//! voters have that entry, the move is reported to the control group. Each step is derived from the group's own state,
//! so a new leader resumes where its predecessor stopped. If the target changes meanwhile, the voters change to the new
//! target. `members.rs` decides the placement. Start at [`move_shard`].
//!
//! # Why a shard survives a failure during its move
//!
//! A move cannot complete while one of the new voters is down, and the voters may have changed by then.
//!
//! * A removed voter stays a learner until the move can complete, because its node still reads from it.
//! * A new replica campaigns before the move completes, because it may have the longest log.
//! * An outgoing leader hands over only to a voter that responds.
//! * A redirected move keeps a new replica that is up (`members.rs`). One that is down is dropped, so a second failure
//!   before the voters have changed back costs the quorum, even if the first node returns.
//!
//! # Why a shard never has two leaders
//!
//! A node that once hosted a shard may be assigned it again with an empty log, and would then vote for any candidate.
//!
//! * A move starts only among nodes that are up, and completes only when *all* new voters have the membership entry.
//! * A removed voter may be partitioned and still consider itself a voter. Its Raft calls are rejected, because they
//!   are accepted only from nodes that host the shard or are about to ([`Groups::may_call`](crate::Groups::may_call)).
//! * Every call between nodes names the ID of its target, so a replacement node never responds for its predecessor.
//! * A new replica does not campaign until its log reaches the last completed move. The log that it receives from the
//!   beginning contains old voter sets; it may once have been the only voter, and would elect itself.
//! * A node persists its last action on a shard together with the placement version. With an older control state, it
//!   neither reopens a replica that it deleted nor deletes one that it was assigned since.

use std::collections::BTreeSet;
use std::time::Duration;

use zwerm_raft::{Group, GroupStatus, MembershipError, NodeId};
use zwerm_sabotage::inject_bug;
use zwerm_state_machine::records::{Moved, Placement, control_command::Command};

use crate::context::NodeContext;
use crate::groups::{control_request, shard_of_group};
use crate::leadership::is_reliable_successor;
use crate::proposal_router::ProposalRouter;

/// The polling interval during a move.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The delay before a failed step is retried. An earlier step may still be in flight, or the quorum may be missing.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The maximum lag, in log entries, of a node that is promoted to voter.
const MAX_PROMOTION_LAG: u64 = 256;
/// How long one step waits for the new voters to receive the membership entry.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(3);

/// Performs a replica's part in the moves of its shard, until the group is closed.
pub async fn move_shard(ctx: &NodeContext, proposals: &ProposalRouter, group: &Group) {
    tokio::join!(enable_elections_when_current(ctx, group), lead_moves(ctx, proposals, group));
}

/// Lets a new replica campaign as soon as its log is past the old voter sets.
async fn enable_elections_when_current(ctx: &NodeContext, group: &Group) {
    inject_bug!(ElectIncomingReplica, return);
    let placement = ctx.control.state().placement_of(shard_of_group(group.id())).cloned();
    // Until a shard has moved, every voter set needs one of its first voters, whose log is current. A stored placement
    // may lack the index, and the replica then waits until the placement lists it as a voter.
    let Some(placement) = placement.filter(|placement| !placement.moved || placement.voters_index > 0) else {
        return;
    };
    if group.watch().wait_for(|status| status.last_log >= placement.voters_index).await.is_ok() {
        group.enable_elections();
    }
}

/// Carries out the moves of a shard whenever this node leads it.
async fn lead_moves(ctx: &NodeContext, proposals: &ProposalRouter, group: &Group) {
    let mut role = group.role();
    let mut control = ctx.control.watch_topology();
    let shard = shard_of_group(group.id());
    let mut learners_version = None;
    let has_work = |placement: &Placement| {
        group.is_leader() && !(placement.next.is_empty() && group.watch().borrow().learners.is_empty())
    };
    loop {
        let placement = ctx.control.state().placement_of(shard).cloned();
        if let Some(placement) = placement.filter(has_work) {
            match advance(ctx, group, &placement, &mut learners_version).await {
                Ok(MoveProgress::Moved(voters_index)) => {
                    tracing::info!(shard, version = placement.version, "shard move completed");
                    let command = Command::Moved(Moved { shard, base: placement.version, voters_index });
                    // The command is ignored if another leader reported first, and the state then reflects that.
                    proposals.propose(control_request(command, false)).await;
                }
                Ok(MoveProgress::Waiting(why)) => tracing::trace!(shard, why, "shard move in progress"),
                Err(error) => {
                    tracing::debug!(shard, %error, "shard move step failed; retrying");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            if role.has_changed().is_err() {
                return;
            }
            continue;
        }
        // Both branches are cancel safe. A closed watch means that the group or the node is shutting down.
        tokio::select! {
            changed = role.changed() => if changed.is_err() { return },
            changed = control.changed() => if changed.is_err() { return },
        }
    }
}

enum MoveProgress {
    /// All new voters have the membership entry with this index.
    Moved(u64),
    Waiting(&'static str),
}

/// Returns whether `node` is within `MAX_PROMOTION_LAG` entries of the leader's log.
pub(crate) fn has_caught_up(status: &GroupStatus, node: NodeId) -> bool {
    status.matched.get(&node).is_some_and(|matched| matched + MAX_PROMOTION_LAG >= status.last_log)
}

/// Performs one step of a move as the leader. `learners_version` is the placement version that the learners were added for.
async fn advance(
    ctx: &NodeContext,
    group: &Group,
    placement: &Placement,
    learners_version: &mut Option<u64>,
) -> Result<MoveProgress, MembershipError> {
    // Nothing can change without a quorum, and a change in flight must not be started repeatedly.
    group.linearize().await?;
    let next: BTreeSet<NodeId> = placement.next.iter().copied().collect();
    let status = group.watch().borrow().clone();
    // A learner may have deleted its log under a placement that this node did not see, so its progress must be forgotten.
    let learners: BTreeSet<NodeId> =
        status.learners.iter().copied().filter(|node| *node != ctx.own.id).collect();
    if (next.is_empty() || *learners_version != Some(placement.version)) && !learners.is_empty() {
        group.remove_learners(learners).await?;
        return Ok(MoveProgress::Waiting("removed the learners of an earlier placement"));
    }
    if next.is_empty() {
        return Ok(MoveProgress::Waiting("nothing is left to do"));
    }
    *learners_version = Some(placement.version);
    let hosts: BTreeSet<NodeId> = next.iter().chain(&placement.voters).copied().collect();
    inject_bug!(FeedOutgoingReplica, hosts = next.clone());
    for node in hosts {
        if !status.voters.contains(&node) && !status.learners.contains(&node) {
            group.add_learner(node).await?;
        }
    }
    let status = group.watch().borrow().clone();
    if !next.iter().all(|node| *node == ctx.own.id || has_caught_up(&status, *node)) {
        return Ok(MoveProgress::Waiting("waiting for a node to catch up"));
    }
    if !next.contains(&ctx.own.id) && !next.is_disjoint(&status.voters) {
        // Transfer first. A leader that removes itself leaves the group leaderless until an election timeout.
        let is_reliable = |node: &&NodeId| is_reliable_successor(&ctx.control.state(), group, **node);
        if let Some(successor) = next.intersection(&status.voters).find(is_reliable) {
            group.transfer_leader(*successor).await?;
        }
        return Ok(MoveProgress::Waiting("waiting for the leadership transfer"));
    }
    let keeps_removed = true;
    inject_bug!(FeedOutgoingReplica, keeps_removed = false);
    let index = group.change_voters(next.clone(), keeps_removed).await?;
    let all_have_entry = |status: &GroupStatus| {
        let has_entry = |node: &NodeId| status.matched.get(node).is_some_and(|matched| *matched >= index);
        next.iter().all(|node| *node == ctx.own.id || has_entry(node))
    };
    let mut status = group.watch();
    if !matches!(tokio::time::timeout(MEMBERSHIP_TIMEOUT, status.wait_for(all_have_entry)).await, Ok(Ok(_))) {
        return Ok(MoveProgress::Waiting("waiting for all voters to receive the membership entry"));
    }
    // They delete their logs once the move is reported, and the next move may add them again.
    let outgoing = status.borrow().learners.clone();
    if !outgoing.is_empty() {
        group.remove_learners(outgoing).await?;
    }
    Ok(MoveProgress::Moved(index))
}
