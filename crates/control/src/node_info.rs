//! The metadata that this node sends to discovered peers and with every heartbeat. Start at [`NodeInfoSource::node_info`].

use std::sync::Arc;

use zwerm_peers::proto::NodeInfo;
use zwerm_state_machine::level::Levels;
use zwerm_state_machine::records::Node;

use crate::context::NodeContext;
use crate::membership::Membership;

/// Where this node is: its advertised addresses and its zone.
#[derive(Debug, Clone)]
pub struct Addresses {
    /// The `host:port` that other nodes connect to.
    pub cluster: String,
    /// The address that clients connect to, for display.
    pub mqtt: String,
    /// The address of the HTTP API, for display.
    pub http: String,
    /// The availability zone, or empty.
    pub zone: String,
}

/// The source of this node's metadata.
#[derive(Debug)]
pub struct NodeInfoSource {
    ctx: NodeContext,
    membership: Arc<Membership>,
    addresses: Addresses,
    levels: Levels,
}

impl NodeInfoSource {
    /// Creates the source for a node that supports `levels`.
    #[must_use]
    pub fn new(ctx: NodeContext, membership: Arc<Membership>, addresses: Addresses, levels: Levels) -> Self {
        Self { ctx, membership, addresses, levels }
    }

    /// Returns this node's current metadata.
    #[must_use]
    pub fn node_info(&self) -> NodeInfo {
        let own = &self.ctx.own;
        NodeInfo {
            id: own.id,
            name: own.name.clone(),
            incarnation: own.incarnation(),
            cluster_addr: self.addresses.cluster.clone(),
            mqtt_addr: self.addresses.mqtt.clone(),
            http_addr: self.addresses.http.clone(),
            cluster_id: self.membership.cluster_id().unwrap_or_default().to_owned(),
            removed: false,
            known: Vec::new(),
            draining: own.is_draining_or_stopping(),
            oldest_level: self.levels.oldest,
            newest_level: self.levels.newest,
            level: self.membership.level(),
            damaged: own.is_damaged(),
            full: own.is_full(),
            memory: own.memory().into(),
            progress: None,
            zone: self.addresses.zone.clone(),
        }
    }
}

/// Converts a node's metadata to the record that the control group stores.
pub(crate) fn to_node_record(node_info: &NodeInfo) -> Node {
    Node {
        id: node_info.id,
        incarnation: node_info.incarnation,
        name: node_info.name.clone(),
        cluster_addr: node_info.cluster_addr.clone(),
        mqtt_addr: node_info.mqtt_addr.clone(),
        http_addr: node_info.http_addr.clone(),
        up: false,
        since_ms: 0,
        leaving: false,
        draining: node_info.draining,
        newest_level: node_info.newest_level,
        damaged: node_info.damaged,
        full: node_info.full,
        memory: node_info.memory,
        zone: node_info.zone.clone(),
    }
}

/// Converts a stored node record to the metadata that is sent to other nodes.
pub(crate) fn to_node_info(node: &Node) -> NodeInfo {
    NodeInfo {
        id: node.id,
        name: node.name.clone(),
        incarnation: node.incarnation,
        cluster_addr: node.cluster_addr.clone(),
        mqtt_addr: node.mqtt_addr.clone(),
        http_addr: node.http_addr.clone(),
        newest_level: node.newest_level,
        ..NodeInfo::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_info_encoding_is_stable() {
        let node_info = NodeInfo {
            id: 300,
            name: "n".into(),
            incarnation: 2,
            cluster_addr: "c:1".into(),
            mqtt_addr: "m:2".into(),
            http_addr: "h:3".into(),
            cluster_id: "x".into(),
            removed: false,
            known: Vec::new(),
            ..NodeInfo::default()
        };
        let before = "08ac0212016e18022203633a312a036d3a323203683a333a0178";
        let hex = |info: &NodeInfo| hex::encode(prost::Message::encode_to_vec(info));
        assert_eq!(hex(&node_info), before);
        assert_eq!(hex(&NodeInfo { draining: true, ..node_info.clone() }), format!("{before}800101"));
        let levels = NodeInfo { oldest_level: 1, newest_level: 300, level: 2, ..node_info };
        assert_eq!(hex(&levels), format!("{before}880101 9001ac02 980102").replace(' ', ""));
    }
}
