//! Keeps an inbound retained message from replacing a local value that may be newer.
//!
//! That can happen when it crosses a local change of a two-way topic, and when the bridge's own SUBSCRIBE makes the broker replay
//! its values, which MQTT 3.x cannot prevent. Start at [`Crossings::classify`].

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use futures::StreamExt as _;
use xxhash_rust::xxh3::xxh3_64;
use zwerm_connector::{Inbound, Message, RetainedSource};
use zwerm_wire::TopicName;

use super::rules::{Decision, Value};
use super::{MAX_TOPICS, Phase, TopicKey, key};
use crate::routes::Routes;
use crate::translate::Translator;

/// What to do with an inbound message that has the RETAIN flag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Store,
    /// A local change is in flight or has the same payload, and replaces it at the remote broker, so it is published without the flag.
    Superseded,
    /// It and the unsent local changes up to this time are published without the flag.
    Crossed(u64),
    /// It is replayed, and tells the cluster nothing.
    Discard,
    /// It is replayed, and differs from a local value or deletion that may be newer.
    Conflict,
}

/// A local value before a replay.
#[derive(Clone, Copy)]
struct LocalValue {
    payload_hash: u64,
    is_own: bool,
}

/// A local change that has not been sent.
#[derive(Clone)]
pub(super) struct Change {
    pub(super) topic: TopicName,
    pub(super) received_ms: u64,
    pub(super) payload_hash: u64,
}

/// The local state at the start of a connection.
#[derive(Default)]
pub(crate) struct Crossings {
    /// The last queued change of each two-way topic.
    pub(super) queued: HashMap<TopicKey, Change>,
    /// Whether a comparison has read the remote values of those topics.
    pub(super) is_looked_up: bool,
    /// The values under `in` if a replay may follow, and the topics that it has brought.
    values: Option<HashMap<TopicKey, LocalValue>>,
    replayed: HashSet<TopicKey>,
    /// The time of the last queued message that comes from a backup, and may have been delivered and replaced since.
    pub(super) restored_until_ms: u64,
}

impl Crossings {
    pub(super) async fn read(
        routes: &Routes,
        translator: Translator,
        source: Option<Arc<dyn RetainedSource>>,
        may_replay: bool,
        may_be_restored: bool,
    ) -> Self {
        let mut crossings = Self::default();
        let Some(source) = source else { return crossings };
        if may_be_restored {
            crossings.restored_until_ms = source.restored_until_ms().await;
        }
        if routes.has_two_way_topics {
            let mut queued = Arc::clone(&source).queued().take(MAX_TOPICS);
            while let Some(message) = queued.next().await {
                if routes.is_two_way(&message.topic) && !translator.is_looping(&message) {
                    crossings.record_queued(&message);
                }
            }
        }
        if may_replay {
            let values = source.stored(routes.inbound_filters()).take(MAX_TOPICS).map(|value| {
                let local =
                    LocalValue { payload_hash: xxh3_64(value.message.payload()), is_own: value.is_own };
                (key(&value.message.topic), local)
            });
            crossings.values = Some(values.collect().await);
        }
        crossings
    }

    pub(super) fn record_queued(&mut self, change: &Message) {
        let topic = key(&change.topic);
        let is_last = self.queued.get(&topic).is_none_or(|last| last.received_ms <= change.received_ms);
        if is_last && self.queued.len() < MAX_TOPICS {
            let payload_hash = xxh3_64(change.payload());
            self.queued.insert(
                topic,
                Change { topic: change.topic.clone(), received_ms: change.received_ms, payload_hash },
            );
        }
    }

    pub(super) fn start_replay(&mut self) {
        self.replayed.clear();
    }

    pub(super) fn end_replay(&mut self) {
        (self.values, self.replayed) = Default::default();
    }

    /// Returns the verdict on a message that may be replayed, unless it must be treated like a live one.
    ///
    /// A replay looks like a live message, and comes once for each topic. One that is taken for a live message is safe to store.
    /// `decide` applies the rules to a local value that is not equal. With `may_be_unrouted`, an equal one may be this very
    /// message, which the subscribers have yet to receive.
    pub(super) fn classify_replay(
        &mut self,
        inbound: &Inbound,
        may_be_unrouted: bool,
        decide: impl FnOnce(Value) -> Decision,
    ) -> Option<Verdict> {
        let topic = key(&inbound.topic);
        let values = self
            .values
            .as_ref()
            .filter(|_| !inbound.payload.is_empty() && !self.replayed.contains(&topic))?;
        let is_equal = |local: &LocalValue| local.payload_hash == xxh3_64(&inbound.payload);
        let verdict = match values.get(&topic) {
            _ if self.queued.contains_key(&topic) => Verdict::Discard,
            Some(local) if is_equal(local) && may_be_unrouted => return None,
            Some(local) if is_equal(local) => Verdict::Discard,
            local => match decide(Value::new(local.map(|local| local.is_own))) {
                Decision::Adopt => return None,
                _ => Verdict::Conflict,
            },
        };
        self.replayed.insert(topic);
        Some(verdict)
    }

    /// Returns the verdict on a live message. `unsent_ms` is the time of its topic's last change that waits in the outbox.
    pub(super) fn classify(
        &mut self,
        inbound: &Inbound,
        phase: Phase,
        is_in_flight: bool,
        unsent_ms: Option<u64>,
    ) -> Verdict {
        let topic = key(&inbound.topic);
        let payload_hash = || xxh3_64(&inbound.payload);
        let queued = self.queued.get(&topic).filter(|_| phase == Phase::Backlog);
        match (queued, unsent_ms) {
            (Some(change), _) if change.payload_hash == payload_hash() => Verdict::Superseded,
            (Some(change), _) => Verdict::Crossed(change.received_ms),
            _ if is_in_flight => Verdict::Superseded,
            (None, Some(last_ms)) => Verdict::Crossed(last_ms),
            (None, None) => {
                self.record_stored(inbound);
                Verdict::Store
            }
        }
    }

    /// Records a remote value that the cluster is about to store, so that a replay does not repeat it.
    pub(super) fn record_stored(&mut self, inbound: &Inbound) {
        if let Some(values) = self.values.as_mut().filter(|values| values.len() < MAX_TOPICS) {
            let value = LocalValue { payload_hash: xxh3_64(&inbound.payload), is_own: true };
            values.insert(key(&inbound.topic), value);
        }
    }
}
