//! Splits received bytes into packets, and reads their most common fields.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;

use super::{CONNACK, DISCONNECT, PUBACK, PUBCOMP, PUBLISH, PUBREC, PUBREL};
use crate::{Message, QoS, Version};

/// One packet whose body is not decoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// The packet type and its flags.
    pub first_byte: u8,
    /// The bytes after the remaining length.
    pub body: Vec<u8>,
}

impl Frame {
    /// Removes the first packet from `buffer`. Returns `None` if it is incomplete.
    ///
    /// # Errors
    /// Fails if the remaining length is invalid.
    pub fn take(buffer: &mut Vec<u8>) -> Result<Option<Self>> {
        let Some((&first_byte, rest)) = buffer.split_first() else { return Ok(None) };
        let Some((length, rest)) = variable_integer(rest)? else { return Ok(None) };
        let Some((body, following)) = rest.split_at_checked(length) else { return Ok(None) };
        let frame = Self { first_byte, body: body.to_vec() };
        let consumed = buffer.len() - following.len();
        buffer.drain(..consumed);
        Ok(Some(frame))
    }

    /// Returns whether this is a PUBLISH, with any flags.
    #[must_use]
    pub fn is_publish(&self) -> bool {
        self.first_byte & 0xf0 == PUBLISH
    }

    /// Returns whether this is a CONNACK with the Session Present flag.
    #[must_use]
    pub fn session_present(&self) -> bool {
        self.first_byte == CONNACK && self.body.first() == Some(&1)
    }

    /// Returns the reason code of a CONNACK, PUBACK, PUBREC, PUBREL, PUBCOMP or DISCONNECT. An omitted code is 0.
    ///
    /// # Errors
    /// Fails for any other packet.
    pub fn reason_code(&self) -> Result<u8> {
        match self.first_byte {
            CONNACK => self.body.get(1).copied().context("the CONNACK is truncated"),
            PUBACK | PUBREC | PUBREL | PUBCOMP => Ok(self.body.get(2).copied().unwrap_or(0)),
            DISCONNECT => Ok(self.body.first().copied().unwrap_or(0)),
            _ => bail!("expected a packet with one reason code, got {self:x?}"),
        }
    }

    /// Returns the packet ID of an acknowledgment. For a PUBLISH, see [`Frame::message`].
    ///
    /// # Errors
    /// Fails if the packet is a PUBLISH or is too short.
    pub fn packet_id(&self) -> Result<u16> {
        ensure!(!self.is_publish(), "expected an acknowledgment, got {self:x?}");
        Ok(two_byte_integer(&self.body)?.0)
    }

    /// Decodes a PUBLISH, and skips its properties.
    ///
    /// # Errors
    /// Fails if the packet is not a valid PUBLISH.
    pub fn message(&self, version: Version) -> Result<Message> {
        ensure!(self.is_publish(), "expected PUBLISH, got {self:x?}");
        let qos = *QoS::ALL.get(usize::from((self.first_byte >> 1) & 3)).context("invalid QoS")?;
        let (length, rest) = two_byte_integer(&self.body)?;
        let (topic, rest) = rest.split_at_checked(length.into()).context("the topic is truncated")?;
        let (packet_id, mut payload) = if qos == QoS::Zero { (0, rest) } else { two_byte_integer(rest)? };
        if version == Version::V5 {
            let (length, rest) = variable_integer(payload)?.context("the property length is missing")?;
            payload = rest.get(length..).context("the properties are truncated")?;
        }
        Ok(Message {
            topic: String::from_utf8(topic.to_vec())?,
            payload: Bytes::copy_from_slice(payload),
            qos,
            retain: self.first_byte & 0x01 != 0,
            dup: self.first_byte & 0x08 != 0,
            packet_id,
        })
    }
}

/// Returns the integer and the bytes after it.
fn two_byte_integer(bytes: &[u8]) -> Result<(u16, &[u8])> {
    let (integer, rest) = bytes.split_first_chunk().context("the packet is truncated")?;
    Ok((u16::from_be_bytes(*integer), rest))
}

/// Returns the integer and the bytes after it, or `None` if it is incomplete.
fn variable_integer(bytes: &[u8]) -> Result<Option<(usize, &[u8])>> {
    let mut value = 0;
    for (index, byte) in bytes.iter().take(4).enumerate() {
        value |= usize::from(byte & 0x7f) << (7 * index);
        if *byte < 0x80 {
            return Ok(Some((value, &bytes[index + 1..])));
        }
    }
    ensure!(bytes.len() < 4, "a variable byte integer is longer than four bytes");
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raw::Publish;

    #[test]
    fn a_packet_is_taken_only_when_it_is_complete() {
        let bytes = Publish::new("t", &[9; 200], QoS::One, 7).encode(Version::V5);
        for length in 0..bytes.len() {
            assert_eq!(Frame::take(&mut bytes[..length].to_vec()).unwrap(), None);
        }
        let mut buffer = [&bytes[..], &[PUBACK]].concat();
        let message = Frame::take(&mut buffer).unwrap().unwrap().message(Version::V5).unwrap();
        assert_eq!(message.topic, "t");
        assert_eq!(message.packet_id, 7);
        assert_eq!(message.payload, [9; 200][..]);
        assert_eq!(buffer, [PUBACK]);
    }

    #[test]
    fn an_overlong_remaining_length_is_an_error() {
        assert!(Frame::take(&mut vec![PUBLISH, 0x80, 0x80, 0x80, 0x80]).is_err());
    }
}
