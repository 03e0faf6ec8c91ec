//! A shard's routes: the filters that its persistent sessions subscribe to with QoS 1 or 2. Its leader publishes them
//! to the control group, as a [`RouteDifference`]. Start at [`Routes`].

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use zwerm_routing::{CompactRoute, Destination, Interest, RouteKey, RouteTable};
use zwerm_wire::TopicFilter;

use crate::records::{self, CompactChanges, ShardRoutes};

/// Routes by filter. Cloning is O(1), and diffing two similar maps is nearly as cheap.
pub type Routes = OrdMap<TopicFilter, ShardRoute>;

/// The route for a filter that persistent sessions of the shard subscribe to with QoS 1 or 2.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShardRoute {
    /// The number of members of a shared subscription, or 1 for any other filter. Never 0.
    pub members: u32,
    /// The number of connected members of a shared subscription, or 0 for any other filter.
    pub online: u32,
    /// The routes version at which this route was created, or began to queue QoS 0 messages.
    pub since: u64,
    /// Whether at least one subscription also queues QoS 0 messages.
    pub queues_qos0: bool,
}

impl ShardRoute {
    /// Returns the record of this route.
    #[must_use]
    pub fn record(self, filter: &TopicFilter) -> records::ShardRoute {
        let Self { members, online, since, queues_qos0 } = self;
        records::ShardRoute { filter: filter.as_str().to_owned(), members, since, online, queues_qos0 }
    }

    fn interest(self) -> Interest {
        let Self { members, since, online, queues_qos0 } = self;
        Interest { members, only_qos0: false, since, online, queues_qos0 }
    }
}

/// The changes that bring a shard's routes in the route table up to date.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RouteDifference {
    text: Vec<records::ShardRoute>,
    added: Vec<CompactRoute>,
    removed: Vec<CompactRoute>,
}

impl RouteDifference {
    /// Returns the changes that turn `old` into `new`, in a table with this key.
    #[must_use]
    pub fn between(old: &Routes, new: &Routes, key: Option<RouteKey>) -> Self {
        let mut difference = Self::default();
        for item in old.diff(new) {
            let (filter, old, new) = match item {
                DiffItem::Add(filter, new) => (filter, None, Some(*new)),
                DiffItem::Update { old: (_, old), new: (filter, new) } => (filter, Some(*old), Some(*new)),
                DiffItem::Remove(filter, old) => (filter, Some(*old), None),
            };
            let Some(compact) = key.and_then(|key| key.compact(filter, Interest::NONE)) else {
                difference.text.push(new.map_or_else(|| removal(filter), |route| route.record(filter)));
                continue;
            };
            let [old, new] =
                [old, new].map(|route| route.map(|route| compact.with_interest(route.interest())));
            if old != new {
                difference.removed.extend(old);
                difference.added.extend(new);
            }
        }
        difference
    }

    /// Returns the changes that turn the table's routes to `shard` into `wanted`.
    #[must_use]
    pub fn from_table(table: &RouteTable, shard: u32, wanted: &Routes) -> Self {
        let shard = Destination::Shard(shard);
        let surplus = table.routes_of(shard).filter(|(filter, _)| !wanted.contains_key(*filter));
        let mut text: Vec<_> = surplus.map(|(filter, _)| removal(filter)).collect();
        let mut compact = Vec::new();
        for (filter, route) in wanted {
            match table.key().and_then(|key| key.compact(filter, route.interest())) {
                Some(route) => compact.push(route),
                None if table.interest(shard, filter) == route.interest() => {}
                None => text.push(route.record(filter)),
            }
        }
        compact.sort_unstable();
        let mut added = Vec::new();
        let mut removed = Vec::new();
        let mut present = table.compact_routes_of(shard).into_iter().peekable();
        for route in compact {
            removed.extend(std::iter::from_fn(|| present.next_if(|other| *other < route)));
            if present.next_if_eq(&route).is_none() {
                added.push(route);
            }
        }
        removed.extend(present);
        Self { text, added, removed }
    }

    /// Splits the changes into at least one command, of which the first applies after `base` others.
    ///
    /// `fitting` is given the sizes of the remaining changes in bytes, and returns how many go into the next command.
    /// Compact routes are removed last, so a route whose QoS flags change is never missing between two commands.
    pub fn commands(
        &self,
        shard: u32,
        base: u64,
        version: u64,
        fitting: impl Fn(&mut dyn Iterator<Item = usize>) -> usize,
    ) -> Vec<ShardRoutes> {
        let mut text = &self.text[..];
        let mut added = &self.added[..];
        let mut removed = &self.removed[..];
        let mut commands = Vec::new();
        loop {
            let compact = std::iter::repeat_n(CompactRoute::BYTES, added.len() + removed.len());
            let mut room = fitting(&mut text.iter().map(|route| route.filter.len()).chain(compact)).max(1);
            let set = take(&mut text, &mut room).to_vec();
            let compact = CompactChanges::new(take(&mut added, &mut room), take(&mut removed, &mut room));
            let more = !(text.is_empty() && added.is_empty() && removed.is_empty());
            commands.push(ShardRoutes {
                shard,
                base: base + commands.len() as u64,
                version,
                more,
                set,
                compact,
            });
            if !more {
                return commands;
            }
        }
    }
}

/// Splits off as many leading items as there is room for, and reduces the room accordingly.
fn take<'a, T>(items: &mut &'a [T], room: &mut usize) -> &'a [T] {
    let (taken, rest) = items.split_at(items.len().min(*room));
    *items = rest;
    *room -= taken.len();
    taken
}

fn removal(filter: &TopicFilter) -> records::ShardRoute {
    records::ShardRoute { filter: filter.as_str().to_owned(), ..records::ShardRoute::default() }
}
