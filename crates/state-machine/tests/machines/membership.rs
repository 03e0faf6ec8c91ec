//! Membership and placement: joining, leaving and moving shards.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::collections::BTreeSet;

use proptest::prelude::*;
use zwerm_state_machine::Control;
use zwerm_state_machine::limits::MAX_REMOVED;
use zwerm_state_machine::records::control_command::Command;
use zwerm_state_machine::records::{
    Bootstrap, Join, Leave, Move, Moved, Node, NodeDown, NodeUp, Placement, Refusal, Removed,
};

use crate::commands::*;

// The feature levels of the logs that these tests replay.
const RESILIENT_MOVES: u32 = 7;

fn formed() -> Control {
    let mut control = Control::new();
    apply(&mut control, Command::Bootstrap(form())).unwrap();
    control
}

/// Returns a cluster of four nodes at a feature level. Node 4 has no replica.
fn formed_at(level: u32) -> Control {
    let nodes = (1..=4).map(|id| Node { newest_level: level, ..node(id, 1) }).collect();
    let mut control = Control::new();
    apply(&mut control, Command::Bootstrap(Bootstrap { nodes, level, ..form() })).unwrap();
    control
}

fn up(id: u64, incarnation: u64) -> Command {
    Command::NodeUp(NodeUp { node: Some(node(id, incarnation)) })
}

fn down(id: u64, incarnation: u64) -> Command {
    Command::NodeDown(NodeDown { id, incarnation })
}

fn join(id: u64) -> Command {
    Command::Join(Join { node: Some(node(id, 7)), ..Join::default() })
}

/// A join by an empty node that uses the name of node `old`.
fn replace(id: u64, old: u64) -> Command {
    Command::Join(Join { node: Some(Node { name: format!("node-{old}"), ..node(id, 7) }), ..Join::default() })
}

fn leave(id: u64) -> Command {
    Command::Leave(Leave { id, dead: false })
}

fn leave_dead(id: u64) -> Command {
    Command::Leave(Leave { id, dead: true })
}

fn removed(id: u64) -> Command {
    Command::Removed(Removed { id })
}

fn begin(shard: u32, base: u64, next: &[u64]) -> Command {
    Command::Move(Move { shard, base, next: next.to_vec() })
}

fn end(shard: u32, base: u64) -> Command {
    Command::Moved(Moved { shard, base, voters_index: 0 })
}

fn shard(control: &Control, shard: u32) -> Placement {
    control.placement_of(shard).unwrap().clone()
}

#[test]
fn a_node_that_joins_is_a_member_and_down_until_it_reports() {
    let mut control = formed();
    assert_eq!(apply(&mut control, up(4, 7)), Err(Refusal::UnknownNode));
    assert_eq!(apply(&mut control, join(4)), Ok(()));
    let joined = control.node(4).unwrap();
    assert_eq!((joined.up, joined.incarnation, joined.since_ms, joined.leaving), (false, 0, NOW, false));
    let before = control.digest();
    assert_eq!(apply(&mut control, join(4)), Ok(()), "a retry");
    assert_eq!(control.digest(), before);
    assert_eq!(apply(&mut control, up(4, 7)), Ok(()));
    assert_eq!(apply(&mut control, join(4)), Ok(()), "a late retry");
    assert!(control.node(4).unwrap().up);
    assert_eq!(
        apply(&mut control, Command::Join(Join { node: None, ..Join::default() })),
        Err(Refusal::Invalid)
    );
    assert_eq!(
        apply(&mut control, Command::Join(Join { node: Some(node(0, 7)), ..Join::default() })),
        Err(Refusal::Invalid)
    );
    assert_eq!(apply(&mut Control::new(), join(4)), Err(Refusal::NotFormed));
}

#[test]
fn empty_node_can_only_replace_a_node_that_is_down() {
    let mut control = formed();
    assert_eq!(apply(&mut control, replace(4, 3)), Err(Refusal::NameTaken));
    assert!(control.node(4).is_none());
    apply(&mut control, down(3, 1)).unwrap();
    assert_eq!(apply(&mut control, replace(4, 3)), Ok(()));
    assert!(control.node(3).unwrap().leaving && control.is_permanently_down(3));
    assert_eq!(control.node_by_name("node-3").unwrap().id, 4);
    assert_eq!(
        apply(&mut control, up(3, 2)),
        Err(Refusal::Removed),
        "the replaced node returns with its disk"
    );
    let renamed = Node { name: "node-1".into(), ..node(2, 2) };
    let renamed = Command::NodeUp(NodeUp { node: Some(renamed) });
    assert_eq!(apply(&mut control, renamed), Err(Refusal::NameTaken), "renaming cannot take the name either");
}

#[test]
fn leaving_node_is_removed_permanently_once_down_and_empty() {
    let mut control = formed();
    assert_eq!(apply(&mut control, leave_dead(3)), Err(Refusal::NodeUp));
    assert_eq!(apply(&mut control, leave(9)), Err(Refusal::UnknownNode));
    assert_eq!(apply(&mut control, leave(3)), Ok(()));
    assert_eq!(apply(&mut control, leave(3)), Ok(()), "a retry");
    assert_eq!(apply(&mut control, up(3, 2)), Ok(()), "it may restart meanwhile");
    assert!(control.node(3).unwrap().leaving, "it is still leaving");
    assert_eq!(apply(&mut control, removed(3)), Err(Refusal::NodeUp));
    apply(&mut control, down(3, 2)).unwrap();
    assert_eq!(apply(&mut control, removed(3)), Err(Refusal::Holds));
    for at in [0, 1] {
        apply(&mut control, begin(at, 0, &[1, 2])).unwrap();
        assert_eq!(apply(&mut control, removed(3)), Err(Refusal::Holds));
        apply(&mut control, end(at, 1)).unwrap();
    }
    assert_eq!(apply(&mut control, removed(1)), Err(Refusal::NodeUp));
    assert_eq!(apply(&mut control, removed(3)), Ok(()));
    assert_eq!(apply(&mut control, removed(3)), Ok(()), "a retry");
    assert!(control.node(3).is_none() && control.is_removed(3));
    for again in [up(3, 9), join(3), leave(3)] {
        assert_eq!(apply(&mut control, again), Err(Refusal::Removed));
    }
    apply(&mut control, leave(2)).unwrap();
    assert_eq!(apply(&mut control, leave(1)), Err(Refusal::LastNode));
}

#[test]
fn shard_move_requires_the_current_placement_version() {
    let mut control = formed();
    apply(&mut control, join(4)).unwrap();
    assert_eq!(apply(&mut control, end(0, 0)), Err(Refusal::StaleVersion), "no move is in progress");
    for (what, command, refusal) in [
        ("an unknown node", begin(0, 0, &[1, 2, 9]), Refusal::Invalid),
        ("a node twice", begin(0, 0, &[1, 1]), Refusal::Invalid),
        ("nobody", begin(0, 0, &[]), Refusal::Invalid),
        ("no such shard", begin(2, 0, &[1]), Refusal::Invalid),
        ("an older state", begin(0, 1, &[1, 2, 4]), Refusal::StaleVersion),
    ] {
        assert_eq!(apply(&mut control, command), Err(refusal), "{what}");
    }
    assert_eq!(apply(&mut control, begin(0, 0, &[4, 1, 2])), Ok(()));
    let moving = Placement {
        shard: 0,
        voters: vec![1, 2, 3],
        next: vec![4, 1, 2],
        version: 1,
        ..Placement::default()
    };
    assert_eq!(shard(&control, 0), moving);
    assert_eq!(
        apply(&mut control, begin(0, 0, &[1, 2, 4])),
        Err(Refusal::StaleVersion),
        "from another leader"
    );
    assert_eq!(apply(&mut control, end(0, 0)), Err(Refusal::StaleVersion));
    assert_eq!(apply(&mut control, end(0, 1)), Ok(()));
    let moved = Placement { voters: vec![4, 1, 2], next: Vec::new(), version: 2, moved: true, ..moving };
    assert_eq!(shard(&control, 0), moved);
    assert_eq!(apply(&mut control, end(0, 2)), Err(Refusal::StaleVersion), "a duplicate");
    assert_eq!(shard(&control, 1).version, 0);
}

#[test]
fn reordering_voters_is_immediate_and_a_move_can_be_reverted() {
    let mut control = formed();
    apply(&mut control, join(4)).unwrap();
    apply(&mut control, begin(0, 0, &[3, 1, 2])).unwrap();
    let turned =
        Placement { shard: 0, voters: vec![3, 1, 2], next: Vec::new(), version: 1, ..Placement::default() };
    assert_eq!(shard(&control, 0), turned);
    apply(&mut control, begin(0, 1, &[1, 2, 4])).unwrap();
    apply(&mut control, begin(0, 2, &[3, 1, 2])).unwrap();
    assert_eq!(shard(&control, 0).next, [3, 1, 2], "the voters may have changed already");
    assert_eq!(apply(&mut control, end(0, 2)), Err(Refusal::StaleVersion), "completion of the previous move");
    apply(&mut control, end(0, 3)).unwrap();
    assert_eq!(shard(&control, 0), Placement { version: 4, ..turned });
    apply(&mut control, leave(4)).unwrap();
    assert_eq!(apply(&mut control, begin(0, 4, &[1, 2, 4])), Err(Refusal::Leaving));
}

#[test]
fn a_move_can_keep_its_new_replica_on_a_leaving_node_from_level_7() {
    for (level, redirected) in [(RESILIENT_MOVES - 1, Err(Refusal::Leaving)), (RESILIENT_MOVES, Ok(()))] {
        let mut control = formed_at(level);
        apply(&mut control, begin(0, 0, &[1, 2, 4])).unwrap();
        apply(&mut control, leave(4)).unwrap();
        assert_eq!(apply(&mut control, begin(0, 1, &[3, 2, 4])), redirected, "level {level}");
        assert_eq!(apply(&mut control, begin(1, 0, &[1, 2, 4])), Err(Refusal::Leaving), "level {level}");
    }
}

#[test]
fn a_placement_keeps_the_index_of_its_voters_during_the_next_move() {
    let mut control = formed_at(RESILIENT_MOVES);
    apply(&mut control, begin(0, 0, &[1, 2, 4])).unwrap();
    let moved = Command::Moved(Moved { shard: 0, base: 1, voters_index: 17 });
    apply(&mut control, moved).unwrap();
    apply(&mut control, begin(0, 2, &[1, 2, 3])).unwrap();
    assert_eq!(shard(&control, 0).voters_index, 17);
}

#[test]
fn list_of_removed_nodes_is_bounded() {
    let mut control = formed();
    for id in 10..10 + MAX_REMOVED as u64 + 1 {
        apply(&mut control, join(id)).unwrap();
        apply(&mut control, leave_dead(id)).unwrap();
        apply(&mut control, removed(id)).unwrap();
    }
    assert_eq!(control.removed().count(), MAX_REMOVED);
    assert!(!control.is_removed(10) && control.is_removed(11));
}

fn any_step() -> impl Strategy<Value = Command> {
    let id = 1u64..7;
    prop_oneof![
        2 => id.clone().prop_map(join),
        1 => (id.clone(), id.clone()).prop_map(|(id, old)| replace(id, old)),
        2 => (id.clone(), 1u64..4).prop_map(|(id, incarnation)| up(id, incarnation)),
        2 => (id.clone(), 1u64..4).prop_map(|(id, incarnation)| down(id, incarnation)),
        1 => id.clone().prop_map(leave),
        1 => id.clone().prop_map(leave_dead),
        2 => id.clone().prop_map(removed),
        6 => (0u32..2, 0u64..8, prop::collection::vec(id, 1..4)).prop_map(|(shard, base, next)| begin(shard, base, &next)),
        4 => (0u32..2, 0u64..8).prop_map(|(shard, base)| end(shard, base)),
    ]
}

proptest! {
    #[test]
    fn replicas_stay_on_members_and_removed_nodes_never_return(
        steps in prop::collection::vec(any_step(), 0..120),
        restore_at in 0usize..120,
    ) {
        let mut control = formed();
        let mut gone = BTreeSet::new();
        for (number, step) in steps.into_iter().enumerate() {
            let before = control.clone();
            let outcome = apply(&mut control, step);
            if outcome.is_err() {
                prop_assert_eq!(control.digest(), before.digest(), "an ignored command changes nothing");
            }
            if number == restore_at {
                let restored = Control::decode_snapshot(&control.encode_snapshot()).unwrap();
                prop_assert_eq!(restored.encode_snapshot(), control.encode_snapshot());
                control = restored;
            }
            gone.extend(control.removed());
            prop_assert!(control.nodes().all(|node| !gone.contains(&node.id)));
            let names: BTreeSet<&str> =
                control.nodes().filter(|node| !control.is_permanently_down(node.id)).map(|node| node.name.as_str()).collect();
            let named = control.nodes().filter(|node| !control.is_permanently_down(node.id)).count();
            prop_assert_eq!(names.len(), named, "node names are unique");
            prop_assert!(control.nodes().all(|node| !(node.up && control.is_permanently_down(node.id))));
            for (placement, old) in control.placement().iter().zip(before.placement()) {
                let holders: BTreeSet<u64> = placement.voters.iter().chain(&placement.next).copied().collect();
                prop_assert!(!placement.voters.is_empty());
                prop_assert!(holders.iter().all(|id| control.node(*id).is_some()), "a replica is on an unknown node");
                prop_assert!(placement.version == old.version || placement.version == old.version + 1);
                prop_assert_eq!(placement.version == old.version, placement == old);
            }
        }
    }
}
