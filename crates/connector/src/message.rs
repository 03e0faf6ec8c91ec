//! A message on its way to another system.

use std::ops::Deref;
use std::sync::OnceLock;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use bytestring::ByteString;
use serde_json::{Value, json};
pub use zwerm_state_machine::MessageId;
use zwerm_state_machine::format_time;
use zwerm_wire::{MessageProperties, QoS, TopicName};

use crate::json::{Document, Pointer, repair};

/// The payload is not JSON, or the part of it that is needed has no exact form, such as the number `1e400`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NotJson;

/// Everything about a message except its payload.
#[derive(Debug, Clone)]
pub struct Metadata {
    /// The message ID.
    pub id: MessageId,
    /// The topic that it was published to.
    pub topic: TopicName,
    /// The QoS that it was published with.
    pub qos: QoS,
    /// The RETAIN flag that it was published with.
    pub retain: bool,
    /// The publisher's client ID.
    pub client: ByteString,
    /// The publisher's user name, if it has one.
    pub user: Option<ByteString>,
    /// When the cluster received it, in milliseconds since the Unix epoch. It is the same on redelivery.
    pub received_ms: u64,
    /// The MQTT 5 properties. Their `message_expiry` is the lifetime that remained when it was read from the queue.
    pub properties: Option<Box<MessageProperties>>,
}

/// A message on its way to another system.
#[derive(Debug)]
pub struct Message {
    metadata: Metadata,
    payload: Bytes,
    json: OnceLock<Option<ByteString>>,
}

impl Deref for Message {
    type Target = Metadata;

    fn deref(&self) -> &Metadata {
        &self.metadata
    }
}

impl Message {
    /// Creates a message.
    #[must_use]
    pub fn new(metadata: Metadata, payload: Bytes) -> Self {
        Self { metadata, payload, json: OnceLock::new() }
    }

    /// Returns the payload.
    #[must_use]
    pub fn payload(&self) -> &Bytes {
        &self.payload
    }

    /// Returns the payload as valid JSON text, after a [`repair`] if it needs one. Returns `None` if it is not JSON, is too large
    /// or is nested too deeply. It is parsed once.
    #[must_use]
    pub fn json(&self) -> Option<&ByteString> {
        let text_of = |payload: &Bytes| {
            ByteString::try_from(payload.slice_ref(Document::parse(payload)?.text.as_bytes())).ok()
        };
        self.json
            .get_or_init(|| text_of(&self.payload).or_else(|| text_of(&repair(&self.payload)?.into())))
            .as_ref()
    }

    /// Returns a part of the JSON payload, if it exists.
    pub(crate) fn value_at(&self, pointer: &Pointer) -> Result<Option<Value>, NotJson> {
        pointer.find(self.json().ok_or(NotJson)?).map(serde_json::from_str).transpose().map_err(|_| NotJson)
    }

    /// Returns the MQTT 5 properties that are set, as a JSON object.
    #[must_use]
    pub fn properties_json(&self) -> Value {
        let Some(properties) = &self.properties else { return json!({}) };
        let user: Vec<_> = properties
            .user
            .iter()
            .map(|(name, value)| json!({ "name": &**name, "value": &**value }))
            .collect();
        let mut object = json!({
            "content_type": properties.content_type.as_deref(),
            "response_topic": properties.response_topic.as_deref(),
            "correlation_data_base64": properties.correlation_data.as_ref().map(|data| BASE64_STANDARD.encode(data)),
            "message_expiry_s": properties.message_expiry,
            "payload_is_utf8": properties.payload_format,
            "user_properties": (!user.is_empty()).then_some(user),
        });
        if let Some(members) = object.as_object_mut() {
            members.retain(|_, value| !value.is_null());
        }
        object
    }

    /// Returns the time of arrival in RFC 3339 format, in UTC and with milliseconds.
    #[must_use]
    pub fn time(&self) -> String {
        format_time(self.received_ms)
    }
}
