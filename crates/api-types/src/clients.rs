//! Clients, their subscriptions and their event history.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::{Missing, NodeRef};

/// The protocol that a client uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ClientProtocol {
    /// MQTT 3.1, 3.1.1 or 5.0.
    Mqtt,
    /// Socket.IO.
    Socketio,
    /// A worker of a connector, which runs inside a node.
    Connector,
}

/// The parameters of `GET /clients`. A client is listed if it satisfies all of them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ClientsQuery {
    /// The beginning of the client ID.
    pub prefix: Option<String>,
    /// A part of the client ID. Case is ignored.
    pub contains: Option<String>,
    /// The IP address, or a network such as `10.0.4.0/24`, from which the client is connected.
    pub address: Option<String>,
    /// The name or ID of the node that holds, or last held, the connection.
    pub node: Option<String>,
    /// Whether the client is connected.
    pub connected: Option<bool>,
    /// The minimum time for which the client has been offline, in seconds. Connectors and streams match only with `protocol`.
    pub min_offline_s: Option<u64>,
    /// Whether the client has a persistent session.
    pub persistent: Option<bool>,
    /// The protocol.
    pub protocol: Option<ClientProtocol>,
    /// The user name.
    pub user: Option<String>,
    /// The minimum number of queued messages.
    pub min_queued: Option<u64>,
    /// Whether to include `connection`.
    pub detail: Option<bool>,
    /// The maximum number of items, from 1 to 1,000. The default is 100.
    #[param(minimum = 1, maximum = 1000)]
    pub limit: Option<u32>,
    /// The `next` cursor of the previous page.
    pub after: Option<String>,
}

/// A connected client, or a persistent session whose client is offline.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ClientRow {
    /// The client ID. With a mount point, it has the form `$mount/tenants/acme//pump-7`.
    pub id: String,
    /// The prefix that is added to the client's topics, or `null` if there is none. The API shows topics with it.
    pub mount_point: Option<String>,
    /// The protocol.
    pub protocol: ClientProtocol,
    /// The node that holds, or last held, the connection, or `null` if it has left the cluster.
    pub node: Option<NodeRef>,
    /// Whether the client is connected.
    pub connected: bool,
    /// When the client connected or disconnected, or `null` if that is unknown.
    pub since_ms: Option<u64>,
    /// Whether the session outlives its connection.
    pub persistent: bool,
    /// When the session of an offline client expires, or `null` if it is connected or does not expire.
    pub expires_ms: Option<u64>,
    /// The number of subscriptions, or `null` if the only node that knows it did not respond.
    pub subscription_count: Option<u64>,
    /// The messages that wait for the client, on disk and in memory.
    pub queued_messages: u64,
    /// The size of their topics, payloads and properties.
    pub queued_bytes: u64,
    /// The details of the connection, if they were requested and its node responded.
    pub connection: Option<Connection>,
}

/// The details of a connection, which only its node knows.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Connection {
    /// When the client connected.
    pub connected_ms: u64,
    /// The remote address, or `null` for a Unix socket.
    pub address: Option<String>,
    /// The authenticated user name, or `null` for an anonymous client.
    pub user: Option<String>,
    /// The protocol and its version, for example `MQTT 5.0`.
    pub version: String,
    /// The transport, for example `tcp`, `tls`, `websocket` or `polling`.
    pub transport: String,
    /// The keep alive interval, or 0 if there is none.
    pub keep_alive_s: u32,
    /// How long the session outlives the connection. 4294967295 means forever.
    pub session_expiry_s: u32,
    /// The QoS 1 and 2 messages that were sent and are not acknowledged.
    pub in_flight: u32,
    /// The size of the in-flight window.
    pub in_flight_limit: u32,
    /// Whether the client does not read fast enough, so that its socket accepts no more data.
    pub write_blocked: bool,
    /// The messages that wait in the memory of the node.
    pub mailbox_messages: u64,
    /// The size of their topics, payloads and properties.
    pub mailbox_bytes: u64,
    /// The number of messages at which the mailbox is full.
    pub mailbox_limit: u64,
    /// The messages that the client has published on this connection.
    pub messages_in: u64,
    /// The messages that were sent to the client on this connection.
    pub messages_out: u64,
    /// The QoS 1 and 2 messages that the client has acknowledged on this connection.
    pub messages_acknowledged: u64,
    /// The recent rate of `messages_in`.
    pub in_per_s: f64,
    /// The recent rate of `messages_out`.
    pub out_per_s: f64,
    /// The messages for this client that were dropped during this connection.
    pub drops: Vec<Drops>,
    /// The limits that the client's roles set when it connected. Sizes are in bytes, and durations in seconds.
    pub limits: BTreeMap<String, u64>,
    /// The details of a Socket.IO client.
    pub socket: Option<Socket>,
}

/// The messages for one client that were dropped for one reason.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Drops {
    /// The reason, as in the metric `zwerm_messages_dropped_total`: `queue_full`, `expired`, `too_large` or
    /// `unencodable`.
    pub reason: String,
    /// The number of messages.
    pub count: u64,
    /// When the last one was dropped.
    pub last_ms: u64,
    /// The topic of the last one.
    pub last_topic: String,
}

/// The details of a Socket.IO client.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Socket {
    /// The socket ID that the client knows.
    pub id: String,
    /// The namespace.
    pub namespace: String,
    /// Up to 1,000 of the rooms that the socket has joined. In the client list, it is always empty.
    pub rooms: Vec<String>,
}

/// The response of `GET /clients/{id}`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ClientDetail {
    /// The fields of the client list, including `connection`.
    #[serde(flatten)]
    pub client: ClientRow,
    /// The shard that stores the client ID.
    pub shard: u32,
    /// Its subscriptions, sorted by filter. At most 1,000 are included.
    pub subscriptions: Vec<Subscription>,
    /// The topic of its will, if it has one.
    pub will_topic: Option<String>,
    /// The number of messages at which its persistent queue is full, or `null` if there is no such limit.
    pub queue_limit_messages: Option<u64>,
    /// The size at which its persistent queue is full, or `null` if there is no such limit.
    pub queue_limit_bytes: Option<u64>,
    /// The nodes and shards that did not respond, and whose data is therefore not included.
    pub missing: Vec<Missing>,
}

/// A subscription of a client.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Subscription {
    /// The client.
    pub client_id: String,
    /// The topic filter, including any `$share/` prefix.
    pub filter: String,
    /// The granted QoS.
    pub qos: u8,
    /// The No Local option.
    pub no_local: bool,
    /// The Retain As Published option.
    pub retain_as_published: bool,
    /// The Subscription Identifier.
    pub identifier: Option<u32>,
    /// Whether it belongs to a persistent session.
    pub persistent: bool,
}

/// The parameters of `GET /subscriptions`. At most one of `topic` and `filter` can be set.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct SubscriptionsQuery {
    /// List the subscriptions that match this topic name.
    pub topic: Option<String>,
    /// List the subscriptions that use exactly this filter.
    pub filter: Option<String>,
    /// The maximum number of items, from 1 to 1,000. The default is 100.
    #[param(minimum = 1, maximum = 1000)]
    pub limit: Option<u32>,
    /// The `next` cursor of the previous page.
    pub after: Option<String>,
}

/// The parameter of `DELETE /clients/{id}/subscriptions`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct FilterQuery {
    /// The topic filter as the API lists it, with any `$share/` prefix and mount point.
    #[param(min_length = 1)]
    pub filter: String,
}

/// The response of `DELETE /clients/{id}/subscriptions`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RemovedSubscription {
    /// The client.
    pub client_id: String,
    /// The filter of the subscription that was removed.
    pub filter: String,
}

/// The response of `DELETE /clients/{id}/connection`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Disconnected {
    /// The client.
    pub client_id: String,
    /// Whether it was connected. Otherwise nothing has changed.
    pub was_connected: bool,
}

/// Something that happened to a client. Nodes keep these events in memory only.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ClientEvent {
    /// When it happened.
    pub at_ms: u64,
    /// The name of the node where it happened.
    pub node: String,
    /// What happened.
    pub kind: ClientEventKind,
    /// Why it happened.
    pub cause: EventCause,
    /// The reason or the circumstances, in words.
    pub detail: String,
    /// The remote address of the client.
    pub address: Option<String>,
    /// The topic or filter of a denial or a drop.
    pub topic: Option<String>,
    /// How long the session outlives a connection that has ended. 4294967295 means forever.
    pub session_expiry_s: Option<u32>,
}

/// The kind of a client event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ClientEventKind {
    /// A connection was accepted.
    Connected,
    /// A connection was rejected.
    Rejected,
    /// A connection ended.
    Disconnected,
    /// A connection was closed because another one used the same client ID.
    TakenOver,
    /// A message for the client was dropped, the first one of its connection for that reason.
    Dropped,
    /// The ACL denied an operation.
    Denied,
}

/// Why something happened to a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum EventCause {
    /// The connection resumed a session.
    SessionResumed,
    /// The client sent DISCONNECT.
    ClientDisconnect,
    /// The client sent an invalid packet.
    ProtocolError,
    /// The client sent a packet above the size limit of the node or of its role.
    PacketTooLarge,
    /// The user has as many connections as its role allows.
    ConnectionLimit,
    /// The tenant has as many connections as its role allows.
    TenantLimit,
    /// A database or an HTTP service gave no decision.
    BackendUnavailable,
    /// The client's certificate was revoked.
    CertificateRevoked,
    /// A connection with Clean Session or Clean Start discarded the persistent session.
    SessionDiscarded,
    /// An operator deleted the session.
    SessionDeleted,
    /// An operator purged the persistent queue.
    QueuePurged,
    /// The mailbox was full.
    MailboxFull,
    /// The message expired before it could be sent.
    MessageExpired,
    /// The message exceeds the maximum packet size of the client.
    MessageTooLarge,
    /// The message cannot be encoded as a packet.
    MessageUnencodable,
    /// Messages were removed from a stream before the client had read them.
    StreamGap,
    /// The ACL denied the operation.
    AclDenied,
    /// Only `detail` describes it.
    #[serde(other)]
    Other,
}
