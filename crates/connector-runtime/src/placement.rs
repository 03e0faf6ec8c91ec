//! Decides which node runs each worker. Every node computes the same result from the control group's state.
//!
//! Nodes that disagree for a moment take the session from each other, so the placement need not be exact. Start at
//! [`place`].

use std::cmp::Reverse;

use xxhash_rust::xxh3::xxh3_64_with_seed;
use zwerm_cluster::NodeId;
use zwerm_state_machine::Control;
use zwerm_state_machine::records::{Connector, ConnectorProblem, ConnectorReport, Node};

use crate::session::client_id;

/// What a node can do for a connector, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Ability {
    /// It cannot parse the definition.
    Unsupported,
    /// It has not reported on this version.
    Unknown,
    /// It lacks a file, but can keep the session subscribed.
    Queues,
    /// It can run the endpoint.
    Runs,
}

/// Returns the nodes that are up and not draining.
fn candidates(control: &Control) -> impl Iterator<Item = &Node> {
    control.nodes().filter(|node| node.up && !node.draining)
}

/// Returns a node's report, if it covers the current version of a connector.
fn report<'a>(control: &'a Control, node: &Node, connector: &Connector) -> Option<&'a ConnectorReport> {
    let is_current = |report: &&ConnectorReport| {
        node.up && report.incarnation == node.incarnation && report.version >= connector.version
    };
    control.connectors().report(node.id).filter(is_current)
}

/// Returns the reasons why a node cannot run a connector.
pub(crate) fn problems<'a>(
    control: &'a Control,
    node: &Node,
    connector: &'a Connector,
) -> impl Iterator<Item = &'a ConnectorProblem> + use<'a> {
    let all = report(control, node, connector).into_iter().flat_map(|report| &report.problems);
    all.filter(|problem| problem.connector == connector.name)
}

fn ability(control: &Control, node: &Node, connector: &Connector) -> Ability {
    match problems(control, node, connector).next() {
        Some(problem) if problem.unsupported => Ability::Unsupported,
        Some(_) => Ability::Queues,
        None if report(control, node, connector).is_some() => Ability::Runs,
        None => Ability::Unknown,
    }
}

/// Returns whether all nodes that could run a connector have reported on its current version.
pub(crate) fn is_settled(control: &Control, connector: &Connector) -> bool {
    candidates(control).all(|node| report(control, node, connector).is_some())
}

/// Returns whether it is certain that no node can run a connector.
pub(crate) fn is_unplaced(control: &Control, connector: &Connector) -> bool {
    candidates(control).all(|node| problems(control, node, connector).next().is_some())
}

/// Returns the node of each worker, or nothing if all nodes are down or draining.
///
/// Among the ablest nodes, a worker prefers one that stores its queue, then one with the fewest earlier workers of the
/// connector, and finally the one with the highest rendezvous hash. `shard_of` returns the shard of a client ID.
pub(crate) fn place(
    control: &Control,
    connector: &Connector,
    shard_of: impl Fn(&str) -> Option<u32>,
) -> Vec<NodeId> {
    let nodes: Vec<_> =
        candidates(control).map(|node| (node.id, ability(control, node, connector))).collect();
    let mut placed = Vec::new();
    for worker in 0..connector.workers {
        let client_id = client_id(&connector.name, worker);
        let shard = shard_of(&client_id).and_then(|shard| control.placement_of(shard));
        let best = nodes.iter().max_by_key(|(node, ability)| {
            let stores_queue = shard.is_some_and(|shard| shard.voters.contains(node));
            let earlier = placed.iter().filter(|other| *other == node).count();
            (*ability, stores_queue, Reverse(earlier), xxh3_64_with_seed(client_id.as_bytes(), *node))
        });
        placed.extend(best.map(|(node, _)| *node));
    }
    placed
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use zwerm_state_machine::level::NEWEST;
    use zwerm_state_machine::records::control_command::Command;
    use zwerm_state_machine::records::control_reply::Reply;
    use zwerm_state_machine::records::set_connector::Change;
    use zwerm_state_machine::records::{Bootstrap, NodeDown, NodeUp, Placement, SetConnector};

    use super::*;

    fn apply(control: &mut Control, command: Command) {
        assert!(matches!(control.apply(&command.into()).reply, Some(Reply::Applied(_))));
    }

    fn node(id: u64) -> Node {
        Node { id, incarnation: 1, name: format!("n{id}"), up: true, newest_level: NEWEST, ..Node::default() }
    }

    /// Reports that a node has checked version 1. `unsupported` describes its problem with the connector `c`, if any.
    fn set_report(control: &mut Control, node: u64, unsupported: Option<bool>) {
        let problem =
            |unsupported| ConnectorProblem { connector: "c".to_owned(), unsupported, text: String::new() };
        let problems = unsupported.map(problem).into_iter().collect();
        let change = Some(Change::Report(ConnectorReport { node, incarnation: 1, version: 1, problems }));
        apply(control, Command::SetConnector(SetConnector { change, ..SetConnector::default() }));
    }

    /// Returns a cluster of the nodes 1 to 4, of which the last does not store the only shard.
    fn cluster() -> Control {
        let mut control = Control::new();
        let bootstrap = Bootstrap {
            cluster_id: "id".to_owned(),
            nodes: (1..=4).map(node).collect(),
            shards: 1,
            placement: vec![Placement { voters: vec![1, 2, 3], ..Placement::default() }],
            level: NEWEST,
            ..Bootstrap::default()
        };
        apply(&mut control, Command::Bootstrap(bootstrap));
        (1..=4).for_each(|node| set_report(&mut control, node, None));
        control
    }

    fn connector(name: &str, workers: u32) -> Connector {
        Connector { name: name.to_owned(), workers, version: 1, ..Connector::default() }
    }

    #[test]
    fn workers_spread_over_the_replicas_and_a_failure_moves_only_those_of_the_failed_node() {
        let mut control = cluster();
        let nodes: BTreeSet<_> = place(&control, &connector("c", 3), |_| Some(0)).into_iter().collect();
        assert!(nodes.into_iter().eq([1, 2, 3]));
        let owners = |control: &Control| -> Vec<_> {
            (0..60)
                .flat_map(|number| place(control, &connector(&format!("c{number}"), 1), |_| Some(0)))
                .collect()
        };
        let before = owners(&control);
        assert!((1..=3).all(|node| before.iter().filter(|owner| **owner == node).count() >= 8), "{before:?}");
        apply(&mut control, Command::NodeDown(NodeDown { id: 2, incarnation: 1 }));
        for (before, after) in before.into_iter().zip(owners(&control)) {
            assert!(after != 2 && (before == 2 || before == after));
        }
    }

    #[test]
    fn a_node_with_the_files_wins_and_without_one_the_connector_still_has_a_node() {
        let mut control = cluster();
        let record = connector("c", 1);
        for (node, unsupported) in [(1, true), (2, false), (3, true)] {
            set_report(&mut control, node, Some(unsupported));
        }
        assert_eq!((place(&control, &record, |_| Some(0)), is_unplaced(&control, &record)), (vec![4], false));
        apply(&mut control, Command::NodeUp(NodeUp { node: Some(Node { draining: true, ..node(4) }) }));
        assert_eq!((place(&control, &record, |_| Some(0)), is_unplaced(&control, &record)), (vec![2], true));
        assert!(
            is_settled(&control, &record)
                && !is_settled(&control, &Connector { version: 2, ..record.clone() })
        );
        // A restarted node may have other files, so its old report does not count.
        apply(&mut control, Command::NodeUp(NodeUp { node: Some(Node { incarnation: 2, ..node(4) }) }));
        assert_eq!((place(&control, &record, |_| Some(0)), is_settled(&control, &record)), (vec![2], false));
    }
}
