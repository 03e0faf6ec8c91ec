//! Connectors: their definitions, their state, and the results of tests.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::{IntoParams, ToSchema};
use zwerm_access::CONNECTOR_PREFIX;

use crate::page::{Missing, NodeRef};
use crate::streams::{StreamReader, StreamStatus, StreamUsage};

/// Returns the client ID of the session whose queue holds the dead letters of a connector.
#[must_use]
pub fn dead_letters_id(connector: &str) -> String {
    format!("{CONNECTOR_PREFIX}{connector}/dead-letters")
}

/// The settings of a connector, as in one `[[connector]]` table of a file. It contains the paths of secret files, but no
/// secret.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(transparent)]
#[schema(value_type = Object)]
pub struct ConnectorDefinition(pub Map<String, Value>);

/// What a connector, or one of its workers, is doing. A connector has the last state in this list that a worker has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ConnectorState {
    /// It is disconnected on purpose, until enough messages are waiting.
    Idle,
    /// It is delivering messages.
    Running,
    /// It is starting, moving to another node, or connecting for the first time.
    Starting,
    /// The remote system is unavailable, and the connector is retrying.
    Retrying,
    /// It is retrying, but probably needs an operator. Its errors say why.
    Failing,
    /// No node can run it, for example because a secret file is missing on all of them.
    Unplaced,
    /// It queues messages and delivers none.
    Paused,
}

/// A connector and its state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ConnectorRow {
    /// The name.
    pub name: String,
    /// The type, such as `mqtt` or `postgres`.
    #[serde(rename = "type")]
    pub type_name: String,
    /// The state.
    pub state: ConnectorState,
    /// Why it is paused, or `null` if it is not.
    pub paused_reason: Option<String>,
    /// The settings.
    pub definition: ConnectorDefinition,
    /// When the definition last changed.
    pub changed_ms: u64,
    /// The number of messages in the queues of all workers. It is 0 for a stream.
    pub lag_messages: u64,
    /// Present only for a stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stream: Option<StreamStatus>,
    /// The readers of a stream with the most lag, at most 100. It is absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stream_readers: Vec<StreamReader>,
    /// The number of messages that could not be delivered, and are kept until an operator retries or drops them.
    pub dead_letters: u64,
    /// The QoS 0 messages that were dropped before they reached a queue, because a shard was stalled or out of space, or
    /// because `queue_qos0` is off. Each node counts from its start.
    pub not_queued: u64,
    /// The workers that are running.
    pub workers: Vec<ConnectorWorker>,
    /// The files that a node cannot read. The connector avoids those nodes.
    pub missing_files: Vec<MissingFile>,
    /// The nodes that did not respond, and whose workers are therefore not included.
    pub missing: Vec<Missing>,
}

/// One session of a connector. Its counters start at zero when it moves to another node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ConnectorWorker {
    /// The name of the connector.
    pub connector: String,
    /// The number of the worker, starting at 0.
    pub index: u32,
    /// The client ID of its session.
    pub client_id: String,
    /// The node that runs it.
    pub node: NodeRef,
    /// The state.
    pub state: ConnectorState,
    /// When it entered that state.
    pub since_ms: u64,
    /// The remote system that it last connected to.
    pub remote: Option<String>,
    /// The number of messages in its queue.
    pub lag_messages: u64,
    /// How full the queue is, from 0 to 1, by the limit that is closest.
    pub queue_usage: f64,
    /// Present only for a stream, whose `lag_messages` and `queue_usage` are 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stream: Option<StreamUsage>,
    /// The messages that the remote system has acknowledged.
    pub delivered: u64,
    /// The messages that a bridge has sent with QoS 0, which may or may not have arrived.
    pub unconfirmed: u64,
    /// The messages that its queue has lost because it or a disk was full. This count survives a move. It is `null` if the
    /// node does not store the queue.
    pub dropped: Option<u64>,
    /// The messages that did not meet the conditions, or that would have looped.
    pub filtered: u64,
    /// The messages from the remote system that the cluster has accepted.
    pub received: u64,
    /// The messages that could not be delivered, by reason. They include those that became dead letters.
    pub skipped: BTreeMap<String, u64>,
    /// Other events, by name.
    pub events: BTreeMap<String, u64>,
    /// The last 10 errors, newest first.
    pub recent_errors: Vec<ConnectorError>,
    /// The last 10 skipped messages, newest first.
    pub recent_skipped: Vec<SkippedMessage>,
    /// Why the retained messages of a bridge may differ between the brokers, or `null` if no reason is known.
    pub retained_problem: Option<String>,
    /// The first local topics whose retained values differ, while neither is known to be newer.
    pub retained_conflicts: Vec<String>,
}

/// A failure of a connector.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ConnectorError {
    /// When it last happened.
    pub at_ms: u64,
    /// The cause.
    pub message: String,
}

/// A message that a connector could not deliver.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct SkippedMessage {
    /// When it was skipped.
    pub at_ms: u64,
    /// Its topic.
    pub topic: String,
    /// The kind of reason, as in the metrics.
    pub reason: String,
    /// The explanation.
    pub detail: String,
}

/// A secret file that a node cannot read.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct MissingFile {
    /// The node.
    pub node: NodeRef,
    /// Which file it is, and why it cannot be read.
    pub problem: String,
}

/// What a request did to a connector.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ConnectorOutcome {
    /// It was created.
    Created,
    /// Its definition was replaced, or it was paused or resumed.
    Updated,
    /// It was already as requested.
    Unchanged,
    /// It was deleted, with its queue.
    Deleted,
}

/// The response to a request that changes a connector.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ConnectorChange {
    /// The name of the connector.
    pub name: String,
    /// What happened to it.
    pub outcome: ConnectorOutcome,
    /// Problems that did not prevent the change.
    pub warnings: Vec<String>,
}

/// The body of `POST /connectors/{name}/test`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ConnectorTestRequest {
    /// Whether to create the default PostgreSQL table if it does not exist. This needs the role `admin`.
    pub create_table: bool,
    /// The topic of the test message. By default, one that matches the connector's first filter.
    pub topic: Option<String>,
    /// The payload of the test message. By default, `{"test":true}`.
    pub payload: Option<String>,
}

/// The result of testing a connector.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ConnectorTest {
    /// The node that ran the test.
    pub node: NodeRef,
    /// The steps that succeeded.
    pub steps: Vec<String>,
    /// Settings that work, but are risky.
    pub warnings: Vec<String>,
    /// Why the test failed, or `null` if it passed.
    pub error: Option<String>,
}

/// Why a message is a dead letter.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct DeadLetter {
    /// The message ID, which a retry keeps.
    pub id: String,
    /// When it became a dead letter.
    pub at_ms: u64,
    /// The kind of reason, as in the metrics.
    pub reason: String,
    /// The explanation.
    pub detail: String,
}

/// The parameters of `GET /connectors/{name}/dead-letters`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct DeadLetterQuery {
    /// Only those with this reason, such as `invalid_value`.
    pub reason: Option<String>,
    /// Only those whose topic matches this filter.
    pub topic: Option<String>,
    /// Only the one at this position, with its whole payload.
    pub position: Option<u64>,
    /// Whether to include the first 4 KiB of each payload.
    pub payload: Option<bool>,
    /// The maximum number of items, from 1 to 1,000. The default is 100. With `reason` or `topic`, a page can have fewer
    /// although more follow.
    #[param(minimum = 1, maximum = 1000)]
    pub limit: Option<u32>,
    /// The `next` cursor of the previous page.
    pub after: Option<String>,
}

/// Selects the dead letters that meet all given conditions. Without any, it selects all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct DeadLetterRange {
    /// The lowest position.
    pub first: Option<u64>,
    /// The highest position.
    pub last: Option<u64>,
    /// The reason, such as `invalid_value`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// A topic filter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
}

/// The body of `POST /connectors/{name}/skip`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SkipRequest {
    /// The number of the worker whose oldest message is skipped. The default is 0.
    pub worker: u32,
}

/// A request that moves or deletes messages of a connector.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueueAction {
    /// Moves dead letters to the end of the queue.
    Retry(DeadLetterRange),
    /// Deletes dead letters.
    Drop(DeadLetterRange),
    /// Makes the oldest message of a queue a dead letter.
    Skip(SkipRequest),
}

/// The response to a request that moves or deletes messages of a connector.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AffectedMessages {
    /// The number of messages.
    pub messages: u64,
}
