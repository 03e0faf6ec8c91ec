//! The control commands that change the routes of a node or a shard. Start at [`Control::set_routes`].
//!
//! # Compact routes
//!
//! A route with text is *set*, but a compact route is *added* or *removed*, once for each filter, because only its
//! proposer can tell filters with the same hash apart. The counts stay exact, and P4 holds, for these reasons:
//!
//! * A command is applied at most once, and to the routes that its proposer expected. A node has one command in flight,
//!   with a version, and a shard's command names the number of commands before it.
//! * Whether a route is compact depends only on its filter and the feature level. The command that raises the level
//!   converts each route into one compact route, so a proposer's record of what it has published stays valid.
//! * A command that was encoded before the level rose, and is applied after, would set such a route by its text. It is
//!   rejected as a whole with [`Refusal::Level`], and encoded again. The version is checked first, so the retry of a
//!   command that was applied before the conversion is still recognized as a duplicate.

use zwerm_routing::{
    CompactRoute, ConnectedMember, Destination, Interest, MAX_LISTED_MEMBERS, RouteKey, RouteTable,
};
use zwerm_sabotage::inject_bug;
use zwerm_wire::TopicFilter;

use crate::control::Control;
use crate::limits::MAX_ROUTES;
use crate::records::{CompactChanges, Refusal, Route, Routes, ShardRoute, ShardRoutes};

/// The validated contents of a command.
struct Changes {
    set: Vec<(TopicFilter, Interest)>,
    added: Vec<CompactRoute>,
    removed: Vec<CompactRoute>,
}

impl Changes {
    /// Parses the routes of a command. One invalid route rejects them all.
    fn parse<'a>(
        set: impl ExactSizeIterator<Item = (&'a str, Interest)>,
        compact: Option<&CompactChanges>,
    ) -> Result<Self, Refusal> {
        let (added, removed) =
            compact.map_or((&[][..], &[][..]), |compact| (&compact.added, &compact.removed));
        if set.len() + (added.len() + removed.len()) / CompactRoute::BYTES > MAX_ROUTES {
            return Err(Refusal::Limit);
        }
        let set = set.map(|(filter, interest)| Some((TopicFilter::new(filter.to_owned()).ok()?, interest)));
        match (set.collect(), CompactRoute::decode_all(added), CompactRoute::decode_all(removed)) {
            (Some(set), Some(added), Some(removed)) => Ok(Self { set, added, removed }),
            _ => Err(Refusal::Invalid),
        }
    }

    /// Checks that each route has the form in which a table with this key stores it.
    fn check_form(&self, key: Option<RouteKey>) -> Result<(), Refusal> {
        let is_valid = match key {
            None => self.added.is_empty() && self.removed.is_empty(),
            Some(key) => self.set.iter().all(|(filter, interest)| key.compact(filter, *interest).is_none()),
        };
        if is_valid { Ok(()) } else { Err(Refusal::Level) }
    }

    fn apply(&self, table: &mut RouteTable, destination: Destination) {
        table.change(destination, self.set.iter().map(|(filter, interest)| (filter, *interest)));
        table.change_compact(destination, &self.added, &self.removed);
        inject_bug!(CountEqualRoutes, {
            let equal = table.compact_routes_of(destination);
            let equal: Vec<_> = equal.into_iter().filter(|route| self.removed.contains(route)).collect();
            table.change_compact(destination, &[], &equal);
        });
    }
}

impl Control {
    pub(crate) fn set_routes(&mut self, routes: &Routes) -> Result<(), Refusal> {
        let set = routes.set.iter().map(|route| (route.filter.as_str(), route_interest(route)));
        let changes = Changes::parse(set, routes.compact.as_ref())?;
        let shared = || changes.set.iter().zip(&routes.set).filter(|((filter, _), _)| filter.is_shared());
        if shared().any(|(_, route)| route.connected.len() > MAX_LISTED_MEMBERS) {
            return Err(Refusal::Limit);
        }
        let key = self.routes.key();
        let member = self.current_member(routes.node, routes.incarnation)?;
        if routes.version <= member.routes_version {
            return Err(Refusal::StaleVersion);
        }
        changes.check_form(key)?;
        member.routes_version = routes.version;
        let node = Destination::Node(routes.node);
        if routes.full {
            self.routes.remove_compact(node);
            self.routes.replace(node, changes.set.iter().cloned());
            self.routes.change_compact(node, &changes.added, &changes.removed);
        } else {
            changes.apply(&mut self.routes, node);
        }
        for ((filter, _), route) in shared() {
            self.routes.set_connected(node, filter, &connected_members(route));
        }
        Ok(())
    }

    pub(crate) fn set_shard_routes(&mut self, routes: &ShardRoutes) -> Result<(), Refusal> {
        let set = routes.set.iter().map(|route| (route.filter.as_str(), shard_route_interest(route)));
        let changes = Changes::parse(set, routes.compact.as_ref())?;
        if routes.shard >= self.shards() {
            return Err(Refusal::Invalid);
        }
        let mut published = self.published(routes.shard);
        let is_stale = routes.version <= published.version || routes.version < published.started;
        if is_stale || routes.base != published.commands {
            return Err(Refusal::StaleVersion);
        }
        changes.check_form(self.routes.key())?;
        published.commands += 1;
        published.started = routes.version;
        if !routes.more {
            published.version = routes.version;
        }
        self.published.insert(routes.shard, published);
        changes.apply(&mut self.routes, Destination::Shard(routes.shard));
        Ok(())
    }
}

impl CompactChanges {
    /// Encodes changes to compact routes. Returns `None` if there are none.
    #[must_use]
    pub fn new(added: &[CompactRoute], removed: &[CompactRoute]) -> Option<Self> {
        let encode = |routes: &[CompactRoute]| {
            let mut bytes = Vec::with_capacity(routes.len() * CompactRoute::BYTES);
            routes.iter().for_each(|route| route.encode(&mut bytes));
            bytes.into()
        };
        (!added.is_empty() || !removed.is_empty())
            .then(|| Self { added: encode(added), removed: encode(removed) })
    }
}

pub(crate) fn route_interest(route: &Route) -> Interest {
    Interest { only_qos0: route.only_qos0, ..Interest::new(route.members) }
}

pub(crate) fn connected_members(route: &Route) -> Vec<ConnectedMember> {
    let member = |record: &crate::records::ConnectedMember| ConnectedMember {
        id: record.id,
        shard: record.shard,
        is_busy: record.busy,
    };
    route.connected.iter().map(member).collect()
}

impl Route {
    /// Creates the record of a node's route.
    #[must_use]
    pub fn new(filter: &TopicFilter, interest: Interest, connected: &[ConnectedMember]) -> Self {
        let record = |member: &ConnectedMember| crate::records::ConnectedMember {
            id: member.id,
            shard: member.shard,
            busy: member.is_busy,
        };
        Self {
            filter: filter.as_str().to_owned(),
            members: interest.members,
            only_qos0: interest.only_qos0,
            connected: connected.iter().map(record).collect(),
        }
    }
}

pub(crate) fn shard_route_interest(route: &ShardRoute) -> Interest {
    Interest {
        since: route.since,
        online: route.online,
        queues_qos0: route.queues_qos0,
        ..Interest::new(route.members)
    }
}
