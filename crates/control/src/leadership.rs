//! Leadership transfer: moves the leadership of Raft groups away from a node that is draining, shutting down, damaged,
//! full or without a lease.
//!
//! Start at [`yield_while_draining`] and [`step_down`].

use std::collections::BTreeSet;
use std::time::Duration;

use zwerm_raft::{Group, GroupStatus, Health, NodeId};
use zwerm_sabotage::inject_bug;
use zwerm_state_machine::Control;
use zwerm_state_machine::records::{NodeDown, control_command::Command};

use crate::context::NodeContext;
use crate::groups::{CONTROL, Groups};
use crate::lease::Lease;
use crate::proposal_router::ProposalRouter;
use crate::symptoms::Symptoms;
use crate::view::{ControlView, can_take_over};

const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The rounds of [`RETRY_DELAY`] for which a damaged leader tries to fill a new replica before another damaged node does.
const DAMAGED_LEADER_ROUNDS: u32 = 25;
/// How long a node is full before it yields, and the interval between its attempts. Equal volumes fill at almost the same moment,
/// and a change of the control group's leader just then would delay the news.
const FULL_TRANSFER_DELAY: Duration = Duration::from_secs(2);
/// How long shutdown waits for the cluster to record this node as down.
const NODE_DOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// How recently a node must have responded to become the next leader. A node that has just crashed is still up in the
/// replicated state. Repeated transfers to it would leave the control group without a leader for long enough to detect
/// the crash.
const MAX_RESPONSE_AGE: Duration = Duration::from_millis(800);
/// The timeout for one leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(500);

/// Declares this node down and transfers its leaderships before shutdown, so that the cluster does not have to detect
/// its absence.
pub async fn step_down(ctx: &NodeContext, proposals: &ProposalRouter, groups: &Groups) {
    let node_down = NodeDown { id: ctx.own.id, incarnation: ctx.own.incarnation() };
    let proposed =
        tokio::time::timeout(NODE_DOWN_TIMEOUT, proposals.propose_control(Command::NodeDown(node_down)))
            .await;
    if proposed.is_err() {
        tracing::info!("shutting down without a quorum; the other nodes will detect it");
    }
    let transfers = groups.open().into_iter().map(|group| transfer(&ctx.control, group, TransferTarget::Any));
    futures::future::join_all(transfers).await;
}

/// While this node drains, transfers every group that another node can lead. It may be reelected when a leader fails,
/// which is better than no leader, and then transfers again.
pub async fn yield_while_draining(ctx: &NodeContext, groups: &Groups) {
    loop {
        ctx.own.wait_draining().await;
        let transfers =
            groups.open().into_iter().map(|group| transfer(&ctx.control, group, TransferTarget::Available));
        futures::future::join_all(transfers).await;
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// A node with unreadable data leads no group that a healthy node can lead. Where a new replica is waiting for its copy, another
/// damaged node gets a turn too, because it is unlikely to lack the same messages.
pub async fn yield_while_damaged(ctx: &NodeContext, groups: &Groups, health: &Health) {
    health.wait_for(|_| true).await;
    for round in (1..=DAMAGED_LEADER_ROUNDS).cycle() {
        let transfers = groups.open().into_iter().map(|group| {
            let is_copying = group.id() != CONTROL && !group.watch().borrow().learners.is_empty();
            let target = if is_copying && round == DAMAGED_LEADER_ROUNDS {
                TransferTarget::Available
            } else {
                TransferTarget::Healthy
            };
            transfer(&ctx.control, group, target)
        });
        futures::future::join_all(transfers).await;
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// A node whose volume is full leads no group that can continue without it, because it may soon have to drop out.
pub async fn yield_while_full(ctx: &NodeContext, groups: &Groups) {
    let mut full = ctx.own.watch_full();
    while full.wait_for(|full| *full).await.is_ok() {
        tokio::time::sleep(FULL_TRANSFER_DELAY).await;
        let control = ctx.control.state();
        // Until the cluster has recorded that this node is full, other full nodes would pass the leadership back.
        if !control.node(ctx.own.id).is_some_and(|node| node.full) {
            continue;
        }
        let groups =
            groups.open().into_iter().filter(|group| has_majority_with_space(&control, &group.status()));
        futures::future::join_all(
            groups.map(|group| transfer(&ctx.control, group, TransferTarget::WithSpace)),
        )
        .await;
    }
}

/// A node without a lease leads no group that a node with a lease can lead, because the clients of a node that cannot
/// reach it would wait for it (P7). It relies on probes, since its own view of the cluster may be stale. If no voter has
/// a lease, nothing moves. If a probe reveals that it is suspended, it does not wait for the end of its lease (P15). Such
/// an answer may be stale too, but a leadership transfer is safe at any time.
pub async fn yield_without_lease(ctx: &NodeContext, groups: &Groups, lease: &Lease, symptoms: &Symptoms) {
    inject_bug!(YieldWithoutLease, return std::future::pending().await);
    let mut watched = symptoms.watch_lease_holders();
    loop {
        let Ok(holders) = watched.wait_for(|holders| !holders.is_empty()).await.map(|it| it.clone()) else {
            return;
        };
        // The control group's leader knows its own state. If it is active, its term has only just begun.
        let is_active = ctx.control.state().is_active(ctx.own.id);
        let led = groups.open().into_iter().filter(|group| group.id() != CONTROL || !is_active);
        if symptoms.is_losing(lease) {
            let target = TransferTarget::LeaseHolder(&holders);
            futures::future::join_all(led.map(|group| transfer(&ctx.control, group, target))).await;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Returns whether a transfer to `node` is likely to succeed. One that fails leaves the group without a leader for an
/// election timeout.
#[must_use]
pub fn is_reliable_successor(control: &Control, group: &Group, node: NodeId) -> bool {
    inject_bug!(TransferToLiveVoter, return true);
    control.is_active(node) && group.has_responded(node, MAX_RESPONSE_AGE)
}

fn has_majority_with_space(control: &Control, status: &GroupStatus) -> bool {
    let has_space = |id: &&NodeId| control.node(**id).is_some_and(|node| node.up && !node.full);
    status.voters.iter().filter(has_space).count() > status.voters.len() / 2
}

/// The voters that are eligible as the target of a leadership transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TransferTarget<'a> {
    /// Any voter, preferring those that are up and staying.
    Any,
    /// Only responsive voters that are up and staying.
    Available,
    /// Like `Available`, but without known storage damage.
    Healthy,
    /// Like `Healthy`, but with a volume that is not full.
    WithSpace,
    /// Only responsive voters among these.
    LeaseHolder(&'a BTreeSet<NodeId>),
}

/// Picks the next leader, preferring voters that are staying and responded recently. Among those, the one with the
/// longest log can take over soonest.
fn successor(
    control: &Control,
    status: &GroupStatus,
    is_responsive: impl Fn(NodeId) -> bool,
    target: TransferTarget<'_>,
) -> Option<NodeId> {
    let is_available = |node: NodeId| {
        control.node(node).is_some_and(|node| can_take_over(control, node)) && is_responsive(node)
    };
    let is_healthy =
        |node: NodeId| is_available(node) && control.node(node).is_some_and(|node| !node.damaged);
    let has_space = |node: NodeId| is_healthy(node) && control.node(node).is_some_and(|node| !node.full);
    let qualifies = |node: NodeId| match target {
        TransferTarget::Any => true,
        TransferTarget::Available => is_available(node),
        TransferTarget::Healthy => is_healthy(node),
        TransferTarget::WithSpace => has_space(node),
        TransferTarget::LeaseHolder(holders) => holders.contains(&node) && is_responsive(node),
    };
    let others = status.matched.iter().filter(|(node, _)| Some(**node) != status.leader);
    let (_, node) = others
        .filter(|(node, _)| status.voters.contains(node) && qualifies(**node))
        .map(|(node, matched)| ((has_space(*node), is_healthy(*node), is_available(*node), *matched), *node))
        .max_by_key(|(rank, _)| *rank)?;
    Some(node)
}

async fn transfer(control: &ControlView, group: Group, target: TransferTarget<'_>) {
    if !group.is_leader() {
        return;
    }
    let is_responsive = |node| group.has_responded(node, MAX_RESPONSE_AGE);
    let next = successor(&control.state(), &group.status(), is_responsive, target);
    let Some(successor) = next else { return };
    if let Ok(Err(error)) = tokio::time::timeout(TRANSFER_TIMEOUT, group.transfer_leader(successor)).await {
        tracing::debug!(group = %group.id(), %error, "leadership transfer failed");
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use zwerm_raft::{GroupId, Role};
    use zwerm_state_machine::records::{Bootstrap, ControlCommand, Node, Placement};

    use super::*;

    /// Returns a state with nodes 1 to 4, of which the listed ones are up or draining.
    fn control(up: &[NodeId], draining: &[NodeId]) -> Control {
        let node = |id| Node {
            id,
            incarnation: 1,
            up: up.contains(&id),
            draining: draining.contains(&id),
            ..Node::default()
        };
        let placement = vec![Placement { shard: 0, voters: vec![1, 2, 3], ..Placement::default() }];
        let form = Bootstrap {
            cluster_id: "c".into(),
            nodes: (1..=4).map(node).collect(),
            shards: 1,
            placement,
            ..Bootstrap::default()
        };
        let mut control = Control::new();
        control.apply(&ControlCommand { at_ms: 1, ..ControlCommand::from(Command::Bootstrap(form)) });
        control
    }

    /// Returns a group led by node 1, with voters 1, 2 and 3, and learner 4, which has the longest log.
    fn status() -> GroupStatus {
        GroupStatus {
            id: GroupId(1),
            leader: Some(1),
            term: 1,
            state: Role::Leader,
            last_log: 9,
            committed: 9,
            applied: 9,
            snapshot: 0,
            purged: 0,
            voters: BTreeSet::from([1, 2, 3]),
            learners: BTreeSet::from([4]),
            matched: BTreeMap::from([(1, 9), (2, 9), (3, 8), (4, 9)]),
            running: true,
        }
    }

    #[test]
    fn successor_is_the_staying_voter_with_the_longest_log() {
        let cases = [
            (vec![1, 2, 3, 4], vec![1], vec![], Some(2), Some(2)),
            (vec![1, 2, 3, 4], vec![1, 2], vec![], Some(3), Some(3)),
            (vec![1, 3, 4], vec![1], vec![], Some(3), Some(3)),
            // Node 2 has just crashed.
            (vec![1, 2, 3, 4], vec![1], vec![2], Some(3), Some(3)),
            // No other voter stays: a draining node keeps its leadership, and a stopping node transfers it to any
            // voter.
            (vec![1, 2, 3, 4], vec![1, 2, 3], vec![], None, Some(2)),
            (vec![1, 2, 3, 4], vec![1, 3], vec![2], None, Some(2)),
        ];
        for (up, draining, silent, fit, any) in cases {
            let control = control(&up, &draining);
            let is_responsive = |node| !silent.contains(&node);
            for (target, expected) in [(TransferTarget::Available, fit), (TransferTarget::Any, any)] {
                let next = successor(&control, &status(), is_responsive, target);
                assert_eq!(next, expected, "up {up:?} draining {draining:?} silent {silent:?} {target:?}");
            }
        }
    }
}
