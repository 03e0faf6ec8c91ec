//! Builds the MQTT messages that sockets publish, and extracts event arguments from deliveries.
//!
//! Start at [`SocketPublish`].

use bytes::Bytes;
use bytestring::ByteString;
use zwerm_broker::Delivery;
use zwerm_socketio::event::{Arguments, NamespaceTopics};
use zwerm_wire::{MessageProperties, PacketId, Publish, QoS, TopicName};

/// The user property that excludes a room or socket from a message.
pub(super) const EXCEPT: &str = "except";

/// A message to publish for a socket.
pub(super) struct SocketPublish {
    pub(super) topic: TopicName,
    pub(super) payload: Bytes,
    pub(super) content_type: Option<&'static str>,
    pub(super) response_topic: Option<TopicName>,
    /// The Correlation Data, by which a requester matches a reply.
    pub(super) correlation: Option<Bytes>,
    /// The excluded rooms and sockets.
    pub(super) except: Vec<String>,
    /// The Message Expiry Interval, in seconds.
    pub(super) expiry: Option<u32>,
    pub(super) qos: QoS,
    pub(super) retain: bool,
}

impl SocketPublish {
    pub(super) fn new(topic: TopicName, payload: Bytes) -> Self {
        Self {
            topic,
            payload,
            content_type: None,
            response_topic: None,
            correlation: None,
            except: Vec::new(),
            expiry: None,
            qos: QoS::AtLeastOnce,
            retain: false,
        }
    }

    /// Builds the message for an event.
    pub(super) fn event(topic: TopicName, arguments: &Arguments) -> Self {
        let (payload, content_type) = arguments.to_payload();
        Self { content_type, ..Self::new(topic, payload) }
    }

    /// Builds one message per room, or one broadcast if `rooms` is `None`, excluding `except`. An entry is `None` if a
    /// name is too long.
    pub(super) fn to_rooms(
        topics: &NamespaceTopics,
        rooms: Option<&[String]>,
        name: &str,
        arguments: &Arguments,
        mut except: Vec<String>,
    ) -> Vec<Option<Self>> {
        let event = |topic: Option<TopicName>, except| {
            topic.map(|topic| Self { except, ..Self::event(topic, arguments) })
        };
        let Some(rooms) = rooms else { return vec![event(topics.to_all(name), except)] };
        let each = rooms.iter().map(|room| {
            let publish = event(topics.to_room(room, name), except.clone());
            // Exclude earlier rooms, so that a socket in several of them gets the event once.
            except.push(room.clone());
            publish
        });
        each.collect()
    }

    pub(super) fn into_publish(self, packet_id: Option<PacketId>) -> Publish {
        let Self { topic, payload, content_type, response_topic, correlation, except, expiry, qos, retain } =
            self;
        let has_properties = content_type.is_some()
            || response_topic.is_some()
            || correlation.is_some()
            || !except.is_empty()
            || expiry.is_some();
        let properties = has_properties.then(|| {
            Box::new(MessageProperties {
                content_type: content_type.map(ByteString::from_static),
                message_expiry: expiry,
                response_topic,
                correlation_data: correlation,
                user: except.into_iter().map(|room| (EXCEPT.into(), room.into())).collect(),
                ..MessageProperties::default()
            })
        });
        Publish {
            dup: false,
            qos,
            retain,
            packet_id: packet_id.filter(|_| qos != QoS::AtMostOnce),
            topic: Some(topic),
            topic_alias: None,
            subscription_ids: Vec::new(),
            properties,
            payload,
        }
    }
}

/// Returns the payload of a delivery as event arguments.
pub(super) fn arguments_of(delivery: &Delivery) -> Arguments {
    delivery.message.translated(|message| {
        let kind = message.properties().and_then(|properties| properties.content_type.as_deref());
        Arguments::from_payload(message.payload(), kind)
    })
}
