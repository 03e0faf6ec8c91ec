//! The alarms about nodes that are down or suspended and shards that lack replicas, which are the same on all nodes.

use zwerm_api_types::{Alarm, NodeId, NodeRow, NodeState, Shards, Symptom, Zone};

use super::kinds::{
    NODE_DOWN, NODE_EXCLUDED, QUORUM_LOST, SHARD_AT_MIN_QUORUM, SHARD_UNAVAILABLE, ZONE_DEPENDENCY,
};
use super::stability;

/// Which nodes and shards of a cluster work.
#[derive(Debug, Clone, Default)]
pub struct Availability {
    /// All nodes.
    pub nodes: Vec<NodeRow>,
    /// The zones of those nodes.
    pub zones: Vec<Zone>,
    /// The nodes that were asked and did not respond.
    pub unresponsive: Vec<NodeId>,
    /// Whether the control group is known to have no quorum. A single node cannot tell that from being cut off.
    pub is_quorum_lost: bool,
    /// The replication factor.
    pub replicas: u32,
    /// The quorum health of the shards.
    pub shards: Shards,
}

impl Availability {
    /// Returns whether a node is down, or does not respond and is not suspended for that.
    pub(crate) fn has_failed(&self, node: &NodeRow) -> bool {
        node.state == NodeState::Down || (self.unresponsive.contains(&node.id) && !node.suspended)
    }

    pub(crate) fn alarms(&self, now_ms: u64) -> Vec<Alarm> {
        let failed = self.nodes.iter().filter(|node| self.has_failed(node));
        let mut alarms: Vec<Alarm> = failed.map(|node| node_down(node, now_ms)).collect();
        alarms.extend(self.nodes.iter().filter_map(stability::suspended));
        alarms.extend(self.nodes.iter().filter_map(|node| stability::often_suspended(node, now_ms)));
        let Shards { all, unavailable, one_failure_away } = self.shards;
        if self.is_quorum_lost {
            let message = "The cluster has lost its quorum and serves no clients.".to_owned();
            alarms.push(QUORUM_LOST.raise(None, now_ms, message));
        }
        if unavailable > 0 {
            let verb = if unavailable == 1 { "is" } else { "are" };
            let message = format!("{unavailable} of {} {verb} unavailable.", shards(all));
            alarms.push(SHARD_UNAVAILABLE.raise(None, now_ms, message));
        }
        // A cluster that is meant to have no redundancy would raise this all the time.
        if one_failure_away > 0 && self.nodes.len() > 1 && self.replicas > 1 {
            let message =
                format!("One more failure would make {one_failure_away} of {} unavailable.", shards(all));
            alarms.push(SHARD_AT_MIN_QUORUM.raise(None, now_ms, message));
        }
        // So would one that is meant to run in a single zone.
        if self.zones.len() > 1 && self.replicas > 1 {
            let losses: Vec<String> = self.zones.iter().filter_map(|zone| zone_loss(zone, all)).collect();
            if !losses.is_empty() {
                alarms.push(ZONE_DEPENDENCY.raise(None, now_ms, losses.join(" ")));
            }
        }
        alarms
    }
}

/// Describes what the loss of a zone would stop, if anything.
fn zone_loss(zone: &Zone, all_shards: u32) -> Option<String> {
    let stopped = match zone.dependent_shards {
        _ if zone.control_group_depends => "the control group, and with it the whole cluster".to_owned(),
        0 => return None,
        count => format!("{count} of {}", shards(all_shards)),
    };
    Some(format!("Losing zone {} would stop {stopped}.", zone.name))
}

/// Describes the suspension that preceded the failure of a node, if its symptom shows that the node was still running.
fn last_symptom(node: &NodeRow) -> Option<String> {
    let last = node.last_suspension.as_ref().filter(|_| node.state == NodeState::Down && !node.damaged)?;
    let seconds = node.since_ms.checked_sub(last.since_ms)? / 1_000;
    (last.symptom != Symptom::Silence)
        .then(|| format!("It was suspended {seconds} s earlier because {}.", last.cause()))
}

fn node_down(node: &NodeRow, now_ms: u64) -> Alarm {
    if let Some(symptom) = last_symptom(node) {
        let message = format!("{} is down. {symptom}", node.name);
        return NODE_EXCLUDED.raise(Some(&node.name), node.since_ms, message);
    }
    let (since_ms, state) = match node.state {
        NodeState::Down if node.damaged => (node.since_ms, "is down, and its storage is damaged"),
        NodeState::Down => (node.since_ms, "is down"),
        NodeState::Up => (now_ms, "does not respond"),
    };
    NODE_DOWN.raise(Some(&node.name), since_ms, format!("{} {state}.", node.name))
}

fn shards(count: u32) -> String {
    if count == 1 { "1 shard".to_owned() } else { format!("{count} shards") }
}
