//! Encodes the packets that a client sends.

use super::{CONNECT, PUBLISH, SUBSCRIBE, UNSUBSCRIBE};
use crate::{QoS, Version, Will};

/// The identifier of the Session Expiry Interval property.
const SESSION_EXPIRY_INTERVAL: u8 = 0x11;
/// The identifier of the Receive Maximum property.
const RECEIVE_MAXIMUM: u8 = 0x21;

/// Encodes any packet from its first byte and the parts of its body.
#[must_use]
pub fn packet(first_byte: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    [vec![first_byte], variable_integer(body.len()), body].concat()
}

/// Encodes a string with its length.
///
/// # Panics
/// Panics if it is longer than 65,535 bytes.
#[must_use]
pub fn string(text: &str) -> Vec<u8> {
    assert!(text.len() <= usize::from(u16::MAX), "an MQTT string has at most 65,535 bytes");
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}

/// Encodes a successful PUBACK, PUBREC, PUBREL or PUBCOMP.
#[must_use]
pub fn ack(first_byte: u8, packet_id: u16) -> Vec<u8> {
    packet(first_byte, &[&packet_id.to_be_bytes()])
}

/// Encodes a SUBSCRIBE with the same QoS for all filters.
#[must_use]
pub fn subscribe(version: Version, packet_id: u16, filters: &[&str], qos: QoS) -> Vec<u8> {
    let filters: Vec<u8> =
        filters.iter().flat_map(|filter| string(filter).into_iter().chain([qos as u8])).collect();
    packet(SUBSCRIBE, &[&packet_id.to_be_bytes(), &properties(version, &[]), &filters])
}

/// Encodes an UNSUBSCRIBE.
#[must_use]
pub fn unsubscribe(version: Version, packet_id: u16, filters: &[&str]) -> Vec<u8> {
    let filters: Vec<u8> = filters.iter().flat_map(|filter| string(filter)).collect();
    packet(UNSUBSCRIBE, &[&packet_id.to_be_bytes(), &properties(version, &[]), &filters])
}

/// A CONNECT packet. Set other fields with `Connect { keep_alive: 1, ..Connect::new(version, id) }`.
#[derive(Debug, Clone)]
pub struct Connect<'a> {
    /// The protocol version.
    pub version: Version,
    /// The client ID.
    pub client_id: &'a str,
    /// The Clean Start flag, which MQTT 3.1.1 calls Clean Session.
    pub clean_start: bool,
    /// The keep alive in seconds, or 0 for none.
    pub keep_alive: u16,
    /// The session expiry in seconds. MQTT 3.1.1 does not send it.
    pub session_expiry: Option<u32>,
    /// The Receive Maximum. MQTT 3.1.1 does not send it.
    pub receive_maximum: Option<u16>,
    /// The will.
    pub will: Option<Will>,
    /// The user name.
    pub username: Option<&'a str>,
    /// The password.
    pub password: Option<&'a str>,
}

impl<'a> Connect<'a> {
    /// Returns an anonymous CONNECT with a clean session and no keep alive.
    #[must_use]
    pub fn new(version: Version, client_id: &'a str) -> Self {
        Self {
            version,
            client_id,
            clean_start: true,
            keep_alive: 0,
            session_expiry: None,
            receive_maximum: None,
            will: None,
            username: None,
            password: None,
        }
    }

    /// Requests a persistent session, and resumes an existing one. With MQTT 5.0, it expires after an hour.
    #[must_use]
    pub fn durable(self) -> Self {
        Self { clean_start: false, session_expiry: Some(3_600), ..self }
    }

    /// Sets the user name and the password.
    #[must_use]
    pub fn with_login(self, username: &'a str, password: &'a str) -> Self {
        Self { username: Some(username), password: Some(password), ..self }
    }

    /// Encodes the packet.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let level = if self.version == Version::V5 { 5 } else { 4 };
        let mut flags = u8::from(self.clean_start) << 1;
        let mut payload = string(self.client_id);
        if let Some(will) = &self.will {
            flags |= 0x04 | ((will.qos as u8) << 3) | (u8::from(will.retain) << 5);
            payload
                .extend([properties(self.version, &[]), string(&will.topic), string(&will.payload)].concat());
        }
        for (flag, field) in [(0x80, self.username), (0x40, self.password)] {
            if let Some(text) = field {
                flags |= flag;
                payload.extend(string(text));
            }
        }
        let mut encoded = Vec::new();
        if let Some(seconds) = self.session_expiry {
            encoded.push(SESSION_EXPIRY_INTERVAL);
            encoded.extend(seconds.to_be_bytes());
        }
        if let Some(limit) = self.receive_maximum {
            encoded.push(RECEIVE_MAXIMUM);
            encoded.extend(limit.to_be_bytes());
        }
        let properties = properties(self.version, &encoded);
        packet(
            CONNECT,
            &[&string("MQTT"), &[level, flags], &self.keep_alive.to_be_bytes(), &properties, &payload],
        )
    }
}

/// A PUBLISH packet. Set other fields with `Publish { retain: true, ..Publish::new(topic, payload, qos, 1) }`.
#[derive(Debug, Clone, Copy)]
pub struct Publish<'a> {
    /// The topic.
    pub topic: &'a str,
    /// The payload.
    pub payload: &'a [u8],
    /// The QoS.
    pub qos: QoS,
    /// The packet ID, which is not sent with QoS 0.
    pub packet_id: u16,
    /// The retain flag.
    pub retain: bool,
    /// The DUP flag, which marks a retransmission.
    pub dup: bool,
}

impl<'a> Publish<'a> {
    /// Returns the first transmission of a message that is not retained.
    #[must_use]
    pub fn new(topic: &'a str, payload: &'a [u8], qos: QoS, packet_id: u16) -> Self {
        Self { topic, payload, qos, packet_id, retain: false, dup: false }
    }

    /// Encodes the packet.
    #[must_use]
    pub fn encode(&self, version: Version) -> Vec<u8> {
        let flags = (u8::from(self.dup) << 3) | ((self.qos as u8) << 1) | u8::from(self.retain);
        let packet_id = self.packet_id.to_be_bytes();
        let packet_id = if self.qos == QoS::Zero { &[][..] } else { &packet_id };
        packet(PUBLISH | flags, &[&string(self.topic), packet_id, &properties(version, &[]), self.payload])
    }
}

/// Prefixes encoded properties with their length. MQTT 3.1.1 has no properties.
fn properties(version: Version, encoded: &[u8]) -> Vec<u8> {
    match version {
        Version::V311 => Vec::new(),
        Version::V5 => [&variable_integer(encoded.len()), encoded].concat(),
    }
}

fn variable_integer(mut value: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while value >= 0x80 {
        bytes.push(value as u8 | 0x80);
        value >>= 7;
    }
    bytes.push(value as u8);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connect_has_the_specified_layout() {
        assert_eq!(Connect::new(Version::V311, "a").encode(), b"\x10\x0d\0\x04MQTT\x04\x02\0\0\0\x01a");
        let will = Will { topic: "t".into(), payload: "w".into(), qos: QoS::One, retain: true };
        let connect = Connect { keep_alive: 9, will: Some(will), ..Connect::new(Version::V5, "a") };
        assert_eq!(
            connect.durable().with_login("u", "p").encode(),
            b"\x10\x20\0\x04MQTT\x05\xec\0\x09\x05\x11\0\0\x0e\x10\0\x01a\0\0\x01t\0\x01w\0\x01u\0\x01p"
        );
    }

    #[test]
    fn publish_has_a_packet_id_only_above_qos_0() {
        assert_eq!(Publish::new("t", b"x", QoS::Zero, 7).encode(Version::V311), b"\x30\x04\0\x01tx");
        let again = Publish { dup: true, retain: true, ..Publish::new("t", b"x", QoS::Two, 7) };
        assert_eq!(again.encode(Version::V5), b"\x3d\x07\0\x01t\0\x07\0x");
    }
}
