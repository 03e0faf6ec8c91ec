//! The components of this node that queries read.

use std::sync::Arc;

use tokio::time::Instant;
use zwerm_admin::{ActionLog, LoginCodes, NodeAccess, NodeControl, NodeView};
use zwerm_broker::Broker;
use zwerm_cluster::{ClusterData, Inspections};
use zwerm_connector_runtime::Connectors;
use zwerm_gateway::RevocationLists;
use zwerm_gateway_socketio::Sockets;

use crate::scans::Scans;

/// The limits of the MQTT listeners, which apply to the API too.
#[derive(Debug, Clone, Copy)]
pub struct PacketRules {
    /// The most user properties in a message.
    pub max_items: u32,
    /// The maximum size of a packet in bytes.
    pub max_packet_size: u32,
    /// Whether strings with control characters are rejected.
    pub strict_utf8: bool,
    /// Whether a payload that is marked as UTF-8 must be valid.
    pub validate_payload_format: bool,
}

/// The components of this node that queries read.
pub struct Local {
    /// The broker, with the connections of this node.
    pub broker: Broker,
    /// The replicated data.
    pub cluster: ClusterData,
    /// Carries queries between nodes.
    pub inspections: Arc<Inspections>,
    /// Limits the scans that queries run on this node.
    pub scans: Scans,
    /// The status of this node.
    pub view: Arc<dyn NodeView>,
    /// The operations on this node.
    pub control: Arc<dyn NodeControl>,
    /// The access policy, with the denials on this node.
    pub access: Arc<dyn NodeAccess>,
    /// The login codes that this node has issued.
    pub login_codes: LoginCodes,
    /// The Socket.IO clients, or `None` if Socket.IO is disabled.
    pub sockets: Option<Sockets>,
    /// The connectors, with their workers on this node.
    pub connectors: Connectors,
    /// The certificate revocation lists of the listeners.
    pub revocation: RevocationLists,
    /// The recent administrative actions on this node.
    pub actions: ActionLog,
    /// The limits for published messages.
    pub packet_rules: PacketRules,
}

impl Local {
    /// Converts an instant of this node to cluster time, in milliseconds since the Unix epoch.
    pub(crate) fn time_of(&self, instant: Instant) -> u64 {
        let now = Instant::now();
        let now_ms = self.cluster.now_ms();
        let ms = |from, to: Instant| u64::try_from(to.duration_since(from).as_millis()).unwrap_or(u64::MAX);
        now_ms.saturating_sub(ms(instant, now)).saturating_add(ms(now, instant))
    }

    /// Returns the name of this node.
    pub(crate) fn name(&self) -> &str {
        &self.cluster.own.name
    }
}

impl std::fmt::Debug for Local {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Local").field("name", &self.name()).finish_non_exhaustive()
    }
}
