//! Compares what the remote broker has stored with the retained messages of the cluster, at the start of a connection.
//!
//! MQTT does not say how old a value is, and a replayed one looks like a new one. The first message on each topic after
//! SUBSCRIBE is taken as replayed. Start at [`Comparison::judge`].

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use futures::StreamExt as _;
use xxhash_rust::xxh3::xxh3_64;
use zwerm_connector::{RetainedSource, RetainedValue};
use zwerm_wire::QoS;

use super::{MAX_TOPICS, TopicKey, key};
use crate::settings::Settings;
use crate::translate::Translator;

/// A retained message of the cluster.
struct LocalValue {
    payload_hash: u64,
    /// Whether it came from the remote broker.
    is_own: bool,
}

/// How a remote value relates to the local one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It is a new message, or the cluster has nothing better.
    New,
    /// It is replayed, and the cluster has it.
    Equal,
    /// It is replayed, and differs from a value that was published in the cluster.
    Conflicting,
}

/// The state of the cluster when the connection began.
#[derive(Default)]
pub(crate) struct Comparison {
    /// The two-way topics with a queued change.
    changed: HashSet<TopicKey>,
    /// The values under `in` that have not been replayed yet.
    values: HashMap<TopicKey, LocalValue>,
    /// How many of them had QoS 1 or 2, and therefore take room in the remote session when they are replayed.
    pub(super) queued_values: usize,
    /// Whether the remote broker has been asked for its retained messages.
    pub(super) is_replaying: bool,
}

impl Comparison {
    /// Reads the state of the cluster, or returns `None` if the bridge has nothing to compare.
    pub(super) async fn read(
        settings: &Settings,
        translator: Translator,
        source: Option<Arc<dyn RetainedSource>>,
    ) -> Option<Self> {
        let routes = &settings.routes;
        let has_two_way_topics = routes.loop_through(routes);
        let mut comparison = (has_two_way_topics || settings.fetches_retained()).then(Self::default)?;
        let Some(source) = source else { return Some(comparison) };
        if has_two_way_topics {
            let mut queued = Arc::clone(&source).queued().take(MAX_TOPICS);
            while let Some(message) = queued.next().await {
                if routes.is_two_way(&message.topic) && !translator.is_looping(&message) {
                    comparison.changed.insert(key(&message.topic));
                }
            }
        }
        if settings.fetches_retained() {
            let mut stored = source.stored(routes.inbound_filters()).take(MAX_TOPICS);
            while let Some(RetainedValue { message, is_own }) = stored.next().await {
                comparison.queued_values += usize::from(message.qos != QoS::AtMostOnce);
                let value = LocalValue { payload_hash: xxh3_64(message.payload()), is_own };
                comparison.values.insert(key(&message.topic), value);
            }
        }
        Some(comparison)
    }

    /// Without `is_distinct`, the replay cannot be told from other messages, so all of them count as new.
    pub(super) fn start_replay(&mut self, is_distinct: bool) {
        self.is_replaying = true;
        if !is_distinct {
            self.values = HashMap::new();
        }
    }

    pub(super) fn has_queued_change(&self, topic: TopicKey) -> bool {
        self.changed.contains(&topic)
    }

    /// Classifies an inbound message with the RETAIN flag.
    pub(super) fn judge(&mut self, topic: TopicKey, payload: &[u8]) -> Verdict {
        let payload_hash = xxh3_64(payload);
        let local = self.values.remove(&topic);
        if !self.is_replaying && !payload.is_empty() && self.values.len() < MAX_TOPICS {
            self.values.insert(topic, LocalValue { payload_hash, is_own: true });
        }
        match local.filter(|_| self.is_replaying && !payload.is_empty()) {
            Some(local) if local.payload_hash == payload_hash => Verdict::Equal,
            Some(local) if !local.is_own => Verdict::Conflicting,
            _ => Verdict::New,
        }
    }
}
