//! The latest topics that this node has routed or sent with a control character or a non-character, in their name or in a property.
//!
//! MQTT lets a client close its connection when it receives one (section 1.5.4), and libmosquitto does so without an error
//! message. Start at [`ControlTopics::check`].

use std::collections::VecDeque;

use bytestring::ByteString;
use parking_lot::Mutex;
use tokio::time::{Duration, Instant};
use zwerm_routing::stable_id;
use zwerm_wire::{MessageProperties, is_discouraged};

use crate::access::AclDenial;
use crate::message::Message;

/// The number of topics that a node keeps. The oldest is dropped for a new one.
const MAX_TOPICS: usize = 16;
/// The number of receivers that are kept for each topic, by the same policy.
const MAX_RECEIVERS: usize = 64;
/// The minimum time between two warnings about one topic.
const TOPIC_WARNING_INTERVAL: Duration = Duration::from_secs(600);
/// The minimum time between any two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(1);

/// A topic with a control character.
#[derive(Debug, Clone)]
pub struct ControlTopic {
    /// The topic, truncated if it is long.
    pub topic: String,
    /// Its latest publisher, truncated if it is long.
    pub publisher: String,
    /// Whether the latest message was retained.
    pub is_retained: bool,
    /// When it was last noticed. A publisher's later messages to the same receivers are not.
    pub at: Instant,
    /// The hashes of the IDs of its receivers, and when they were noticed.
    receivers: VecDeque<(u64, Instant)>,
    warned_at: Option<Instant>,
}

impl ControlTopic {
    /// Returns when a message with the topic was last addressed to a client of this node.
    #[must_use]
    pub fn sent_to(&self, client_id: &str) -> Option<Instant> {
        let wanted = stable_id(client_id);
        self.receivers.iter().rfind(|(id, _)| *id == wanted).map(|(_, at)| *at)
    }
}

/// A ring of such topics.
#[derive(Debug, Default)]
pub(crate) struct ControlTopics(Mutex<Ring>);

#[derive(Debug, Default)]
struct Ring {
    topics: VecDeque<ControlTopic>,
    warned_at: Option<Instant>,
}

fn is_affected(properties: &MessageProperties) -> bool {
    let user = properties.user.iter().flat_map(|(name, value)| [&**name, &**value]);
    let mut texts =
        user.chain(properties.content_type.as_deref()).chain(properties.response_topic.as_deref());
    texts.any(|text| text.chars().any(is_discouraged))
}

impl ControlTopics {
    /// Records a message and warns about it, if its topic or a property has a control character.
    pub(crate) fn check<'a>(&self, message: &Message, mut receivers: impl Iterator<Item = &'a ByteString>) {
        if message.topic().has_discouraged_characters() || message.properties().is_some_and(is_affected) {
            self.record(message, &mut receivers);
        }
    }

    #[cold]
    fn record(&self, message: &Message, receivers: &mut dyn Iterator<Item = &ByteString>) {
        let at = Instant::now();
        let [topic, publisher] = [&**message.topic(), &**message.publisher()].map(AclDenial::truncate);
        let mut ring = self.0.lock();
        let known = ring.topics.iter().position(|known| known.topic == topic);
        let known = known.and_then(|index| ring.topics.remove(index));
        // Whoever deletes a retained message has not caused the problem.
        let is_deletion = message.retain() && message.payload().is_empty();
        let publisher =
            known.as_ref().filter(|_| is_deletion).map_or(publisher, |known| &known.publisher).to_owned();
        let (mut kept, mut warned_at) =
            known.map(|known| (known.receivers, known.warned_at)).unwrap_or_default();
        for id in receivers.take(MAX_RECEIVERS).map(|id| stable_id(id)) {
            kept.retain(|(other, _)| *other != id);
            kept.push_back((id, at));
        }
        kept.drain(..kept.len().saturating_sub(MAX_RECEIVERS));
        let is_due = |last: Option<Instant>, interval| last.is_none_or(|last| at - last >= interval);
        let warns = !is_deletion
            && is_due(warned_at, TOPIC_WARNING_INTERVAL)
            && is_due(ring.warned_at, WARNING_INTERVAL);
        if warns {
            warned_at = Some(at);
            ring.warned_at = Some(at);
        }
        if ring.topics.len() == MAX_TOPICS {
            ring.topics.pop_front();
        }
        ring.topics.push_back(ControlTopic {
            topic: topic.to_owned(),
            publisher: publisher.clone(),
            is_retained: message.retain() && !is_deletion,
            at,
            receivers: kept,
            warned_at,
        });
        drop(ring);
        if warns {
            tracing::warn!(
                topic,
                publisher,
                retained = message.retain(),
                "a topic or a property contains a control character, so subscribers that use libmosquitto disconnect when they receive \
                 it; correct the publisher, or set mqtt.strict_utf8"
            );
        }
    }

    /// Returns the topics, oldest first.
    pub(crate) fn all(&self) -> Vec<ControlTopic> {
        self.0.lock().topics.iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use zwerm_wire::{QoS, TopicName};

    use super::*;

    #[test]
    fn only_such_topics_are_kept_and_within_limits() {
        let topics = ControlTopics::default();
        let receivers: Vec<ByteString> =
            (0..=MAX_RECEIVERS).map(|number| number.to_string().into()).collect();
        let names = (0..=MAX_TOPICS).map(|number| format!("{number}\r")).chain(["küche/温度".to_owned()]);
        for name in names {
            let message =
                Message::plain("p".into(), TopicName::new(name).unwrap(), QoS::AtMostOnce, true, "1".into());
            receivers.iter().for_each(|receiver| topics.check(&message, std::iter::once(receiver)));
        }
        let all = topics.all();
        assert_eq!((all.len(), &*all[0].topic), (MAX_TOPICS, "1\r"));
        assert!(all[0].sent_to("0").is_none() && all[0].sent_to("1").is_some());
    }
}
