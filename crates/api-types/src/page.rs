//! The envelope of lists, and the description of partial results.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::NodeId;

/// One page of a list. A page can be short, or even empty, and still be followed by another one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Page<T> {
    /// The items, in the order of the list.
    pub items: Vec<T>,
    /// The cursor to pass as `after` for the next page, or `null` at the end of the list.
    pub next: Option<String>,
    /// The applied log index of each Raft group that was read, by the name of the group.
    pub as_of: std::collections::BTreeMap<String, u64>,
    /// The nodes and shards that did not respond, and whose data is therefore not included.
    pub missing: Vec<Missing>,
}

impl<T> Page<T> {
    /// Creates the only page of a list that is not read from a Raft group.
    #[must_use]
    pub fn whole(items: Vec<T>, missing: Vec<Missing>) -> Self {
        Self { items, next: None, as_of: std::collections::BTreeMap::new(), missing }
    }
}

/// A node or shard whose data is not included in a response.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Missing {
    /// The name of the node, or `shard-N`. For messages of a stream, the ID after which they are missing.
    pub name: String,
    /// The ID of the node, or `null` for a shard.
    pub node: Option<NodeId>,
    /// Why the data is not included.
    pub reason: MissingReason,
    /// A sentence that says what is missing, and why.
    pub message: String,
}

/// Why a node or shard is not included in a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum MissingReason {
    /// The cluster has declared the node down.
    Down,
    /// The node did not respond in time, or no replica of the shard did.
    Unreachable,
    /// The node runs a version that does not support the query.
    OlderVersion,
    /// The node is already serving as many queries or traces as it allows.
    Busy,
    /// Messages of a stream were removed before the list reached them.
    Retention,
}

/// A node, as other objects refer to it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NodeRef {
    /// The ID of the node.
    pub id: NodeId,
    /// The configured name of the node.
    pub name: String,
}
