//! Exactly-once delivery to shared subscriptions, for QoS 2 messages from a shard's outbox.
//!
//! The chosen destination is committed in the shard before the message is sent, so a new leader that publishes it again
//! uses the same one. If that node is declared down and may have received the message, no other member gets it until
//! the outcome is known (`lanes/src/in_doubt.rs`). Start at [`Picks::pick_missing`].

use std::sync::Arc;
use std::task::Poll;

use zwerm_cluster::ack::{AckWaiter, Notifier};
use zwerm_cluster::forward::{GroupTarget, Origin, SoleSender};
use zwerm_cluster::{Cluster, ShardError};
use zwerm_routing::Destination;
use zwerm_sabotage::inject_bug;
use zwerm_state_machine::{PickLocation, Picked, records};
use zwerm_wire::{QoS, TopicFilter};

use super::destinations::{Destinations, PickedIncarnation, add_group};
use super::pinned_route::RoutePin;
use crate::delivery::{AckCollector, Group, LocalSessions, Location, Picker, Targets};
use crate::message::Message;

/// Returns the outbox position of a message whose picks must be committed, or `None` for other messages.
pub(super) fn origin_of(message: &Message) -> Option<Origin> {
    let origin = message.origin().filter(|_| message.qos() == QoS::ExactlyOnce)?;
    inject_bug!(PickOnce, return None);
    Some(origin)
}

/// Returns whether a message is for this group. If `only` is `None`, it is for all groups.
pub(super) fn is_selected(group: &Group, only: Option<&[TopicFilter]>) -> bool {
    only.is_none_or(|only| only.contains(&group.filter))
}

/// The destinations of an outbox message that every leader must use.
#[derive(Debug, Default)]
pub(super) struct Picks {
    /// For a QoS 2 message, one per shared subscription.
    pub(super) recorded: Vec<Picked>,
    /// `None` if a previous shard leader committed some picks, and may already have sent the message.
    pub(super) sole_sender: Option<SoleSender>,
    /// For a will or a retained QoS 2 message, those of the non-shared subscriptions.
    pub(super) route: Option<Box<RoutePin>>,
}

/// For the messages that have none. A temporary would have to be created and dropped for each of them.
pub(super) static NO_PICKS: Picks = Picks { recorded: Vec::new(), sole_sender: None, route: None };

/// The result of dispatching a message to its picks, before it goes to its other subscribers.
#[derive(Debug, Default)]
pub(super) struct PriorDeliveries {
    /// Other nodes and shards that are to get it.
    pub(super) destinations: Destinations,
    /// Clients of this node that have yet to take it.
    pub(super) ack_waiter: Option<AckWaiter>,
    /// Whether this was all for its shared subscriptions.
    pub(super) covers_groups: bool,
}

impl Picks {
    pub(super) fn is_empty(&self) -> bool {
        self.recorded.is_empty() && self.route.is_none()
    }

    /// Returns whether some destination must get the message, even if it has expired or has no subscriber any more.
    pub(super) fn has_pinned_destinations(&self) -> bool {
        self.pinned_route().is_some_and(|route| !(route.nodes.is_empty() && route.shards.is_empty()))
    }

    /// Returns the route, once it is committed.
    pub(super) fn pinned_route(&self) -> Option<&records::PinnedRoute> {
        let Poll::Ready(route) = self.route.as_ref()?.poll() else { return None };
        route
    }

    /// Returns whether a destination is recorded for this group.
    fn has(&self, group: &Group) -> bool {
        self.recorded.iter().any(|picked| picked.group == group.filter)
    }

    /// Picks a destination for each group that has none recorded. `incarnation` is set if only that incarnation of this
    /// node may route the message.
    pub(super) fn pick_missing(
        &self,
        cluster: &Cluster,
        incarnation: Option<u64>,
        picker: &mut Picker,
        message: &Message,
        targets: &Targets,
        only: Option<&[TopicFilter]>,
    ) -> Vec<Picked> {
        let own = &cluster.own;
        let lanes = &cluster.lanes;
        let mut missing = Vec::new();
        for group in targets.groups.iter().filter(|group| is_selected(group, only) && !self.has(group)) {
            // Avoid unreachable nodes, even in favor of an offline persistent member. A pick for a node that has failed
            // but is not declared down is lost if this node fails too, because no record then shows that it never
            // arrived.
            let is_reachable = |location: Location| {
                location.node().is_none_or(|node| lanes.get(node).is_some_and(|lane| lane.is_connected()))
            };
            let picked = picker.pick(group, message, is_reachable);
            let picked = picked.or_else(|| picker.pick(group, message, |location| location.is_up(lanes)));
            let location = match picked.map(|picked| picked.location) {
                Some(Location::Local(_)) => {
                    let incarnation = incarnation.unwrap_or_else(|| own.incarnation());
                    Some(PickLocation::Node { id: own.id, incarnation })
                }
                Some(Location::Remote(Destination::Node(id))) => {
                    // If the lane has just closed, the copy is held in doubt, and then goes to another member.
                    let incarnation = lanes.get(id).map_or(0, |lane| lane.incarnation());
                    Some(PickLocation::Node { id, incarnation })
                }
                Some(Location::Remote(Destination::Shard(shard))) => Some(PickLocation::Shard(shard)),
                None => None,
            };
            missing.extend(location.map(|location| Picked { group: group.filter.clone(), location }));
        }
        missing
    }

    /// Submits the picks to the message's shard. The waiter completes when they are committed.
    pub(super) fn record(
        &mut self,
        cluster: &Cluster,
        origin: Origin,
        mut picked: Vec<Picked>,
        ack_waiter: &AckWaiter,
    ) -> Result<(), ShardError> {
        let sequence = origin.sequence;
        let picks = picked.iter().map(Picked::record).collect();
        cluster.shards.pick(origin.shard, || records::Pick { sequence, picks }, || ack_waiter.guard())?;
        self.recorded.append(&mut picked);
        Ok(())
    }

    /// Dispatches a message to its picked destinations, which deduplicate it. A shared subscription that has appeared since
    /// the picks were made does not get it, because another leader could choose another member.
    pub(super) fn dispatch(
        &self,
        cluster: &Cluster,
        local: &LocalSessions,
        notifier: &Notifier,
        picker: &mut Picker,
        message: &Arc<Message>,
        targets: &Targets,
    ) -> PriorDeliveries {
        let mut destinations = Destinations::new();
        let mut acks = AckCollector::new(notifier);
        let own = &cluster.own;
        for Picked { group: filter, location } in &self.recorded {
            let group = targets.groups.iter().find(|group| group.filter == *filter);
            let mut add = |destination, picked_incarnation| {
                let is_destination = |location| location == Location::Remote(destination);
                let picked = group.and_then(|group| picker.pick(group, message, is_destination));
                let member = picked.map_or(0, |picked| picked.member);
                add_group(
                    &mut destinations,
                    destination,
                    picked_incarnation,
                    GroupTarget { filter: filter.clone(), member },
                );
            };
            match *location {
                PickLocation::Shard(shard) => add(Destination::Shard(shard), None),
                PickLocation::Node { id, incarnation } if id != own.id => {
                    add(
                        Destination::Node(id),
                        Some(PickedIncarnation { incarnation, sole_sender: self.sole_sender.clone() }),
                    );
                }
                // This node has restarted since the pick, and may have sent the message to a member that is now gone.
                PickLocation::Node { incarnation, .. } if incarnation < own.boot_incarnation => {
                    cluster.in_doubt.abandon(1)
                }
                PickLocation::Node { .. } => local.unless_duplicate(message, Some(filter), || {
                    match group.and_then(|group| Some((group, picker.pick_local(group, message, 0)?))) {
                        Some((group, index)) => {
                            local.deliver_member(group, index, message, &mut || Some(acks.ack_guard()));
                        }
                        None => local.redispatch(message, filter, Some(acks.ack_guard())),
                    }
                }),
            }
        }
        PriorDeliveries { destinations, ack_waiter: acks.into_waiter(), covers_groups: true }
    }
}

/// Hands a QoS 1 outbox message to the redispatch queue for each of its shared subscriptions, which sends it without its
/// position. A member's node or shard could otherwise take it for a duplicate that it never got (`shards/src/outbox.rs`).
pub(super) fn redispatch_groups(
    local: &LocalSessions,
    notifier: &Notifier,
    message: &Arc<Message>,
    targets: &Targets,
    only: Option<&[TopicFilter]>,
) -> PriorDeliveries {
    let mut acks = AckCollector::new(notifier);
    for group in targets.groups.iter().filter(|group| is_selected(group, only)) {
        local.redispatch(message, &group.filter, Some(acks.ack_guard()));
    }
    PriorDeliveries { destinations: Destinations::new(), ack_waiter: acks.into_waiter(), covers_groups: true }
}
