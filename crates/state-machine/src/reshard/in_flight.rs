//! Finishes the outbox entries that a backup caught on their way to other shards.
//!
//! A shard remembers which entries it has received. A new shard, however, can combine sessions that have an entry with
//! sessions that lack it, so publishing the entry again would either duplicate or lose it (P2). Such entries, and all
//! before them to keep the order (P9), are therefore delivered to the *old* shards first, whose records tell which of
//! them still need it. Only the shared subscriptions that have not received it remain in the outbox, and the new shards
//! need no deduplication records. Start at [`InFlight::survey`].

use std::collections::{BTreeMap, BTreeSet};

use zwerm_wire::{TopicFilter, TopicName};

use crate::Shard;
use crate::limits::OUTBOX_WINDOW;
use crate::outbox::{PickLocation, Target};
use crate::records::outbox_dedup_entry::Destination;
use crate::records::shard_command::Command;
use crate::records::{Enqueue, Message, Origin, OutboxRecord, Retain, ShardCommand};

/// An outbox entry with this prefix, such as a will, is stored as a delayed message instead of being delivered.
const DELAYED_PREFIX: &str = "$delayed/";

/// The old shard and the sequence number of an outbox entry.
type Position = (u32, u64);

/// What all old shards know about the entries at the front of their outboxes.
#[derive(Debug, Default)]
pub struct InFlight {
    /// The entries that a leader may have begun to publish.
    front: BTreeMap<Position, FrontEntry>,
    /// For each shard, the last entry that is known to have left it.
    started: BTreeMap<u32, u64>,
    /// The shared subscriptions that have, or may have, received each entry.
    served: BTreeMap<Position, BTreeSet<String>>,
    /// The shared subscriptions of each entry that were assigned to a shard, each with that shard.
    picked: BTreeMap<Position, Vec<(u32, String)>>,
    /// The newest entry that each shard has received from each outbox, by the receiving and the sending shard.
    newest: BTreeMap<(u32, u32), u64>,
    /// The entries that some shard has queued for non-shared subscriptions, or stored as a delayed message.
    arrived: BTreeSet<Position>,
    /// The shared subscriptions of persistent sessions, and whether they queue QoS 0 messages.
    groups: BTreeMap<TopicFilter, bool>,
    messages: BTreeMap<Position, Message>,
}

#[derive(Debug)]
struct FrontEntry {
    number: u64,
    is_for_all: bool,
}

impl InFlight {
    /// Examines an old shard. Call it for all of them before anything else.
    pub fn survey(&mut self, shard: u32, state: &Shard) {
        let first = state.outbox().next().map_or(0, |(sequence, _)| sequence);
        let end = first.max(state.outbox_passed()).saturating_add(OUTBOX_WINDOW);
        for (sequence, entry) in state.outbox().take_while(|(sequence, _)| *sequence < end) {
            let is_for_all = entry.target == Target::All;
            self.front.insert((shard, sequence), FrontEntry { number: entry.message, is_for_all });
            for picked in &entry.picks {
                let group = picked.group.to_string();
                if let PickLocation::Shard(destination) = picked.location {
                    self.picked.entry((shard, sequence)).or_default().push((destination, group));
                } else {
                    // The picked node may have sent the message to a member, and it will never tell.
                    self.served.entry((shard, sequence)).or_default().insert(group);
                    self.start(shard, sequence);
                }
            }
        }
        for record in state.outbox_dedup.records() {
            self.start(record.shard, record.newest);
            self.newest.insert((shard, record.shard), record.newest);
            for arrival in record.seen {
                let position = (record.shard, arrival.sequence);
                match arrival.destination {
                    Some(Destination::Group(group)) => self.served.entry(position).or_default().insert(group),
                    Some(Destination::Plain(_)) => self.arrived.insert(position),
                    _ => false,
                };
            }
        }
        for (filter, route) in state.routes().iter().filter(|(filter, _)| filter.is_shared()) {
            *self.groups.entry(filter.clone()).or_default() |= route.queues_qos0;
        }
    }

    fn start(&mut self, shard: u32, sequence: u64) {
        let last = self.started.entry(shard).or_default();
        *last = sequence.max(*last);
    }

    /// Returns the started entries of a shard that are for all subscribers, as message number and sequence number. Pass
    /// their messages to [`provide`](Self::provide).
    #[must_use]
    pub fn wanted(&self, shard: u32) -> BTreeMap<u64, u64> {
        let started = self.front.range((shard, 0)..=(shard, self.started.get(&shard).copied().unwrap_or(0)));
        let wanted = started.filter(|(_, entry)| entry.is_for_all);
        wanted.map(|((_, sequence), entry)| (entry.number, *sequence)).collect()
    }

    /// Supplies the message of an entry.
    pub fn provide(&mut self, shard: u32, sequence: u64, message: &Message) {
        self.messages.insert((shard, sequence), crate::message::detached(message));
    }

    /// Delivers the started entries to an old shard, which ignores those that it has. Returns the messages that it stored.
    pub(super) fn deliver(
        &self,
        state: &mut Shard,
        owns_topic: impl Fn(&str) -> bool,
        at_ms: u64,
    ) -> Vec<(u64, Message)> {
        for (&(shard, sequence), message) in &self.messages {
            if message.topic.starts_with(DELAYED_PREFIX) {
                continue;
            }
            let origin = Some(Origin { shard, sequence });
            let retain = (message.retain && owns_topic(&message.topic)).then(|| {
                let message = Some(Message { publisher_epoch: 0, ..message.clone() });
                Command::Retain(Retain { message, origin, track_superseded: true, ..Retain::default() })
            });
            let enqueue =
                Enqueue { message: Some(message.clone()), plain: true, origin, ..Enqueue::default() };
            for command in retain.into_iter().chain([Command::Enqueue(enqueue)]) {
                state.apply(&ShardCommand { command: Some(command), at_ms });
            }
        }
        state.take_effects().stored
    }

    /// Returns the entries that replace one of an old outbox, because they remain to be published.
    pub(super) fn remainder(&self, shard: u32, entry: OutboxRecord) -> Vec<OutboxRecord> {
        let position = (shard, entry.sequence);
        let is_served = |group: &str| self.is_served(position, group);
        // A pick or a route that names an old shard means nothing now, and `served` shows whether the message arrived there.
        let entry = OutboxRecord { picks: Vec::new(), route: None, ..entry };
        let is_done = match self.messages.get(&position) {
            None => is_served(&entry.group),
            Some(message) if message.topic.starts_with(DELAYED_PREFIX) => self.arrived.contains(&position),
            Some(message) => {
                let waiting = self.groups_for(message).filter(|group| !is_served(group.as_str()));
                return waiting
                    .map(|group| OutboxRecord { group: group.to_string(), ..entry.clone() })
                    .collect();
            }
        };
        if is_done { Vec::new() } else { vec![entry] }
    }

    /// Returns whether a shared subscription may have received an entry. A shard forgets the arrivals that are far behind
    /// its newest, but they were sent before that one.
    fn is_served(&self, position: Position, group: &str) -> bool {
        let (source, sequence) = position;
        let is_forgotten = |shard: u32| {
            self.newest
                .get(&(shard, source))
                .is_some_and(|newest| sequence.saturating_add(OUTBOX_WINDOW) <= *newest)
        };
        let mut picked = self.picked.get(&position).into_iter().flatten();
        self.served.get(&position).is_some_and(|served| served.contains(group))
            || picked.any(|(shard, picked)| picked == group && is_forgotten(*shard))
    }

    /// Returns the shared subscriptions that would queue a message.
    fn groups_for(&self, message: &Message) -> impl Iterator<Item = &TopicFilter> {
        let topic = TopicName::new(message.topic.as_str()).ok();
        let queuing = self.groups.iter().filter(|(_, queues_qos0)| message.qos > 0 || **queues_qos0);
        queuing
            .map(|(group, _)| group)
            .filter(move |group| topic.as_ref().is_some_and(|topic| group.matches(topic)))
    }
}
