//! The wire format of one forwarded message, version 2. It is frozen, and pinned by the test at the end of this file.
//!
//! ```text
//! record  := sequence-delta:varint marks [count:varint (length:varint filter [member:u64le])*] [waited-ms:varint] body-length:varint body
//! marks   := 0x01 plain subscribers match | 0x02 groups (filters) follow | 0x04 the time it waited follows
//!            | 0x08 each group names a member
//! body    := flags publisher-length:varint publisher topic-length:varint topic
//!            [shard:varint outbox-sequence:varint] [version:varint] [expiry-ms:varint] [properties-length:varint properties]
//!            payload (the rest)
//! flags   := qos (2 bits) | 0x04 retain | 0x08 properties | 0x10 expiry | 0x20 of a shard's outbox | 0x40 version
//!            | 0x80 follows a queued value
//! ```
//!
//! The body is encoded once and copied into the batch of every peer. Only the target and the waiting time differ per
//! peer, and the receiver subtracts that time from the expiry. The properties are a `zwerm.records.v1.Properties`.
//! A record without marks is the marker of a flush (`lane/flush.rs`). Start at [`Body::encode`].

use bytes::{Buf, BufMut, Bytes, BytesMut};
use bytestring::ByteString;
use prost::Message as _;
use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};
use thiserror::Error;
use zwerm_state_machine::message::{self, Header};
use zwerm_state_machine::records::{Message, Properties};
use zwerm_wire::{MessageProperties, QoS, TopicFilter, TopicName};

/// Version of the layout above.
pub(crate) const VERSION: u32 = 2;
/// The approximate size limit of a batch in bytes, and its limit in records.
pub(crate) const BATCH_BYTES: usize = 256 * 1024;
pub(crate) const BATCH_RECORDS: usize = 1_024;

const RETAIN: u8 = 0x04;
const PROPERTIES: u8 = 0x08;
const EXPIRY: u8 = 0x10;
const ORIGIN: u8 = 0x20;
const VERSIONED: u8 = 0x40;
const FOLLOWS_QUEUED: u8 = 0x80;
const PLAIN: u8 = 0x01;
const GROUPS: u8 = 0x02;
const WAITED: u8 = 0x04;
const MEMBERS: u8 = 0x08;

/// The error for a record that does not follow this format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("malformed forwarded record: {0}")]
pub struct RecordError(&'static str);

/// The subscriptions on the receiving node that a message is for.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Target {
    /// Whether it goes to all non-shared subscribers there.
    pub plain: bool,
    /// One member of each of these shared subscriptions (`$share/name/filter`).
    pub groups: Vec<GroupTarget>,
}

impl Target {
    /// Returns whether it names no subscription, as in the marker of a flush.
    pub(crate) fn is_empty(&self) -> bool {
        !self.plain && self.groups.is_empty()
    }
}

/// A shared subscription of which one member gets a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupTarget {
    /// The subscription (`$share/name/filter`).
    pub filter: TopicFilter,
    /// The ID of the member that the sender has chosen, or 0 if the receiver chooses.
    pub member: u64,
}

impl From<TopicFilter> for GroupTarget {
    fn from(filter: TopicFilter) -> Self {
        Self { filter, member: 0 }
    }
}

/// The outbox position of a message that a shard publishes. A new leader republishes what its predecessor may not have
/// sent, and receivers deduplicate by the last sequence number of each shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    /// The shard.
    pub shard: u32,
    /// The sequence number in the shard's outbox.
    pub sequence: u64,
}

/// A decoded message that another node forwarded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The subscriptions that it is for.
    pub target: Target,
    /// The publisher's client ID, for No Local.
    pub publisher: ByteString,
    /// The topic.
    pub topic: TopicName,
    /// The QoS that it was published with.
    pub qos: QoS,
    /// The RETAIN flag that it was published with.
    pub retain: bool,
    /// The outbox position, if a shard published it.
    pub origin: Option<Origin>,
    /// The version that its shard assigned to a retained message, or 0.
    pub version: u64,
    /// Whether it is a retained message whose predecessor may still be in the queues of persistent sessions.
    pub follows_queued: bool,
    /// The remaining lifetime in milliseconds, or `None` if it does not expire.
    pub expires_in_ms: Option<u64>,
    /// The MQTT properties. Their `message_expiry` is not used.
    pub properties: Option<Box<MessageProperties>>,
    /// The payload, as a slice of the batch.
    pub payload: Bytes,
}

impl Record {
    /// Borrows the fields for encoding.
    #[must_use]
    pub fn outgoing(&self) -> Outgoing<'_> {
        Outgoing {
            publisher: &self.publisher,
            topic: &self.topic,
            qos: self.qos,
            retain: self.retain,
            origin: self.origin,
            version: self.version,
            follows_queued: self.follows_queued,
            expires_in_ms: self.expires_in_ms,
            properties: self.properties.as_deref(),
            payload: &self.payload,
        }
    }
}

/// A borrowed message to forward: the fields of a record, without its target.
#[derive(Debug, Clone, Copy)]
pub struct Outgoing<'a> {
    /// The publisher's client ID, for No Local.
    pub publisher: &'a str,
    /// The topic.
    pub topic: &'a TopicName,
    /// The QoS that it was published with.
    pub qos: QoS,
    /// The RETAIN flag that it was published with.
    pub retain: bool,
    /// The outbox position, if a shard published it.
    pub origin: Option<Origin>,
    /// The version that its shard assigned to a retained message, or 0.
    pub version: u64,
    /// Whether it is a retained message whose predecessor may still be in the queues of persistent sessions.
    pub follows_queued: bool,
    /// The remaining lifetime in milliseconds, or `None` if it does not expire.
    pub expires_in_ms: Option<u64>,
    /// The MQTT properties. Their `message_expiry` is not used.
    pub properties: Option<&'a MessageProperties>,
    /// The payload.
    pub payload: &'a [u8],
}

impl Outgoing<'_> {
    /// Returns the exact length of the body, given its encoded `properties`.
    fn len(&self, properties: Option<&[u8]>) -> usize {
        let numbers = self.origin.map(|Origin { shard, sequence }| [u64::from(shard), sequence]);
        let version = (self.version > 0).then_some(self.version);
        let numbers = numbers.into_iter().flatten().chain(version).chain(self.expires_in_ms);
        let texts = [Some(self.publisher.as_bytes()), Some(self.topic.as_bytes()), properties];
        let texts =
            texts.into_iter().flatten().map(|text| encoded_len_varint(text.len() as u64) + text.len());
        1 + texts.sum::<usize>() + numbers.map(encoded_len_varint).sum::<usize>() + self.payload.len()
    }

    fn put(&self, properties: Option<&[u8]>, out: &mut impl BufMut) {
        let flag = |set: bool, bit: u8| if set { bit } else { 0 };
        out.put_u8(
            self.qos as u8
                | flag(self.retain, RETAIN)
                | flag(properties.is_some(), PROPERTIES)
                | flag(self.expires_in_ms.is_some(), EXPIRY)
                | flag(self.origin.is_some(), ORIGIN)
                | flag(self.version > 0, VERSIONED)
                | flag(self.follows_queued, FOLLOWS_QUEUED),
        );
        put_bytes(self.publisher.as_bytes(), out);
        put_bytes(self.topic.as_bytes(), out);
        if let Some(Origin { shard, sequence }) = self.origin {
            encode_varint(u64::from(shard), out);
            encode_varint(sequence, out);
        }
        if self.version > 0 {
            encode_varint(self.version, out);
        }
        if let Some(expiry) = self.expires_in_ms {
            encode_varint(expiry, out);
        }
        if let Some(properties) = properties {
            put_bytes(properties, out);
        }
        out.put_slice(self.payload);
    }

    fn encode_properties(&self) -> Option<Vec<u8>> {
        let properties = Some(self.properties?);
        let header = Header { publisher: "", qos: self.qos, retain: self.retain, properties };
        message::record(self.topic, Bytes::new(), header, 0)
            .properties
            .map(|properties| properties.encode_to_vec())
    }
}

/// The part of a record that is the same for every peer, encoded. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Body(Bytes);

impl Body {
    /// Encodes a message.
    #[must_use]
    pub fn encode(message: &Outgoing<'_>) -> Self {
        let properties = message.encode_properties();
        // Reserve the exact length, so that there is only one allocation.
        let mut out = Vec::with_capacity(message.len(properties.as_deref()));
        message.put(properties.as_deref(), &mut out);
        Self(out.into())
    }

    /// Returns the shortest body that the peer acknowledges: QoS 1, no publisher, and the topic `-`.
    pub(crate) fn marker() -> Self {
        Self(Bytes::from_static(&[QoS::AtLeastOnce as u8, 0, 1, b'-']))
    }

    /// Returns the outbox position, if a shard published the message.
    pub(crate) fn origin(&self) -> Option<Origin> {
        let is_from_outbox = self.0.first().is_some_and(|flags| flags & ORIGIN != 0);
        is_from_outbox.then(|| self.decode(Target::default()).ok()?.origin).flatten()
    }

    /// Decodes the body into a record for this target.
    pub(crate) fn decode(&self, target: Target) -> Result<Record, RecordError> {
        take_body(target, self.0.clone())
    }

    /// Returns whether the message has an expiry time.
    pub(crate) fn expires(&self) -> bool {
        self.0.first().is_some_and(|flags| flags & EXPIRY != 0)
    }

    /// Returns the encoded length in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Always returns false, because a body has at least its flags.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Appends a record to a batch. `waited_ms` is the time that the message spent in the lane.
pub(crate) fn put_record(
    sequence_delta: u64,
    target: &Target,
    waited_ms: u64,
    body: &Body,
    out: &mut BytesMut,
) {
    put_envelope(sequence_delta, target, waited_ms, out);
    put_bytes(&body.0, out);
}

/// Appends a record with no waiting time directly from a message. The bytes are the same as those of [`put_record`].
pub(crate) fn put_message(sequence_delta: u64, target: &Target, message: &Outgoing<'_>, out: &mut BytesMut) {
    let properties = message.encode_properties();
    let properties = properties.as_deref();
    put_envelope(sequence_delta, target, 0, out);
    encode_varint(message.len(properties) as u64, out);
    message.put(properties, out);
}

/// Encodes the part of a record that precedes the body.
fn put_envelope(sequence_delta: u64, target: &Target, waited_ms: u64, out: &mut BytesMut) {
    encode_varint(sequence_delta, out);
    let flag = |set: bool, bit: u8| if set { bit } else { 0 };
    let has_members = target.groups.iter().any(|group| group.member != 0);
    out.put_u8(
        flag(target.plain, PLAIN)
            | flag(!target.groups.is_empty(), GROUPS)
            | flag(waited_ms > 0, WAITED)
            | flag(has_members, MEMBERS),
    );
    if !target.groups.is_empty() {
        encode_varint(target.groups.len() as u64, out);
        for group in &target.groups {
            put_bytes(group.filter.as_str().as_bytes(), out);
            if has_members {
                out.put_u64_le(group.member);
            }
        }
    }
    if waited_ms > 0 {
        encode_varint(waited_ms, out);
    }
}

/// Returns an upper bound on the bytes that [`put_record`] appends.
pub(crate) fn record_len(target: &Target, body: &Body) -> usize {
    let groups: usize =
        target.groups.iter().map(|group| group.filter.as_str().len() + 3 + size_of::<u64>()).sum();
    3 * encoded_len_varint(u64::MAX) + 1 + groups + body.len()
}

/// Decodes and consumes the next record of a batch, and returns it with its sequence delta.
pub(crate) fn take_record(batch: &mut Bytes) -> Result<(u64, Record), RecordError> {
    let delta = take_varint(batch)?;
    let marks = take_u8(batch)?;
    let mut target = Target { plain: marks & PLAIN != 0, groups: Vec::new() };
    if marks & GROUPS != 0 {
        for _ in 0..take_varint(batch)? {
            let filter = TopicFilter::new(take_string(batch)?).map_err(|_| RecordError("filter"))?;
            let member = if marks & MEMBERS == 0 { Ok(0) } else { batch.try_get_u64_le() };
            target.groups.push(GroupTarget { filter, member: member.map_err(|_| RecordError("member"))? });
        }
    }
    let waited_ms = if marks & WAITED != 0 { take_varint(batch)? } else { 0 };
    let body = take_bytes(batch)?;
    let mut record = take_body(target, body)?;
    record.expires_in_ms = record.expires_in_ms.map(|left| left.saturating_sub(waited_ms));
    Ok((delta, record))
}

fn take_body(target: Target, mut body: Bytes) -> Result<Record, RecordError> {
    let flags = take_u8(&mut body)?;
    let qos = match flags & 0x03 {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        2 => QoS::ExactlyOnce,
        _ => return Err(RecordError("QoS")),
    };
    let publisher = take_string(&mut body)?;
    let topic = TopicName::new(take_string(&mut body)?).map_err(|_| RecordError("topic"))?;
    let origin = if flags & ORIGIN != 0 { Some(take_origin(&mut body)?) } else { None };
    let version = if flags & VERSIONED != 0 { take_varint(&mut body)? } else { 0 };
    let expires_in_ms = if flags & EXPIRY != 0 { Some(take_varint(&mut body)?) } else { None };
    let properties = if flags & PROPERTIES != 0 { Some(take_properties(&mut body)?) } else { None };
    Ok(Record {
        target,
        publisher,
        topic,
        qos,
        retain: flags & RETAIN != 0,
        origin,
        version,
        follows_queued: flags & FOLLOWS_QUEUED != 0,
        expires_in_ms,
        properties,
        payload: body,
    })
}

fn take_origin(body: &mut Bytes) -> Result<Origin, RecordError> {
    let shard = u32::try_from(take_varint(body)?).map_err(|_| RecordError("shard"))?;
    Ok(Origin { shard, sequence: take_varint(body)? })
}

fn take_properties(body: &mut Bytes) -> Result<Box<MessageProperties>, RecordError> {
    let malformed = RecordError("properties");
    let properties = Properties::decode(take_bytes(body)?).map_err(|_| malformed)?;
    let carrier = Message { properties: Some(Box::new(properties)), ..Message::default() };
    message::properties(&carrier, 0).map_err(|_| malformed)?.ok_or(malformed)
}

fn put_bytes(bytes: &[u8], out: &mut impl BufMut) {
    encode_varint(bytes.len() as u64, out);
    out.put_slice(bytes);
}

fn take_u8(from: &mut Bytes) -> Result<u8, RecordError> {
    if from.has_remaining() { Ok(from.get_u8()) } else { Err(RecordError("truncated")) }
}

fn take_varint(from: &mut Bytes) -> Result<u64, RecordError> {
    decode_varint(from).map_err(|_| RecordError("number"))
}

fn take_bytes(from: &mut Bytes) -> Result<Bytes, RecordError> {
    let len = usize::try_from(take_varint(from)?).map_err(|_| RecordError("length"))?;
    if len > from.len() {
        return Err(RecordError("truncated"));
    }
    Ok(from.split_to(len))
}

fn take_string(from: &mut Bytes) -> Result<ByteString, RecordError> {
    ByteString::try_from(take_bytes(from)?).map_err(|_| RecordError("text"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> Record {
        Record {
            target: Target { plain: true, groups: vec![TopicFilter::new("$share/g/a/+").unwrap().into()] },
            publisher: "pub".into(),
            topic: TopicName::new("a/b").unwrap(),
            qos: QoS::AtLeastOnce,
            retain: true,
            origin: None,
            version: 0,
            follows_queued: false,
            expires_in_ms: Some(1_500),
            properties: Some(Box::new(MessageProperties {
                content_type: Some("text".into()),
                user: vec![("k".into(), "v".into())],
                ..MessageProperties::default()
            })),
            payload: Bytes::from_static(b"21.5"),
        }
    }

    fn encoded(record: &Record) -> BytesMut {
        let mut out = BytesMut::new();
        put_record(3, &record.target, 0, &Body::encode(&record.outgoing()), &mut out);
        out
    }

    #[test]
    fn a_record_reads_back_as_it_was_written() {
        let bytes = encoded(&record());
        assert!(bytes.len() <= record_len(&record().target, &Body::encode(&record().outgoing())));
        let mut bytes = bytes.freeze();
        assert_eq!(take_record(&mut bytes), Ok((3, record())));
        assert!(bytes.is_empty());
    }

    #[test]
    fn the_layout_is_frozen() {
        assert_eq!(
            hex::encode(encoded(&record())),
            "0303010c2473686172652f672f612f2b1e1d0370756203612f62dc0b0e\
             120474657874\
             2a060a016b120176\
             32312e35"
                .replace(' ', "")
        );
    }

    #[test]
    fn an_outbox_record_carries_its_origin() {
        let from_outbox = Record { origin: Some(Origin { shard: 3, sequence: 300 }), ..record() };
        let plain = encoded(&record()).len();
        let bytes = encoded(&from_outbox);
        assert_eq!(bytes.len(), plain + 3);
        assert_eq!(
            hex::encode(&bytes),
            "0303010c2473686172652f672f612f2b213d0370756203612f6203ac02dc0b0e\
             120474657874\
             2a060a016b120176\
             32312e35"
                .replace(' ', "")
        );
        assert_eq!(take_record(&mut bytes.freeze()), Ok((3, from_outbox)));
    }

    #[test]
    fn the_version_follows_the_origin() {
        let origin = Some(Origin { shard: 3, sequence: 300 });
        for origin in [None, origin] {
            let plain = Record { origin, ..record() };
            let versioned = Record { version: 300, ..plain.clone() };
            let bytes = encoded(&versioned);
            assert_eq!(bytes.len(), encoded(&plain).len() + 2);
            assert!(bytes.windows(4).any(|bytes| bytes == [0xac, 0x02, 0xdc, 0x0b]), "before the expiry");
            assert_eq!(take_record(&mut bytes.freeze()), Ok((3, versioned)));
        }
    }

    #[test]
    fn waiting_time_is_subtracted_from_the_expiry() {
        for (waited_ms, left) in [(0, 1_500), (1, 1_499), (400, 1_100), (1_501, 0)] {
            let mut out = BytesMut::new();
            let record = record();
            put_record(3, &record.target, waited_ms, &Body::encode(&record.outgoing()), &mut out);
            assert!(out.len() <= record_len(&record.target, &Body::encode(&record.outgoing())));
            let taken = take_record(&mut out.freeze());
            assert_eq!(taken, Ok((3, Record { expires_in_ms: Some(left), ..record })));
        }
    }

    #[test]
    fn put_message_matches_put_record_and_the_body_length_is_exact() {
        let plain = Record { properties: None, expires_in_ms: None, ..record() };
        let from_outbox = Record { origin: Some(Origin { shard: 3, sequence: 300 }), ..record() };
        for record in [record(), plain, from_outbox] {
            let mut loose = BytesMut::new();
            put_message(3, &record.target, &record.outgoing(), &mut loose);
            assert_eq!(loose, encoded(&record));
            let properties = record.outgoing().encode_properties();
            assert_eq!(Body::encode(&record.outgoing()).len(), record.outgoing().len(properties.as_deref()));
        }
    }

    #[test]
    fn every_truncation_of_a_record_is_rejected() {
        let mut whole = BytesMut::new();
        put_record(3, &record().target, 300, &Body::encode(&record().outgoing()), &mut whole);
        let whole = whole.freeze();
        for end in 0..whole.len() {
            assert!(take_record(&mut whole.slice(..end)).is_err(), "truncated at {end}");
        }
    }
}
