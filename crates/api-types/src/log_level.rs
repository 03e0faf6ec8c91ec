//! The log level of running nodes.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The body of `POST /log-level`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LogLevelChange {
    /// The new level, in the syntax of `log.level`.
    pub level: String,
    /// The name or ID of the only node to change. By default, all nodes are changed.
    #[serde(default)]
    pub node: Option<String>,
}

/// The log level that is in effect on a node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NodeLogLevel {
    /// The name of the node.
    pub node: String,
    /// The level, in the syntax of `log.level`.
    pub level: String,
}
