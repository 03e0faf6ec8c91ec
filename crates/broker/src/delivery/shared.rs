//! Chooses the member of a shared subscription that gets a message (MQTT 5.0 section 4.8.2).
//!
//! The publisher's node chooses among all connected members, and among offline ones only if there is none. A shard is told
//! which member was chosen. Another node chooses again among its own members, because it knows their load better; with
//! rendezvous hashing it arrives at the same member. Start at [`Picker::pick`].

use std::collections::HashMap;
use std::hash::Hash;

use foldhash::fast::RandomState;
use zwerm_cluster::forward::Origin;
use zwerm_routing::{Destination, affinity, stable_id};
use zwerm_sabotage::inject_bug;
use zwerm_wire::{QoS, TopicFilter};

use super::group::{Candidate, Group, Location};
use crate::config::SharedStrategy;
use crate::message::Message;

/// The number of groups for which a picker keeps state. When it is reached, all state is discarded.
const MAX_TRACKED_GROUPS: usize = 1_024;

/// The result of a choice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Pick {
    pub(crate) location: Location,
    /// What a remote destination needs to find the member, or 0 if it chooses by itself.
    pub(crate) member: u64,
}

/// Chooses members for the messages of one connection, outbox or forwarding queue.
#[derive(Debug)]
pub(crate) struct Picker {
    strategy: SharedStrategy,
    /// For `sticky`: the member's ID, by group and hash of the publisher's client ID.
    sticky: HashMap<(TopicFilter, u64), u64, RandomState>,
    /// The index of the member that was chosen last, by group. It starts at random, or the first member would get the first
    /// message of every publisher.
    cursors: HashMap<TopicFilter, usize, RandomState>,
}

/// The members that one message can go to.
struct Eligible<'a, F> {
    group: &'a Group,
    members: &'a [Candidate],
    qos: QoS,
    accepts: &'a F,
}

impl Picker {
    pub(crate) fn new(strategy: SharedStrategy) -> Self {
        Self { strategy, sticky: HashMap::default(), cursors: HashMap::default() }
    }

    /// Chooses among the members whose location `accepts` allows. Returns `None` if there is none.
    pub(crate) fn pick(
        &mut self,
        group: &Group,
        message: &Message,
        accepts: impl Fn(Location) -> bool,
    ) -> Option<Pick> {
        let qos = message.qos();
        let among = |members| Eligible { group, members, qos, accepts: &accepts };
        let key = match self.strategy {
            SharedStrategy::HashTopic => Some(stable_id(message.topic())),
            SharedStrategy::HashClient | SharedStrategy::Sticky => Some(stable_id(message.publisher())),
            SharedStrategy::Random | SharedStrategy::RoundRobin | SharedStrategy::Local => None,
        };
        inject_bug!(Affinity, key = key.filter(|_| message.origin().is_none()));
        let mut choose = |members| match key {
            Some(key) => self
                .by_key(&among(members), key, |member| !member.is_absent)
                .or_else(|| self.by_key(&among(members), key, |_| true)),
            None => self.by_load(&among(members), message),
        };
        let candidate = choose(&group.connected).or_else(|| choose(&group.offline))?;
        let location = candidate.location(qos)?;
        let member = match location {
            Location::Remote(Destination::Shard(_)) if candidate.is_listed => candidate.id,
            Location::Remote(Destination::Shard(_)) => key.unwrap_or_default(),
            // Naming the member splits batches, and only `sticky` has state that the other node lacks.
            Location::Remote(Destination::Node(_))
                if candidate.is_listed && self.strategy == SharedStrategy::Sticky =>
            {
                candidate.id
            }
            Location::Remote(Destination::Node(_)) | Location::Local(_) => 0,
        };
        Some(Pick { location, member })
    }

    /// Chooses among the members on this node, and returns an index of [`Group::local`]. `chosen` is the ID of the member that
    /// another node has chosen, or 0.
    pub(crate) fn pick_local(&mut self, group: &Group, message: &Message, chosen: u64) -> Option<usize> {
        let named = || group.connected.iter().find(|member| member.id == chosen)?.location(message.qos());
        let is_local = |location| matches!(location, Location::Local(_));
        let named = (chosen != 0).then(named).flatten().filter(|location| is_local(*location));
        match named.or_else(|| Some(self.pick(group, message, is_local)?.location))? {
            Location::Local(index) => Some(index),
            Location::Remote(_) => None,
        }
    }

    /// Chooses the same member for the same key, however busy it is, among those that satisfy `is_wanted`.
    fn by_key<'a>(
        &mut self,
        eligible: &Eligible<'a, impl Fn(Location) -> bool>,
        key: u64,
        is_wanted: impl Fn(&Candidate) -> bool,
    ) -> Option<&'a Candidate> {
        if self.strategy != SharedStrategy::Sticky {
            return eligible.highest(key, is_wanted);
        }
        let slot = (eligible.group.filter.clone(), key);
        let previous = self
            .sticky
            .get(&slot)
            .and_then(|id| eligible.highest(key, |member| member.id == *id && is_wanted(member)));
        previous.or_else(|| {
            let chosen = eligible.highest(key, is_wanted)?;
            remember(&mut self.sticky, slot, chosen.id);
            Some(chosen)
        })
    }

    /// Chooses a member that can take the message now. If there is none, a busy member comes before one that no node serves.
    fn by_load<'a>(
        &mut self,
        eligible: &Eligible<'a, impl Fn(Location) -> bool>,
        message: &Message,
    ) -> Option<&'a Candidate> {
        let is_ready = |member: &Candidate| eligible.group.is_ready(member);
        let is_served = |member: &Candidate| !eligible.group.is_unserved(member);
        if let Some(Origin { shard, sequence }) = message.origin() {
            // A new leader may publish it again, and only the same destination recognizes the duplicate. For a will that
            // matters more than load (P6). The destination of a QoS 2 message is recorded anyway.
            let key = affinity(u64::from(shard), sequence);
            let follows_load = message.is_redispatched() || message.qos() == QoS::ExactlyOnce;
            let by_load = || eligible.highest(key, is_ready).or_else(|| eligible.highest(key, is_served));
            return follows_load.then(by_load).flatten().or_else(|| eligible.highest(key, |_| true));
        }
        if self.strategy == SharedStrategy::Random {
            let start = random_index();
            let found = eligible
                .next(start, is_ready)
                .or_else(|| eligible.next(start, is_served))
                .or_else(|| eligible.next(start, |_| true));
            return found.map(|(_, member)| member);
        }
        let local = (self.strategy == SharedStrategy::Local).then(|| eligible.local());
        // `entry` would clone the filter for every message.
        let cursor = match self.cursors.get_mut(&eligible.group.filter) {
            Some(cursor) => cursor,
            None => remember(&mut self.cursors, eligible.group.filter.clone(), random_index()),
        };
        let start = cursor.wrapping_add(1);
        let is_local = |member: &Candidate| matches!(member.location(eligible.qos), Some(Location::Local(_)));
        let (index, member) =
            (local.as_ref().and_then(|local| local.next(start, |it| is_local(it) && is_ready(it))))
                .or_else(|| eligible.next(start, is_ready))
                .or_else(|| local.as_ref()?.next(start, is_local))
                .or_else(|| eligible.next(start, is_served))
                .or_else(|| eligible.next(start, |_| true))?;
        *cursor = index;
        Some(member)
    }
}

impl<'a, F: Fn(Location) -> bool> Eligible<'a, F> {
    fn includes(&self, member: &Candidate) -> bool {
        member.location(self.qos).is_some_and(self.accepts)
    }

    /// Narrows the members down to the first ones, which are those on this node.
    fn local(&self) -> Self {
        Self { members: self.members.get(..self.group.local.len()).unwrap_or_default(), ..*self }
    }

    /// Returns the first member from index `start` on, wrapping around, that satisfies `is_wanted`.
    fn next(&self, start: usize, is_wanted: impl Fn(&Candidate) -> bool) -> Option<(usize, &'a Candidate)> {
        let count = self.members.len();
        let start = if start < count { start } else { start.checked_rem(count)? };
        // With a chain of two ranges, the compiler makes a call for each member, and a saturated group visits them all.
        for index in (start..start + count).map(|index| index.checked_sub(count).unwrap_or(index)) {
            let member = self.members.get(index)?;
            if is_wanted(member) && self.includes(member) {
                return Some((index, member));
            }
        }
        None
    }

    /// Returns the member with the highest affinity to `key` among those that satisfy `is_wanted`.
    fn highest(&self, key: u64, is_wanted: impl Fn(&Candidate) -> bool) -> Option<&'a Candidate> {
        let mut best: Option<(u64, &Candidate)> = None;
        for member in self.members.iter().filter(|member| is_wanted(member)) {
            let score = affinity(member.id, key);
            // Checking the location costs more than the hash, so it comes second.
            if best.is_none_or(|(highest, _)| score > highest) && self.includes(member) {
                best = Some((score, member));
            }
        }
        best.map(|(_, member)| member)
    }
}

/// Stores a value and returns a reference to it. A map that has reached [`MAX_TRACKED_GROUPS`] entries is cleared first.
fn remember<K: Eq + Hash, V>(map: &mut HashMap<K, V, RandomState>, key: K, value: V) -> &mut V {
    if map.len() >= MAX_TRACKED_GROUPS {
        map.clear();
    }
    map.entry(key).insert_entry(value).into_mut()
}

fn random_index() -> usize {
    usize::try_from(rand::random::<u32>()).unwrap_or_default()
}
