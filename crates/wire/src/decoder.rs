//! Splits a byte stream into packets and decodes them. This is the only entry point for decoding.
//!
//! A packet with an invalid fixed header is rejected without waiting for its body. Memory is allocated only for bytes
//! that have arrived, never for a declared length. Start at [`Decoder::decode`].

use bytes::{Buf, Bytes, BytesMut};

use crate::packet_type::PacketType;
use crate::read::{Context, Reader};
use crate::{Ack, DecodeError, Packet, PacketId, Protocol, ReasonCode, Role};
use crate::{auth, connack, connect, disconnect, publish, suback, subscribe, varint};

/// The maximum size of the first packet, in bytes: five fields of 64 KiB (client ID, will topic, will payload, user
/// name, password) and 64 KiB of properties. The sender is not yet authenticated.
pub const CONNECT_LIMIT: u32 = 6 * 64 * 1024;

/// The packet decoder for one connection.
#[derive(Debug, Clone)]
pub struct Decoder {
    role: Role,
    max_packet_size: u32,
    max_items: u32,
    strict_utf8: bool,
    protocol: Option<Protocol>,
    response_limit: u32,
    /// Boxed because few connections ever fail.
    failed: Option<Box<DecodeError>>,
}

/// The size in bytes of a CONNACK that has a reason code and no properties.
const MIN_CONNACK_SIZE: u32 = 5;

impl Decoder {
    /// Creates a decoder that accepts packets of at most `max_packet_size` bytes, including the fixed header. A server
    /// learns the protocol version from CONNECT; a client must call [`set_protocol`](Self::set_protocol).
    #[must_use]
    pub fn new(role: Role, max_packet_size: u32) -> Self {
        Self {
            role,
            max_packet_size,
            max_items: u32::MAX,
            strict_utf8: false,
            protocol: None,
            response_limit: MIN_CONNACK_SIZE,
            failed: None,
        }
    }

    /// Sets whether strings with control characters or non-characters are rejected, as section 1.5.4 allows. Off by
    /// default.
    #[must_use]
    pub fn strict_utf8(mut self, strict: bool) -> Self {
        self.strict_utf8 = strict;
        self
    }

    /// Limits the user properties of a packet, and its filters. Decoded, they can take ten times their size. Unlimited by default.
    #[must_use]
    pub fn max_items(self, max_items: u32) -> Self {
        Self { max_items, ..self }
    }

    /// Sets the protocol version. After this call the next packet need not be CONNECT.
    pub fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = Some(protocol);
    }

    /// Lowers the maximum size of the packets that follow.
    pub fn limit_packet_size(&mut self, max: u32) {
        self.max_packet_size = self.max_packet_size.min(max);
    }

    /// Returns the protocol version, once known. After a rejected CONNECT this is the version in which to send CONNACK;
    /// `None` then means that the input is not MQTT, and the caller should close without responding.
    #[must_use]
    pub fn protocol(&self) -> Option<Protocol> {
        self.protocol
    }

    /// Returns the maximum size in bytes of the response to CONNECT. Until all CONNECT properties have been read, the
    /// client's limit is unknown and only a CONNACK without properties is allowed (MQTT-3.2.2-19, -20).
    #[must_use]
    pub fn response_limit(&self) -> u32 {
        self.response_limit
    }

    /// Removes one complete packet from the front of `buf`, or returns `None` if more bytes are needed. Strings and the
    /// payload remain slices of the buffer.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid packet from the peer. Every later call returns the same error, because the
    /// next packet boundary is unknown.
    pub fn decode(&mut self, buf: &mut BytesMut) -> Result<Option<Packet>, DecodeError> {
        if let Some(error) = &self.failed {
            return Err(DecodeError::clone(error));
        }
        self.take_packet(buf).inspect_err(|error| self.failed = Some(Box::new(error.clone())))
    }

    /// Returns the size of the unfinished packet that [`decode`](Self::decode) has left in `buf`, once its fixed header is there.
    #[must_use]
    pub fn unfinished_size(buf: &[u8]) -> Option<usize> {
        let remaining = varint::read(buf.get(1..)?).ok()??;
        Some(1 + remaining.width + remaining.value as usize)
    }

    fn take_packet(&mut self, buf: &mut BytesMut) -> Result<Option<Packet>, DecodeError> {
        let Some((&first, rest)) = buf.split_first() else { return Ok(None) };
        let packet = self.admit(first)?;
        let malformed = |fault| header_error(ReasonCode::MalformedPacket, first, fault);
        let Some(remaining) = varint::read(rest)
            .map_err(|_| malformed("remaining length is not a valid variable byte integer"))?
        else {
            return Ok(None);
        };
        let head = 1 + remaining.width;
        let size = head + remaining.value as usize;
        let limit = self.limit();
        if size > limit {
            return Err(DecodeError::TooLarge { size, limit });
        }
        if buf.len() < size {
            return Ok(None);
        }
        if let Some(ack) = short_ack(packet, buf.get(head..size).unwrap_or_default()) {
            buf.advance(size);
            return Ok(Some(ack));
        }
        let mut body = buf.split_to(size).freeze();
        body.advance(head);
        self.read_body(packet, first & 0x0f, body).map(Some)
    }

    /// Validates the first byte and returns the packet type.
    fn admit(&self, first: u8) -> Result<PacketType, DecodeError> {
        let malformed = |fault| header_error(ReasonCode::MalformedPacket, first, fault);
        let protocol_error = |fault| header_error(ReasonCode::ProtocolError, first, fault);
        let packet =
            PacketType::from_first_byte(first).ok_or_else(|| malformed("packet type 0 is reserved"))?;
        match (self.role, self.protocol) {
            (Role::Client, None) => return Err(protocol_error("the protocol version was not set")),
            // MQTT-3.1.0-1
            (Role::Server, None) if packet != PacketType::Connect => {
                return Err(protocol_error("the first packet is not CONNECT"));
            }
            (_, Some(Protocol::V31 | Protocol::V311)) if packet == PacketType::Auth => {
                return Err(malformed("packet type 15 is reserved before MQTT 5.0"));
            }
            _ => {}
        }
        if !self.is_sent_by_peer(packet) {
            return Err(protocol_error("this packet type is not allowed in this direction"));
        }
        if packet == PacketType::Publish {
            publish::check_flags(first & 0x0f).map_err(malformed)?;
        } else if !packet.allows_flags(first & 0x0f, self.protocol) {
            return Err(malformed("invalid flags for this packet type"));
        }
        Ok(packet)
    }

    fn is_sent_by_peer(&self, packet: PacketType) -> bool {
        use PacketType as P;
        match self.role {
            Role::Server => !matches!(packet, P::ConnAck | P::SubAck | P::UnsubAck | P::PingResp),
            Role::Client => match packet {
                P::Connect | P::Subscribe | P::Unsubscribe | P::PingReq => false,
                P::Disconnect => self.protocol == Some(Protocol::V5),
                _ => true,
            },
        }
    }

    fn limit(&self) -> usize {
        let limit = if self.protocol.is_none() {
            self.max_packet_size.min(CONNECT_LIMIT)
        } else {
            self.max_packet_size
        };
        limit as usize
    }

    fn read_body(&mut self, packet: PacketType, flags: u8, body: Bytes) -> Result<Packet, DecodeError> {
        let protocol = self.protocol.unwrap_or(Protocol::V5);
        let context = Context {
            packet,
            protocol,
            role: self.role,
            strict_utf8: self.strict_utf8,
            max_items: self.max_items,
        };
        let reader = Reader::new(body, context);
        Ok(match packet {
            PacketType::Connect => return self.read_connect(reader),
            PacketType::ConnAck => Packet::ConnAck(Box::new(connack::read(reader)?)),
            PacketType::Publish => Packet::Publish(publish::read(reader, flags)?),
            PacketType::PubAck => Packet::PubAck(Ack::read(reader)?),
            PacketType::PubRec => Packet::PubRec(Ack::read(reader)?),
            PacketType::PubRel => Packet::PubRel(Ack::read(reader)?),
            PacketType::PubComp => Packet::PubComp(Ack::read(reader)?),
            PacketType::Subscribe => Packet::Subscribe(subscribe::read_subscribe(reader)?),
            PacketType::SubAck => Packet::SubAck(suback::read(reader)?),
            PacketType::Unsubscribe => Packet::Unsubscribe(subscribe::read_unsubscribe(reader)?),
            PacketType::UnsubAck => Packet::UnsubAck(suback::read(reader)?),
            PacketType::PingReq => reader.finish().map(|()| Packet::PingReq)?,
            PacketType::PingResp => reader.finish().map(|()| Packet::PingResp)?,
            PacketType::Disconnect => Packet::Disconnect(disconnect::read(reader)?),
            PacketType::Auth => Packet::Auth(auth::read(reader)?),
        })
    }

    /// Reads a CONNECT. A second CONNECT is decoded like the first but does not change the decoder's state; the session
    /// reports it as a protocol error (MQTT-3.1.0-2).
    fn read_connect(&mut self, mut reader: Reader) -> Result<Packet, DecodeError> {
        let (level, response_protocol) = connect::sniff(&mut reader)?;
        let is_first = self.protocol.is_none();
        self.protocol = self.protocol.or(response_protocol);
        let (protocol, bridge) = level?;
        let mut limit = MIN_CONNACK_SIZE;
        let connect = connect::read(reader.clone(), protocol, bridge, &mut limit);
        if is_first {
            self.response_limit = limit;
        }
        let connect =
            connect.map_err(|error| error.with_client_id(connect::find_client_id(reader, protocol)))?;
        Ok(Packet::Connect(Box::new(connect)))
    }
}

/// The fast path for an acknowledgment that has only a packet ID, which needs no reference to the buffer. Returns
/// `None` for any other packet, including an invalid one.
fn short_ack(packet: PacketType, body: &[u8]) -> Option<Packet> {
    let &[high, low] = body else { return None };
    let ack = match packet {
        PacketType::PubAck => Packet::PubAck,
        PacketType::PubRec => Packet::PubRec,
        PacketType::PubRel => Packet::PubRel,
        PacketType::PubComp => Packet::PubComp,
        _ => return None,
    };
    PacketId::new(u16::from_be_bytes([high, low])).map(|id| ack(Ack::success(id)))
}

fn header_error(reason: ReasonCode, first: u8, fault: &'static str) -> DecodeError {
    DecodeError::Header { reason, first, fault }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a 5.0 CONNECT with the given flags, properties and payload.
    fn connect(flags: u8, properties: &[u8], payload: &[u8]) -> BytesMut {
        let head = [&b"\x00\x04MQTT\x05"[..], &[flags, 0, 60, properties.len() as u8], properties, payload];
        let body = head.concat();
        BytesMut::from(&[&[0x10, body.len() as u8], &body[..]].concat()[..])
    }

    #[test]
    fn response_limit_follows_maximum_packet_size_once_read_mqtt_3_2_2_19() {
        const SIZE: &[u8] = &[0x27, 0, 0, 0, 99];
        const ID: &[u8] = &[0, 1, b'a'];
        for (bytes, ok, limit) in [
            (connect(0x02, SIZE, ID), true, 99),
            (connect(0x02, &[], ID), true, u32::MAX),
            (connect(0x06, SIZE, ID), false, 99), // the will is missing
            (connect(0x06, &[], ID), false, u32::MAX),
            (connect(0x02, &[SIZE, &[0x21, 0, 0]].concat(), ID), false, MIN_CONNACK_SIZE),
            (connect(0x03, SIZE, ID), false, MIN_CONNACK_SIZE),
        ] {
            let mut decoder = Decoder::new(Role::Server, 1_000);
            assert_eq!(decoder.decode(&mut bytes.clone()).is_ok(), ok, "{bytes:x?}");
            assert_eq!(decoder.response_limit(), limit, "{bytes:x?}");
        }
    }

    #[test]
    fn a_second_connect_changes_no_limit() {
        let mut decoder = Decoder::new(Role::Server, 1_000);
        decoder.decode(&mut connect(0x02, &[0x27, 0, 0, 0, 99], &[0, 0])).unwrap();
        assert!(decoder.decode(&mut connect(0x03, &[], &[0, 0])).is_err());
        assert_eq!(decoder.response_limit(), 99);
    }
}
