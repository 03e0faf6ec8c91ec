//! The inputs and outputs of the session state machine, which together form its interface.
//!
//! Start at [`Input`] and [`Output`].

use std::time::Instant;

use bytes::Bytes;
use bytestring::ByteString;
use zwerm_wire::{
    Connect, Packet, PacketId, PacketType, Protocol, Publish, ReasonCode, Subscribe, Unsubscribe,
};

/// An event that the driver passes to the session.
#[derive(Debug)]
pub enum Input {
    /// A packet from the client. Not allowed while [`Session::is_attaching`](crate::Session::is_attaching): the driver
    /// leaves the bytes in its buffer until the session is attached.
    Packet(Packet),
    /// The client sent bytes that failed to decode.
    Malformed {
        /// The reason code that the specification prescribes.
        reason: ReasonCode,
        /// A human-readable description, sent to a 5.0 client as the reason string if it fits.
        text: String,
        /// Before CONNECT is accepted: the protocol version to respond in, if known.
        protocol: Option<Protocol>,
    },
    /// The successful response to [`Output::Attach`]: this connection now owns the client ID.
    Attached(Attached),
    /// The failure response to [`Output::Attach`] or [`Output::Authenticate`]. It closes the connection.
    Refused(ReasonCode),
    /// A response to [`Output::Authenticate`] that continues the exchange with this data (section 4.12).
    Challenge(Bytes),
    /// The successful response to [`Output::Authenticate`].
    Authenticated {
        /// The authenticated user name.
        name: ByteString,
        /// The final authentication data for the client, such as a server proof. May be empty.
        data: Bytes,
    },
    /// The broker accepted or rejected a message from [`Output::Publish`]. Results must be passed in the order the
    /// messages arrived.
    Accepted {
        /// The packet ID of the PUBLISH.
        packet_id: PacketId,
        /// The result; 0x80 and above means rejected.
        reason: ReasonCode,
    },
    /// The broker committed the PUBREC reported by [`Output::Acknowledged`] with [`Stage::Received`], so PUBREL can be
    /// sent.
    Received(PacketId),
    /// The response to [`Output::Complete`].
    Completed {
        /// The packet ID of the PUBREL.
        packet_id: PacketId,
        /// The result; 0x92 if the message is unknown. Any other error closes the connection, because PUBCOMP cannot
        /// report it and the client can then retry.
        reason: ReasonCode,
    },
    /// The response to [`Output::Subscribe`].
    Subscribed {
        /// The packet ID of the SUBSCRIBE.
        packet_id: PacketId,
        /// One reason code per filter passed to the broker, in order.
        reasons: Vec<ReasonCode>,
    },
    /// The response to [`Output::Unsubscribe`].
    Unsubscribed {
        /// The packet ID of the UNSUBSCRIBE.
        packet_id: PacketId,
        /// One per filter, in order.
        reasons: Vec<ReasonCode>,
    },
    /// The server closes the connection, for example with 0x8E (taken over), 0x8B (shutting down) or 0x97 (quota
    /// exceeded).
    Kicked(ReasonCode),
    /// An output packet exceeded the client's maximum packet size and was not sent (MQTT-3.1.2-24). The connection is
    /// closed, because the client would wait for the packet forever.
    Unsendable(PacketType),
    /// Restarts the keep-alive timer without a packet. The driver sends this when it was not reading, and either the
    /// client accepted data meanwhile or the pause was not caused by the client.
    Alive,
    /// The time returned by [`Session::deadline`](crate::Session::deadline) has come. An early tick is harmless.
    Tick,
    /// The transport connection was closed.
    LinkClosed,
}

/// The broker's result for a successfully attached session.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Attached {
    /// Whether an existing session was resumed.
    pub session_present: bool,
    /// The ID assigned to a client that sent an empty one.
    pub assigned_client_id: Option<ByteString>,
    /// The prefix for the client's response topics, if it requested one (section 3.2.2.3.15).
    pub response_information: Option<ByteString>,
    /// Seconds that the session outlives its connection.
    pub session_expiry: u32,
    /// Whether this is a persistent session. The broker then stores unacknowledged messages, assigns outbound packet
    /// IDs ([`Session::deliver_as`](crate::Session::deliver_as)), and must confirm before PUBREL or PUBCOMP is sent.
    pub durable: bool,
    /// When the client's credentials expire, if they do.
    pub expires_at: Option<Instant>,
    /// Inbound QoS 2 packet IDs from an earlier connection that await PUBREL. Persistent sessions only.
    pub received: Vec<PacketId>,
    /// Outbound QoS 2 packet IDs from an earlier connection that await PUBCOMP. Their PUBRELs are resent in this order
    /// right after CONNACK (section 4.4). Persistent sessions only.
    pub released: Vec<PacketId>,
}

/// How far the client has acknowledged an outbound message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// PUBREC: the client has the message, but the packet ID is still in use. Respond with [`Input::Received`].
    Received,
    /// PUBACK, PUBCOMP, or PUBREC with an error: the delivery is finished and the packet ID is free. Needs no response.
    Done,
}

/// An action that the driver must perform. One input produces at most two outputs, except that [`Input::Attached`] also
/// produces a PUBREL for each released packet ID.
#[derive(Debug, PartialEq, Eq)]
pub enum Output {
    /// Process the client's next step of enhanced authentication (section 4.12). Respond immediately with
    /// [`Input::Challenge`], [`Input::Authenticated`] or [`Input::Refused`].
    Authenticate {
        /// The method of a new exchange, or `None` if the current exchange continues.
        method: Option<ByteString>,
        /// The client's authentication data. May be empty.
        data: Bytes,
    },
    /// Claim the client ID, and respond with [`Input::Attached`] or [`Input::Refused`]. The session expiry is always
    /// `Some`: the Clean Session flag of 3.x has been translated, and the configured maximum applied. An empty client
    /// ID requests an assigned one.
    Attach(Box<Connect>),
    /// Route a message. Its topic is always `Some` and its alias `None`. For QoS 1 and 2, respond later with
    /// [`Input::Accepted`].
    Publish(Publish),
    /// The client acknowledged a message whose packet ID the broker assigned. Persistent sessions only.
    Acknowledged {
        /// The packet ID of the PUBLISH.
        packet_id: PacketId,
        /// The stage that the acknowledgment reached.
        stage: Stage,
    },
    /// The client sent PUBREL: publish the QoS 2 message with this packet ID, and respond with [`Input::Completed`].
    /// Persistent sessions only.
    Complete(PacketId),
    /// Subscribe, and respond with [`Input::Subscribed`]. Unsupported filters have been removed, and each QoS is capped
    /// at the server's maximum.
    Subscribe(Subscribe),
    /// Unsubscribe, and respond with [`Input::Unsubscribed`].
    Unsubscribe(Unsubscribe),
    /// Send a packet to the client.
    Send(Packet),
    /// Flush pending output and close the connection. This is the last output;
    /// [`Session::ending`](crate::Session::ending) returns the cause.
    Close,
}

/// The reason for a session's next deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deadline {
    /// The time limit for CONNECT and authentication.
    Connect,
    /// One and a half keep-alive intervals without a packet (section 3.1.2.10).
    KeepAlive,
    /// The expiry of the client's credentials, such as a token.
    Login,
}

/// How a connection ended. The broker uses it to handle the will and session expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ending {
    /// Whether to publish the will. Only a client DISCONNECT with reason 0x00 discards it (section 3.14.4).
    pub fire_will: bool,
    /// A session expiry in seconds that overrides the granted one.
    pub session_expiry: Option<u32>,
    /// Why the connection ended.
    pub cause: Cause,
}

/// Why a connection ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The client sent DISCONNECT with this code.
    Disconnected(ReasonCode),
    /// The transport connection was closed.
    LinkClosed,
    /// A deadline passed.
    TimedOut(Deadline),
    /// The client violated the protocol or exceeded a limit. The code is sent to the client if its protocol version
    /// allows.
    Violation(ReasonCode),
    /// CONNECT or re-authentication was rejected with this code.
    Refused(ReasonCode),
    /// The server closed the connection with this code.
    Kicked(ReasonCode),
}

impl Cause {
    /// Returns a short name for logs and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Disconnected(_) => "disconnected",
            Self::LinkClosed => "link_closed",
            Self::TimedOut(Deadline::Connect) => "connect_timeout",
            Self::TimedOut(Deadline::KeepAlive) => "keep_alive_timeout",
            Self::TimedOut(Deadline::Login) => "login_expired",
            Self::Violation(_) => "violation",
            Self::Refused(_) => "refused",
            Self::Kicked(_) => "kicked",
        }
    }
}
