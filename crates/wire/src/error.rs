//! Decoding and encoding errors.
//!
//! The caller decides whether to respond or to close the connection. Start at [`DecodeError::reason`].

use thiserror::Error;

use crate::{PacketType, Protocol, ReasonCode};

/// A failure to decode a packet. The connection cannot continue, because the next packet boundary is unknown. The
/// response, if one can be sent, carries [`DecodeError::reason`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The fixed header is invalid. Reported without waiting for the body.
    #[error("first byte 0x{first:02x}: {fault}")]
    Header {
        /// The reason code to respond with.
        reason: ReasonCode,
        /// The first byte of the packet.
        first: u8,
        /// A description of the fault.
        fault: &'static str,
    },
    /// The declared size exceeds the limit. Reported without waiting for the body.
    #[error("packet of {size} bytes exceeds the maximum packet size of {limit} bytes")]
    TooLarge {
        /// The packet size in bytes, including the fixed header.
        size: usize,
        /// The maximum accepted size in bytes.
        limit: usize,
    },
    /// A CONNECT with an unsupported protocol name or level (section 3.1.2.2).
    #[error("CONNECT: unsupported protocol name or level (level {level})")]
    UnsupportedProtocol {
        /// The requested protocol level.
        level: u8,
    },
    /// A complete packet whose body is invalid.
    #[error("{packet}: {field} {fault}")]
    Body {
        /// The reason code to respond with.
        reason: ReasonCode,
        /// The packet type.
        packet: PacketType,
        /// The invalid field.
        field: &'static str,
        /// A description of the fault.
        fault: &'static str,
        /// What could be read of the packet.
        culprit: Option<Box<Culprit>>,
    },
}

/// How many characters of a long topic are shown at either end.
const SHOWN_CHARS: usize = 40;

/// What identifies an invalid packet and its sender to an operator.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Culprit {
    /// The invalid topic or filter, escaped and shortened.
    pub topic: Option<String>,
    /// The client ID of a CONNECT.
    pub client_id: Option<String>,
}

/// Escapes all that is not printable text, and omits the middle of a long topic.
fn show(topic: &[u8]) -> String {
    let escaped = topic.utf8_chunks().flat_map(|chunk| {
        let valid = chunk.valid().chars().map(|char| char.escape_debug().to_string());
        valid.chain(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")))
    });
    let count = escaped.clone().count();
    if count <= 2 * SHOWN_CHARS {
        return escaped.collect();
    }
    escaped
        .clone()
        .take(SHOWN_CHARS)
        .chain(["...".to_owned()])
        .chain(escaped.skip(count - SHOWN_CHARS))
        .collect()
}

impl DecodeError {
    /// Returns what could be read of an invalid packet.
    #[must_use]
    pub fn culprit(&self) -> Option<&Culprit> {
        match self {
            Self::Body { culprit, .. } => culprit.as_deref(),
            _ => None,
        }
    }

    #[cold]
    pub(crate) fn with_topic(mut self, topic: &[u8]) -> Self {
        if let Self::Body { culprit, .. } = &mut self {
            culprit.get_or_insert_default().topic = (!topic.is_empty()).then(|| show(topic));
        }
        self
    }

    #[cold]
    pub(crate) fn with_client_id(mut self, client_id: Option<String>) -> Self {
        if let Self::Body { culprit, .. } = &mut self {
            culprit.get_or_insert_default().client_id = client_id;
        }
        self
    }

    /// Returns the reason code to respond with, in CONNACK during the handshake or in DISCONNECT afterward.
    ///
    /// A 3.x client can be sent only the reasons that have a CONNACK return code; [`encode`](crate::encode()) rejects
    /// the others.
    #[must_use]
    pub fn reason(&self) -> ReasonCode {
        match *self {
            Self::Header { reason, .. } | Self::Body { reason, .. } => reason,
            Self::TooLarge { .. } => ReasonCode::PacketTooLarge,
            Self::UnsupportedProtocol { .. } => ReasonCode::UnsupportedProtocolVersion,
        }
    }
}

/// A failure to encode a packet. Nothing was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum EncodeError {
    /// A string or binary field does not fit its two-byte length. Shorten it.
    #[error("{field} is too long: {len} bytes, the maximum is 65535")]
    FieldTooLong {
        /// The name of the field.
        field: &'static str,
        /// The length of the field in bytes.
        len: usize,
    },
    /// A string contains U+0000, which MQTT forbids. Omit the string or close the connection.
    #[error("{field} contains U+0000")]
    FieldContainsNul {
        /// The name of the field.
        field: &'static str,
    },
    /// The packet exceeds the limit of the receiver or the protocol. Drop it or close the connection.
    #[error("packet of {size} bytes exceeds the maximum outgoing packet size of {limit} bytes")]
    PacketTooLarge {
        /// The packet size in bytes, including the fixed header.
        size: usize,
        /// The maximum allowed size in bytes.
        limit: usize,
    },
    /// The protocol version cannot represent this packet. Skip it or close the connection.
    #[error("this {packet} cannot be encoded in protocol version {protocol:?}")]
    NotInProtocol {
        /// The packet type.
        packet: PacketType,
        /// The target protocol version.
        protocol: Protocol,
    },
    /// The packet violates the specification, which indicates a bug in the code that built it.
    #[error("{packet}: {field} {fault}")]
    Invalid {
        /// The packet type.
        packet: PacketType,
        /// The invalid field.
        field: &'static str,
        /// A description of the fault.
        fault: &'static str,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_is_escaped_and_keeps_both_ends() {
        assert_eq!(show(b"solar/K\xfcche\r\"\x1b/\xc3\xa9"), r#"solar/K\xfcche\r\"\u{1b}/é"#);
        let shown = show(format!("first/{}/last #", "x".repeat(60_000)).as_bytes());
        assert!(shown.len() == 83 && shown.starts_with("first/") && shown.ends_with("/last #"), "{shown}");
    }
}
