//! The limits and features that the server applies to a client, and advertises to 5.0 clients in CONNACK.

use std::num::{NonZeroU16, NonZeroU32};
use std::time::Duration;

use zwerm_wire::QoS;

/// The largest packet that MQTT can encode: the fixed header plus 268,435,455 bytes (section 2.1.4).
const MAX_PACKET_SIZE: u32 = 5 + 268_435_455;

/// The limits of one session, fixed when CONNACK is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The time allowed between opening the connection and CONNECT.
    pub connect_timeout: Duration,
    /// The maximum keep-alive in seconds. A 5.0 client that requests more, or none, gets this value as Server Keep
    /// Alive (section 3.2.2.3.14). A 3.x client cannot be overridden and keeps its own.
    pub keep_alive_maximum: Option<NonZeroU16>,
    /// The maximum number of unacknowledged QoS 1 and 2 messages from a 5.0 client (section 3.2.2.3.3).
    pub receive_maximum: NonZeroU16,
    /// The highest topic alias a client may use; 0 disables inbound aliases (section 3.2.2.3.8).
    pub topic_alias_maximum: u16,
    /// The maximum number of outbound topic aliases, even if the client accepts more. Each one costs memory.
    pub topic_alias_out_maximum: u16,
    /// The largest packet accepted from a client, in bytes. The session only advertises it; the decoder enforces it.
    pub max_packet_size: u32,
    /// The highest QoS accepted from a client or granted to it.
    pub max_qos: QoS,
    /// Whether retained messages are accepted.
    pub retain_available: bool,
    /// Whether a will payload declared as UTF-8 is validated (section 3.1.3.2.3).
    pub validate_payload_format: bool,
    /// Whether filters may contain wildcards.
    pub wildcard_subscriptions: bool,
    /// Whether filters may be shared.
    pub shared_subscriptions: bool,
    /// Whether filters may be exclusive (`$exclusive/...`). CONNACK cannot advertise this.
    pub exclusive_subscriptions: bool,
    /// Whether subscriptions may have identifiers.
    pub subscription_identifiers: bool,
    /// The maximum session expiry in seconds; `u32::MAX` means forever. A 3.x client with Clean Session 0 always gets
    /// this value, because it cannot request less.
    pub session_expiry_maximum: u32,
    /// The maximum number of QoS 1 and 2 messages in flight to a client, even if the client accepts more.
    pub max_inflight: NonZeroU16,
    /// The maximum number of QoS 2 messages in flight to a 3.x client. Such a client cannot announce a limit, and
    /// libmosquitto, which many of them use, acknowledges and drops any beyond 20.
    pub max_inflight_qos2_v3: NonZeroU16,
    /// Whether a client with an empty ID is assigned one (never in 3.1, and only with Clean Session 1 in 3.1.1).
    pub allow_zero_length_client_id: bool,
}

impl Limits {
    /// Returns the Maximum Packet Size for CONNACK, or `None` if no packet can exceed it.
    pub(crate) fn advertised_packet_size(&self) -> Option<NonZeroU32> {
        NonZeroU32::new(self.max_packet_size).filter(|size| size.get() < MAX_PACKET_SIZE)
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(10),
            keep_alive_maximum: None,
            receive_maximum: NonZeroU16::MIN.saturating_add(1023),
            topic_alias_maximum: 32,
            topic_alias_out_maximum: 32,
            max_packet_size: 1024 * 1024,
            max_qos: QoS::ExactlyOnce,
            retain_available: true,
            validate_payload_format: false,
            wildcard_subscriptions: true,
            shared_subscriptions: true,
            exclusive_subscriptions: true,
            subscription_identifiers: true,
            session_expiry_maximum: u32::MAX,
            max_inflight: NonZeroU16::MIN.saturating_add(1023),
            max_inflight_qos2_v3: NonZeroU16::MIN.saturating_add(19),
            allow_zero_length_client_id: true,
        }
    }
}
