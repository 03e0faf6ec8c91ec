//! Streams: their size, their messages, and replays.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::messages::{Payload, Properties};
use crate::page::NodeRef;

/// What a stream holds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StreamUsage {
    /// The number of messages.
    pub messages: u64,
    /// Their size, as it counts against `max_bytes`.
    pub bytes: u64,
    /// When the oldest message was stored, as of a few seconds ago, or `null` if there was none.
    pub oldest_ms: Option<u64>,
}

/// The contents and the limits of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StreamStatus {
    /// What it holds.
    pub usage: StreamUsage,
    /// The age at which a message is removed.
    pub max_age_ms: u64,
    /// The maximum number of messages.
    pub max_messages: u64,
    /// The maximum size of the messages.
    pub max_bytes: u64,
    /// The limit that determines how far back it reaches, or `null` while it is below 90% of each.
    pub limited_by: Option<StreamLimit>,
}

/// A subscription that reads a stream over MQTT.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct StreamReader {
    /// The client.
    pub client_id: String,
    /// The node that holds its connection.
    pub node: NodeRef,
    /// The name of the stream.
    pub stream: String,
    /// The whole filter, with its start.
    pub filter: String,
    /// The number of the stream's messages, of any topic, that it has yet to pass, as of about a second ago.
    pub lag_messages: u64,
    /// The age of the message that it has reached, or 0 if it has no lag.
    pub lag_ms: u64,
}

/// A limit of a stream, by the name of its setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub enum StreamLimit {
    /// The age of a message.
    #[serde(rename = "max_age")]
    Age,
    /// The number of messages.
    #[serde(rename = "max_messages")]
    Messages,
    /// The size of all messages.
    #[serde(rename = "max_bytes")]
    Bytes,
}

impl StreamLimit {
    /// Returns the name of the setting.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Age => "max_age",
            Self::Messages => "max_messages",
            Self::Bytes => "max_bytes",
        }
    }
}

/// The parameters of `GET /connectors/{name}/messages`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct StreamQuery {
    /// Where to begin: `earliest`, which is the default, an age such as `-15m`, a time such as `2026-05-01T12:00:00Z`, or
    /// after a message ID.
    pub from: Option<String>,
    /// Where to end: before an age or a time, or with a message ID. By default, with the newest message at the time of the
    /// first page.
    pub until: Option<String>,
    /// Only the messages whose topic matches this filter.
    pub topic: Option<String>,
    /// Only the topics that contain this text, ignoring case, and only one message of each on a page.
    pub search: Option<String>,
    /// Whether to list the period from its end.
    pub newest_first: Option<bool>,
    /// Only the first matching message in each interval of this length, for plotting a long period.
    #[param(minimum = 1)]
    pub sample_ms: Option<u32>,
    /// How many bytes of each payload to include. The default is 4,096.
    pub payload_bytes: Option<u32>,
    /// The maximum number of items, from 1 to 1,000. The default is 100. A page ends after a second of searching, so it can
    /// be empty although more follow.
    #[param(minimum = 1, maximum = 1000)]
    pub limit: Option<u32>,
    /// The `next` cursor of the previous page. It replaces `from` and `until`.
    pub after: Option<String>,
}

/// A message in a stream.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct StreamMessage {
    /// The message ID, which is also a start position.
    pub id: String,
    /// When the stream stored it.
    pub received_ms: u64,
    /// The topic.
    pub topic: String,
    /// The QoS with which it was published.
    pub qos: u8,
    /// The RETAIN flag with which it was published.
    pub retain: bool,
    /// The size of the payload in bytes.
    pub size: u64,
    /// The client ID of the publisher.
    pub publisher: String,
    /// The user name of the publisher, or `null` if it has none.
    pub user: Option<String>,
    /// When it expires, or `null` if it does not. An expired message is listed, but neither delivered nor replayed.
    pub expires_ms: Option<u64>,
    /// The payload, or its beginning.
    pub payload: Payload,
    /// The MQTT 5.0 properties.
    pub properties: Properties,
}

/// The body of `POST /connectors/{name}/replay`. It needs either `to_client` or `to_connector`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplayRequest {
    /// Where to begin, as for listing messages. To continue a replay, pass its `last`.
    pub from: String,
    /// Where to end, as for listing messages. To continue a replay, pass its `end`.
    pub until: Option<String>,
    /// Only the messages whose topic matches this filter.
    pub topic: Option<String>,
    /// The client ID of a persistent session. For a shared subscription, name one of its members.
    pub to_client: Option<String>,
    /// The name of a connector that is not a stream.
    pub to_connector: Option<String>,
    /// Whether to copy the messages. Otherwise they are only counted.
    #[serde(default)]
    pub confirm: bool,
}

/// One step of a replay. The replay is complete when `remaining` is 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReplayStep {
    /// The number of messages that were, or would be, copied.
    pub messages: u64,
    /// The number of the stream's messages that were removed before the replay reached them.
    pub skipped: u64,
    /// The number of matching messages that were omitted because they have expired.
    pub expired: u64,
    /// The number of messages after `last` that may have been copied too, so that the next step can repeat them.
    pub in_doubt: u64,
    /// Whether `from` is a time to which the stream may no longer reach back.
    pub truncated: bool,
    /// The ID after which this step began.
    pub start: String,
    /// The ID up to which the replay is done.
    pub last: String,
    /// The ID with which the replay ends.
    pub end: String,
    /// The number of the stream's messages after `last` and up to `end`, whether or not they match.
    pub remaining: u64,
    /// Why the target takes no more messages at the moment, or `null`. Wait a little before continuing.
    pub waiting: Option<String>,
    /// Why other messages were omitted, or why the copies may not arrive although they are queued.
    pub warnings: Vec<String>,
}

impl ReplayStep {
    /// The most messages that one step copies, and so the most that are repeated if its response is lost.
    pub const MAX_COPIES: u64 = 4_096;
}
