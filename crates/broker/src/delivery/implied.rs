//! Implied routes, whose destination is encoded in the topic instead of the route table.
//!
//! Each Socket.IO socket subscribes to topics that contain its own ID. Ordinary routes for them would cost a control
//! command on every connect and disconnect, and memory on every node. The ID names the socket's node, or the shard of
//! its session, so publishers always send there and subscribers there need no route.
//!
//! Subscribers elsewhere still use ordinary routes. So does the node of a socket with a persistent session, for QoS 0,
//! because the node can change while the ID does not. Start at [`implied`].

use zwerm_cluster::Cluster;
use zwerm_routing::Destination;
use zwerm_wire::TopicFilter;

use crate::message::Addressee;

/// Returns the destination that a topic implies, if any.
pub(super) fn implied(cluster: &Cluster, topic: &str) -> Option<Destination> {
    match Addressee::parse(topic)? {
        Addressee::Node(node) => Some(Destination::Node(node)),
        Addressee::Session(client_id) => cluster.shard_of(client_id).map(Destination::Shard),
    }
}

/// Returns whether everything that matches a filter reaches `destination` without a route.
pub(crate) fn is_implied(cluster: &Cluster, filter: &TopicFilter, destination: Destination) -> bool {
    implied(cluster, filter.as_str()) == Some(destination)
}
