//! The state of the whole cluster, and its recent history.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::{Alarm, Levels, Missing, NodeId, NodeRow, Rates, Shards, Status};

/// The response of `GET /cluster`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ClusterReport {
    /// The cluster ID, or `null` until the cluster is formed.
    pub cluster_id: Option<String>,
    /// The name of the responding node.
    pub served_by: String,
    /// The cluster time.
    pub now_ms: u64,
    /// The overall state.
    pub health: Health,
    /// The overall state and its most important cause, in one or two sentences.
    pub summary: String,
    /// The feature levels.
    pub levels: Levels,
    /// The configured replication factor.
    pub replicas: u32,
    /// The quorum health of the shards.
    pub quorum: Shards,
    /// The sums over the nodes and shards that responded.
    pub totals: ClusterTotals,
    /// The per-second rates of the last ten seconds, summed over the nodes that responded.
    pub rates: Rates,
    /// All nodes, sorted by name.
    pub nodes: Vec<NodeReport>,
    /// The control group, followed by all shards.
    pub shards: Vec<ShardReport>,
    /// The active alarms, most severe first.
    pub alarms: Vec<Alarm>,
    /// The nodes and shards that did not respond, and whose data is therefore not included.
    pub missing: Vec<Missing>,
}

/// The overall state of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// No alarm is active.
    Healthy,
    /// The cluster serves all clients, but needs attention.
    Warning,
    /// Some clients are not served, or data is at risk.
    Critical,
}

/// Figures of the whole cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ClusterTotals {
    /// Connected clients.
    pub connected: u64,
    /// Persistent sessions, connected or not.
    pub persistent_sessions: u64,
    /// Persistent sessions whose client is offline.
    pub offline_sessions: u64,
    /// Subscriptions of connected clients.
    pub subscriptions: u64,
    /// Retained messages.
    pub retained: u64,
    /// Messages in persistent queues.
    pub queued_messages: u64,
    /// The size of their topics, payloads and properties.
    pub queued_bytes: u64,
    /// Dropped messages per second in the last minute, by reason. Reasons without drops are omitted.
    pub drops_per_s: std::collections::BTreeMap<String, f64>,
    /// The 99th percentile of the time until a PUBACK or PUBREC in the last minute, or `null` if there was none.
    pub publish_ack_p99_ms: Option<f64>,
}

/// One node of the cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NodeReport {
    /// The node as the control group describes it.
    #[serde(flatten)]
    pub node: NodeRow,
    /// The status that the node reports itself, or `null` if it did not respond.
    pub status: Option<Status>,
    /// The resident memory of its process, without mapped files.
    pub memory_bytes: Option<u64>,
    /// Its memory limit, if it has one.
    pub memory_limit_bytes: Option<u64>,
}

/// A Raft group and its replicas.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ShardReport {
    /// `control` or `shard-N`.
    pub group: String,
    /// The leader, or `null` if no responding node leads the group.
    pub leader: Option<NodeId>,
    /// The replicas.
    pub replicas: Vec<ReplicaReport>,
    /// Whether a replica is being added, moved or removed.
    pub moving: bool,
}

/// One replica of a Raft group.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ReplicaReport {
    /// The node that hosts it.
    pub node: NodeId,
    /// Whether it votes.
    pub voter: bool,
    /// The log entries by which it is behind the leader, or `null` if that is unknown.
    pub lag: Option<u64>,
}

/// The parameters of `GET /history`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct HistoryQuery {
    /// The length of the history, from 1 to 15 minutes. The default is 15.
    #[param(minimum = 1, maximum = 15)]
    pub minutes: Option<u32>,
}

/// The response of `GET /history`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct History {
    /// The time between two samples.
    pub interval_s: u32,
    /// The samples of each node.
    pub nodes: Vec<NodeHistory>,
    /// The nodes and shards that did not respond, and whose data is therefore not included.
    pub missing: Vec<Missing>,
}

impl History {
    /// The time between two samples, in seconds.
    pub const INTERVAL_S: u32 = 5;
    /// The time for which a node keeps its samples.
    pub const MAX_MINUTES: u32 = 15;
}

/// The samples of one node since it started, for at most 15 minutes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NodeHistory {
    /// The name of the node.
    pub node: String,
    /// The samples, oldest first.
    pub samples: Vec<Sample>,
}

/// The figures of one node for one interval.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Sample {
    /// The end of the interval. It is a multiple of the interval, so that the samples of all nodes line up.
    pub at_ms: u64,
    /// Connected clients.
    pub connected: u64,
    /// Messages from clients per second.
    pub messages_in_per_s: f64,
    /// Messages to clients per second.
    pub messages_out_per_s: f64,
    /// Dropped messages per second, by reason. Reasons without drops are omitted.
    pub drops_per_s: std::collections::BTreeMap<String, f64>,
    /// Messages in the persistent queues of the shards that the node leads.
    pub queued_messages: u64,
    /// The 99th percentile of the time until a PUBACK or PUBREC, or `null` if there was none.
    pub publish_ack_p99_ms: Option<f64>,
}
