//! Feature levels: when the level is raised, which nodes are rejected, and which level each command requires.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use proptest::prelude::*;
use zwerm_state_machine::Control;
use zwerm_state_machine::level::{NEWEST, OLDEST};
use zwerm_state_machine::records::control_command::Command;
use zwerm_state_machine::records::{
    Bootstrap, ControlCommand, Join, Leave, Node, NodeDown, NodeLevel, NodeUp, RaiseLevel, Refusal, Removed,
    SetReplicas,
};

use crate::commands::*;

fn supporting(newest_level: u32, node: Node) -> Node {
    Node { newest_level, ..node }
}

fn up(node: Node) -> Command {
    Command::NodeUp(NodeUp { node: Some(node) })
}

/// Returns a cluster at level 1 whose three nodes support the given levels.
fn formed(supported: [u32; 3]) -> Control {
    let nodes = [1, 2, 3].into_iter().zip(supported).map(|(id, level)| supporting(level, node(id, 1)));
    let mut control = Control::new();
    apply(&mut control, Command::Bootstrap(Bootstrap { nodes: nodes.collect(), ..form() })).unwrap();
    control
}

fn raise(level: u32, nodes: &[(u64, u64, u32)]) -> Command {
    let nodes =
        nodes.iter().map(|&(id, incarnation, newest_level)| NodeLevel { id, incarnation, newest_level });
    Command::RaiseLevel(RaiseLevel { level, nodes: nodes.collect() })
}

fn replicas(replicas: u32) -> Command {
    Command::SetReplicas(SetReplicas { replicas })
}

#[test]
fn level_rises_when_all_members_support_it_and_never_falls() {
    let mut control = formed([2, 0, 3]);
    assert_eq!((control.level(), control.next_level(3)), (1, None));
    let names = |control: &Control| control.blocking_nodes(2).map(|node| node.id).collect::<Vec<_>>();
    assert_eq!(names(&control), [2]);
    // A node that is down counts with the level that it last reported.
    apply(&mut control, Command::NodeDown(NodeDown { id: 2, incarnation: 1 })).unwrap();
    assert_eq!(control.next_level(3), None);
    apply(&mut control, up(supporting(2, node(2, 2)))).unwrap();
    assert_eq!(control.next_level(1), None, "the leader's own version counts too");
    let next = control.next_level(3).unwrap();
    assert_eq!(Command::RaiseLevel(next.clone()), raise(2, &[(1, 1, 2), (2, 2, 2), (3, 1, 3)]));
    apply(&mut control, Command::RaiseLevel(next.clone())).unwrap();
    assert_eq!((control.level(), control.next_level(3)), (2, None));
    assert_eq!(apply(&mut control, Command::RaiseLevel(next)), Err(Refusal::StaleVersion));
    assert_eq!(apply(&mut control, raise(1, &[(1, 1, 2), (2, 2, 2), (3, 1, 3)])), Err(Refusal::StaleVersion));
}

#[test]
fn raise_requires_reports_from_all_current_members() {
    for (why, nodes, refused) in [
        ("one is missing", &[(1, 1, 2), (2, 1, 2)][..], Err(Refusal::StaleVersion)),
        ("one has restarted", &[(1, 1, 2), (2, 4, 2), (3, 1, 2)], Err(Refusal::StaleIncarnation)),
        ("one does not support the level", &[(1, 1, 2), (2, 1, 1), (3, 1, 2)], Err(Refusal::Level)),
        // The command restores the information that a level 1 binary, or its snapshot, has dropped.
        ("the state has no supported levels", &[(1, 1, 2), (2, 1, 2), (3, 1, 2)], Ok(())),
        ("one has since been removed", &[(1, 1, 2), (2, 1, 2), (3, 1, 2), (9, 1, 2)], Ok(())),
    ] {
        let mut control = formed([0, 0, 0]);
        assert_eq!(apply(&mut control, raise(2, nodes)), refused, "{why}");
        let raised = refused.is_ok();
        assert_eq!(control.level() == 2, raised, "{why}");
        assert!(control.nodes().all(|node| node.max_level() == if raised { 2 } else { 1 }), "{why}");
    }
    assert_eq!(apply(&mut Control::new(), raise(2, &[])), Err(Refusal::NotFormed));
}

#[test]
fn leaving_node_blocks_the_level_but_a_dead_one_does_not() {
    for (dead, next) in [(true, true), (false, false)] {
        let mut control = formed([2, 2, 1]);
        apply(&mut control, Command::NodeDown(NodeDown { id: 3, incarnation: 1 })).unwrap();
        apply(&mut control, Command::Leave(Leave { id: 3, dead })).unwrap();
        let raised = control.next_level(NEWEST).map(|next| apply(&mut control, Command::RaiseLevel(next)));
        assert_eq!(raised, next.then_some(Ok(())), "dead {dead}");
    }
}

#[test]
fn node_below_the_cluster_level_cannot_join_or_come_up() {
    let mut control = formed([2, 2, 2]);
    let join = |level| Command::Join(Join { node: Some(supporting(level, node(7, 1))), ..Join::default() });
    let next = control.next_level(2).unwrap();
    apply(&mut control, Command::RaiseLevel(next)).unwrap();
    for (command, refused) in [
        (join(0), Err(Refusal::Level)),
        (join(1), Err(Refusal::Level)),
        (join(2), Ok(())),
        (up(node(2, 2)), Err(Refusal::Level)),
        (up(supporting(1, node(2, 2))), Err(Refusal::Level)),
        (up(supporting(3, node(2, 2))), Ok(())),
    ] {
        assert_eq!(apply(&mut control, command.clone()), refused, "{command:?}");
    }
    // At level 1 every node is accepted, because such binaries predate feature levels.
    let mut control = formed([2, 0, 2]);
    apply(&mut control, Command::Join(Join { node: Some(node(7, 1)), ..Join::default() })).unwrap();
    apply(&mut control, up(node(2, 2))).unwrap();
}

#[test]
fn the_number_of_replicas_is_set_from_level_2_on() {
    let mut control = formed([2, 2, 2]);
    assert_eq!(control.replicas(), 3);
    assert_eq!(apply(&mut control, replicas(5)), Err(Refusal::Level));
    let next = control.next_level(2).unwrap();
    apply(&mut control, Command::RaiseLevel(next)).unwrap();
    for (number, outcome) in [
        (0, Err(Refusal::Invalid)),
        (1, Ok(())),
        (2, Err(Refusal::Invalid)),
        (3, Ok(())),
        (4, Err(Refusal::Invalid)),
        (7, Ok(())),
        (9, Err(Refusal::Invalid)),
        (5, Ok(())),
    ] {
        assert_eq!(apply(&mut control, replicas(number)), outcome, "{number}");
    }
    assert_eq!(control.replicas(), 5);
    assert_eq!(Control::decode_snapshot(&control.encode_snapshot()).unwrap().replicas(), 5);
}

#[test]
fn bootstrap_level_must_be_supported_by_all_initial_members() {
    let begin = |replicas, level, newest| {
        let nodes = form().nodes.into_iter().map(|node| supporting(newest, node)).collect();
        let mut control = Control::new();
        let outcome = apply(&mut control, Command::Bootstrap(Bootstrap { nodes, replicas, level, ..form() }));
        outcome.map(|()| (control.level(), control.replicas()))
    };
    for (replicas, level, newest, outcome) in [
        (0, 0, 0, Ok((1, 3))),
        (0, 2, 2, Ok((2, 3))),
        (5, 2, 2, Ok((2, 5))),
        (5, 1, 2, Err(Refusal::Invalid)),
        (4, 2, 2, Err(Refusal::Invalid)),
        (0, 2, 1, Err(Refusal::Level)),
    ] {
        assert_eq!(begin(replicas, level, newest), outcome, "{replicas} {level} {newest}");
    }
}

#[test]
fn every_command_reports_its_required_level() {
    let needs = |command: Command| ControlCommand::from(command).required_level();
    for (command, level) in [
        (Command::Bootstrap(form()), 1),
        (Command::Bootstrap(Bootstrap { level: 2, ..form() }), 2),
        (up(supporting(2, node(1, 1))), 1),
        (raise(2, &[]), 2),
        (raise(7, &[]), 7),
        (replicas(3), OLDEST),
    ] {
        assert_eq!(needs(command.clone()), Some(level), "{command:?}");
    }
    assert_eq!(ControlCommand::default().required_level(), None, "an unknown command has no known level");
}

/// Returns the command as decoded by a binary that predates feature levels.
fn as_decoded_by_old_version(command: &Command) -> Command {
    let without = |node: &Option<Node>| node.clone().map(|node| supporting(0, node));
    match command {
        Command::NodeUp(up) => Command::NodeUp(NodeUp { node: without(&up.node) }),
        Command::Join(join) => Command::Join(Join { node: without(&join.node), ..Join::default() }),
        Command::Bootstrap(form) => {
            let nodes = form.nodes.iter().map(|node| supporting(0, node.clone())).collect();
            Command::Bootstrap(Bootstrap { nodes, ..form.clone() })
        }
        other => other.clone(),
    }
}

/// A membership event, a decision to raise the level, or the commit of that decision.
#[derive(Debug, Clone)]
enum Step {
    Event(Command),
    Decide,
    Commit,
}

fn any_step() -> impl Strategy<Value = Step> {
    let node = (1u64..6, 1u64..5, 0u32..4)
        .prop_map(|(id, incarnation, level)| supporting(level, node(id, incarnation)));
    prop_oneof![
        6 => node.clone().prop_map(|node| Step::Event(up(node))),
        2 => node.prop_map(|node| Step::Event(Command::Join(Join { node: Some(node), ..Join::default() }))),
        2 => (1u64..6, 1u64..5).prop_map(|(id, incarnation)| {
            Step::Event(Command::NodeDown(NodeDown { id, incarnation }))
        }),
        1 => (1u64..6).prop_map(|id| Step::Event(Command::Leave(Leave { id, dead: true }))),
        1 => (1u64..6).prop_map(|id| Step::Event(Command::Removed(Removed { id }))),
        6 => Just(Step::Decide),
        4 => Just(Step::Commit),
    ]
}

proptest! {
    /// Two replicas apply the same log. One runs a binary that predates feature levels until the level is raised, and
    /// is then upgraded with its state. Both must return the same replies, and have identical state after the upgrade.
    #[test]
    fn replica_that_predates_levels_does_not_diverge_when_the_level_rises(
        steps in prop::collection::vec(any_step(), 0..60),
    ) {
        let mut new = Control::new();
        let mut old = Control::new();
        let mut decided = None;
        let begin = Step::Event(Command::Bootstrap(Bootstrap { nodes: form().nodes, ..form() }));
        for step in [begin].into_iter().chain(steps) {
            let command = match step {
                Step::Event(command) => command,
                Step::Decide => {
                    decided = new.next_level(3).or(decided);
                    continue;
                }
                Step::Commit => match decided.take() {
                    Some(raise) => Command::RaiseLevel(raise),
                    None => continue,
                },
            };
            let seen = if new.level() == 1 { as_decoded_by_old_version(&command) } else { command.clone() };
            let reply = new.apply(&control_command(NOW, command));
            let other = old.apply(&control_command(NOW, seen));
            prop_assert_eq!(reply, other);
            prop_assert_eq!(new.level(), old.level());
            prop_assert!(new.level() == 1 || new.digest() == old.digest(), "{new:?}\n{old:?}");
            let all_support = new.blocking_nodes(new.level()).next().is_none();
            prop_assert!(all_support, "a member does not support level {}: {new:?}", new.level());
        }
    }
}
