//! A decoder for `mosquitto.db`, as written by mosquitto 1.6 (format 5), and by 2.0 and 2.1 (format 6).
//!
//! It performs no I/O. Every length is checked against the remaining input, and strings and payloads stay slices of the
//! file. The format has no end marker, so truncation exactly between two records cannot be detected. Start at
//! [`Records::new`].

use bytes::{BufMut, Bytes, BytesMut};
use bytestring::ByteString;
use thiserror::Error;
use zwerm_wire::{DecodeError, Decoder, MessageProperties, Packet, Protocol, QoS, Role, TopicName};

const MAGIC: &[u8] = b"\0\xb5\0mosquitto db";
/// The range of supported format versions.
const MIN_FORMAT: u32 = 5;
const MAX_FORMAT: u32 = 6;
/// The size in bytes of a message ID, which the file must declare.
const ID_BYTES: u8 = 8;

/// The reason why a database is unusable. Offsets are in bytes from the start of the file.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(super) enum DatabaseError {
    /// The file is not a mosquitto database.
    #[error("not a mosquitto database")]
    NotDatabase,
    /// The format version is unsupported.
    #[error(
        "unsupported format {found}: expected 5 or 6; start mosquitto 2.0 with this file once to upgrade it"
    )]
    Format { found: u32 },
    /// The file was written with a different message ID size.
    #[error(
        "unsupported message ID size of {found} bytes: expected 8; start mosquitto on this machine with this file once"
    )]
    Ids { found: u8 },
    /// The file ends within a record.
    #[error(
        "the file is truncated: the record at byte {at} extends past its end; stop mosquitto and copy the file again"
    )]
    Truncated { at: usize },
    /// A record is corrupt.
    #[error("the file is corrupt at byte {at}: {what}")]
    Corrupt { at: usize, what: &'static str },
    /// The MQTT properties of a record are corrupt.
    #[error("the file is corrupt at byte {at}: {source}")]
    Properties { at: usize, source: DecodeError },
}

/// A decoded record.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Record {
    State {
        shut_down: bool,
    },
    Message(Message),
    Queued(Queued),
    /// The ID of a retained message.
    Retained(u64),
    Subscription(Subscription),
    Session(Session),
}

/// A message, stored once and referenced by its ID.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Message {
    pub(super) id: u64,
    /// The expiry as a Unix time in seconds, or 0 for never.
    pub(super) expires_s: u64,
    pub(super) qos: QoS,
    pub(super) retain: bool,
    /// The client ID, or empty for the broker itself.
    pub(super) publisher: ByteString,
    pub(super) topic: TopicName,
    pub(super) payload: Bytes,
    pub(super) properties: Option<Box<MessageProperties>>,
}

/// An inbound or outbound message of a session.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Queued {
    pub(super) client: ByteString,
    /// The ID of the stored message.
    pub(super) id: u64,
    /// 0 for QoS 0.
    pub(super) packet_id: u16,
    pub(super) qos: QoS,
    pub(super) retain: bool,
    pub(super) stage: Stage,
    /// Subscription identifiers.
    pub(super) identifiers: Vec<u32>,
}

/// The delivery state of a queued message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Inbound QoS 2, awaiting PUBREL.
    Received,
    /// Inbound, with only PUBCOMP left to send.
    Completed,
    /// Outbound, not sent yet.
    Waiting,
    /// Outbound, and possibly received by the client.
    Sent,
    /// Outbound and received by the client, with PUBREL to be sent.
    Released,
}

/// A subscription of a session. Shared subscriptions are not stored.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Subscription {
    pub(super) client: ByteString,
    pub(super) filter: ByteString,
    pub(super) qos: QoS,
    pub(super) no_local: bool,
    pub(super) retain_as_published: bool,
    /// The subscription identifier, or 0 for none.
    pub(super) identifier: u32,
}

/// A persistent session.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Session {
    pub(super) client: ByteString,
    /// The expiry as a Unix time in seconds, or 0 if the client was connected or the session never expires.
    pub(super) expires_s: u64,
    /// The session expiry interval in seconds.
    pub(super) expiry_s: u32,
    pub(super) last_packet_id: u16,
    /// The port of its listener, or 0 if that is not recorded.
    pub(super) port: u16,
}

/// Reads a database record by record.
#[derive(Debug)]
pub(super) struct Records {
    format: u32,
    rest: Fields,
}

impl Records {
    /// Reads the file header.
    ///
    /// # Errors
    /// [`DatabaseError::NotDatabase`], [`DatabaseError::Format`], [`DatabaseError::Truncated`].
    pub(super) fn new(file: Bytes) -> Result<Self, DatabaseError> {
        if !file.starts_with(MAGIC) {
            return Err(DatabaseError::NotDatabase);
        }
        let mut rest = Fields { rest: file, at: 0 };
        let truncated = |_| DatabaseError::Truncated { at: 0 };
        rest.take(MAGIC.len()).map_err(truncated)?;
        // Skip the checksum, which is always 0.
        rest.u32().map_err(truncated)?;
        let format = rest.u32().map_err(truncated)?;
        if !(MIN_FORMAT..=MAX_FORMAT).contains(&format) {
            return Err(DatabaseError::Format { found: format });
        }
        Ok(Self { format, rest })
    }

    fn read(&mut self) -> Result<Record, DatabaseError> {
        let start = self.rest.at;
        let truncated = || DatabaseError::Truncated { at: start };
        let kind = self.rest.u32().map_err(|_| truncated())?;
        let length = self.rest.u32().map_err(|_| truncated())?;
        let length = usize::try_from(length).map_err(|_| truncated())?;
        let at = self.rest.at;
        let body = Fields { rest: self.rest.take(length).map_err(|_| truncated())?, at };
        match kind {
            1 => state(body),
            2 => message(body),
            3 => queued(body),
            4 => retained(body),
            5 => subscription(body),
            6 => session(body, self.format),
            _ => Err(DatabaseError::Corrupt { at: start, what: "unknown record type" }),
        }
    }
}

impl Iterator for Records {
    type Item = Result<Record, DatabaseError>;

    /// Returns the next record. Iteration ends after an error.
    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.rest.is_empty() {
            return None;
        }
        let record = self.read();
        if record.is_err() {
            self.rest.rest.clear();
        }
        Some(record)
    }
}

fn state(mut body: Fields) -> Result<Record, DatabaseError> {
    // Skip the last assigned message ID.
    body.id()?;
    let shut_down = body.u8()? != 0;
    let found = body.u8()?;
    if found != ID_BYTES {
        return Err(DatabaseError::Ids { found });
    }
    body.take(6)?;
    body.end()?;
    Ok(Record::State { shut_down })
}

fn message(mut body: Fields) -> Result<Record, DatabaseError> {
    let id = body.id()?;
    let expires_s = body.id()?;
    let payload = body.u32()?;
    // Skip the publisher's packet ID.
    body.u16()?;
    let publisher = body.u16()?;
    let user = body.u16()?;
    let topic = body.u16()?;
    // Skip the listener port.
    body.u16()?;
    let qos = body.qos()?;
    let retain = body.u8()? != 0;
    let publisher = body.text(publisher)?;
    body.take(user.into())?;
    let at = body.at;
    let topic = TopicName::new(body.text(topic)?);
    let topic = topic.map_err(|_| DatabaseError::Corrupt { at, what: "invalid topic name" })?;
    let payload = body.take(usize::try_from(payload).unwrap_or(usize::MAX))?;
    let (properties, _) = body.properties()?;
    Ok(Record::Message(Message { id, expires_s, qos, retain, publisher, topic, payload, properties }))
}

fn queued(mut body: Fields) -> Result<Record, DatabaseError> {
    let id = body.id()?;
    let packet_id = body.u16()?;
    let client = body.u16()?;
    let qos = body.qos()?;
    let at = body.at;
    let state = body.u8()?;
    // The low nibble is the DUP flag.
    let retain = body.u8()? >> 4 != 0;
    let stage = match (body.u8()?, state) {
        (0, 8) => Stage::Completed,
        (0, 7 | 10 | 11) if qos == QoS::ExactlyOnce => Stage::Received,
        (1, 11) => Stage::Waiting,
        (1, 1..=5) => Stage::Sent,
        (1, 6 | 9) if qos == QoS::ExactlyOnce => Stage::Released,
        _ => {
            return Err(DatabaseError::Corrupt { at, what: "invalid state of a queued message" });
        }
    };
    let client = body.text(client)?;
    let (_, identifiers) = body.properties()?;
    Ok(Record::Queued(Queued { client, id, packet_id, qos, retain, stage, identifiers }))
}

fn retained(mut body: Fields) -> Result<Record, DatabaseError> {
    let id = body.id()?;
    body.end()?;
    Ok(Record::Retained(id))
}

fn subscription(mut body: Fields) -> Result<Record, DatabaseError> {
    let identifier = body.u32()?;
    let client = body.u16()?;
    let filter = body.u16()?;
    let qos = body.qos()?;
    let options = body.u8()?;
    body.take(2)?;
    let client = body.text(client)?;
    let filter = body.text(filter)?;
    body.end()?;
    let no_local = options & 0b0100 != 0;
    let retain_as_published = options & 0b1000 != 0;
    Ok(Record::Subscription(Subscription { client, filter, qos, no_local, retain_as_published, identifier }))
}

fn session(mut body: Fields, format: u32) -> Result<Record, DatabaseError> {
    let expires_s = body.id()?;
    let expiry_s = body.u32()?;
    let last_packet_id = body.u16()?;
    let client = body.u16()?;
    let (port, user) = if format >= 6 {
        let port = body.u16()?;
        let user = body.u16()?;
        body.take(4)?;
        (port, user)
    } else {
        (0, 0)
    };
    let client = body.text(client)?;
    body.take(user.into())?;
    body.end()?;
    Ok(Record::Session(Session { client, expires_s, expiry_s, last_packet_id, port }))
}

/// The unread part of a record, and its offset in the file.
#[derive(Debug)]
struct Fields {
    rest: Bytes,
    at: usize,
}

impl Fields {
    fn corrupt(&self, what: &'static str) -> DatabaseError {
        DatabaseError::Corrupt { at: self.at, what }
    }

    fn take(&mut self, length: usize) -> Result<Bytes, DatabaseError> {
        if length > self.rest.len() {
            return Err(self.corrupt("a field extends past the end of its record"));
        }
        self.at += length;
        Ok(self.rest.split_to(length))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DatabaseError> {
        let mut array = [0; N];
        array.copy_from_slice(&self.take(N)?);
        Ok(array)
    }

    fn u8(&mut self) -> Result<u8, DatabaseError> {
        self.array().map(u8::from_be_bytes)
    }

    fn u16(&mut self) -> Result<u16, DatabaseError> {
        self.array().map(u16::from_be_bytes)
    }

    fn u32(&mut self) -> Result<u32, DatabaseError> {
        self.array().map(u32::from_be_bytes)
    }

    /// Reads an ID or a time. mosquitto stores these in native byte order, which is assumed to be little-endian.
    fn id(&mut self) -> Result<u64, DatabaseError> {
        self.array().map(u64::from_le_bytes)
    }

    fn qos(&mut self) -> Result<QoS, DatabaseError> {
        let at = self.at;
        match self.u8()? {
            0 => Ok(QoS::AtMostOnce),
            1 => Ok(QoS::AtLeastOnce),
            2 => Ok(QoS::ExactlyOnce),
            _ => Err(DatabaseError::Corrupt { at, what: "invalid QoS" }),
        }
    }

    fn text(&mut self, length: u16) -> Result<ByteString, DatabaseError> {
        let at = self.at;
        let bytes = self.take(length.into())?;
        ByteString::try_from(bytes)
            .map_err(|_| DatabaseError::Corrupt { at, what: "a string is not valid UTF-8" })
    }

    fn end(self) -> Result<(), DatabaseError> {
        if self.rest.is_empty() { Ok(()) } else { Err(self.corrupt("trailing bytes in a record")) }
    }

    /// Decodes the rest of a record, which is empty or holds length-prefixed PUBLISH properties. They are wrapped in a
    /// packet so that the wire decoder can parse them. The subscription identifiers are returned separately.
    fn properties(self) -> Result<(Option<Box<MessageProperties>>, Vec<u32>), DatabaseError> {
        if self.rest.is_empty() {
            return Ok((None, Vec::new()));
        }
        let at = self.at;
        let topic = b"\0\x01t";
        let mut packet = BytesMut::with_capacity(self.rest.len() + 8);
        packet.put_u8(0x30);
        put_varint(&mut packet, topic.len() + self.rest.len());
        packet.put_slice(topic);
        packet.put_slice(&self.rest);
        let mut decoder = Decoder::new(Role::Client, u32::MAX);
        decoder.set_protocol(Protocol::V5);
        match decoder.decode(&mut packet) {
            Ok(Some(Packet::Publish(publish))) if publish.payload.is_empty() => {
                let identifiers =
                    publish.subscription_ids.iter().map(|identifier| identifier.get()).collect();
                Ok((publish.properties, identifiers))
            }
            Err(source) => Err(DatabaseError::Properties { at, source }),
            Ok(_) => Err(self.corrupt("trailing bytes in a record")),
        }
    }
}

/// Writes a variable byte integer (MQTT 5.0 section 1.5.5). The decoder rejects one that is too large.
fn put_varint(out: &mut BytesMut, mut value: usize) {
    while value > 0x7f {
        out.put_u8(0x80 | (value & 0x7f) as u8);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

#[cfg(test)]
mod tests;
