//! The safe-to-stop check: every group in which this node votes must keep its quorum after the node exits.
//!
//! A node that is shutting down gracefully announces this in its heartbeats, and keeps serving until it is no longer
//! needed. If several are stopping, each accounts for those that announced it earlier. If all live nodes are stopping,
//! none waits, because there is no service left to protect. Start at [`wait_safe_to_stop`].

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use zwerm_raft::{GroupStatus, NodeId, Role};
use zwerm_state_machine::Control;
use zwerm_state_machine::records::Node;

use crate::context::NodeContext;
use crate::groups::Groups;
use crate::lease::Lease;
use crate::moving::has_caught_up;

/// The interval for checking which replicas have caught up.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// After this long without a lease, the node is partitioned or the quorum is already lost. An election takes less time.
const PARTITION_TIMEOUT: Duration = Duration::from_secs(5);
/// A group with fewer voters cannot keep its quorum without any one of them, so waiting is pointless.
const MIN_VOTERS: usize = 3;

/// Waits until this node can exit without any group losing its quorum. Returns `false` if that takes longer than
/// `grace`. From this call on, other nodes send it no clients and no leaderships, but it keeps serving.
///
/// # Cancel safety
/// Cancel safe, but the shutdown announcement is not withdrawn.
pub async fn wait_safe_to_stop(ctx: &NodeContext, groups: &Groups, lease: &Lease, grace: Duration) -> bool {
    ctx.own.set_stopping();
    let started = Instant::now();
    let mut order = ShutdownOrder::default();
    let mut leased = started;
    let mut logged = None;
    let mut topology = ctx.control.watch_topology();
    loop {
        if lease.is_valid() {
            leased = Instant::now();
        }
        if leased.elapsed() >= PARTITION_TIMEOUT {
            tracing::info!(
                "this node is partitioned, or the cluster has no quorum; not waiting for other nodes"
            );
            return true;
        }
        let control = ctx.control.state();
        let blocker = order
            .is_announced(&control, ctx.own.id)
            .then(|| order.blocker(&groups.statuses(), &control, ctx.own.id));
        if blocker.as_ref().is_some_and(ShutdownBlocker::is_empty) {
            return true;
        }
        if started.elapsed() >= grace {
            let groups = blocker.map_or(0, |blocker| blocker.groups);
            tracing::warn!(
                groups,
                timeout = ?grace,
                "cluster.quorum_grace expired; shutting down; these Raft groups have no quorum until a replica returns"
            );
            return false;
        }
        if let Some(blocker) = blocker.filter(|blocker| logged.as_ref() != Some(&blocker.missing)) {
            tracing::info!(
                groups = blocker.groups,
                missing = blocker.names(&control),
                timeout = ?grace,
                "delaying shutdown: these Raft groups would lose their quorum; serving until the missing nodes are \
                 up and have caught up"
            );
            logged = Some(blocker.missing);
        }
        // Both branches are cancel safe. A closed watch means that the node is shutting down.
        tokio::select! {
            changed = topology.changed() => if changed.is_err() { return true },
            () = sleep(POLL_INTERVAL) => {}
        }
    }
}

/// This node's position in the order of shutdown announcements.
#[derive(Debug, Default)]
struct ShutdownOrder {
    /// The nodes that announced their shutdown before this one.
    before: BTreeSet<NodeId>,
    is_announced: bool,
}

impl ShutdownOrder {
    /// Returns whether this node's announcement is in the replicated state, and records the nodes that preceded it.
    fn is_announced(&mut self, control: &Control, own: NodeId) -> bool {
        if self.is_announced {
            return true;
        }
        self.is_announced = control.node(own).is_some_and(|node| node.draining);
        let others = control.nodes().filter(|node| node.id != own && node.up && node.draining);
        // Among announcements seen at the same time, the lowest ID goes first.
        self.before.extend(others.map(|node| node.id).filter(|id| !self.is_announced || *id < own));
        self.is_announced
    }

    fn blocker(&self, groups: &[GroupStatus], control: &Control, own: NodeId) -> ShutdownBlocker {
        blocker(control, groups, own, &self.before)
    }
}

/// What blocks a node from shutting down.
#[derive(Debug, Default, PartialEq, Eq)]
struct ShutdownBlocker {
    /// The number of groups that would lose their quorum.
    groups: usize,
    /// The voters of those groups that are down, lagging or about to stop.
    missing: BTreeSet<NodeId>,
}

impl ShutdownBlocker {
    fn is_empty(&self) -> bool {
        self.groups == 0
    }

    fn names(&self, control: &Control) -> String {
        let name = |id: &NodeId| control.node(*id).map_or("?", |node| node.name.as_str());
        self.missing.iter().map(name).collect::<Vec<_>>().join(", ")
    }
}

/// Returns what blocks node `own` from stopping, assuming that the nodes in `before` stop first.
fn blocker(
    control: &Control,
    groups: &[GroupStatus],
    own: NodeId,
    before: &BTreeSet<NodeId>,
) -> ShutdownBlocker {
    let mut needed = ShutdownBlocker::default();
    if !control.nodes().any(|node| node.id != own && node.up && !node.draining) {
        // This is the only node, or all nodes are stopping. A suspended node may resume, and needs the quorum then.
        return needed;
    }
    let stops_first = |node: &Node| node.draining && before.contains(&node.id);
    for group in groups.iter().filter(|group| group.voters.contains(&own) && group.voters.len() >= MIN_VOTERS)
    {
        let majority = group.voters.len() / 2 + 1;
        let up = |id: &&NodeId| **id == own || control.node(**id).is_some_and(|node| node.up);
        if group.voters.iter().filter(up).count() < majority {
            // The quorum is already lost.
            continue;
        }
        // Only the leader can see which voters are lagging.
        let is_behind = |id: NodeId| group.state == Role::Leader && !has_caught_up(group, id);
        let stays = |id: &NodeId| {
            control.node(*id).is_some_and(|node| control.is_active(node.id) && !stops_first(node))
                && !is_behind(*id)
        };
        let (staying, missing): (Vec<NodeId>, Vec<NodeId>) =
            group.voters.iter().copied().filter(|id| *id != own).partition(stays);
        if staying.len() < majority {
            needed.groups += 1;
            needed.missing.extend(missing);
        }
    }
    needed
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeMap;

    use zwerm_raft::GroupId;
    use zwerm_state_machine::level::NEWEST;
    use zwerm_state_machine::records::{
        Bootstrap, ControlCommand, Placement, Suspend, control_command::Command,
    };

    use super::*;

    /// Returns a cluster of nodes 1 to `count`, bootstrapped at time 1, in which the listed nodes are down or stopping.
    pub(crate) fn control(count: u64, down: &[NodeId], ending: &[NodeId]) -> Control {
        let node = |id| Node {
            id,
            incarnation: 1,
            name: format!("n{id}"),
            up: !down.contains(&id),
            draining: ending.contains(&id),
            newest_level: NEWEST,
            ..Node::default()
        };
        let placement = vec![Placement { shard: 0, voters: vec![1], ..Placement::default() }];
        let nodes = (1..=count).map(node).collect();
        let form = Bootstrap {
            cluster_id: "c".into(),
            nodes,
            shards: 1,
            level: NEWEST,
            placement,
            ..Bootstrap::default()
        };
        let mut control = Control::new();
        control.apply(&ControlCommand { at_ms: 1, ..ControlCommand::from(Command::Bootstrap(form)) });
        assert_eq!(control.nodes().count() as u64, count);
        control
    }

    pub(crate) fn group(voters: &[NodeId], state: Role, matched: &[(NodeId, u64)]) -> GroupStatus {
        GroupStatus {
            id: GroupId(1),
            leader: Some(voters[0]),
            term: 1,
            state,
            last_log: 10_000,
            committed: 10_000,
            applied: 10_000,
            snapshot: 0,
            purged: 0,
            voters: voters.iter().copied().collect(),
            learners: BTreeSet::new(),
            matched: BTreeMap::from_iter(matched.iter().copied()),
            running: true,
        }
    }

    #[test]
    fn shutdown_is_blocked_while_it_would_cost_a_quorum() {
        for (count, down, ending, before, missing) in [
            // Node count, down, stopping, stopping before node 2, missing.
            (3, &[][..], &[2][..], &[][..], &[][..]),
            (3, &[1], &[2], &[], &[1]),
            // An earlier node stops, and a later one waits.
            (3, &[], &[1, 2], &[1], &[1]),
            (3, &[], &[2, 3], &[], &[]),
            // Node 1 is back as a new incarnation that is not stopping.
            (3, &[], &[2], &[1], &[]),
            // All nodes are stopping.
            (3, &[], &[1, 2, 3], &[1], &[]),
            (3, &[1], &[2, 3], &[], &[]),
            // The quorum is already lost.
            (3, &[1, 3], &[2], &[], &[]),
            (5, &[1, 3, 4], &[2], &[], &[]),
            (5, &[1], &[2], &[], &[]),
            (5, &[1, 3], &[2], &[], &[1, 3]),
            // No other node could replace it.
            (1, &[], &[1], &[], &[]),
            (2, &[], &[2], &[], &[]),
        ] {
            let voters: Vec<NodeId> = (1..=count).collect();
            let control = control(count, down, ending);
            let own = 2.min(count);
            let found = blocker(
                &control,
                &[group(&voters, Role::Follower, &[])],
                own,
                &before.iter().copied().collect(),
            );
            let case = format!("{count} nodes, down {down:?}, ending {ending:?}, before {before:?}");
            assert_eq!(found.missing, missing.iter().copied().collect(), "{case}");
            assert_eq!(found.groups, usize::from(!missing.is_empty()), "{case}");
        }
    }

    #[test]
    fn a_suspended_node_is_waited_for_although_the_only_other_is_drained() {
        let mut control = control(3, &[], &[1, 2]);
        control.apply(&Command::Suspend(Suspend { id: 3, incarnation: 1, ..Suspend::default() }).into());
        let found = blocker(&control, &[group(&[1, 2, 3], Role::Follower, &[])], 2, &BTreeSet::from([1]));
        assert_eq!(found.missing, BTreeSet::from([1, 3]));
    }

    #[test]
    fn lagging_voter_does_not_count_toward_the_quorum() {
        let control = control(4, &[], &[2]);
        let behind = group(&[1, 2, 3], Role::Leader, &[(1, 9_999), (2, 10_000), (3, 5_000)]);
        let found = blocker(&control, std::slice::from_ref(&behind), 2, &BTreeSet::new());
        assert_eq!((found.groups, found.names(&control)), (1, "n3".to_owned()));
        let caught_up = GroupStatus { matched: BTreeMap::from([(1, 9_999), (3, 9_990)]), ..behind.clone() };
        assert!(blocker(&control, &[caught_up], 2, &BTreeSet::new()).is_empty());
        // The node is not a voter in this group.
        assert!(blocker(&control, &[behind], 4, &BTreeSet::new()).is_empty());
    }

    #[test]
    fn stopping_nodes_wait_in_announcement_order() {
        let mut second = ShutdownOrder::default();
        assert!(!second.is_announced(&control(3, &[], &[3]), 2));
        assert!(second.is_announced(&control(3, &[], &[2, 3]), 2));
        assert_eq!(second.before, BTreeSet::from([3]));
        assert!(second.is_announced(&control(3, &[], &[1, 2, 3]), 2));
        assert_eq!(second.before, BTreeSet::from([3]), "node 1 announced later");
        // Of two announcements seen at the same time, exactly one goes first.
        let both = control(3, &[], &[1, 2]);
        let mut one = ShutdownOrder::default();
        let mut two = ShutdownOrder::default();
        assert!(one.is_announced(&both, 1) && two.is_announced(&both, 2));
        assert_eq!((one.before, two.before), (BTreeSet::new(), BTreeSet::from([1])));
    }
}
