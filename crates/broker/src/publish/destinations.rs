//! The remote destinations of a message: other nodes and shards, each with the kinds of subscription that it is for.
//!
//! Start at [`Destinations`].

use smallvec::SmallVec;
use zwerm_cluster::forward::{GroupTarget, SoleSender, Target};
use zwerm_routing::Destination;

use crate::delivery::{Targets, wants};
use crate::message::Message;

/// The other nodes and the shards that a message goes to.
pub(super) type Destinations = SmallVec<(Destination, Target, Option<PickedIncarnation>), 2>;

/// The incarnation of a node that was picked for a QoS 2 outbox message.
#[derive(Debug, Clone)]
pub(super) struct PickedIncarnation {
    pub(super) incarnation: u64,
    /// `None` if a previous shard leader picked it, and may already have sent the message.
    pub(super) sole_sender: Option<SoleSender>,
}

type PlainDestination = (Destination, Target, Option<PickedIncarnation>);

/// Returns the other nodes with non-shared subscribers.
pub(super) fn plain_nodes(targets: &Targets, message: &Message) -> impl Iterator<Item = PlainDestination> {
    let qos = message.qos();
    let nodes = targets.nodes.iter().filter(move |(_, interest)| wants(*interest, qos));
    nodes.map(|(node, _)| plain(Destination::Node(*node)))
}

/// Returns the shards with non-shared subscriptions of persistent sessions.
pub(super) fn plain_shards(targets: &Targets, message: &Message) -> impl Iterator<Item = PlainDestination> {
    let shards = targets.shards_for(message.qos());
    shards.iter().map(|shard| plain(Destination::Shard(*shard)))
}

fn plain(destination: Destination) -> PlainDestination {
    (destination, Target { plain: true, groups: Vec::new() }, None)
}

/// Adds a group to the target for this destination and incarnation.
pub(super) fn add_group(
    destinations: &mut Destinations,
    destination: Destination,
    picked: Option<PickedIncarnation>,
    group: GroupTarget,
) {
    let incarnation = |picked: &Option<PickedIncarnation>| picked.as_ref().map(|picked| picked.incarnation);
    let is_same = |entry: &&mut PlainDestination| {
        entry.0 == destination && incarnation(&entry.2) == incarnation(&picked)
    };
    let found = destinations.iter_mut().find(is_same);
    match found {
        Some((_, target, _)) => target.groups.push(group),
        None => {
            destinations.push((destination, Target { plain: false, groups: vec![group] }, picked));
        }
    }
}
