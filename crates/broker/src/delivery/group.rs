//! The members of one shared subscription as a publisher sees them: on this node, on other nodes, and offline.
//!
//! Routes list the connected members by ID, so every node sees the same members and can make the same choice. Members that are
//! only counted (in very large groups, and briefly while routes change) get an ID from their location.

use std::sync::Arc;

use std::collections::BTreeMap;

use zwerm_cluster::{Cluster, ControlView, Lanes, NodeId};
use zwerm_routing::{ConnectedMember, Destination, Interest, affinity, stable_id};
use zwerm_wire::{QoS, TopicFilter};

use super::local_target::LocalTarget;

/// Where a message for a member is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Location {
    /// The mailbox of the member at this index of [`Group::local`].
    Local(usize),
    /// Another node, or a shard.
    Remote(Destination),
}

impl Location {
    /// Returns the other node that the message has to reach, if there is one.
    pub(crate) fn node(self) -> Option<NodeId> {
        match self {
            Self::Remote(Destination::Node(node)) => Some(node),
            Self::Remote(Destination::Shard(_)) | Self::Local(_) => None,
        }
    }

    /// Returns false for a node that was declared down.
    pub(crate) fn is_up(self, lanes: &Lanes) -> bool {
        self.node().is_none_or(|node| lanes.get(node).is_some())
    }
}

/// A member that can be chosen.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate {
    pub(super) id: u64,
    /// Whether `id` is derived from the client ID, so that the destination can find the member by it.
    pub(super) is_listed: bool,
    /// The path to its connection, which QoS 0 messages take unless `queues_qos0` is set.
    live: Option<Location>,
    /// Whether QoS 0 messages take the path to its shard.
    queues_qos0: bool,
    /// The path of QoS 1 and 2 messages, which leads to its shard if the session is persistent.
    reliable: Option<Location>,
    /// As published by its node. For local members the mailbox is asked instead.
    is_busy: bool,
    /// Whether its shard counts it as connected, although no node has its connection. That lasts until the shard learns of
    /// the release, or of the node's failure. After a failure, what it was given meanwhile may count as sent (P2).
    pub(super) is_absent: bool,
}

impl Candidate {
    /// Returns where a message with this QoS goes, or `None` if this member cannot get it.
    pub(super) fn location(&self, qos: QoS) -> Option<Location> {
        if qos == QoS::AtMostOnce && !self.queues_qos0 { self.live } else { self.reliable }
    }

    /// Creates the `number`-th of the members that a destination only counts.
    fn counted(destination: Destination, number: u32, interest: Interest) -> Self {
        let location = Some(Location::Remote(destination));
        let (location_id, live) = match destination {
            Destination::Node(node) => (node, location),
            Destination::Shard(shard) => (u64::from(shard), None),
        };
        let id = affinity(location_id, u64::from(number));
        let reliable = location.filter(|_| !interest.only_qos0);
        Self {
            id,
            is_listed: false,
            live,
            queues_qos0: interest.queues_qos0,
            reliable,
            is_busy: false,
            is_absent: false,
        }
    }
}

/// A shared subscription that matched.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) filter: TopicFilter,
    /// The filter for deliveries. Each publisher has its own, so that they do not contend for one reference count.
    pub(crate) label: Arc<TopicFilter>,
    /// The members that are connected to this node.
    pub(crate) local: Box<[LocalTarget]>,
    /// All connected members, beginning with those in `local`.
    pub(super) connected: Box<[Candidate]>,
    /// One entry for each shard with members, for messages that no connected member can get.
    pub(super) offline: Box<[Candidate]>,
    /// Tells which nodes are suspended. That changes no route, so it cannot be cached with the members.
    control: Option<Arc<ControlView>>,
}

impl Group {
    /// Collects the members. Without a cluster, only those on this node are included.
    pub(super) fn new(
        filter: TopicFilter,
        local: Vec<LocalTarget>,
        cluster: Option<&Cluster>,
        routes: &[(Destination, Interest)],
    ) -> Self {
        let mut builder = Builder::new(routes);
        for (index, copy) in local.iter().enumerate() {
            let subscriber = &copy.subscriber;
            let shard = subscriber.is_queued().then(|| cluster?.shard_of(&subscriber.client_id));
            builder.add(stable_id(&subscriber.client_id), Location::Local(index), shard, false);
        }
        if let Some(cluster) = cluster {
            let table = cluster.control.routes();
            for &(destination, interest) in routes {
                if matches!(destination, Destination::Node(node) if node != cluster.own.id) {
                    builder.add_node(destination, interest, table.connected(destination, &filter));
                }
            }
        }
        let (connected, offline) = builder.finish();
        let control = cluster.map(|cluster| Arc::clone(&cluster.control));
        Self { label: Arc::new(filter.clone()), filter, local: local.into(), connected, offline, control }
    }

    /// Returns the shards that have members.
    pub(crate) fn shards(&self) -> impl Iterator<Item = u32> {
        self.offline.iter().filter_map(|member| match member.reliable? {
            Location::Remote(Destination::Shard(shard)) => Some(shard),
            Location::Remote(Destination::Node(_)) | Location::Local(_) => None,
        })
    }

    /// Whether a member can take a message now, as far as this node knows.
    #[inline(always)]
    pub(super) fn is_ready(&self, candidate: &Candidate) -> bool {
        match candidate.live {
            Some(Location::Local(index)) => {
                self.local.get(index).is_some_and(|copy| !copy.subscriber.mailbox.is_saturated())
            }
            _ => !candidate.is_busy && !self.is_unserved(candidate),
        }
    }

    /// Whether a member gets nothing for now, because its connection is gone or on another node that is suspended.
    pub(super) fn is_unserved(&self, candidate: &Candidate) -> bool {
        let node = candidate.live.and_then(Location::node);
        candidate.is_absent
            || node.zip(self.control.as_ref()).is_some_and(|(node, control)| control.is_suspended(node))
    }
}

/// Joins the routes of nodes with those of shards. A connected persistent session appears in both.
struct Builder {
    connected: Vec<Candidate>,
    /// The route of each shard, and how many of its connected members are in `connected` already.
    shards: BTreeMap<u32, (Interest, u32)>,
}

impl Builder {
    fn new(routes: &[(Destination, Interest)]) -> Self {
        let shards = routes.iter().filter_map(|&(destination, interest)| match destination {
            Destination::Shard(shard) => Some((shard, (interest, 0))),
            Destination::Node(_) => None,
        });
        Self { connected: Vec::new(), shards: shards.collect() }
    }

    /// Adds a member that is connected at `live`. `shard` is `Some` if its messages are queued, with the shard if that is known.
    fn add(&mut self, id: u64, live: Location, shard: Option<Option<u32>>, is_busy: bool) {
        let reliable = match shard {
            None => Some(live),
            Some(shard) => shard.and_then(|shard| self.queue_location(shard)),
        };
        let route = shard.flatten().and_then(|shard| self.shards.get(&shard));
        let queues_qos0 = route.is_some_and(|(interest, _)| interest.queues_qos0);
        self.connected.push(Candidate {
            id,
            is_listed: true,
            live: Some(live),
            queues_qos0,
            reliable,
            is_busy,
            is_absent: false,
        });
    }

    /// Returns the path to a member's queue. There is none until the shard itself reports a connected member.
    fn queue_location(&mut self, shard: u32) -> Option<Location> {
        let (_, listed) = self.shards.get_mut(&shard).filter(|(interest, _)| interest.online > 0)?;
        *listed += 1;
        Some(Location::Remote(Destination::Shard(shard)))
    }

    fn add_node(&mut self, node: Destination, interest: Interest, listed: &[ConnectedMember]) {
        if listed.is_empty() {
            self.connected
                .extend((0..interest.members).map(|number| Candidate::counted(node, number, interest)));
        }
        for member in listed {
            self.add(member.id, Location::Remote(node), member.shard.map(Some), member.is_busy);
        }
    }

    fn finish(mut self) -> (Box<[Candidate]>, Box<[Candidate]>) {
        let mut offline = Vec::new();
        // A node that only counts its members may have any connection.
        let is_absent = self.connected.iter().all(|member| member.is_listed);
        for (shard, (interest, listed)) in self.shards {
            let counted = |number| Candidate::counted(Destination::Shard(shard), number, interest);
            let unlisted = (listed..interest.online).map(|number| Candidate { is_absent, ..counted(number) });
            self.connected.extend(unlisted);
            offline.push(counted(0));
        }
        (self.connected.into(), offline.into())
    }
}

#[cfg(test)]
mod tests {
    use zwerm_wire::TopicName;

    use super::*;
    use crate::config::SharedStrategy;
    use crate::delivery::shared::Picker;
    use crate::message::Message;

    /// Shards 0 and 1 each count one connected member, and one node has a connection.
    fn group(listed: &[ConnectedMember]) -> Group {
        let interest = Interest { members: 1, online: 1, ..Interest::default() };
        let mut builder = Builder::new(&[0, 1].map(|shard| (Destination::Shard(shard), interest)));
        builder.add_node(Destination::Node(7), Interest { only_qos0: true, ..interest }, listed);
        let (connected, offline) = builder.finish();
        let filter = TopicFilter::new("$share/workers/jobs").unwrap();
        Group { connected, offline, ..Group::new(filter, Vec::new(), None, &[]) }
    }

    #[test]
    fn a_member_whose_connection_no_node_has_is_the_last_choice() {
        use SharedStrategy::{HashClient, HashTopic, Local, Random, RoundRobin, Sticky};
        let suspect = Location::Remote(Destination::Shard(0));
        let counted = group(&[]);
        let listed = group(&[ConnectedMember { id: 1, shard: Some(1), is_busy: false }]);
        for strategy in [RoundRobin, Random, Local, Sticky, HashClient, HashTopic] {
            let mut picker = Picker::new(strategy);
            let mut share = |group: &Group, has_alternative: bool| {
                let picks = (0..100).map(|number| {
                    let topic = TopicName::new(format!("jobs/{number}")).unwrap();
                    let message = Message::plain(
                        number.to_string().into(),
                        topic,
                        QoS::ExactlyOnce,
                        false,
                        "job".into(),
                    );
                    picker.pick(group, &message, |location| has_alternative || location == suspect).unwrap()
                });
                picks.filter(|pick| pick.location == suspect).count()
            };
            assert_ne!(share(&counted, true), 0, "{strategy:?}: the node does not say which member it has");
            assert_eq!(share(&listed, true), 0, "{strategy:?}");
            assert_eq!(share(&listed, false), 100, "{strategy:?}");
        }
    }
}
