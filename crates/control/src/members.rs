//! Membership reconciliation on the control leader: chooses the control group's voters, assigns shards, and removes
//! nodes that have handed off everything.
//!
//! Each step is derived from the replicated state alone, so a new leader resumes where its predecessor stopped. Only
//! nodes that are up are assigned anything, and no step starts that depends on a node that is down. The shard leaders
//! carry out the moves (`moving.rs`). Start at [`reconcile_members`].
//!
//! Zones only affect which nodes are wanted. The nodes of a zone that is down remain wanted until they are overdue
//! (`down_nodes.rs`), so a short outage copies no data. After that, the other zones host their replicas until they return.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;
use zwerm_raft::{Group, GroupStatus, MembershipError, NodeId, Role};
use zwerm_state_machine::Control;
use zwerm_state_machine::records::{Move, Node, Placement, Removed, control_command::Command};

use crate::cluster_settings::next_level;
use crate::context::NodeContext;
use crate::down_nodes::DownNodeTracker;
use crate::groups::Groups;
use crate::leadership::is_reliable_successor;
use crate::moving::has_caught_up;
use crate::placement::{place_in_zones, step};
use crate::zones::{Zones, survives};

/// The maximum number of voters in the control group.
const MAX_CONTROL_VOTERS: usize = 5;
/// The maximum number of concurrent shard moves.
const MAX_CONCURRENT_MOVES: usize = 2;
/// The interval for reconciling even without a change, because a proposal may have been lost.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(1);

/// Reconciles the membership whenever this node leads the control group, at most once per `min_interval`, until shutdown. A
/// node that is down for longer than `replace_after` is replaced if other nodes are available; zero disables that.
pub async fn reconcile_members(
    ctx: &NodeContext,
    groups: &Groups,
    min_interval: Duration,
    replace_after: Duration,
) {
    let group = groups.control().await;
    let mut down_nodes = DownNodeTracker::new(replace_after);
    let mut tick = tokio::time::interval(min_interval);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut status = group.watch();
    let mut control = ctx.control.watch_topology();
    loop {
        tick.tick().await;
        // An error means that the group is closed: the node is stopping.
        if status.wait_for(|status| status.state == Role::Leader).await.is_err() {
            return;
        }
        control.mark_unchanged();
        if !group.is_leader() || !ctx.control.state().is_bootstrapped() {
            continue;
        }
        down_nodes.record_leadership(group.watch().borrow().term, Instant::now());
        let gone = down_nodes.nodes_to_replace(&ctx.control.state(), ctx.now_ms(), Instant::now());
        if let Err(error) = reconcile_control_group(ctx, &group, &gone).await {
            tracing::debug!(%error, "failed to change the members of the control group; retrying");
        }
        if let Some(raise) = next_level(&ctx.control.state(), groups.newest()) {
            groups.propose_control(Command::RaiseLevel(raise)).await;
        }
        if ctx.control.is_upgraded() {
            move_shards(ctx, groups, &gone).await;
            remove_departed(ctx, groups, &group).await;
        }
        // All branches are cancel safe. A closed watch is detected in the next round.
        tokio::select! {
            changed = status.changed() => drop(changed),
            changed = control.changed() => drop(changed),
            () = tokio::time::sleep(RECONCILE_INTERVAL) => {}
        }
    }
}

/// Adds and removes learners of the control group, and changes its voters.
async fn reconcile_control_group(
    ctx: &NodeContext,
    group: &Group,
    gone: &BTreeSet<NodeId>,
) -> Result<(), MembershipError> {
    let control = ctx.control.state();
    let status = group.watch().borrow().clone();
    let has = |id: NodeId| status.voters.contains(&id) || status.learners.contains(&id);
    for node in control.nodes().filter(|node| !has(node.id)) {
        group.add_learner(node.id).await?;
    }
    let is_former_member = |id: &&NodeId| control.node(**id).is_none();
    let former_members: BTreeSet<NodeId> = status.learners.iter().filter(is_former_member).copied().collect();
    if !former_members.is_empty() {
        group.remove_learners(former_members).await?;
    }
    let wanted = control_voters(control.nodes().filter(|node| !gone.contains(&node.id)), &status.voters);
    let is_reliable = |node| is_reliable_successor(&control, group, node);
    match next_voters(&control, &status, &wanted, ctx.own.id, is_reliable) {
        Some(VoterChange::TransferLeadership(successor)) => Ok(group.transfer_leader(successor).await?),
        Some(VoterChange::SetVoters(voters)) => {
            tracing::info!(from = ?status.voters, to = ?voters, "changing the voters of the control group");
            group.change_voters(voters, true).await.map(drop)
        }
        None => Ok(()),
    }
}

/// One step toward the desired voters of the control group.
#[derive(Debug, PartialEq, Eq)]
enum VoterChange {
    /// The leader is to lose its vote, so it first transfers leadership to this node.
    TransferLeadership(NodeId),
    SetVoters(BTreeSet<NodeId>),
}

/// Returns the next safe step toward the `wanted` voters, if there is one.
fn next_voters(
    control: &Control,
    status: &GroupStatus,
    wanted: &BTreeSet<NodeId>,
    own: NodeId,
    is_reliable: impl Fn(NodeId) -> bool,
) -> Option<VoterChange> {
    if *wanted == status.voters || wanted.is_empty() {
        return None;
    }
    if wanted.len() < status.voters.len() && control.awaits_successor() {
        return None;
    }
    let is_up = |node: &&NodeId| control.node(**node).is_some_and(|node| node.up);
    let has_quorum = |voters: &BTreeSet<NodeId>| voters.iter().filter(is_up).count() > voters.len() / 2;
    let is_ready =
        |node: &NodeId| status.voters.contains(node) || *node == own || has_caught_up(status, *node);
    if !has_quorum(&status.voters) || !has_quorum(wanted) || !wanted.iter().all(is_ready) {
        return None;
    }
    if wanted.contains(&own) {
        return Some(VoterChange::SetVoters(wanted.clone()));
    }
    let can_lead = |node: &&NodeId| {
        status.voters.contains(*node) && is_reliable(**node) && has_caught_up(status, **node)
    };
    match wanted.iter().find(can_lead) {
        Some(successor) => Some(VoterChange::TransferLeadership(*successor)),
        None => {
            let mut both = wanted.clone();
            both.insert(own);
            (!wanted.iter().any(|node| status.voters.contains(node))).then_some(VoterChange::SetVoters(both))
        }
    }
}

/// Returns the desired voters of the control group: an odd number, at most five, of nodes that are staying. Current
/// voters are preferred, as far as the spread over zones allows. There are only three if that survives the loss of any
/// zone and five would not.
pub(crate) fn control_voters<'a>(
    nodes: impl Iterator<Item = &'a Node>,
    voting: &BTreeSet<NodeId>,
) -> BTreeSet<NodeId> {
    let can_vote = |node: &&Node| !node.leaving && (node.up || voting.contains(&node.id));
    let mut eligible: Vec<&Node> = nodes.filter(can_vote).collect();
    eligible.sort_by_key(|node| (!voting.contains(&node.id), !node.up, node.id));
    let mut count = eligible.len().min(MAX_CONTROL_VOTERS);
    if count.is_multiple_of(2) {
        // An even count adds no fault tolerance. A node that is down, if there is one, becomes the last choice.
        count = count.saturating_sub(1);
        if let Some(at) = eligible.iter().rposition(|node| !node.up) {
            let down = eligible.remove(at);
            eligible.push(down);
        }
    }
    let zones = Zones::of(eligible.iter().copied());
    let survives_a_zone = |count: &usize| survives(*count, zones.limit(*count));
    let count = (1..=count).rev().step_by(2).find(survives_a_zone).unwrap_or(count);
    let preferred: Vec<NodeId> = eligible.iter().map(|node| node.id).collect();
    zones.choose(&preferred, count, zones.limit(count)).into_iter().collect()
}

/// Starts shard moves, and redirects those that cannot finish.
async fn move_shards(ctx: &NodeContext, groups: &Groups, gone: &BTreeSet<NodeId>) {
    let control = ctx.control.state();
    for (shard, base, next) in moves(&control, gone) {
        tracing::info!(shard, ?next, "starting a shard move");
        groups.propose_control(Command::Move(Move { shard, base, next })).await;
    }
}

/// Returns the moves to start now, as shard, placement version and new replica set. Nodes in `gone` end up with no
/// replicas.
fn moves(control: &Control, gone: &BTreeSet<NodeId>) -> Vec<(u32, u64, Vec<NodeId>)> {
    // A node that has never been up is assigned nothing.
    let stays = |node: &&Node| !node.leaving && node.incarnation > 0 && !gone.contains(&node.id);
    if !control.nodes().any(|node| stays(&node)) {
        return Vec::new();
    }
    let members = Zones::of(control.nodes().filter(stays));
    let zones = Zones::of(control.nodes());
    let is_up = |node: NodeId| control.node(node).is_some_and(|node| node.up);
    let is_stuck = |placement: &Placement| !placement.next.iter().all(|node| is_up(*node));
    let target = place_in_zones(&members, control.shards(), control.replicas(), control.placement());
    let running =
        control.placement().iter().filter(|placement| !placement.next.is_empty() && !is_stuck(placement));
    let mut free_slots = MAX_CONCURRENT_MOVES.saturating_sub(running.count());
    let mut moves = Vec::new();
    for (placement, target) in control.placement().iter().zip(&target) {
        let next = if placement.next.is_empty() {
            step(&placement.voters, &target.voters, &zones, is_up)
        } else if is_stuck(placement) {
            redirect(control, placement, &target.voters, &zones).filter(|next| *next != placement.next)
        } else {
            None
        };
        let Some(next) = next else { continue };
        if next.len() < placement.voters.len() && control.awaits_successor() {
            continue;
        }
        let only_order = placement.next.is_empty()
            && next.iter().all(|node| placement.voters.contains(node))
            && next.len() == placement.voters.len();
        if !only_order {
            if free_slots == 0 {
                continue;
            }
            free_slots -= 1;
        }
        moves.push((placement.shard, placement.version, next));
    }
    moves
}

/// Returns another replica set for a move that waits for a node that is down, if there is one.
fn redirect(
    control: &Control,
    placement: &Placement,
    target: &[NodeId],
    zones: &Zones,
) -> Option<Vec<NodeId>> {
    let Placement { voters, next, .. } = placement;
    let is_up = |node: NodeId| control.node(node).is_some_and(|node| node.up);
    if next.iter().any(|node| !voters.contains(node) && is_up(*node)) {
        // The new replica may vote already, and then deleting it would cost the quorum. It replaces the failed voters
        // instead, once those are no longer wanted.
        let outgoing = voters.iter().filter(|node| !next.contains(node));
        let alive: Vec<NodeId> = next.iter().chain(outgoing).copied().filter(|node| is_up(*node)).collect();
        let is_awaited = |node: &NodeId| !is_up(*node) && target.contains(node);
        let has_full_log = alive.iter().any(|node| voters.contains(node));
        return (has_full_log && !next.iter().any(is_awaited)).then_some(alive);
    }
    let revert = || voters.iter().all(|node| is_up(*node)).then(|| voters.clone());
    step(voters, target, zones, is_up).or_else(revert)
}

/// Removes the leaving nodes that are down and no longer have a replica or a vote.
async fn remove_departed(ctx: &NodeContext, groups: &Groups, group: &Group) {
    let control = ctx.control.state();
    let voters = group.watch().borrow().voters.clone();
    let is_done = |node: &&Node| {
        node.leaving && !node.up && !control.hosts_replicas(node.id) && !voters.contains(&node.id)
    };
    for node in control.nodes().filter(is_done) {
        tracing::info!(
            node = node.name,
            id = format_args!("{:016x}", node.id),
            "removing a node from the cluster"
        );
        groups.propose_control(Command::Removed(Removed { id: node.id })).await;
    }
}

#[cfg(test)]
mod zone_tests;

#[cfg(test)]
mod tests {
    use zwerm_state_machine::records::{Bootstrap, ControlCommand, Join, Leave, Moved, NodeDown, NodeUp};

    use super::*;
    use crate::placement::place;
    use crate::safe_to_stop::tests::group;

    fn node(id: NodeId) -> Node {
        Node { id, incarnation: 1, name: format!("n{id}"), up: true, ..Node::default() }
    }

    fn apply(control: &mut Control, command: Command) {
        let before = control.digest();
        control.apply(&ControlCommand { at_ms: 1, ..ControlCommand::from(command) });
        assert_ne!(control.digest(), before, "the command was ignored");
    }

    fn formed(nodes: u64, shards: u32) -> Control {
        let ids: Vec<NodeId> = (1..=nodes).collect();
        let placement = place(&ids, shards, 3, &[]);
        let nodes = ids.into_iter().map(node).collect();
        let mut control = Control::new();
        let form = Bootstrap { cluster_id: "c".into(), nodes, shards, placement, ..Bootstrap::default() };
        apply(&mut control, Command::Bootstrap(form));
        control
    }

    fn join(control: &mut Control, id: NodeId) {
        apply(control, Command::Join(Join { node: Some(node(id)), ..Join::default() }));
        apply(control, Command::NodeUp(NodeUp { node: Some(node(id)) }));
    }

    /// Carries out moves until none is left, and returns the number of replicas moved.
    fn settle(control: &mut Control) -> usize {
        settle_without(control, &BTreeSet::new())
    }

    fn settle_without(control: &mut Control, gone: &BTreeSet<NodeId>) -> usize {
        for moved in 0..1_000 {
            let before: Vec<Placement> = control.placement().to_vec();
            let moves = moves(control, gone);
            for (shard, base, next) in &moves {
                let old = &before[*shard as usize].voters;
                let coming = next.iter().filter(|node| !old.contains(node)).count();
                let going = old.iter().filter(|node| !next.contains(node)).count();
                assert!(coming <= 1 && going <= 1, "one at a time: {old:?} {next:?}");
                apply(control, Command::Move(Move { shard: *shard, base: *base, next: next.clone() }));
            }
            let running: Vec<Placement> =
                control.placement().iter().filter(|placement| !placement.next.is_empty()).cloned().collect();
            assert!(running.len() <= MAX_CONCURRENT_MOVES);
            if moves.is_empty() && running.is_empty() {
                return moved;
            }
            for placement in running {
                apply(
                    control,
                    Command::Moved(Moved {
                        shard: placement.shard,
                        base: placement.version,
                        voters_index: 0,
                    }),
                );
            }
        }
        panic!("placement does not converge: {:?}", control.placement());
    }

    fn is_balanced(control: &Control) -> bool {
        let led = |node: &Node| {
            control.placement().iter().filter(|shard| shard.voters.first() == Some(&node.id)).count()
        };
        let loads: Vec<usize> = control.nodes().filter(|node| !node.leaving).map(led).collect();
        loads.iter().max().unwrap() - loads.iter().min().unwrap() <= 1
    }

    #[test]
    fn shards_and_leaders_are_rebalanced_when_membership_changes() {
        for shards in [1, 4, 16] {
            let mut control = formed(1, shards);
            for id in [2, 3] {
                join(&mut control, id);
                settle(&mut control);
                assert!(is_balanced(&control));
            }
            assert!(control.placement().iter().all(|placement| placement.voters.len() == 3));
            join(&mut control, 4);
            join(&mut control, 5);
            settle(&mut control);
            assert!(is_balanced(&control) && control.placement().iter().all(|placement| placement.moved));
            for id in [1, 2] {
                apply(&mut control, Command::Leave(Leave { id, dead: false }));
            }
            settle(&mut control);
            assert!(is_balanced(&control) && !control.hosts_replicas(1) && !control.hosts_replicas(2));
            assert!(control.placement().iter().all(|placement| placement.voters.len() == 3));
        }
    }

    #[test]
    fn down_node_loses_its_replicas_and_regains_them_on_return() {
        let mut control = formed(4, 16);
        let share =
            |control: &Control| control.placement().iter().filter(|shard| shard.voters.contains(&4)).count();
        settle(&mut control);
        let original_share = share(&control);
        assert!(original_share > 10, "{original_share}");
        apply(&mut control, Command::NodeDown(NodeDown { id: 4, incarnation: 1 }));
        assert_eq!((settle(&mut control), share(&control)), (0, original_share), "the node may return soon");
        settle_without(&mut control, &BTreeSet::from([4]));
        assert_eq!(share(&control), 0);
        assert!(control.placement().iter().all(|shard| shard.voters.len() == 3));
        let back = Node { incarnation: 2, ..node(4) };
        apply(&mut control, Command::NodeUp(NodeUp { node: Some(back) }));
        settle(&mut control);
        assert_eq!(share(&control), original_share);
        assert!(is_balanced(&control));
    }

    #[test]
    fn replication_factor_changes_one_replica_at_a_time() {
        use zwerm_state_machine::records::SetReplicas;
        let mut control = formed(5, 4);
        let raise = |control: &Control| control.next_level(zwerm_state_machine::level::NEWEST);
        assert_eq!(raise(&control), None, "the nodes have not reported a higher feature level");
        for id in 1..=5 {
            let node = Node { newest_level: 2, ..node(id) };
            apply(&mut control, Command::NodeUp(NodeUp { node: Some(node) }));
        }
        let raise = raise(&control).unwrap();
        apply(&mut control, Command::RaiseLevel(raise));
        for (replicas, held) in [(5, 5), (1, 1), (7, 5), (3, 3)] {
            apply(&mut control, Command::SetReplicas(SetReplicas { replicas }));
            assert!(settle(&mut control) > 0);
            let all = control.placement().iter().all(|placement| placement.voters.len() == held);
            assert!(all && is_balanced(&control), "{replicas}: {:?}", control.placement());
        }
        apply(&mut control, Command::SetReplicas(SetReplicas { replicas: 5 }));
        settle(&mut control);
        let both = Node { newest_level: 2, ..node(6) };
        apply(&mut control, Command::Join(Join { node: Some(both.clone()), ..Join::default() }));
        apply(&mut control, Command::NodeUp(NodeUp { node: Some(both) }));
        settle(&mut control);
        assert!(is_balanced(&control));
        assert!(control.placement().iter().all(|placement| placement.voters.len() == 5));
    }

    #[test]
    fn move_to_a_failed_node_is_redirected() {
        let mut control = formed(3, 1);
        join(&mut control, 4);
        apply(&mut control, Command::Leave(Leave { id: 1, dead: false }));
        let first = moves(&control, &BTreeSet::new()).pop().unwrap();
        assert!(first.2.contains(&4));
        apply(&mut control, Command::Move(Move { shard: 0, base: first.1, next: first.2 }));
        assert_eq!(moves(&control, &BTreeSet::new()), [], "the move is in progress");
        apply(&mut control, Command::NodeDown(NodeDown { id: 4, incarnation: 1 }));
        let back = moves(&control, &BTreeSet::new()).pop().unwrap();
        assert!(!back.2.contains(&4), "{back:?}");
        apply(&mut control, Command::Move(Move { shard: 0, base: back.1, next: back.2 }));
        assert_eq!(moves(&control, &BTreeSet::new()), []);
    }

    #[test]
    fn new_replica_replaces_a_voter_that_fails_during_its_move() {
        for shards in [1, 8] {
            for (outgoing, incoming) in (0..3).flat_map(|outgoing| (0..4).map(move |new| (outgoing, new))) {
                let mut control = formed(7, shards);
                let voters = control.placement()[0].voters.clone();
                let incoming = (1..=7).filter(|node| !voters.contains(node)).nth(incoming).unwrap();
                let mut next = voters.clone();
                next[outgoing] = incoming;
                let failed = voters[(outgoing + 1) % 3];
                apply(&mut control, Command::Move(Move { shard: 0, base: 0, next }));
                apply(&mut control, Command::NodeDown(NodeDown { id: failed, incarnation: 1 }));
                let redirected = |gone: &[NodeId]| {
                    let moves = moves(&control, &gone.iter().copied().collect());
                    moves
                        .into_iter()
                        .find(|(shard, ..)| *shard == 0)
                        .map(|(.., next)| BTreeSet::from_iter(next))
                };
                assert_eq!(redirected(&[]), None, "the node may return soon");
                let alive = voters.iter().copied().filter(|node| *node != failed).chain([incoming]).collect();
                assert_eq!(
                    redirected(&[failed]),
                    Some(alive),
                    "{voters:?} without {failed}, with {incoming}"
                );
            }
        }
    }

    #[test]
    fn leader_that_loses_its_vote_hands_over_only_to_a_reliable_voter() {
        let control = formed(4, 1);
        let status = group(&[1, 2, 3], Role::Leader, &[(2, 10_000), (3, 10_000), (4, 10_000)]);
        let wanted = BTreeSet::from([2, 3, 4]);
        for (silent, successor) in [(&[][..], Some(2)), (&[2], Some(3)), (&[2, 3], None)] {
            let change = next_voters(&control, &status, &wanted, 1, |node| !silent.contains(&node));
            assert_eq!(change, successor.map(VoterChange::TransferLeadership), "{silent:?}");
        }
    }

    #[test]
    fn the_control_group_has_an_odd_number_of_voters_and_keeps_those_it_has() {
        let nodes = |ids: &[NodeId], down: &[NodeId]| -> Vec<Node> {
            ids.iter().map(|id| Node { up: !down.contains(id), ..node(*id) }).collect()
        };
        for (ids, down, voting, wanted) in [
            (&[1, 2, 3][..], &[][..], &[1, 2, 3][..], &[1, 2, 3][..]),
            (&[1, 2, 3], &[3], &[1, 2, 3], &[1, 2, 3]),
            (&[1, 2], &[], &[1], &[1]),
            (&[1, 2, 3], &[], &[1], &[1, 2, 3]),
            (&[1, 2, 3], &[3], &[1], &[1]),
            (&[1, 2, 3, 4], &[], &[1, 2, 3], &[1, 2, 3]),
            (&[1, 2, 3, 4, 5, 6], &[], &[2, 3, 6], &[1, 2, 3, 4, 6]),
            (&[1, 2, 3, 4, 5, 6, 7], &[], &[1, 2, 3, 4, 5], &[1, 2, 3, 4, 5]),
            (&[1, 2, 3, 4], &[2], &[1, 2, 3, 4], &[1, 3, 4]),
            (&[1, 2, 4], &[], &[1, 2, 3], &[1, 2, 4]),
        ] {
            let voting: BTreeSet<NodeId> = voting.iter().copied().collect();
            let found = control_voters(nodes(ids, down).iter(), &voting);
            assert_eq!(found, wanted.iter().copied().collect(), "{ids:?} without {down:?}");
        }
    }
}
