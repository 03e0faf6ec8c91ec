//! The configuration of the cluster layer. The `node` crate fills it from files and flags.

use std::time::Duration;

use zwerm_control::{LeaseConfig, WallClock};
use zwerm_lanes::LaneLimits;
use zwerm_raft::NodeId;
use zwerm_runtime::MemoryBudget;
use zwerm_state_machine::level::Levels;

use crate::scrub::ScrubConfig;

/// Raft timing.
pub use zwerm_raft::Config as RaftConfig;

/// The settings of this node and its cluster.
#[derive(Clone)]
pub struct Config {
    /// The random node ID, stored on the volume.
    pub id: NodeId,
    /// The display name, unique within the cluster.
    pub name: String,
    /// The availability zone, or empty if the node has none.
    pub zone: String,
    /// The number of times that this node has started, counted from 1.
    pub start: u64,
    /// The `host:port` that other nodes connect to.
    pub cluster_addr: String,
    /// The address that clients connect to, for display.
    pub mqtt_addr: String,
    /// The address of the HTTP API, for display.
    pub http_addr: String,
    /// The seed nodes as `host:port`. The list may include this node.
    pub peers: Vec<String>,
    /// The number of empty nodes that bootstrap a new cluster.
    pub bootstrap_expect: usize,
    /// The number of shards of a new cluster.
    pub shards: u32,
    /// The replication factor of a new cluster: 1, 3, 5 or 7.
    pub replicas: u32,
    /// The downtime after which a node's replicas are reassigned. Zero disables reassignment.
    pub replace_after: Duration,
    /// The longest time for which a message waits to share its commit with others. Zero disables that.
    pub commit_interval: Duration,
    /// The approximate bytes of queued messages that each shard may keep only in its Raft log and in memory. Messages
    /// that are consumed promptly are then never written twice.
    pub max_unwritten_bytes: usize,
    /// The memory budget of the node.
    pub memory: MemoryBudget,
    /// The longest time in seconds that a session may outlive its connection. `u32::MAX` means no limit.
    pub session_expiry_maximum: u32,
    /// The feature levels that this node supports.
    pub levels: Levels,
    /// Raft timing.
    pub raft: RaftConfig,
    /// Lease timing.
    pub lease: LeaseConfig,
    /// The limits of each forwarding queue.
    pub lanes: LaneLimits,
    /// When and how fast stored data is verified.
    pub scrub: ScrubConfig,
    /// The source of local wall-clock time.
    pub clock: WallClock,
}

impl std::fmt::Debug for Config {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Config")
            .field("id", &format_args!("{:016x}", self.id))
            .field("name", &self.name)
            .field("cluster_addr", &self.cluster_addr)
            .field("peers", &self.peers)
            .field("bootstrap_expect", &self.bootstrap_expect)
            .field("shards", &self.shards)
            .field("replicas", &self.replicas)
            .field("levels", &self.levels)
            .finish_non_exhaustive()
    }
}
