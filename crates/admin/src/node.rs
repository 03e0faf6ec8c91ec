//! The interfaces through which the HTTP server reaches its node.

use std::sync::Arc;

use crate::{
    ActionLog, ClusterConnectors, ClusterView, Credentials, LoginCodes, NodeAccess, NodeControl, NodeSockets,
    NodeView,
};

/// The interfaces through which the server reaches its node.
#[derive(Clone)]
pub struct Node {
    /// Status and metrics.
    pub view: Arc<dyn NodeView>,
    /// Administrative operations.
    pub control: Arc<dyn NodeControl>,
    /// The access policy for clients.
    pub access: Arc<dyn NodeAccess>,
    /// The Socket.IO Command API, which reaches clients on all nodes.
    pub sockets: Arc<dyn NodeSockets>,
    /// The clients, messages and nodes of the whole cluster.
    pub cluster: Arc<dyn ClusterView>,
    /// The connectors of the whole cluster.
    pub connectors: Arc<dyn ClusterConnectors>,
    /// API tokens and dashboard sessions.
    pub credentials: Arc<dyn Credentials>,
    /// The login codes that this node has issued.
    pub login_codes: LoginCodes,
    /// The log in which the server records logins and changes.
    pub actions: ActionLog,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").finish_non_exhaustive()
    }
}
