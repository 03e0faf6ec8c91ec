//! Converts the cluster's nodes and Raft groups to the rows of the status.

use zwerm_api_types::{
    GroupRow, GroupState, Lag, NodeId, NodeRow, NodeState, Suspension, Symptom, VoterRole, Zone,
};
use zwerm_cluster::{Cluster, ClusterStatus, GroupId, GroupStatus, Role};
use zwerm_state_machine::records;

use super::sessions::offline;

const CONTROL: GroupId = GroupId(0);

pub(super) fn group(cluster: &Cluster, group: &GroupStatus) -> GroupRow {
    let shard = group.id.0.checked_sub(1);
    let view = shard.and_then(|shard| cluster.replicas.get(shard)).map(|view| view.state());
    let index = |index: u64| (index > 0).then_some(index);
    let follower = |(node, matched): (&u64, &u64)| Lag {
        node: NodeId(*node),
        entries: group.last_log.saturating_sub(*matched),
    };
    GroupRow {
        group: shard.map_or_else(|| "control".to_owned(), |shard| format!("shard-{shard}")),
        state: match group.state {
            Role::Leader => GroupState::Leader,
            Role::Follower => GroupState::Follower,
            Role::Candidate => GroupState::Candidate,
            Role::Learner => GroupState::Learner,
        },
        leader: group.leader.map(NodeId),
        term: group.term,
        voters: group.voters.iter().copied().map(NodeId).collect(),
        last_log: index(group.last_log),
        committed: index(group.committed),
        applied: index(group.applied),
        snapshot: index(group.snapshot),
        lag: group.matched.iter().filter(|(node, _)| **node != cluster.own.id).map(follower).collect(),
        clients: view.as_ref().map(|view| view.clients() as u64),
        retained: view.as_ref().map(|view| view.retained_count() as u64),
        sessions: view.as_ref().map(|view| view.sessions() as u64),
        offline: view.as_ref().map(|view| offline(view)),
        queued_messages: view.as_ref().map(|view| view.backlog().messages),
        queued_bytes: view.as_ref().map(|view| view.backlog().bytes),
    }
}

pub(super) fn zones(cluster: &ClusterStatus) -> Vec<Zone> {
    let row = |loss: &zwerm_cluster::ZoneLoss| Zone {
        name: loss.zone.clone(),
        nodes: loss.nodes as u64,
        dependent_shards: loss.shards as u64,
        control_group_depends: loss.stops_control_group,
    };
    cluster.zones.iter().map(row).collect()
}

pub(super) fn symptom(stored: records::Symptom) -> Symptom {
    match stored {
        records::Symptom::Silence => Symptom::Silence,
        records::Symptom::Disk => Symptom::Disk,
        records::Symptom::Lag => Symptom::Lag,
        records::Symptom::Link => Symptom::Link,
    }
}

fn last_suspension(cluster: &ClusterStatus, node: u64) -> Option<Suspension> {
    let last = cluster.instabilities.get(&node)?;
    Some(Suspension {
        symptom: symptom(last.symptom()),
        peer: cluster.nodes.iter().find(|peer| peer.id == last.peer).map(|peer| peer.name.clone()),
        since_ms: last.last_ms,
        previous_ms: (last.previous_ms > 0).then_some(last.previous_ms),
    })
}

pub(super) fn nodes(cluster: &ClusterStatus) -> Vec<NodeRow> {
    let control = cluster.groups.iter().find(|group| group.id == CONTROL);
    let role = |id: u64| match control {
        Some(control) if control.leader == Some(id) => VoterRole::Leader,
        Some(control) if !control.voters.contains(&id) => VoterRole::Learner,
        _ => VoterRole::Voter,
    };
    let row = |node: &zwerm_cluster::Node| NodeRow {
        id: NodeId(node.id),
        name: node.name.clone(),
        zone: Some(node.zone.clone()).filter(|zone| !zone.is_empty()),
        state: if node.up { NodeState::Up } else { NodeState::Down },
        suspended: cluster.suspensions.contains_key(&node.id),
        last_suspension: last_suspension(cluster, node.id),
        role: role(node.id),
        incarnation: node.incarnation,
        draining: node.draining,
        leaving: node.leaving,
        damaged: node.damaged,
        full: node.full,
        newest_level: node.max_level(),
        since_ms: node.since_ms,
        cluster_addr: node.cluster_addr.clone(),
        mqtt_addr: node.mqtt_addr.clone(),
        http_addr: crate::settings::http_address(&node.http_addr).to_owned(),
        http_url: crate::settings::http_url(&node.http_addr),
    };
    let mut rows: Vec<NodeRow> = cluster.nodes.iter().map(row).collect();
    rows.sort_by(|one, other| one.name.cmp(&other.name));
    rows
}
