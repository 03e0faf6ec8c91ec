//! The requests and responses of the operations on nodes and sessions.

use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use crate::NodeId;

/// The body of `POST /api/v1/node/drain`; an empty body is the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, expecting = "a JSON object")]
pub struct DrainRequest {
    /// Whether the node is leaving permanently. Clients then get 0x9D (Server moved) instead of 0x9C (Use another
    /// server).
    #[serde(default, deserialize_with = "false_if_null")]
    #[schema(value_type = Option<bool>)]
    pub permanent: bool,
    /// Whether to drain even if no other node is up to take the clients.
    #[serde(default)]
    pub force: bool,
}

fn false_if_null<'de, D: Deserializer<'de>>(from: D) -> Result<bool, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}

/// The body of `POST /api/v1/node/remove`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveRequest {
    /// The dead node. The request may be sent to any other node.
    pub node: NodeId,
}

/// The replication factor: the request and response body of `POST /api/v1/cluster/replicas`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Replicas {
    /// 1, 3, 5 or 7. Shards have fewer replicas if the cluster has fewer nodes.
    pub replicas: u32,
}

/// A node that is being removed from its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Leaving {
    /// The node ID.
    pub node: NodeId,
}

/// The answer of `POST /api/v1/node/verify`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Verifying {
    /// The node that verifies its storage. It has another ID after a rebuild.
    pub node: NodeId,
    /// The number of the pass, to be compared with `completed` in the status of the scrub.
    pub pass: u64,
}

/// The body of `POST /api/v1/client/delete`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DeleteClientRequest {
    /// The client whose session is deleted.
    pub client_id: String,
}

/// The answer of `POST /api/v1/client/delete`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeletedClient {
    /// The client whose session was deleted.
    pub client_id: String,
    /// Whether it was connected, and has been disconnected.
    pub was_connected: bool,
}

/// The progress of a drain.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum DrainState {
    /// The node accepts clients.
    #[default]
    Serving,
    /// The node rejects new clients, and is moving its clients and Raft leaderships to other nodes.
    Draining,
    /// No client is left.
    Drained,
}

/// The drain status of a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Drain {
    /// The progress.
    pub state: DrainState,
    /// Whether the node is leaving permanently.
    pub permanent: bool,
    /// Clients connected to this node.
    pub clients_left: u64,
    /// Raft groups that this node leads.
    pub groups_led: u64,
}
