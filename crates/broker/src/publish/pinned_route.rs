//! Makes all leaders of a shard send a will or a retained QoS 2 message to the same nodes and shards (P9).
//!
//! The client's next connection may publish on that topic once the outbox entry is removed, while another leader's copy can
//! still be on a stalled link. That copy is harmless only where it is a duplicate. The route is therefore committed before
//! the first copy is sent, and every leader follows it, even to a destination whose subscribers have left.
//!
//! A subscription that is newer than the route is also newer than the message. It finds a retained one, because the route
//! is chosen after that is stored (P5). `picks.rs` handles shared subscriptions. Start at [`RoutePin`].

use std::sync::Arc;
use std::task::Poll;

use zwerm_cluster::ack::{AckWaiter, Notifier};
use zwerm_cluster::{Cluster, OutboxMessage, ShardError};
use zwerm_sabotage::inject_bug;
use zwerm_state_machine::records::{PickedNode, PinRoute, PinnedRoute};

use super::remote::FullQueue;
use crate::delivery::{Targets, wants};
use crate::message::Message;

/// The progress of committing the route of an outbox entry.
#[derive(Debug)]
pub(super) enum RoutePin {
    Missing,
    Submitted(PinnedRoute, AckWaiter),
    /// An earlier attempt has committed it.
    Inherited(Arc<PinnedRoute>),
    /// The node is stopping.
    Failed,
}

impl RoutePin {
    /// Returns `None` for an entry that each leader routes by its own route table.
    pub(super) fn of(entry: &OutboxMessage) -> Option<Box<Self>> {
        inject_bug!(PinRoute, return None);
        entry.route.clone().map(Self::Inherited).or(entry.has_author.then_some(Self::Missing)).map(Box::new)
    }

    /// Submits the route to these targets to the message's shard, unless its proposal queue is full.
    pub(super) fn submit(
        cluster: &Cluster,
        notifier: &Notifier,
        message: &Message,
        targets: &Targets,
    ) -> Result<Self, FullQueue> {
        let Some(origin) = message.origin() else { return Ok(Self::Failed) };
        let route = route_to(targets, message, cluster);
        let ack_waiter = AckWaiter::new(notifier.clone());
        let command = || PinRoute { sequence: origin.sequence, route: Some(route.clone()) };
        match cluster.shards.pin_route(origin.shard, command, || ack_waiter.guard()) {
            Ok(()) => Ok(Self::Submitted(route, ack_waiter)),
            Err(ShardError::Busy) => Err(FullQueue::Shard(origin.shard)),
            Err(_) => Ok(Self::Failed),
        }
    }

    /// Returns the committed route, or `None` if the entry must be read again, as when another leader was first.
    pub(super) fn poll(&self) -> Poll<Option<&PinnedRoute>> {
        match self {
            Self::Submitted(route, commit) if commit.is_complete() => {
                Poll::Ready((!commit.has_failed()).then_some(route))
            }
            Self::Missing | Self::Submitted(..) => Poll::Pending,
            Self::Inherited(route) => Poll::Ready(Some(&**route)),
            Self::Failed => Poll::Ready(None),
        }
    }
}

fn route_to(targets: &Targets, message: &Message, cluster: &Cluster) -> PinnedRoute {
    let qos = message.qos();
    let peers = targets.nodes.iter().filter(|(_, interest)| wants(*interest, qos));
    let mut nodes: Vec<_> = peers
        .filter_map(|&(id, _)| Some(PickedNode { id, incarnation: cluster.lanes.get(id)?.incarnation() }))
        .collect();
    if targets.local.iter().any(|target| target.delivery_qos(message).is_some()) {
        nodes.push(PickedNode { id: cluster.own.id, incarnation: cluster.own.incarnation() });
    }
    nodes.sort_by_key(|node| node.id);
    PinnedRoute { nodes, shards: targets.shards_for(qos).to_vec() }
}

/// Replaces the destinations of non-shared subscriptions with those of a route. A later incarnation of a node is left out,
/// because another leader may have finished while the node was down.
pub(super) fn follow(route: &PinnedRoute, targets: &Targets, cluster: &Cluster) -> Targets {
    let alive = route.nodes.iter().filter(|node| !cluster.control.is_gone(node.id, node.incarnation));
    let (own, peers): (Vec<_>, Vec<_>) = alive.map(|node| node.id).partition(|id| *id == cluster.own.id);
    targets.redirected(!own.is_empty(), &peers, &route.shards)
}
