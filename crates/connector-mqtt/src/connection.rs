//! An established connection to the remote broker, and the ways in which it can be lost.

use std::io::ErrorKind;
use std::ops::RangeInclusive;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use zwerm_connector::Failure;
use zwerm_mqtt_client::{Client, ClientError, Stream, describe_reason};
use zwerm_wire::{PacketId, ReasonCode};

use crate::limits::Limits;
use crate::settings::Settings;
use crate::version::Version;

// Each use has its own packet IDs. A remote session may remember IDs that another node used for QoS 2, and would
// mistake a new packet with such an ID for a duplicate. The range for QoS 2 is small, so that all of it can be released.
pub(crate) const QOS2_IDS: RangeInclusive<u16> = 1..=16;
pub(crate) const SUBSCRIBE_IDS: RangeInclusive<u16> = 17..=254;
pub(crate) const STATE_ID: u16 = 255;
pub(crate) const QOS1_IDS: RangeInclusive<u16> = 256..=u16::MAX;

/// How long to wait for the remote broker to close the connection after DISCONNECT.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Converts a number from one of the ranges above.
pub(crate) fn packet_id(number: u16) -> PacketId {
    PacketId::new(number).unwrap_or(PacketId::MIN)
}

/// Describes a reason code. The broker's reason string is never shown, because it can repeat a password.
pub(crate) fn describe(reason: ReasonCode) -> String {
    describe_reason(reason, None)
}

/// A connection after a successful CONNACK.
pub(crate) struct Connection {
    pub(crate) client: Client<Box<dyn Stream>>,
    /// The index of the address in the settings.
    pub(crate) address: usize,
    pub(crate) version: Version,
    pub(crate) limits: Limits,
    /// The flag in CONNACK, which MQTT 3.1 never sets.
    pub(crate) is_session_present: bool,
    /// How long the broker keeps the session without a connection, as far as the bridge knows.
    pub(crate) session_expiry_s: u32,
    /// Whether the session may have been created by an attempt whose CONNACK did not arrive.
    pub(crate) may_hide_new_session: bool,
    /// The better version that the broker neither accepted nor refused, if there is one.
    pub(crate) unanswered: Option<Version>,
    /// When to replace the connection, to renew a token or to try a better version.
    pub(crate) replace_at: Option<Instant>,
}

impl Connection {
    /// Describes the address and the version, for the API.
    pub(crate) fn describe(&self, settings: &Settings) -> String {
        let fallback =
            self.unanswered.map(|better| format!(", because {better} failed twice")).unwrap_or_default();
        format!("{} ({}{fallback})", settings.addresses[self.address], self.version)
    }

    /// Disconnects without causing the will to be published.
    pub(crate) async fn close(self) {
        // Whatever was not acknowledged is sent again on the next connection.
        let _ = timeout(CLOSE_TIMEOUT, self.client.close()).await;
    }
}

/// The unplanned end of a connection.
#[derive(Debug)]
pub(crate) struct Loss {
    pub(crate) failure: Failure,
    /// Whether a message that the bridge sent may have caused it.
    pub(crate) is_suspicious: bool,
}

impl From<ClientError> for Loss {
    fn from(error: ClientError) -> Self {
        let (message, is_suspicious) = match &error {
            ClientError::Disconnected(ReasonCode::SessionTakenOver, _) => {
                let message =
                    "another client took over the remote session; if this repeats, set a unique client_id";
                (message.to_owned(), false)
            }
            ClientError::Disconnected(reason, _) => {
                (format!("the broker sent DISCONNECT: {}", describe(*reason)), !concerns_connection(*reason))
            }
            ClientError::Refused(reason, _) => {
                (format!("the broker refused the connection: {}", describe(*reason)), false)
            }
            ClientError::Closed => (error.to_string(), true),
            ClientError::Io(cause) if cause.kind() == ErrorKind::UnexpectedEof => {
                (ClientError::Closed.to_string(), true)
            }
            ClientError::Io(cause) => {
                let is_network = matches!(
                    cause.kind(),
                    ErrorKind::TimedOut | ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable
                );
                (format!("{error}: {cause}"), !is_network)
            }
            ClientError::Decode(cause) => (format!("{error}: {cause}"), false),
            ClientError::Encode(cause) => (format!("{error}: {cause}"), false),
            _ => (error.to_string(), false),
        };
        Self { failure: Failure::temporary(message), is_suspicious }
    }
}

/// Returns whether a reason for DISCONNECT has nothing to do with the contents of a message.
fn concerns_connection(reason: ReasonCode) -> bool {
    matches!(
        reason,
        ReasonCode::ServerBusy
            | ReasonCode::ServerShuttingDown
            | ReasonCode::KeepAliveTimeout
            | ReasonCode::ReceiveMaximumExceeded
            | ReasonCode::MessageRateTooHigh
            | ReasonCode::QuotaExceeded
            | ReasonCode::AdministrativeAction
            | ReasonCode::UseAnotherServer
            | ReasonCode::ServerMoved
            | ReasonCode::ConnectionRateExceeded
            | ReasonCode::MaximumConnectTime
    )
}
