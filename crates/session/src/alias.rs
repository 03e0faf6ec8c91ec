//! Inbound and outbound topic aliases (MQTT 5.0 section 3.3.2.3.4). Aliases last for one connection.

use std::collections::BTreeMap;
use std::num::NonZeroU16;

use zwerm_wire::{ReasonCode, TopicName};

/// How to name the topic of an outgoing PUBLISH.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AliasUse {
    /// Send only the topic name.
    None,
    /// Send the topic name and this newly assigned alias. The PUBLISH must be sent.
    New(NonZeroU16),
    /// Send only this alias.
    Known(NonZeroU16),
}

/// The bytes of topics that each outbound alias may take on average. Further topics get none.
const OUTBOUND_TOPIC_BYTES: usize = 256;

/// The aliases in one direction, and the total length of their topics.
#[derive(Debug, Default)]
struct Table<M> {
    map: M,
    bytes: usize,
}

type Topics = Table<BTreeMap<NonZeroU16, TopicName>>;
type Aliases = Table<BTreeMap<TopicName, NonZeroU16>>;

/// The aliases defined by the client.
#[derive(Debug, Default)]
pub(crate) struct InboundAliases {
    /// Boxed because few clients use aliases.
    topics: Option<Box<Topics>>,
}

impl InboundAliases {
    pub(crate) fn bytes(&self) -> usize {
        self.topics.as_ref().map_or(0, |topics| topics.bytes)
    }

    /// Returns the topic of a PUBLISH that has a topic name, an alias or both. `maximum` is the highest allowed alias.
    pub(crate) fn resolve(
        &mut self,
        topic: Option<TopicName>,
        alias: Option<NonZeroU16>,
        maximum: u16,
    ) -> Result<TopicName, ReasonCode> {
        let Some(alias) = alias else {
            return topic.ok_or(ReasonCode::ProtocolError);
        };
        if alias.get() > maximum {
            return Err(ReasonCode::TopicAliasInvalid);
        }
        match topic {
            Some(topic) => {
                let topics = self.topics.get_or_insert_default();
                topics.bytes += topic.len();
                topics.bytes -= topics.map.insert(alias, detached(&topic)).map_or(0, |old| old.len());
                Ok(topic)
            }
            None => {
                let known = self.topics.as_ref().and_then(|topics| topics.map.get(&alias));
                known.cloned().ok_or(ReasonCode::ProtocolError)
            }
        }
    }
}

/// Copies the topic, because a decoded topic is a slice that keeps the whole read buffer alive.
fn detached(topic: &TopicName) -> TopicName {
    TopicName::new(topic.to_string()).unwrap_or_else(|_| topic.clone())
}

/// The aliases sent to the client. They are assigned on first use and never reassigned.
#[derive(Debug, Default)]
pub(crate) struct OutboundAliases {
    /// Boxed because few clients accept aliases.
    aliases: Option<Box<Aliases>>,
    maximum: u16,
}

impl OutboundAliases {
    pub(crate) fn open(&mut self, maximum: u16) {
        self.maximum = maximum;
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.maximum > 0
    }

    pub(crate) fn get_or_assign(&mut self, topic: &TopicName) -> AliasUse {
        if self.maximum == 0 {
            return AliasUse::None;
        }
        let aliases = self.aliases.get_or_insert_default();
        if let Some(alias) = aliases.map.get(topic) {
            return AliasUse::Known(*alias);
        }
        let fits = aliases.bytes + topic.len() <= usize::from(self.maximum) * OUTBOUND_TOPIC_BYTES;
        let next = u16::try_from(aliases.map.len() + 1).ok().filter(|next| fits && *next <= self.maximum);
        match next.and_then(NonZeroU16::new) {
            Some(alias) => {
                aliases.bytes += topic.len();
                aliases.map.insert(detached(topic), alias);
                AliasUse::New(alias)
            }
            None => AliasUse::None,
        }
    }
}
