//! Live traces, and the rankings of topics and clients.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::{Missing, Payload};

/// The parameters of `GET /trace`. At least one of `client`, `topic` and `address` is required, and a record must
/// satisfy all that are set.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct TraceQuery {
    /// A client ID.
    pub client: Option<String>,
    /// A topic filter.
    pub topic: Option<String>,
    /// An IP address, or a network such as `10.0.4.0/24`.
    pub address: Option<String>,
    /// The duration, from 1 to 3,600 seconds. The default is 300.
    #[param(minimum = 1, maximum = 3600)]
    pub seconds: Option<u32>,
    /// Whether records include the first 256 bytes of the payload. The default is `true`.
    pub payload: Option<bool>,
    /// Whether records include up to 64 KiB of the payload. Each node sends at most 1 MiB of such payloads per second,
    /// and the first 256 bytes of the others.
    pub long_payloads: Option<bool>,
    /// Whether to report only the `published` step, which gives one record per message.
    pub published_only: Option<bool>,
    /// Whether `published_only` also reports the `rejected` step, which follows `published` if a message is denied.
    pub with_rejected: Option<bool>,
    /// The maximum number of records per second, from 1 to 10,000. The default is 1,000. The rest is counted.
    #[param(minimum = 1, maximum = 10000)]
    pub max_rate: Option<u32>,
}

/// One item in the stream of a trace.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum TraceItem {
    /// The trace is active on these nodes. This is always the first item.
    Started {
        /// The names of the nodes.
        nodes: Vec<String>,
        /// The nodes that do not take part.
        missing: Vec<Missing>,
        /// When the trace ends.
        ends_ms: u64,
    },
    /// A step of a message, or an event of a client.
    Record(Box<TraceRecord>),
    /// A node omitted records, because of `max_rate` or because the reader is too slow.
    Skipped {
        /// The name of the node.
        node: String,
        /// The number of records since the previous item of this type.
        count: u64,
    },
    /// A node no longer takes part.
    Lost(Missing),
    /// Nothing has happened for a few seconds. It keeps proxies from closing the connection.
    Idle,
    /// The trace has reached its time limit. This is the last item.
    Ended,
}

/// A step of a message, or an event of a client.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TraceRecord {
    /// When it happened by the clock of the node, in microseconds since the Unix epoch.
    pub at_us: u64,
    /// The name of the node where it happened.
    pub node: String,
    /// What happened.
    pub step: TraceStep,
    /// The client that it happened to: the publisher for `published` and `rejected`, and otherwise the receiver.
    pub client: Option<String>,
    /// The reason, the destination or the queue position, in words.
    pub detail: Option<String>,
    /// The packet ID of `sent` and `acknowledged`.
    pub packet_id: Option<u16>,
    /// The message, or `null` for an event of a client.
    pub message: Option<TracedMessage>,
}

/// The message of a trace record.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TracedMessage {
    /// A hash of the publisher, topic and payload, which is the same in all records of a message.
    pub id: String,
    /// The client ID of the publisher.
    pub publisher: String,
    /// The topic.
    pub topic: String,
    /// The QoS with which it was published.
    pub qos: u8,
    /// Whether it was published with the RETAIN flag.
    pub retain: bool,
    /// The size of the payload in bytes.
    pub size: u64,
    /// The first 256 bytes of the payload, or more with `long_payloads`, unless the trace omits payloads.
    pub payload: Option<Payload>,
}

/// The kind of a trace record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TraceStep {
    /// A client published the message.
    Published,
    /// The message was rejected.
    Rejected,
    /// A shard stored the message.
    Stored,
    /// The message was forwarded to another node.
    Forwarded,
    /// The message arrived from another node.
    Arrived,
    /// The message was put into the mailbox of a client.
    Queued,
    /// The message was sent to a client.
    Sent,
    /// The client acknowledged the message.
    Acknowledged,
    /// The message was dropped.
    Dropped,
    /// A client connected.
    Connected,
    /// A client disconnected, or its connection was rejected.
    Disconnected,
}

/// What `GET /top` ranks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TopBy {
    /// Topics, by published messages per second.
    Topics,
    /// Publishers, by published messages per second.
    Clients,
    /// Subscribers, by the number of messages that wait for them.
    #[default]
    Slow,
}

/// The parameters of `GET /top`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct TopQuery {
    /// What to rank.
    pub by: TopBy,
    /// The number of rows, from 1 to 100. The default is 10.
    #[param(minimum = 1, maximum = 100)]
    pub limit: Option<u32>,
    /// How long topics or clients are sampled, from 1 to 60 seconds. The default is 10.
    #[param(minimum = 1, maximum = 60)]
    pub seconds: Option<u32>,
}

/// The response of `GET /top`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Top {
    /// What was ranked.
    pub by: TopBy,
    /// The busiest topics or clients, in descending order. It is empty for `slow`.
    pub busiest: Vec<Busy>,
    /// The slow subscribers, in descending order. It is empty for `topics` and `clients`.
    pub slow: Vec<SlowClient>,
    /// The nodes and shards that did not respond, and whose data is therefore not included.
    pub missing: Vec<Missing>,
}

/// The estimated traffic of a topic or publisher.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Busy {
    /// The topic or the client ID.
    pub name: String,
    /// Published messages per second.
    pub messages_per_s: f64,
    /// Published payload bytes per second.
    pub bytes_per_s: f64,
}

/// A subscriber for which messages are waiting.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct SlowClient {
    /// The client.
    pub client_id: String,
    /// The name of the node that holds its connection, or `null` if it is offline.
    pub node: Option<String>,
    /// The messages that wait for it, on disk and in memory, and its lag in streams.
    pub queued_messages: u64,
    /// The size of their topics, payloads and properties, without the lag in streams.
    pub queued_bytes: u64,
    /// When the oldest of them was received, or `null` if that was not recorded.
    pub oldest_ms: Option<u64>,
    /// Why they are waiting, in a few words.
    pub cause: String,
}
