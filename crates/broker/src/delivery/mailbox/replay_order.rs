//! The retained replays of one client, and the live messages that wait behind them (P5).
//!
//! A live message is held if a running replay may still have to precede it, or if an earlier one is held. Live messages therefore
//! keep their order. They have their own copy of the mailbox limits, because a replay fills the mailbox. At those limits,
//! QoS 0 messages are dropped as usual. A QoS 1 or 2 message instead releases all that is held, since its publisher must
//! not wait for a replay (P15). Those of shared subscriptions are not held, so that they can move to other members (P13).
//! Start at [`Replays::must_hold`].

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use tokio::sync::oneshot;
use zwerm_sabotage::inject_bug;
use zwerm_wire::{TopicFilter, TopicName};

use super::{Backlog, Delivery, QueueSize};
use crate::message::{Message, is_sys};

/// The maximum number of topics tracked during a retained replay. Beyond it, an older retained value may follow a newer
/// live one.
const MAX_REPLAY_TOPICS: usize = 65_536;

/// With more replays than this, all live messages are held without comparing their topics.
const MAX_COMPARED_FILTERS: usize = 16;

/// The position of the first live message that arrives after a replay has begun, which also identifies the replay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReplayId(u64);

/// The live values of one topic.
#[derive(Debug, Clone, Copy, Default)]
struct Values {
    /// The position of the first, while it may stand in for a stored value.
    first_position: Option<u64>,
    last_position: u64,
    newest_version: u64,
}

impl Values {
    /// Versions are compared because a stalled lane can deliver older ones.
    fn supersede(&self, replay: ReplayId, stored: &Message) -> bool {
        self.last_position >= replay.0 && self.newest_version >= stored.version()
    }

    fn add(&mut self, position: u64, version: u64) {
        self.last_position = self.last_position.max(position);
        self.newest_version = self.newest_version.max(version);
    }
}

/// The retained replays that are in progress for one client.
#[derive(Debug, Default)]
pub(super) struct Replays {
    /// The topics that each replay holds back, or `None` for all.
    running: BTreeMap<ReplayId, Option<TopicFilter>>,
    /// The position of the next live message.
    next: u64,
    /// The filters that are being read. Dropping a sender cancels its read.
    pub(super) reads: Vec<(TopicFilter, oneshot::Sender<()>)>,
    /// The replays that wait for capacity. Dropping a sender makes its replay check again.
    pub(super) blocked: Vec<oneshot::Sender<()>>,
    /// The number of queued messages up to the last replayed one. A live message must not evict them.
    pub(super) unsent: usize,
    /// Upper bounds of the number and the size of the replayed messages among them.
    pub(super) replayed: QueueSize,
    /// Whether nothing is held any more, because too much had to be.
    pub(super) is_overtaken: bool,
    /// The live messages that wait, with their positions.
    held: VecDeque<(u64, Delivery)>,
    held_bytes: usize,
    held_values: HashMap<TopicName, Values>,
    /// The values that were queued live during the replays. An older one must not follow them.
    delivered: HashMap<TopicName, Values>,
}

/// Returns whether a live message changes what a replay finds.
fn is_value(message: &Message) -> bool {
    message.retain() || is_sys(message.topic())
}

impl Replays {
    pub(super) fn begin(&mut self, filter: TopicFilter) -> ReplayId {
        self.next += 1;
        self.running.insert(ReplayId(self.next), Some(filter));
        ReplayId(self.next)
    }

    /// Makes a replay precede the live messages of all topics.
    pub(super) fn hold_all(&mut self, id: ReplayId) {
        self.running.entry(id).and_modify(|filter| *filter = None);
    }

    pub(super) fn end(&mut self, id: ReplayId) {
        self.running.remove(&id);
    }

    /// Returns whether retained messages are being read or sent.
    pub(super) fn is_replaying(&self) -> bool {
        !self.running.is_empty() || self.unsent > 0
    }

    /// Returns whether a live message has to wait.
    pub(super) fn must_hold(&self, delivery: &Delivery) -> bool {
        inject_bug!(RetainedBeforeLive, return false);
        let precedes = |filter: &Option<TopicFilter>| {
            filter.as_ref().is_none_or(|filter| filter.matches(delivery.message.topic()))
        };
        let is_exempt = self.is_overtaken || delivery.group.is_some();
        !is_exempt
            && (self.unsent > 0
                || !self.held.is_empty()
                || self.running.len() > MAX_COMPARED_FILTERS
                || self.running.values().any(precedes))
    }

    pub(super) fn hold(&mut self, delivery: Delivery) {
        let position = self.next;
        self.next += 1;
        let message = &delivery.message;
        if is_value(message) {
            let new = Values { first_position: Some(position), ..Values::default() };
            self.held_values.entry(message.topic().clone()).or_insert(new).add(position, message.version());
        }
        self.held_bytes += message.size();
        self.held.push_back((position, delivery));
    }

    /// Removes and returns the oldest held message, unless it still has to wait.
    pub(super) fn release_next(&mut self) -> Option<Delivery> {
        let position = self.held.front()?.0;
        let must_wait =
            self.unsent > 0 || self.running.keys().next().is_some_and(|oldest| oldest.0 <= position);
        let delivery = (self.is_overtaken || !must_wait).then(|| self.remove(0))??;
        self.note_delivered_at(position, &delivery.message, delivery.message.version());
        Some(delivery)
    }

    /// Removes and returns the first `count` held messages of a topic, although they would have to wait.
    pub(super) fn release_topic(&mut self, topic: &TopicName, count: usize) -> Vec<Delivery> {
        let of_topic = self.held.iter().enumerate().filter(|(_, (_, held))| held.message.topic() == topic);
        let found: Vec<_> = of_topic.map(|(index, (position, _))| (index, *position)).take(count).collect();
        let release = |(removed, (index, position)): (usize, (usize, u64))| {
            let delivery = self.remove(index - removed)?;
            self.note_delivered_at(position, &delivery.message, delivery.message.version());
            Some(delivery)
        };
        found.into_iter().enumerate().filter_map(release).collect()
    }

    /// Records a live message that is queued without being held, so that an older value does not follow it.
    pub(super) fn note_delivered(&mut self, message: &Message) {
        self.note_delivered_at(self.next, message, message.version());
    }

    /// Records a message that was sent from a persistent queue. It may predate the SUBSCRIBE, so it supersedes only older
    /// values, and not its own replay.
    pub(super) fn note_queued(&mut self, message: &Message) {
        if let Some(older) = message.version().checked_sub(1) {
            self.note_delivered_at(self.next, message, older);
        }
    }

    fn note_delivered_at(&mut self, position: u64, message: &Message, version: u64) {
        if !is_value(message) || self.running.is_empty() {
            return;
        }
        if self.delivered.len() < MAX_REPLAY_TOPICS || self.delivered.contains_key(message.topic()) {
            self.delivered.entry(message.topic().detached()).or_default().add(position, version);
        }
    }

    fn was_delivered(&self, replay: ReplayId, stored: &Message) -> bool {
        self.delivered.get(stored.topic()).is_some_and(|values| values.supersede(replay, stored))
    }

    /// Returns whether this stored message, or a newer one, has arrived live during the replay.
    pub(super) fn is_outdated(&self, replay: ReplayId, stored: &Message) -> bool {
        let held = self.held_values.get(stored.topic());
        self.was_delivered(replay, stored) || held.is_some_and(|values| values.supersede(replay, stored))
    }

    /// Returns what to send now for a stored message, if anything.
    ///
    /// The read may have overtaken values that are held. The first of them then stands in for the stored one, so that the
    /// client gets every topic with the RETAIN flag, and its values still do not go backward.
    pub(super) fn place(&mut self, replay: ReplayId, stored: Delivery) -> Option<Delivery> {
        if self.was_delivered(replay, &stored.message) {
            return None;
        }
        let Some(values) = self.held_values.get_mut(stored.message.topic()) else { return Some(stored) };
        let position = values.first_position.filter(|position| *position >= replay.0);
        let index =
            position.and_then(|first| self.held.binary_search_by_key(&first, |(position, _)| *position).ok());
        let first = index.and_then(|index| self.held.get(index)).map(|(_, held)| Arc::clone(&held.message));
        let stand_in = first.filter(|first| may_stand_in(first, &stored.message));
        if stand_in.is_none() {
            // Another replay must not follow the stored value with an older one.
            values.first_position = None;
        }
        if values.newest_version < stored.message.version() {
            // It may never arrive live, and must be the last.
            self.hold(stored.clone());
        }
        match stand_in {
            Some(first) => (!first.payload().is_empty()).then(|| Delivery { message: first, ..stored }),
            None => Some(stored),
        }
    }
}

/// The backlog is the live messages that are held.
impl Backlog for Replays {
    fn size(&self) -> QueueSize {
        QueueSize { messages: self.held.len(), bytes: self.held_bytes }
    }

    fn deliveries(&self) -> impl Iterator<Item = &Delivery> {
        self.held.iter().map(|(_, delivery)| delivery)
    }

    fn remove(&mut self, index: usize) -> Option<Delivery> {
        let (position, delivery) = self.held.remove(index)?;
        self.held_bytes -= delivery.message.size();
        let topic = delivery.message.topic();
        if self.held_values.get(topic).is_some_and(|values| values.last_position == position) {
            self.held_values.remove(topic);
        }
        Some(delivery)
    }
}

/// Returns whether a held value precedes a stored one in the same ordered stream. The stored one was then not acknowledged
/// before the subscription, so the held one is not stale. An outbox routes a message after its acknowledgment.
fn may_stand_in(held: &Message, stored: &Message) -> bool {
    held.version() < stored.version()
        && held.publisher() == stored.publisher()
        && held.qos() == stored.qos()
        && held.origin().is_none()
}
