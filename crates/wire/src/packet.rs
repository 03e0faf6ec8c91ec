//! The packet types, shared by all three protocol versions. Fields that exist only in 5.0 are optional.
//!
//! Start at [`Packet`].

use std::num::{NonZeroU16, NonZeroU32};

use bytes::Bytes;
use bytestring::ByteString;

use crate::{ReasonCode, TopicFilter, TopicName};

/// The protocol version of a connection, set by its CONNECT.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Protocol {
    /// MQTT 3.1 (`MQIsdp`, level 3).
    V31,
    /// MQTT 3.1.1 (`MQTT`, level 4).
    V311,
    /// MQTT 5.0 (`MQTT`, level 5).
    V5,
}

/// Quality of service, in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
#[repr(u8)]
pub enum QoS {
    /// 0: sent once, never acknowledged.
    #[default]
    AtMostOnce = 0,
    /// 1: acknowledged by PUBACK.
    AtLeastOnce = 1,
    /// 2: the four-packet handshake.
    ExactlyOnce = 2,
}

/// A packet identifier; never zero (MQTT 5.0 section 2.2.1).
pub type PacketId = NonZeroU16;

/// User properties in the order they were sent; names may repeat.
pub type UserProperties = Vec<(ByteString, ByteString)>;

/// One control packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Packet {
    /// A client's connection request.
    Connect(Box<Connect>),
    /// The response to CONNECT.
    ConnAck(Box<ConnAck>),
    /// An application message, in either direction.
    Publish(Publish),
    /// The response to a QoS 1 PUBLISH.
    PubAck(Ack),
    /// The first response to a QoS 2 PUBLISH.
    PubRec(Ack),
    /// The response to PUBREC.
    PubRel(Ack),
    /// The response to PUBREL, which completes QoS 2.
    PubComp(Ack),
    /// A request to add subscriptions.
    Subscribe(Subscribe),
    /// The response to SUBSCRIBE.
    SubAck(SubAck),
    /// A request to remove subscriptions.
    Unsubscribe(Unsubscribe),
    /// The response to UNSUBSCRIBE.
    UnsubAck(SubAck),
    /// A client's keep-alive ping.
    PingReq,
    /// The response to PINGREQ.
    PingResp,
    /// A notice from either side that it is closing the connection.
    Disconnect(Disconnect),
    /// Enhanced authentication (5.0 only).
    Auth(Auth),
}

/// CONNECT (section 3.1).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Connect {
    /// The requested protocol version.
    pub protocol: Protocol,
    /// Whether the client is a bridge (bit 7 of the protocol level, a Mosquitto extension). Bridges get Retain As
    /// Published behavior.
    pub bridge: bool,
    /// Clean Session (3.x) or Clean Start (5.0).
    pub clean_start: bool,
    /// The keep-alive interval in seconds; 0 disables it.
    pub keep_alive: u16,
    /// The client ID. If it is empty, the server assigns one.
    pub client_id: ByteString,
    /// The will, if any.
    pub will: Option<Will>,
    /// The user name, which may be present but empty.
    pub username: Option<ByteString>,
    /// The password, as binary data.
    pub password: Option<Bytes>,
    /// 5.0 properties; defaults for 3.x.
    pub properties: ConnectProperties,
}

/// Properties of CONNECT (section 3.1.2.11).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConnectProperties {
    /// Seconds that the session outlives the connection; `u32::MAX` means forever. `None` means 0.
    pub session_expiry: Option<u32>,
    /// The maximum number of unacknowledged QoS 1 and 2 messages the client accepts. `None` means 65,535.
    pub receive_maximum: Option<NonZeroU16>,
    /// The largest packet the client accepts, in bytes. `None` means no limit.
    pub maximum_packet_size: Option<NonZeroU32>,
    /// The highest topic alias the client accepts. `None` means 0.
    pub topic_alias_maximum: Option<u16>,
    /// Whether the client requests Response Information in CONNACK.
    pub request_response_information: Option<bool>,
    /// `Some(false)`: reason strings and user properties only on PUBLISH, CONNACK, DISCONNECT.
    pub request_problem_information: Option<bool>,
    /// User properties.
    pub user: UserProperties,
    /// Enhanced authentication method.
    pub authentication_method: Option<ByteString>,
    /// The authentication data. Allowed only together with a method.
    pub authentication_data: Option<Bytes>,
}

/// A will as CONNECT carries it (section 3.1.3.2).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Will {
    /// The topic to publish to.
    pub topic: TopicName,
    /// The message payload.
    pub payload: Bytes,
    /// The QoS to publish with.
    pub qos: QoS,
    /// Whether the message is retained.
    pub retain: bool,
    /// The Will Delay Interval: seconds to wait after the connection closes.
    pub delay: u32,
    /// The properties forwarded with the message.
    pub properties: Option<Box<MessageProperties>>,
}

/// CONNACK (section 3.2).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnAck {
    /// Whether the server resumed an existing session.
    pub session_present: bool,
    /// The result. Mapped to a return code when encoded for 3.x.
    pub reason: ReasonCode,
    /// 5.0 properties.
    pub properties: ConnAckProperties,
}

/// Properties of CONNACK (section 3.2.2.3).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConnAckProperties {
    /// The session expiry in seconds; overrides the client's value.
    pub session_expiry: Option<u32>,
    /// The maximum number of unacknowledged QoS 1 and 2 messages the server accepts.
    pub receive_maximum: Option<NonZeroU16>,
    /// `Some(AtMostOnce | AtLeastOnce)` when 2 is not supported.
    pub maximum_qos: Option<QoS>,
    /// Whether retained messages are supported.
    pub retain_available: Option<bool>,
    /// The largest packet the server accepts, in bytes.
    pub maximum_packet_size: Option<NonZeroU32>,
    /// The ID assigned to a client that sent an empty one.
    pub assigned_client_id: Option<ByteString>,
    /// The highest topic alias the server accepts.
    pub topic_alias_maximum: Option<u16>,
    /// A human-readable diagnostic.
    pub reason_string: Option<ByteString>,
    /// User properties.
    pub user: UserProperties,
    /// Whether wildcard subscriptions are supported.
    pub wildcard_subscriptions: Option<bool>,
    /// Whether subscription identifiers are supported.
    pub subscription_identifiers: Option<bool>,
    /// Whether shared subscriptions are supported.
    pub shared_subscriptions: Option<bool>,
    /// The keep-alive interval in seconds; overrides the client's value.
    pub server_keep_alive: Option<u16>,
    /// Basis for response topics.
    pub response_information: Option<ByteString>,
    /// Another server to use.
    pub server_reference: Option<ByteString>,
    /// Enhanced authentication method.
    pub authentication_method: Option<ByteString>,
    /// The authentication data.
    pub authentication_data: Option<Bytes>,
}

/// PUBLISH (section 3.3).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Publish {
    /// Whether this is a retransmission.
    pub dup: bool,
    /// Quality of service.
    pub qos: QoS,
    /// To the server: retain this message. From the server: this is a retained message.
    pub retain: bool,
    /// Present exactly when `qos` is 1 or 2.
    pub packet_id: Option<PacketId>,
    /// `None` only with a topic alias (5.0).
    pub topic: Option<TopicName>,
    /// Topic alias (5.0), never zero.
    pub topic_alias: Option<NonZeroU16>,
    /// Subscription identifiers; only from server to client.
    pub subscription_ids: Vec<NonZeroU32>,
    /// Properties that travel with the message; `None` when it has none.
    pub properties: Option<Box<MessageProperties>>,
    /// The payload. In a decoded packet it is a slice of the read buffer.
    pub payload: Bytes,
}

/// Properties that a server forwards with a message unaltered (section 3.3.2.3), and its expiry.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MessageProperties {
    /// `Some(true)`: the payload is UTF-8.
    pub payload_format: Option<bool>,
    /// The message lifetime in seconds; the remaining lifetime when forwarded.
    pub message_expiry: Option<u32>,
    /// A MIME type or an application-defined content type.
    pub content_type: Option<ByteString>,
    /// The topic for a response message.
    pub response_topic: Option<TopicName>,
    /// Data that associates a response with its request.
    pub correlation_data: Option<Bytes>,
    /// User properties, in order.
    pub user: UserProperties,
}

impl MessageProperties {
    /// Returns whether the payload format indicator declares UTF-8 but `payload` is not valid UTF-8 (section
    /// 3.3.2.3.2).
    #[must_use]
    pub fn violates_payload_format(&self, payload: &[u8]) -> bool {
        self.payload_format == Some(true) && std::str::from_utf8(payload).is_err()
    }
}

/// PUBACK, PUBREC, PUBREL or PUBCOMP (sections 3.4 to 3.7).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ack {
    /// The packet ID of the PUBLISH.
    pub packet_id: PacketId,
    /// The result; always `Success` in 3.x.
    pub reason: ReasonCode,
    /// The properties, or `None` if there are none.
    pub properties: Option<Box<ReasonProperties>>,
}

impl Ack {
    /// Creates a successful acknowledgment without properties.
    #[must_use]
    pub fn success(packet_id: PacketId) -> Self {
        Self { packet_id, reason: ReasonCode::Success, properties: None }
    }
}

/// The optional properties of an acknowledgment.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReasonProperties {
    /// A human-readable diagnostic.
    pub reason_string: Option<ByteString>,
    /// User properties.
    pub user: UserProperties,
}

/// SUBSCRIBE (section 3.8).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscribe {
    /// The packet ID, echoed in SUBACK.
    pub packet_id: PacketId,
    /// Subscription identifier, 1 to 268,435,455 (5.0).
    pub subscription_id: Option<NonZeroU32>,
    /// User properties.
    pub user: UserProperties,
    /// The requested subscriptions, in order; at least one.
    pub filters: Vec<SubscribeFilter>,
}

/// One entry of a SUBSCRIBE.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubscribeFilter {
    /// The topic filter, which may be shared or exclusive.
    pub filter: TopicFilter,
    /// The subscription options.
    pub options: SubscribeOptions,
}

/// Subscription options (section 3.8.3.1); 3.x has only the QoS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SubscribeOptions {
    /// Highest QoS to deliver with.
    pub qos: QoS,
    /// Do not deliver the client's own messages back to it.
    pub no_local: bool,
    /// Keep the retain flag as the publisher set it.
    pub retain_as_published: bool,
    /// Which retained messages to send at subscribe time.
    pub retain_handling: RetainHandling,
}

/// When retained messages are sent at subscribe time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(u8)]
pub enum RetainHandling {
    /// At every subscribe.
    #[default]
    Send = 0,
    /// Only if the subscription is new.
    SendIfNew = 1,
    /// Never.
    DoNotSend = 2,
}

/// SUBACK or UNSUBACK (sections 3.9, 3.11).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubAck {
    /// The packet ID of the SUBSCRIBE or UNSUBSCRIBE.
    pub packet_id: PacketId,
    /// One reason code per filter, in order. Not encoded in a 3.x UNSUBACK.
    pub reasons: Vec<ReasonCode>,
    /// The properties, or `None` if there are none.
    pub properties: Option<Box<ReasonProperties>>,
}

/// UNSUBSCRIBE (section 3.10).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unsubscribe {
    /// The packet ID, echoed in UNSUBACK.
    pub packet_id: PacketId,
    /// User properties.
    pub user: UserProperties,
    /// The filters to remove, in order; at least one.
    pub filters: Vec<TopicFilter>,
}

/// DISCONNECT (section 3.14).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disconnect {
    /// The reason. `Success` is a normal disconnection and the only reason in 3.x.
    pub reason: ReasonCode,
    /// Client only: a new session expiry.
    pub session_expiry: Option<u32>,
    /// A human-readable diagnostic.
    pub reason_string: Option<ByteString>,
    /// User properties.
    pub user: UserProperties,
    /// Server only: another server to use.
    pub server_reference: Option<ByteString>,
}

impl Disconnect {
    /// Creates a DISCONNECT with a reason code and no properties.
    #[must_use]
    pub fn with_reason(reason: ReasonCode) -> Self {
        Self { reason, session_expiry: None, reason_string: None, user: Vec::new(), server_reference: None }
    }
}

/// AUTH (section 3.15).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Auth {
    /// Success, ContinueAuthentication or ReAuthenticate.
    pub reason: ReasonCode,
    /// Method of the exchange; absent only in the two-byte form.
    pub method: Option<ByteString>,
    /// The authentication data.
    pub data: Option<Bytes>,
    /// A human-readable diagnostic.
    pub reason_string: Option<ByteString>,
    /// User properties.
    pub user: UserProperties,
}
