//! The cluster's route table, which maps topic filters to the nodes and shards that have subscribers for them.
//!
//! Routes with text are in a trie, and in a second index by destination that makes it cheap to remove or replace the
//! routes of one node. Once the table has a key, most routes are compact instead (`shape.rs`, `compact_routes.rs`). Start
//! at [`RouteTable::matches`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;
use zwerm_wire::{TopicFilter, TopicName};

use crate::compact_routes::CompactRoutes;
use crate::destination::{Destination, Interest};
use crate::presence::{EventKind, EventRoutes};
use crate::shape::{CompactRoute, RouteKey};
use crate::{ConnectedMember, FilterTrie, Matches};

/// The typical memory of a compact route, including its share of the tree and the allocator's rounding.
const COMPACT_ROUTE_BYTES: usize = 16;
/// The typical memory of a route with text.
const TEXT_ROUTE_BYTES: usize = 660;

/// The routes with text of one destination.
type Routes = OrdMap<TopicFilter, Interest>;

/// A map from filters to destinations and their interest. Cloning is O(1).
#[derive(Debug, Clone, Default)]
pub struct RouteTable {
    trie: FilterTrie<Destination, Interest>,
    by_destination: OrdMap<Destination, Routes>,
    /// The member lists of shared subscriptions. Each belongs to a route and is removed with it.
    connected: OrdMap<(Destination, TopicFilter), Arc<[ConnectedMember]>>,
    events: EventRoutes,
    /// `None` while all routes have text.
    key: Option<RouteKey>,
    compact: CompactRoutes,
    generation: u64,
    /// No route of a shared subscription has changed after this generation.
    shared_generation: u64,
}

impl RouteTable {
    /// Creates an empty table with generation 0.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Restores a table from its generation, and from its routes with text and their member lists.
    #[must_use]
    pub fn restore(
        generation: u64,
        routes: impl IntoIterator<Item = (Destination, TopicFilter, Interest, Vec<ConnectedMember>)>,
    ) -> Self {
        let mut table = Self::new();
        for (destination, filter, interest, connected) in routes {
            table.set(destination, &filter, interest);
            table.set_connected(destination, &filter, &connected);
        }
        (table.generation, table.shared_generation) = (generation, generation);
        table
    }

    /// Completes [`restore`](Self::restore) for a table that has a key.
    pub fn restore_compact(
        &mut self,
        key: RouteKey,
        routes: impl IntoIterator<Item = (Destination, CompactRoute)>,
    ) {
        (self.key, self.compact) = (Some(key), CompactRoutes::new(routes));
    }

    /// Sets the key, and converts every route that has a compact form, in one step. From then on, those routes must be
    /// changed with [`change_compact`](Self::change_compact). It does nothing if the table already has a key.
    pub fn convert(&mut self, key: RouteKey) {
        if self.key.is_some() {
            return;
        }
        let mut compact = Vec::with_capacity(self.len());
        let mut text = Vec::new();
        for (&destination, routes) in &self.by_destination {
            for (filter, &interest) in routes {
                match key.compact(filter, interest) {
                    Some(route) => compact.push((destination, route)),
                    None => {
                        let connected = self.connected(destination, filter).to_vec();
                        text.push((destination, filter.clone(), interest, connected));
                    }
                }
            }
        }
        *self = Self::restore(self.generation + 1, text);
        self.restore_compact(key, compact);
    }

    /// Returns the key of the compact routes, or `None` while all routes have text.
    #[must_use]
    pub fn key(&self) -> Option<RouteKey> {
        self.key
    }

    /// Adds and then removes compact routes of one destination, as a single generation. Each stands for one filter, so a
    /// route that was added twice has to be removed twice.
    pub fn change_compact(
        &mut self,
        destination: Destination,
        added: &[CompactRoute],
        removed: &[CompactRoute],
    ) {
        let mut changed = !added.is_empty();
        added.iter().for_each(|route| self.compact.add(destination, *route));
        removed.iter().for_each(|route| changed |= self.compact.remove(destination, *route));
        self.generation += u64::from(changed);
    }

    /// Removes all compact routes of a destination, and returns whether it had any.
    pub fn remove_compact(&mut self, destination: Destination) -> bool {
        let changed = self.compact.remove_all(destination);
        self.generation += u64::from(changed);
        changed
    }

    /// Sets a route with text, or removes it if `interest` has no members. Returns whether the table changed.
    pub fn set(&mut self, destination: Destination, filter: &TopicFilter, interest: Interest) -> bool {
        self.change(destination, [(filter, interest)])
    }

    /// Sets several routes of one destination like [`set`](Self::set), as a single generation.
    pub fn change<'a>(
        &mut self,
        destination: Destination,
        set: impl IntoIterator<Item = (&'a TopicFilter, Interest)>,
    ) -> bool {
        let mut set = set.into_iter().peekable();
        if set.peek().is_none() {
            return false;
        }
        let mut routes = self.by_destination.remove(&destination).unwrap_or_default();
        let mut changed = false;
        for (filter, interest) in set {
            changed |= self.put(destination, &mut routes, filter, interest);
        }
        if !routes.is_empty() {
            self.by_destination.insert(destination, routes);
        }
        self.generation += u64::from(changed);
        changed
    }

    /// Replaces a destination's routes with text, leaving unchanged routes untouched. If a filter is repeated, the last
    /// one wins. Returns whether the table changed.
    pub fn replace(
        &mut self,
        destination: Destination,
        routes: impl IntoIterator<Item = (TopicFilter, Interest)>,
    ) -> bool {
        let wanted: Routes = routes.into_iter().collect();
        let old = self.by_destination.get(&destination).cloned().unwrap_or_default();
        let removed = old.keys().filter(|filter| !wanted.contains_key(*filter));
        let removed = removed.map(|filter| (filter, Interest::NONE));
        self.change(destination, removed.chain(wanted.iter().map(|(filter, interest)| (filter, *interest))))
    }

    /// Replaces the member list of a shared subscription at a destination. It does nothing unless there is such a route.
    pub fn set_connected(
        &mut self,
        destination: Destination,
        filter: &TopicFilter,
        members: &[ConnectedMember],
    ) {
        if self.connected(destination, filter) == members || self.interest(destination, filter).members == 0 {
            return;
        }
        let key = (destination, filter.clone());
        if members.is_empty() {
            self.connected.remove(&key);
        } else {
            self.connected.insert(key, members.into());
        }
        self.generation += 1;
        self.shared_generation = self.generation;
    }

    /// Returns the members of a shared subscription that a destination has listed.
    #[must_use]
    pub fn connected(&self, destination: Destination, filter: &TopicFilter) -> &[ConnectedMember] {
        let listed = filter.is_shared().then(|| self.connected.get(&(destination, filter.clone())));
        listed.flatten().map_or(&[], |members| members)
    }

    /// Removes all routes of a destination. Returns whether it had any.
    pub fn remove(&mut self, destination: Destination) -> bool {
        let had_compact = self.remove_compact(destination);
        let Some(routes) = self.by_destination.remove(&destination) else { return had_compact };
        for filter in routes.keys() {
            self.remove_route(destination, filter);
        }
        self.generation += 1;
        true
    }

    fn remove_route(&mut self, destination: Destination, filter: &TopicFilter) {
        self.trie.remove(filter, &destination);
        self.events.remove(filter);
        if filter.is_shared() {
            self.shared_generation = self.generation + 1;
            self.connected.remove(&(destination, filter.clone()));
        }
    }

    fn put(
        &mut self,
        destination: Destination,
        routes: &mut Routes,
        filter: &TopicFilter,
        interest: Interest,
    ) -> bool {
        let wanted = Some(interest).filter(|interest| interest.members > 0);
        if routes.get(filter).copied() == wanted {
            return false;
        }
        match wanted {
            None => {
                routes.remove(filter);
                self.remove_route(destination, filter);
            }
            Some(interest) => {
                if routes.insert(filter.clone(), interest).is_none() {
                    self.events.add(filter);
                }
                self.trie.insert(filter, destination, interest);
                if filter.is_shared() {
                    self.shared_generation = self.generation + 1;
                }
            }
        }
        true
    }

    /// Returns the destinations that have routes, in order: nodes, then shards.
    pub fn destinations(&self) -> impl Iterator<Item = Destination> {
        let all = self.by_destination.keys().copied().chain(self.compact.destinations());
        all.collect::<BTreeSet<_>>().into_iter()
    }

    /// Returns a destination's routes with text, sorted by filter.
    pub fn routes_of(&self, destination: Destination) -> impl Iterator<Item = (&TopicFilter, Interest)> {
        let routes = self.by_destination.get(&destination).into_iter();
        routes.flat_map(|routes| routes.iter().map(|(filter, interest)| (filter, *interest)))
    }

    /// Returns a destination's compact routes, sorted. If it has any, this visits those of all destinations.
    #[must_use]
    pub fn compact_routes_of(&self, destination: Destination) -> Vec<CompactRoute> {
        self.compact.of(destination)
    }

    /// Returns the sorted compact routes of each destination, as [`CompactRoute::encode`] writes them.
    #[must_use]
    pub fn encode_compact(&self) -> BTreeMap<Destination, Vec<u8>> {
        self.compact.encode()
    }

    /// Returns a destination's interest in a filter, or [`Interest::NONE`] if it has no such route. For a compact route,
    /// it may be that of another filter with the same hash.
    #[must_use]
    pub fn interest(&self, destination: Destination, filter: &TopicFilter) -> Interest {
        if let Some(route) = self.key.and_then(|key| key.compact(filter, Interest::NONE)) {
            let found = self.compact.get(route.shape(), route.hash).find(|(other, _)| *other == destination);
            return found.map_or(Interest::NONE, |(_, interest)| interest);
        }
        let routes = self.by_destination.get(&destination);
        routes.and_then(|routes| routes.get(filter)).copied().unwrap_or_default()
    }

    /// Adds the routes that match `topic` to `found`. A destination appears once per matching filter. A hash
    /// collision adds a route that does not match, so the destination must match the topic against its own filters.
    pub fn matches(&self, topic: &TopicName, found: &mut Matches<Destination, Interest>) {
        if !self.trie.is_empty() {
            self.trie.matches(topic, found);
        }
        if let Some(key) = &self.key {
            self.compact.matches(key, topic, &mut found.plain);
        }
    }

    /// Returns whether any route may match presence events of this kind.
    #[must_use]
    pub fn routes_events(&self, kind: EventKind) -> bool {
        self.events.contains(kind)
    }

    /// Returns a counter that increases on every change. A cached lookup is valid while it stays the same.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns a generation after which no route or member list of a shared subscription has changed.
    #[must_use]
    pub fn shared_generation(&self) -> u64 {
        self.shared_generation
    }

    /// Returns the number of shapes that compact routes use.
    #[must_use]
    pub fn shapes(&self) -> usize {
        self.compact.shapes()
    }

    /// Estimates the table's memory from the numbers of compact routes and of routes with text, or from long filters.
    #[must_use]
    pub fn approximate_bytes(&self) -> usize {
        self.compact.len() * COMPACT_ROUTE_BYTES
            + (self.trie.len() * TEXT_ROUTE_BYTES).max(self.trie.filter_bytes())
    }

    /// Returns the number of routes (pairs of destination and filter).
    #[must_use]
    pub fn len(&self) -> usize {
        self.trie.len() + self.compact.len()
    }

    /// Returns whether the table has no routes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
