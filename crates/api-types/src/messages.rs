//! Queued and retained messages, and messages that are published through the API.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::connectors::DeadLetter;
/// A payload, or its beginning. Exactly one of `text` and `base64` is set.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Payload {
    /// The bytes as text, if they are valid UTF-8.
    pub text: Option<String>,
    /// The bytes in standard Base64, if they are not valid UTF-8.
    pub base64: Option<String>,
    /// Whether the payload is longer than what is included here.
    pub truncated: bool,
}

/// The MQTT 5.0 properties of a message.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Properties {
    /// The Content Type.
    #[serde(default)]
    pub content_type: Option<String>,
    /// The Payload Format Indicator.
    #[serde(default)]
    pub payload_is_utf8: bool,
    /// The Response Topic.
    #[serde(default)]
    pub response_topic: Option<String>,
    /// The Correlation Data in standard Base64.
    #[serde(default)]
    pub correlation_data_base64: Option<String>,
    /// The User Properties, in order.
    #[serde(default)]
    pub user_properties: Vec<UserProperty>,
}

/// An MQTT 5.0 User Property.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct UserProperty {
    /// The name, which does not have to be unique.
    pub name: String,
    /// The value.
    pub value: String,
}

/// The parameters of `GET /clients/{id}/queue`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct QueueQuery {
    /// Whether to include the first 4 KiB of each payload.
    pub payload: Option<bool>,
    /// The maximum number of items, from 1 to 1,000. The default is 100.
    #[param(minimum = 1, maximum = 1000)]
    pub limit: Option<u32>,
    /// The `next` cursor of the previous page.
    pub after: Option<String>,
}

/// A message that a client has not received or has not acknowledged.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct QueuedMessage {
    /// The position in the persistent queue, or counted from 1 in the memory of the node.
    pub position: u64,
    /// Whether the message is in the persistent queue. Otherwise it is only in the memory of the node.
    pub persistent: bool,
    /// The topic.
    pub topic: String,
    /// The QoS with which it is delivered.
    pub qos: u8,
    /// The size of the payload in bytes.
    pub size: u64,
    /// The client ID of the publisher.
    pub publisher: String,
    /// When the cluster received it, or `null` if that was not recorded.
    pub received_ms: Option<u64>,
    /// When it expires, or `null` if it does not.
    pub expires_ms: Option<u64>,
    /// The payload, if it was requested.
    pub payload: Option<Payload>,
    /// Present only for a dead letter of a connector.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_letter: Option<DeadLetter>,
}

/// The parameters of `GET /retained` and `GET /retained/messages`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct RetainedQuery {
    /// A topic filter. The default is `#`, which does not match topics that start with `$`.
    pub filter: Option<String>,
    /// A part of the topic. Case is ignored.
    pub contains: Option<String>,
    /// The maximum number of items, from 1 to 1,000. The default is 100.
    #[param(minimum = 1, maximum = 1000)]
    pub limit: Option<u32>,
    /// The `next` cursor of the previous page.
    pub after: Option<String>,
}

/// A retained message without its payload.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RetainedRow {
    /// The topic.
    pub topic: String,
    /// The QoS with which it was published.
    pub qos: u8,
    /// The size of the payload in bytes.
    pub size: u64,
    /// The client ID of the publisher.
    pub publisher: String,
    /// When the cluster received it, or `null` if that was not recorded.
    pub received_ms: Option<u64>,
    /// When it expires, or `null` if it does not.
    pub expires_ms: Option<u64>,
}

/// The parameters of `GET /retained/tree`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct RetainedTreeQuery {
    /// The topic whose children are listed. Without it, the first level is listed. An empty value lists the children of
    /// the empty level, as in `/a`.
    pub under: Option<String>,
    /// The maximum number of items, from 1 to 1,000. The default is 100.
    #[param(minimum = 1, maximum = 1000)]
    pub limit: Option<u32>,
    /// The `next` cursor of the previous page.
    pub after: Option<String>,
}

/// One level of the tree of retained messages.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TopicLevel {
    /// The name of the level, which can be empty.
    pub name: String,
    /// The whole topic up to and including this level.
    pub topic: String,
    /// The retained message of exactly this topic, if there is one.
    pub message: Option<RetainedRow>,
    /// The number of retained messages below this level.
    pub descendants: u64,
    /// Whether `descendants` is exact. Otherwise it is a lower bound, because counting reached its limit.
    pub descendants_exact: bool,
}

/// The parameter of the routes that take one topic.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct TopicQuery {
    /// A topic name, without wildcards.
    pub topic: String,
}

/// The parameters of `GET /retained/message`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct RetainedMessageQuery {
    /// A topic name, without wildcards.
    pub topic: String,
    /// The number of bytes of the payload to skip, for reading a large one in parts. If `size` or `received_ms` differs
    /// between two parts, the message was replaced.
    pub offset: Option<u32>,
}

/// A retained message with its payload.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RetainedMessage {
    /// The description of the message.
    #[serde(flatten)]
    pub summary: RetainedRow,
    /// Its MQTT 5.0 properties.
    pub properties: Properties,
    /// Whether user properties were omitted because of their size.
    pub properties_truncated: bool,
    /// Its payload.
    pub payload: Payload,
}

/// The response of `DELETE /retained/message`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct DeletedRetained {
    /// The topic whose retained message was deleted.
    pub topic: String,
}

/// The parameters of `GET /delayed`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct DelayedQuery {
    /// A filter for the topics without their `$delayed/SECONDS/` prefix. By default, all messages are selected.
    pub filter: Option<String>,
    /// The ID of one message.
    pub id: Option<String>,
    /// The maximum number of items, from 1 to 1,000. The default is 100.
    #[param(minimum = 1, maximum = 1000)]
    pub limit: Option<u32>,
    /// The `next` cursor of the previous page.
    pub after: Option<String>,
}

/// A delayed message that is not published yet.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct DelayedMessage {
    /// Identifies the message for cancelling it.
    pub id: String,
    /// When it is published.
    pub due_ms: u64,
    /// The topic to which it is published.
    pub topic: String,
    /// The QoS.
    pub qos: u8,
    /// Whether it will be retained.
    pub retain: bool,
    /// The client ID of the publisher.
    pub publisher: String,
    /// The size of the payload in bytes.
    pub size: u64,
    /// The first 256 bytes of the payload.
    pub payload: Payload,
}

/// A message to publish.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewMessage {
    /// The topic, without wildcards.
    pub topic: String,
    /// The payload as text. Without this field and `payload_base64`, the payload is empty.
    #[serde(default)]
    pub payload: Option<String>,
    /// The payload in standard Base64. It cannot be combined with `payload`.
    #[serde(default)]
    pub payload_base64: Option<String>,
    /// The QoS: 0 (the default), 1 or 2.
    #[serde(default)]
    #[schema(maximum = 2)]
    pub qos: u8,
    /// Whether to retain the message.
    #[serde(default)]
    pub retain: bool,
    /// The Message Expiry Interval in seconds.
    #[serde(default)]
    pub expiry_s: Option<u32>,
    /// The other MQTT 5.0 properties.
    #[serde(default)]
    pub properties: Option<Properties>,
}

/// The body of `POST /publish`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
pub enum PublishRequest {
    /// From 1 to 1,000 messages, which are published in order.
    Many(Vec<NewMessage>),
    /// One message.
    One(Box<NewMessage>),
}

/// The response of `POST /publish`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Published {
    /// The result of each message, in the order of the request.
    pub results: Vec<PublishResult>,
}

/// What a PUBACK would have reported about one message.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct PublishResult {
    /// Whether the message was accepted.
    pub accepted: bool,
    /// The MQTT 5.0 reason code, for example 16 if no subscription matched.
    pub reason_code: u8,
    /// The meaning of the reason code.
    pub reason: String,
}
