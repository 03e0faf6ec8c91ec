//! The kinds of rules that an MQTT service can have.

use std::time::Instant;

use zwerm_wire::{Protocol, QoS, ReasonCode};

/// The value of a limit that a service does not have.
pub(super) const NONE: usize = usize::MAX;

/// The rules of one service. Sizes are in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rules {
    pub(crate) uses_tls: bool,
    pub(super) requires_sni: bool,
    pub(super) alpn: Option<&'static [u8]>,
    pub(super) authentication: Authentication,
    /// The protocol versions, each with or without the bridge bit.
    pub(super) protocols: &'static [(Protocol, bool)],
    pub(super) is_valid_client_id: fn(&str, Protocol) -> bool,
    pub(super) max_keep_alive_s: usize,
    pub(super) max_qos: QoS,
    /// The payload of a retained message. It is `None` if the version does not allow them.
    pub(super) max_retained_bytes: fn(Protocol) -> Option<usize>,
    pub(super) max_will_delay_s: usize,
    pub(super) allows_topic: fn(&str) -> bool,
    pub(super) allows_filter: fn(&str) -> bool,
    pub(super) max_topic_levels: usize,
    pub(super) max_topic_bytes: usize,
    pub(super) max_payload_bytes: usize,
    pub(super) max_packet_bytes: usize,
    /// The names and values of all user properties together.
    pub(super) max_user_property_bytes: usize,
    /// Each of the content type, the response topic and the correlation data.
    pub(super) max_property_bytes: usize,
    /// Whether packets other than PUBLISH may have user properties.
    pub(super) allows_other_user_properties: bool,
    pub(super) max_subscriptions: usize,
    pub(super) max_filters_per_subscribe: usize,
    pub(super) max_inflight: usize,
    pub(super) max_messages_per_s: usize,
    pub(super) max_bytes_per_s: usize,
    pub(super) max_subscribes_per_s: usize,
    pub(super) max_connects_per_s: usize,
}

/// How a client proves its identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Authentication {
    Certificate,
    /// The user name must be the name under which the certificate is registered.
    NamedCertificate,
    SharedAccessSignature,
    Password,
}

/// A rule that was violated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rule {
    Tls,
    Sni,
    Alpn,
    Certificate,
    UserName,
    Password,
    TokenExpired,
    Protocol,
    /// The packet is malformed, unexpected, or uses a feature that the service lacks.
    Packet,
    ClientId,
    KeepAlive,
    Qos,
    Retain,
    Will,
    Topic,
    TopicLevels,
    TopicBytes,
    Size,
    Properties,
    Subscriptions,
    FiltersPerSubscribe,
    Inflight,
    MessageRate,
    ByteRate,
    SubscribeRate,
    ConnectRate,
}

impl Rule {
    /// Returns the reason code that the MQTT specification has for it.
    pub(super) fn reason(self) -> ReasonCode {
        match self {
            Self::UserName | Self::Password | Self::TokenExpired => ReasonCode::NotAuthorized,
            Self::Protocol => ReasonCode::UnsupportedProtocolVersion,
            Self::ClientId => ReasonCode::ClientIdentifierNotValid,
            Self::Qos => ReasonCode::QoSNotSupported,
            Self::Topic | Self::TopicLevels | Self::TopicBytes => ReasonCode::TopicNameInvalid,
            Self::Size => ReasonCode::PacketTooLarge,
            Self::Inflight => ReasonCode::ReceiveMaximumExceeded,
            Self::MessageRate | Self::ByteRate | Self::SubscribeRate | Self::ConnectRate => {
                ReasonCode::QuotaExceeded
            }
            _ => ReasonCode::ImplementationSpecificError,
        }
    }

    /// Reports this rule as violated unless it `holds`.
    pub(super) fn require(self, holds: bool) -> Result<(), Self> {
        if holds { Ok(()) } else { Err(self) }
    }
}

/// A rate limit that applies to everything since its creation, with one second in advance.
///
/// A busy machine delays packets and then delivers them together. That lowers the average, so it cannot exhaust a budget.
#[derive(Debug)]
pub(super) struct Budget {
    per_s: usize,
    since: Instant,
    spent: usize,
}

impl Budget {
    pub(super) fn new(per_s: usize, since: Instant) -> Self {
        Self { per_s, since, spent: 0 }
    }

    /// Forgets the past.
    pub(super) fn restart(&mut self) {
        *self = Self::new(self.per_s, Instant::now());
    }

    /// Spends `amount` if there is that much left, and returns whether there was.
    pub(super) fn spend(&mut self, amount: usize) -> bool {
        let allowed = self.per_s as f64 * (1.0 + self.since.elapsed().as_secs_f64());
        let is_covered = (self.spent + amount) as f64 <= allowed;
        self.spent += if is_covered { amount } else { 0 };
        is_covered
    }
}
