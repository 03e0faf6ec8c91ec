//! Decides whether an error of the Kafka client lies in a record, will pass, or needs an operator.

use std::fmt::Display;
use std::io;

use krafka::error::ErrorCode;
use krafka::{KrafkaError, ProtocolErrorKind};
use tokio_rustls::rustls::{self, AlertDescription};
use zwerm_connector::{Failure, Rejection, Secret, SendError};

/// The longest text from a broker or the client library that is passed on.
const MAX_MESSAGE_CHARS: usize = 400;

/// Converts an error that no record is to blame for.
pub(crate) fn failure(error: &KrafkaError, password: Option<&Secret>) -> Failure {
    let text = format!("Kafka: {error}");
    let text = printable(&password.map(|password| password.redact(&text)).unwrap_or(text));
    // The library offers the causes of a failed authentication only as text.
    let remedy = match error {
        KrafkaError::Auth { message, .. } if message.contains("UnsupportedSaslMechanism") => {
            "set sasl to a mechanism that the listener enables"
        }
        KrafkaError::Auth { message, .. } if message.contains("IllegalSaslState") => {
            "the listener does not use SASL, so remove sasl, user and password_file"
        }
        KrafkaError::Auth { .. } => "check user and password_file",
        KrafkaError::Protocol { kind: ProtocolErrorKind::UnknownApiVersion, .. } => "use Kafka 0.11 or later",
        _ => return Failure::temporary(text),
    };
    Failure::configuration(format!("{text}; {remedy}"))
}

/// Converts an error of TCP or TLS.
pub(crate) fn from_connection(error: &io::Error, host: &str, port: u16) -> Failure {
    let text = printable(&format!("the connection to Kafka at {host}:{port} failed: {error}"));
    let remedy = match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(_)) => {
            "check the host names of the brokers, and the settings ca and tls_mode"
        }
        Some(rustls::Error::AlertReceived(
            AlertDescription::BadCertificate
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateRequired
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnknownCA
            | AlertDescription::UnsupportedCertificate,
        )) => "check the settings cert and cert_key",
        _ => return Failure::temporary(text),
    };
    Failure::configuration(format!("{text}; {remedy}"))
}

/// Converts an error of the client's thread or of one of its tasks.
pub(crate) fn from_thread(error: impl Display) -> Failure {
    Failure::temporary(format!("failed to run the Kafka client: {error}"))
}

/// Converts a broker's response to a write. `is_rendered` says that the message chose the topic, through a template.
pub(crate) fn from_produce(code: ErrorCode, topic: &str, is_rendered: bool) -> SendError {
    let text = format!("Kafka responded with {code:?} for the topic {topic}");
    let rejected =
        |reason, remedy: &str| SendError::Rejected(Rejection::new(reason, format!("{text}; {remedy}")));
    match code {
        ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge => {
            rejected("too_large", "raise its max.message.bytes")
        }
        ErrorCode::InvalidRecord => rejected("invalid_record", "a compacted topic, for example, needs a key"),
        ErrorCode::InvalidTimestamp => {
            rejected("invalid_record", "check the clocks, and its message.timestamp settings")
        }
        ErrorCode::TopicAuthorizationFailed if is_rendered => {
            SendError::Denied(Rejection::new("not_authorized", format!("{text}; allow Write on it")))
        }
        ErrorCode::TopicAuthorizationFailed | ErrorCode::ClusterAuthorizationFailed => {
            Failure::configuration(format!("{text}; allow Write on it")).into()
        }
        ErrorCode::UnsupportedCompressionType | ErrorCode::UnsupportedForMessageFormat => {
            Failure::configuration(format!("{text}; check that it supports the setting compression")).into()
        }
        ErrorCode::InvalidTopic | ErrorCode::InvalidRequiredAcks | ErrorCode::UnsupportedVersion => {
            Failure::configuration(text).into()
        }
        ErrorCode::PolicyViolation => {
            Failure::temporary(format!("{text}, which is how Azure Event Hubs reports overload")).into()
        }
        _ => Failure::temporary(text).into(),
    }
}

/// Describes a topic that is not in the list of topics.
pub(crate) fn unknown_topic(topic: &str) -> String {
    format!(
        "the Kafka topic {topic} does not exist, or this user may not see it; create it, and allow Write on it"
    )
}

fn printable(text: &str) -> String {
    text.chars().filter(|char| !char.is_control()).take(MAX_MESSAGE_CHARS).collect()
}
