//! Packet encoding for both sides of a connection and all protocol versions.
//!
//! An invalid packet returns an error and writes nothing. Fields that 3.x cannot represent (properties, reason codes in
//! acknowledgments) are omitted. Start at [`encode`].

use bytes::BytesMut;

use crate::subscribe::{SubscribeBody, UnsubscribeBody};
use crate::write::{self, Count, Encode, Sink};
use crate::{EncodeError, Packet, Protocol, ReasonCode, ReasonProperties, UserProperties};
use crate::{ack, auth, connack, disconnect, publish, suback, varint};

/// Appends a packet to `out`. A CONNECT is encoded in its own protocol version.
///
/// # Errors
/// Fails if the packet is invalid, is too large, or cannot be represented in `protocol`. Nothing is written in that
/// case.
pub fn encode(packet: &Packet, protocol: Protocol, out: &mut BytesMut) -> Result<(), EncodeError> {
    encode_within(packet, protocol, u32::MAX, out)
}

/// Appends a packet of at most `limit` bytes, including the fixed header, to `out`. If a CONNACK, acknowledgment,
/// DISCONNECT or AUTH does not fit, its user properties and then its reason string are dropped (MQTT-3.2.2-19, -20,
/// 3.4.2-2, -3, ...). A PUBLISH is never altered.
///
/// # Errors
/// Same as [`encode`], and [`EncodeError::PacketTooLarge`] if the packet still does not fit.
#[inline]
pub fn encode_within(
    packet: &Packet,
    protocol: Protocol,
    limit: u32,
    out: &mut BytesMut,
) -> Result<(), EncodeError> {
    match short_ack(packet).filter(|bytes| bytes.len() <= limit as usize) {
        Some(bytes) => {
            out.extend_from_slice(&bytes);
            Ok(())
        }
        None => measure_and_append(packet, protocol, limit as usize, out),
    }
}

/// The fast path for an acknowledgment that has only a packet ID, which is the same in all protocol versions.
#[inline]
fn short_ack(packet: &Packet) -> Option<[u8; 4]> {
    let (Packet::PubAck(ack) | Packet::PubRec(ack) | Packet::PubRel(ack) | Packet::PubComp(ack)) = packet
    else {
        return None;
    };
    let [high, low] = ack.packet_id.get().to_be_bytes();
    (ack.reason == ReasonCode::Success && ack.properties.is_none())
        .then(|| [first_byte(packet), 2, high, low])
}

fn measure_and_append(
    packet: &Packet,
    protocol: Protocol,
    limit: usize,
    out: &mut BytesMut,
) -> Result<(), EncodeError> {
    let body = measure_body(packet, protocol)?;
    let size = packet_size(body)?;
    if size <= limit {
        return append(packet, protocol, body, out);
    }
    let mut stripped = packet.clone();
    let mut size = size;
    for strip in [strip_user_properties, strip_reason_string] {
        strip(&mut stripped);
        let body = measure_body(&stripped, protocol)?;
        size = packet_size(body)?;
        if size <= limit {
            return append(&stripped, protocol, body, out);
        }
    }
    Err(EncodeError::PacketTooLarge { size, limit })
}

/// Appends a PUBLISH of whose payload the caller sends `payload_bytes` more bytes itself.
///
/// # Errors
/// Same as [`encode`].
pub fn encode_head(
    packet: &Packet,
    payload_bytes: usize,
    protocol: Protocol,
    out: &mut BytesMut,
) -> Result<(), EncodeError> {
    let body = measure_body(packet, protocol)? + payload_bytes;
    packet_size(body)?;
    write::u8(out, first_byte(packet));
    write::length(out, body)?;
    put_body(packet, protocol, out)
}

/// Returns the encoded size of the packet in bytes.
///
/// # Errors
/// Same as [`encode`].
pub fn encoded_len(packet: &Packet, protocol: Protocol) -> Result<usize, EncodeError> {
    packet_size(measure_body(packet, protocol)?)
}

fn append(packet: &Packet, protocol: Protocol, body: usize, out: &mut BytesMut) -> Result<(), EncodeError> {
    out.reserve(packet_size(body)?);
    write::u8(out, first_byte(packet));
    write::length(out, body)?;
    put_body(packet, protocol, out)
}

/// Returns the total size of a packet whose body has `body` bytes.
pub(crate) fn packet_size(body: usize) -> Result<usize, EncodeError> {
    match u32::try_from(body) {
        Ok(remaining) if remaining <= varint::MAX => Ok(1 + varint::encoded_len(remaining) + body),
        _ => Err(EncodeError::PacketTooLarge { size: body, limit: varint::MAX as usize }),
    }
}

fn first_byte(packet: &Packet) -> u8 {
    if let Packet::Publish(publish) = packet {
        return publish::first_byte(publish.dup, publish.qos, publish.retain);
    }
    let packet = packet.packet_type();
    (packet as u8) << 4 | packet.fixed_flags()
}

fn measure_body(packet: &Packet, protocol: Protocol) -> Result<usize, EncodeError> {
    let mut count = Count::default();
    put_body(packet, protocol, &mut count)?;
    Ok(count.total())
}

fn put_body<S: Sink>(packet: &Packet, protocol: Protocol, sink: &mut S) -> Result<(), EncodeError> {
    let kind = packet.packet_type();
    match packet {
        Packet::Connect(connect) => connect.put(sink),
        Packet::ConnAck(connack) => connack::Body(connack, protocol).put(sink),
        Packet::Publish(publish) => publish::Body(publish, protocol).put(sink),
        Packet::PubAck(ack) | Packet::PubRec(ack) | Packet::PubRel(ack) | Packet::PubComp(ack) => {
            ack::Body(ack, kind, protocol).put(sink)
        }
        Packet::Subscribe(subscribe) => SubscribeBody(subscribe, protocol).put(sink),
        Packet::Unsubscribe(unsubscribe) => UnsubscribeBody(unsubscribe, protocol).put(sink),
        Packet::SubAck(suback) | Packet::UnsubAck(suback) => suback::Body(suback, kind, protocol).put(sink),
        Packet::PingReq | Packet::PingResp => Ok(()),
        Packet::Disconnect(disconnect) => disconnect::Body(disconnect, protocol).put(sink),
        Packet::Auth(auth) => auth::Body(auth, protocol).put(sink),
    }
}

fn strip_user_properties(packet: &mut Packet) {
    match packet {
        Packet::ConnAck(connack) => connack.properties.user.clear(),
        Packet::Disconnect(disconnect) => disconnect.user.clear(),
        Packet::Auth(auth) => auth.user.clear(),
        other => {
            let properties = reason_properties(other);
            if let Some(found) = properties {
                found.user = UserProperties::new();
            }
        }
    }
}

/// Must run after the user properties are dropped, because it removes the whole [`ReasonProperties`].
fn strip_reason_string(packet: &mut Packet) {
    match packet {
        Packet::ConnAck(connack) => connack.properties.reason_string = None,
        Packet::Disconnect(disconnect) => disconnect.reason_string = None,
        Packet::Auth(auth) => auth.reason_string = None,
        Packet::PubAck(ack) | Packet::PubRec(ack) | Packet::PubRel(ack) | Packet::PubComp(ack) => {
            ack.properties = None;
        }
        Packet::SubAck(suback) | Packet::UnsubAck(suback) => suback.properties = None,
        _ => {}
    }
}

fn reason_properties(packet: &mut Packet) -> Option<&mut ReasonProperties> {
    match packet {
        Packet::PubAck(ack) | Packet::PubRec(ack) | Packet::PubRel(ack) | Packet::PubComp(ack) => {
            ack.properties.as_deref_mut()
        }
        Packet::SubAck(suback) | Packet::UnsubAck(suback) => suback.properties.as_deref_mut(),
        _ => None,
    }
}
