//! The subscription index of a shard's persistent sessions: lookup by topic, members of shared subscriptions, and the
//! resulting routes. Start at [`Interest::set`].

use imbl::OrdMap;
use zwerm_routing::{FilterTrie, Matches};
use zwerm_wire::{TopicFilter, TopicName};

use crate::group::Group;
use crate::routes::{Routes, ShardRoute};
use crate::session::Options;

/// An index derived from the subscriptions of all sessions, except for the versions of the routes. Cloning is O(1).
#[derive(Debug, Clone, Default)]
pub(crate) struct Interest {
    /// Non-shared subscriptions. Those with QoS 0 are included, because their identifiers are attached to messages that
    /// overlapping subscriptions queue.
    plain: FilterTrie<u64, Options>,
    /// Shared subscriptions whose messages are queued.
    groups: OrdMap<TopicFilter, Group>,
    /// Session counts for the non-shared filters whose route more than one session needs.
    route_refcounts: OrdMap<TopicFilter, u32>,
    /// For each filter, the number of subscriptions that also queue QoS 0 messages, unless it is 0.
    qos0_counts: OrdMap<TopicFilter, u32>,
    routes: Routes,
    version: u64,
}

impl Interest {
    /// Sets or removes a session's subscription. The filter is kept: it must share no buffer with a log entry.
    pub(crate) fn set(
        &mut self,
        filter: &TopicFilter,
        session: u64,
        options: Option<Options>,
        is_online: bool,
    ) {
        if filter.is_shared() {
            return self.set_member(
                filter,
                session,
                options.filter(|options| options.is_queued()),
                is_online,
            );
        }
        let old = match options {
            Some(options) => self.plain.insert(filter, session, options),
            None => self.plain.remove(filter, &session),
        };
        self.count_qos0(filter, old, options);
        let was_routed = old.is_some_and(Options::is_routed);
        let is_routed = options.is_some_and(Options::is_routed);
        let route = self.routes.get(filter).copied();
        debug_assert!(!was_routed || route.is_some(), "a routed subscription has a route");
        let is_needed = match (was_routed, is_routed) {
            (false, true) => {
                if route.is_some() {
                    *self.route_refcounts.entry(filter.clone()).or_insert(1) += 1;
                }
                true
            }
            (true, false) => self.remove_route_ref(filter),
            _ => route.is_some(),
        };
        // The route may remain, and still change whether it takes QoS 0 messages.
        self.replace_route(filter, route, u32::from(is_needed), 0);
    }

    /// Returns the copy of a filter that its route has, if any, so that all its subscribers can share the text.
    pub(crate) fn intern<'a>(&'a self, filter: &'a TopicFilter) -> &'a TopicFilter {
        self.routes.get_key_value(filter).map_or(filter, |(stored, _)| stored)
    }

    fn count_qos0(&mut self, filter: &TopicFilter, old: Option<Options>, new: Option<Options>) {
        let count = |options: Option<Options>| u32::from(options.is_some_and(|options| options.queues_qos0));
        if count(old) == count(new) {
            return;
        }
        let before = self.qos0_counts.get(filter).copied().unwrap_or(0);
        debug_assert!(before >= count(old), "every subscription that queues QoS 0 messages is counted");
        match (before + count(new)).saturating_sub(count(old)) {
            0 => self.qos0_counts.remove(filter),
            total => self.qos0_counts.insert(filter.clone(), total),
        };
    }

    /// Returns whether another session still needs the route.
    fn remove_route_ref(&mut self, filter: &TopicFilter) -> bool {
        match self.route_refcounts.get_mut(filter) {
            None => return false,
            Some(sessions) if *sessions > 2 => *sessions -= 1,
            Some(_) => {
                self.route_refcounts.remove(filter);
            }
        }
        true
    }

    fn set_member(&mut self, filter: &TopicFilter, session: u64, options: Option<Options>, is_online: bool) {
        if options.is_none() && !self.groups.contains_key(filter) {
            return;
        }
        let group = self.groups.entry(filter.clone()).or_default();
        let old = group.set(session, options, is_online);
        let (members, online) = counts(group);
        self.count_qos0(filter, old, options);
        if members == 0 {
            self.groups.remove(filter);
        }
        self.set_route(filter, members, online);
    }

    /// Marks a session as online or offline in one of its shared subscriptions.
    pub(crate) fn move_member(&mut self, filter: &TopicFilter, session: u64, is_online: bool) {
        if let Some(group) = self.groups.get_mut(filter) {
            group.move_member(session, is_online);
            let (members, online) = counts(group);
            self.set_route(filter, members, online);
        }
    }

    fn set_route(&mut self, filter: &TopicFilter, members: u32, online: u32) {
        self.replace_route(filter, self.routes.get(filter).copied(), members, online);
    }

    fn replace_route(&mut self, filter: &TopicFilter, old: Option<ShardRoute>, members: u32, online: u32) {
        let queues_qos0 = self.qos0_counts.contains_key(filter);
        let before = old.map_or((0, 0, false), |old| (old.members, old.online, old.queues_qos0));
        if before == (members, online, queues_qos0) {
            return;
        }
        self.version += 1;
        if members == 0 {
            self.routes.remove(filter);
        } else {
            // A subscriber that widens the route has to wait for it, like one that creates it.
            let since =
                old.filter(|old| old.queues_qos0 || !queues_qos0).map_or(self.version, |old| old.since);
            self.routes.insert(filter.clone(), ShardRoute { members, online, since, queues_qos0 });
        }
    }

    /// Returns one entry per matching non-shared subscription, sorted by session.
    pub(crate) fn matches(&self, topic: &TopicName) -> Vec<(u64, Options)> {
        let mut found = Matches::new();
        self.plain.matches(topic, &mut found);
        found.plain.sort_by_key(|(session, _)| *session);
        found.plain
    }

    /// Lets `choose` select a member of a shared subscription, and returns it with the filter as it is stored here.
    pub(crate) fn pick(
        &mut self,
        filter: &TopicFilter,
        choose: impl FnOnce(&mut Group) -> Option<(u64, Options)>,
    ) -> Option<(TopicFilter, u64, Options)> {
        let (stored, _) = self.groups.get_key_value(filter)?;
        let stored = stored.clone();
        let (session, options) = choose(self.groups.get_mut(filter)?)?;
        Some((stored, session, options))
    }

    /// Returns all shared subscriptions with their members.
    pub(crate) fn groups(&self) -> impl Iterator<Item = (&TopicFilter, &Group)> {
        self.groups.iter()
    }

    /// Returns about how many non-shared subscriptions repeat the filter of another one.
    pub(crate) fn repeated(&self) -> usize {
        if self.route_refcounts.is_empty() {
            0
        } else {
            (self.plain.len() + self.groups.len()).saturating_sub(self.routes.len())
        }
    }

    pub(crate) fn routes(&self) -> &Routes {
        &self.routes
    }

    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// Returns the version at which a filter's route was created, or 0 if it has none.
    pub(crate) fn since(&self, filter: &TopicFilter) -> u64 {
        self.routes.get(filter).map_or(0, |route| route.since)
    }

    /// Returns the shared subscriptions that have a cursor, with its value.
    pub(crate) fn cursors(&self) -> impl Iterator<Item = (&TopicFilter, u64)> {
        self.groups.iter().map(|(filter, group)| (filter, group.cursor())).filter(|(_, cursor)| *cursor > 0)
    }

    /// Restores a cursor, or returns `None` if there is no such shared subscription.
    pub(crate) fn restore_cursor(&mut self, filter: &TopicFilter, cursor: u64) -> Option<()> {
        self.groups.get_mut(filter)?.restore_cursor(cursor);
        Some(())
    }

    /// Restores the creation version of a route, or returns `None` if the route does not match the sessions.
    pub(crate) fn restore_route(&mut self, filter: &TopicFilter, wanted: ShardRoute) -> Option<()> {
        let route = self
            .routes
            .get_mut(filter)
            .filter(|route| ShardRoute { since: wanted.since, ..**route } == wanted)?;
        route.since = wanted.since;
        Some(())
    }

    pub(crate) fn restore_version(&mut self, version: u64) {
        self.version = version;
    }
}

fn counts(group: &Group) -> (u32, u32) {
    let count = |members| u32::try_from(members).unwrap_or(u32::MAX);
    (count(group.members()), count(group.online()))
}
