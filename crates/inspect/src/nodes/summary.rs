//! Describes the state of a cluster in one or two sentences.

use zwerm_api_types::{Alarm, NodeState};

use crate::alarms::Availability;
use crate::alarms::kinds::{NODE_DOWN, NODE_SUSPENDED, QUORUM_LOST, SHARD_AT_MIN_QUORUM, SHARD_UNAVAILABLE};

/// The number of failed nodes that a sentence names. More are only counted.
const MAX_NAMED_NODES: usize = 3;

/// Says which nodes have failed or are suspended, followed by the message of the most important other alarm.
pub(super) fn summary(availability: &Availability, alarms: &[Alarm]) -> String {
    // Among equally severe alarms, these come first.
    let first = [QUORUM_LOST, SHARD_UNAVAILABLE, SHARD_AT_MIN_QUORUM];
    let rank = |alarm: &&Alarm| {
        let position = first.iter().position(|kind| kind.name == alarm.name);
        (std::cmp::Reverse(alarm.severity), position.unwrap_or(first.len()))
    };
    match alarms
        .iter()
        .filter(|alarm| ![NODE_DOWN.name, NODE_SUSPENDED.name].contains(&alarm.name.as_str()))
        .min_by_key(rank)
    {
        Some(alarm) => format!("{} {}", nodes(availability), alarm.message),
        None => nodes(availability),
    }
}

fn nodes(availability: &Availability) -> String {
    let failed = |state: NodeState| -> Vec<&str> {
        let nodes =
            availability.nodes.iter().filter(|node| node.state == state && availability.has_failed(node));
        nodes.map(|node| node.name.as_str()).collect()
    };
    let down = clause(&failed(NodeState::Down), "is down", "are down");
    let silent = clause(&failed(NodeState::Up), "does not respond", "do not respond");
    let clauses: Vec<String> = [down, silent, suspended(availability)].into_iter().flatten().collect();
    match availability.nodes.as_slice() {
        _ if !clauses.is_empty() => format!("{}.", clauses.join(", and ")),
        [node] => format!("{} is up.", node.name),
        [_, _] => "Both nodes are up.".to_owned(),
        all => format!("All {} nodes are up.", all.len()),
    }
}

/// Names the suspended nodes, with the cause if there is only one.
fn suspended(availability: &Availability) -> Option<String> {
    let nodes: Vec<_> = availability.nodes.iter().filter(|node| node.suspended).collect();
    if let [node] = nodes.as_slice()
        && let Some(suspension) = &node.last_suspension
    {
        return Some(format!("{} is suspended because {}", node.name, suspension.cause()));
    }
    let names: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
    clause(&names, "is suspended", "are suspended")
}

fn clause(names: &[&str], singular: &str, plural: &str) -> Option<String> {
    Some(match names.split_last()? {
        (only, []) => format!("{only} {singular}"),
        _ if names.len() > MAX_NAMED_NODES => format!("{} nodes {plural}", names.len()),
        (last, others) => format!("{} and {last} {plural}", others.join(", ")),
    })
}
