//! The metrics of membership, quorums and replication.

use zwerm_admin::Exposition;
use zwerm_api_types::{Shards, Symptom};
use zwerm_cluster::{ClusterStatus, GroupStatus, Role, TrafficSnapshot};

use super::rows::symptom;

pub(super) fn metrics(cluster: &ClusterStatus, shards: Shards, out: &mut Exposition) {
    cluster_metrics(cluster, out);
    suspension_metrics(cluster, out);
    quorum_metrics(shards, out);
    let is_up = |id: u64| cluster.nodes.iter().any(|node| node.id == id && node.up);
    let lag = |group: &GroupStatus| {
        let matched = group.matched.iter().filter(|(node, _)| is_up(**node)).map(|(_, index)| *index).min();
        matched.map_or(0, |index| group.last_log.saturating_sub(index))
    };
    out.gauge(
        "raft_lag_entries",
        "Largest number of log entries by which a live replica is behind, in the groups that this node leads",
        cluster.groups.iter().map(lag).max().unwrap_or(0) as f64,
    );
}

pub(super) fn traffic_metrics(traffic: &TrafficSnapshot, out: &mut Exposition) {
    out.counters(
        "peer_calls",
        "Total requests, responses and stream items sent to other nodes, by kind",
        traffic.kinds.iter().map(|sent| ([("kind", sent.kind)], sent.calls)),
    );
    out.counters(
        "peer_sent_bytes",
        "Total bytes sent to other nodes, by kind, without the overhead of HTTP/2 and TLS",
        traffic.kinds.iter().map(|sent| ([("kind", sent.kind)], sent.bytes)),
    );
    out.counter("peer_writes", "Total writes to the connections to other nodes", traffic.writes);
}

fn suspension_metrics(cluster: &ClusterStatus, out: &mut Exposition) {
    let count = |wanted: Symptom| {
        cluster.suspensions.values().filter(|suspension| symptom(suspension.symptom()) == wanted).count()
    };
    out.gauges(
        "cluster_nodes_suspended",
        "Number of suspended nodes, by symptom",
        Symptom::ALL.map(|symptom| ([("symptom", symptom.as_str())], count(symptom) as f64)),
    );
    out.gauge(
        "cluster_broken_links",
        "Number of nodes that this node cannot reach, although they are neither down nor suspended",
        cluster.broken_links().count() as f64,
    );
}

fn quorum_metrics(shards: Shards, out: &mut Exposition) {
    out.gauge(
        "shards_unavailable",
        "Number of unavailable shards, which acknowledge nothing; all of them if this node cannot reach a quorum",
        f64::from(shards.unavailable),
    );
    out.gauge(
        "shards_one_failure_away",
        "Number of shards at minimum quorum, which one more node failure can make unavailable",
        f64::from(shards.one_failure_away),
    );
}

fn cluster_metrics(cluster: &ClusterStatus, out: &mut Exposition) {
    let up = cluster.nodes.iter().filter(|node| node.up).count();
    let led = cluster.groups.iter().filter(|group| group.state == Role::Leader).count();
    out.gauge(
        "lease_seconds",
        "Time remaining on this node's lease, in seconds",
        cluster.lease_remaining.unwrap_or_default().as_secs_f64(),
    );
    out.gauge("cluster_nodes_up", "Number of nodes that are up, including suspended ones", up as f64);
    out.gauge("cluster_nodes", "Number of nodes in the cluster", cluster.nodes.len() as f64);
    out.gauge(
        "cluster_level",
        "Feature level of the cluster, or 0 before bootstrap",
        f64::from(cluster.level),
    );
    out.gauge(
        "node_newest_level",
        "Newest feature level that this node supports",
        f64::from(cluster.levels.newest),
    );
    out.gauge(
        "cluster_level_held_back",
        "Number of nodes that block an upgrade to the newest feature level this node supports",
        cluster.blocked_by.len() as f64,
    );
    out.gauge(
        "cluster_replicas",
        "Target number of replicas per shard (replication factor), or 0 before bootstrap",
        f64::from(cluster.replicas),
    );
    out.gauge("cluster_routes", "Number of routes (node and topic filter pairs)", cluster.routes as f64);
    out.gauge(
        "cluster_route_bytes",
        "Approximate memory of the route table, in bytes",
        cluster.route_bytes as f64,
    );
    out.gauge("raft_groups", "Number of Raft groups on this node", cluster.groups.len() as f64);
    out.gauge("raft_groups_led", "Number of Raft groups that this node leads", led as f64);
    out.gauge(
        "retained_led",
        "Number of retained messages in the shards that this node leads",
        cluster.retained_led as f64,
    );
    out.gauge(
        "clients_led",
        "Number of client IDs in the shards that this node leads",
        cluster.clients_led as f64,
    );
    out.gauge(
        "lanes_messages",
        "Number of messages in the forwarding queues to other nodes",
        cluster.lanes_queued.0 as f64,
    );
    out.gauge(
        "lanes_bytes",
        "Number of bytes in the forwarding queues to other nodes",
        cluster.lanes_queued.1 as f64,
    );
    out.counter(
        "messages_forwarded_out",
        "Total messages added to the forwarding queues to other nodes",
        cluster.forwarded,
    );
}
