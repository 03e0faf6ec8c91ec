//! Merges the status responses of all nodes into one view of the cluster.
//!
//! Start at [`Report::merge`].

use std::collections::BTreeMap;

use serde::Serialize;
use zwerm_api_types::{Alarm, GroupRow, Levels, NodeId, NodeRow, Shards, Status, Zone};

/// The merged status of a cluster.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    /// The cluster ID, or `None` until the cluster is formed.
    pub(crate) cluster_id: Option<String>,
    /// The feature levels according to the first node queried. Other nodes may briefly differ.
    pub(crate) levels: Levels,
    /// The replication factor, or 0 until the cluster is formed.
    pub(crate) replicas: u32,
    /// The quorum health of the shards, according to the first node queried.
    pub(crate) shards: Shards,
    /// The availability zones, according to the first node queried.
    pub(crate) zones: Vec<Zone>,
    /// All known nodes, sorted by name.
    pub(crate) nodes: Vec<NodeReport>,
    /// All groups that a responding node hosts: the control group first, then the shards by number.
    pub(crate) groups: Vec<GroupRow>,
    /// The alarms of all responding nodes, most severe first.
    pub(crate) alarms: Vec<Alarm>,
}

/// One node's membership record and its own status.
#[derive(Debug, Serialize)]
pub(crate) struct NodeReport {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    /// The node's record in the control group, or `None` if it is not in a cluster yet.
    pub(crate) member: Option<NodeRow>,
    /// The node's own status, or `None` if it did not respond.
    pub(crate) status: Option<Status>,
    /// The error, if the node did not respond.
    pub(crate) error: Option<String>,
}

impl Report {
    /// Merges the status of the first node queried with the responses of the others.
    pub(crate) fn merge(first: Status, answers: Vec<(NodeId, Result<Status, String>)>) -> Self {
        let cluster_id = first.known.cluster_id.clone();
        let own_id = first.known.node.id;
        let own_name = first.known.node.name.clone();
        let levels = first.known.levels.clone();
        let replicas = first.known.replicas;
        let shards = first.known.shards;
        let members = first.known.nodes.clone();
        let zones = first.known.zones.clone();
        let mut answers: BTreeMap<NodeId, Result<Status, String>> = answers.into_iter().collect();
        answers.insert(own_id, Ok(first));
        let statuses = || answers.values().flatten().map(|status| &status.known);
        let views = GroupRow::newest_views(statuses().flat_map(|status| &status.groups));
        let groups = views.into_iter().cloned().collect();
        let alarms = Alarm::merge(statuses().flat_map(|status| &status.alarms).cloned());
        let mut nodes: Vec<NodeReport> = Vec::new();
        for member in members {
            let (status, error) = match answers.remove(&member.id) {
                Some(Ok(status)) => (Some(status), None),
                Some(Err(error)) => (None, Some(error)),
                None => (None, Some("not queried".to_owned())),
            };
            nodes.push(NodeReport {
                id: member.id,
                name: member.name.clone(),
                member: Some(member),
                status,
                error,
            });
        }
        // A node that is not in a cluster yet does not list itself as a member.
        if let Some(Ok(status)) = answers.remove(&own_id) {
            nodes.push(NodeReport {
                id: own_id,
                name: own_name,
                member: None,
                status: Some(status),
                error: None,
            });
        }
        nodes.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
        Self { cluster_id, levels, replicas, shards, zones, nodes, groups, alarms }
    }

    /// Returns the name of a node, or its ID if the node is not in the report.
    pub(crate) fn name(&self, id: NodeId) -> String {
        self.nodes.iter().find(|node| node.id == id).map_or_else(|| id.to_string(), |node| node.name.clone())
    }

    pub(crate) fn answers(&self) -> impl Iterator<Item = &Status> {
        self.nodes.iter().filter_map(|node| node.status.as_ref())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use zwerm_api_types::*;

    use super::*;

    fn group(name: &str, state: GroupState, term: u64, committed: u64) -> GroupRow {
        GroupRow {
            group: name.into(),
            state,
            leader: Some(NodeId(1)),
            term,
            voters: vec![NodeId(1), NodeId(2)],
            last_log: Some(committed + 2),
            committed: Some(committed),
            applied: Some(committed),
            snapshot: None,
            lag: if state == GroupState::Leader { vec![Lag { node: NodeId(2), entries: 3 }] } else { vec![] },
            clients: (name != "control").then_some(4),
            retained: (name != "control").then_some(5),
            sessions: (name != "control").then_some(3),
            offline: (name != "control").then_some(2),
            queued_messages: (name != "control").then_some(20_000),
            queued_bytes: (name != "control").then_some(5_240_000),
        }
    }

    fn member(id: u64, state: NodeState) -> NodeRow {
        NodeRow {
            id: NodeId(id),
            name: format!("node-{id}"),
            zone: None,
            state,
            suspended: false,
            last_suspension: None,
            role: if id == 1 { VoterRole::Leader } else { VoterRole::Voter },
            incarnation: 1,
            draining: false,
            leaving: false,
            damaged: false,
            full: false,
            newest_level: if id == 3 { 1 } else { 2 },
            since_ms: 0,
            cluster_addr: format!("127.0.0.1:{}", 7099 + id),
            mqtt_addr: format!("127.0.0.1:{}", 1882 + id),
            http_addr: format!("127.0.0.1:{}", 8079 + id),
            http_url: format!("http://127.0.0.1:{}", 8079 + id),
        }
    }

    fn alarm(name: &str, node: &str, message: &str) -> Alarm {
        Alarm {
            name: name.into(),
            severity: Severity::Warning,
            node: Some(node.into()),
            connector: None,
            since_ms: 0,
            message: message.into(),
            remedy: "Restart it.".into(),
            docs: String::new(),
        }
    }

    /// Returns the status of node `id` in a three-node cluster whose node 3 is down.
    pub(crate) fn status(id: u64) -> Status {
        let state = if id == 1 { GroupState::Leader } else { GroupState::Follower };
        Status {
            known: NodeStatus {
                cluster_id: Some("5f2c".into()),
                version: "0.1.0".into(),
                node: ThisNode {
                    id: NodeId(id),
                    name: format!("node-{id}"),
                    incarnation: 1,
                    uptime_s: 3_700,
                },
                readiness: Readiness::from_reasons(vec![]),
                drain: Drain::default(),
                shards: Shards { all: 16, unavailable: 0, one_failure_away: 5 },
                levels: Levels { cluster: 1, oldest: 1, newest: 2, held_back_by: vec!["node-3".into()] },
                replicas: 3,
                zones: Vec::new(),
                nodes: vec![member(1, NodeState::Up), member(2, NodeState::Up), member(3, NodeState::Down)],
                groups: vec![
                    group("shard-10", state, 1, 7),
                    group("shard-9", state, 1, 7),
                    group("control", state, 2, if id == 1 { 120 } else { 118 }),
                ],
                sessions: Sessions { connected: 10 * id, subscriptions: 20, routes: 12 },
                totals: Totals::default(),
                storage: Storage {
                    sync: if id == 1 { "fsync".into() } else { "os".into() },
                    survives_power_loss: id == 1,
                    size_bytes: Some(1_500_000),
                    space: Some(Space { free_bytes: 80_000_000_000, ..Space::default() }),
                    sync_p99_ms: (id == 1).then_some(2.48),
                    ..Storage::default()
                },
                problems: if id == 2 { vec!["a changed file cannot be used".into()] } else { Vec::new() },
                alarms: vec![
                    alarm("node_down", "node-3", "node-3 is down."),
                    alarm("fsync_disabled", "node-2", "The table has a line of its own for this."),
                ],
            },
            rates: Rates { messages_in: 1234.5, ..Rates::default() },
        }
    }

    pub(crate) fn report() -> Report {
        Report::merge(status(2), vec![(NodeId(1), Ok(status(1))), (NodeId(3), Err("did not answer".into()))])
    }

    #[test]
    fn leaders_view_wins_and_groups_are_sorted() {
        let report = report();
        let groups: Vec<_> = report.groups.iter().map(|group| group.group.as_str()).collect();
        assert_eq!(groups, ["control", "shard-9", "shard-10"]);
        assert_eq!((report.groups[0].state, report.groups[0].committed), (GroupState::Leader, Some(120)));
    }

    #[test]
    fn newer_term_outranks_a_stale_leader() {
        let mut old = status(1);
        old.known.groups = vec![group("control", GroupState::Leader, 2, 120)];
        let mut new = status(2);
        new.known.groups = vec![group("control", GroupState::Follower, 3, 100)];
        let report = Report::merge(old, vec![(NodeId(2), Ok(new))]);
        assert_eq!((report.groups.len(), report.groups[0].term), (1, 3));
    }

    #[test]
    fn nodes_are_sorted_by_name_with_status_or_error() {
        let report = report();
        let nodes: Vec<_> = report
            .nodes
            .iter()
            .map(|node| (node.name.as_str(), node.status.is_some(), node.error.as_deref()))
            .collect();
        assert_eq!(
            nodes,
            [("node-1", true, None), ("node-2", true, None), ("node-3", false, Some("did not answer"))]
        );
    }

    #[test]
    fn a_node_in_no_cluster_yet_is_shown_alone() {
        let mut alone = status(1);
        alone.known.nodes.clear();
        let report = Report::merge(alone, vec![]);
        assert_eq!(report.nodes.len(), 1);
        assert!(report.nodes[0].member.is_none() && report.nodes[0].status.is_some());
    }
}
