//! Long-polling payloads, which frame several packets in one HTTP body.
//!
//! Revision 4 puts a separator between packets and encodes binary data as base64. Revision 3 uses length prefixes in
//! two forms: a text form that counts UTF-16 code units, and a binary form for clients that support it. Start at
//! [`Payload`].

use std::str;

use base64::Engine as _;
use base64::engine::DecodePaddingMode;
use base64::engine::GeneralPurpose;
use base64::engine::general_purpose::{GeneralPurposeConfig, STANDARD};
use bytes::{Buf as _, Bytes, BytesMut};
use bytestring::ByteString;

use super::packet::{Data, Malformed, Packet, Revision};

/// The packet separator in revision 4. JSON cannot contain it.
const SEPARATOR: u8 = 0x1e;

/// The byte that terminates a length in the binary form.
const LENGTH_END: u8 = 0xff;

/// The maximum number of digits in a length, which is enough for any accepted body.
const MAX_LENGTH_DIGITS: usize = 10;

/// Some clients leave the padding out.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// The body of a long-polling response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Body {
    /// The encoded packets.
    pub bytes: Bytes,
    /// Whether the body is binary rather than text.
    pub is_binary: bool,
}

/// An iterator over the packets in a request body.
#[derive(Debug, Clone)]
pub struct Payload {
    rest: Bytes,
    form: Form,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Separated,
    /// The text form of revision 3.
    TextV3,
    /// The binary form of revision 3.
    BinaryV3,
}

impl Payload {
    /// Wraps a request body. `is_binary` is whether the request declares binary content.
    ///
    /// # Errors
    /// Fails if the body is empty, or is text but not valid UTF-8.
    pub fn new(body: Bytes, revision: Revision, is_binary: bool) -> Result<Self, Malformed> {
        let form = match revision {
            Revision::Four => Form::Separated,
            Revision::Three if is_binary => Form::BinaryV3,
            Revision::Three => Form::TextV3,
        };
        if body.is_empty() || (form != Form::BinaryV3 && str::from_utf8(&body).is_err()) {
            return Err(Malformed);
        }
        Ok(Self { rest: body, form })
    }

    fn read_separated(&mut self) -> Result<Packet, Malformed> {
        let end = self.rest.iter().position(|byte| *byte == SEPARATOR);
        let packet = self.rest.split_to(end.unwrap_or(self.rest.len()));
        if end.is_some() {
            self.rest.advance(1);
            if self.rest.is_empty() {
                return Err(Malformed);
            }
        }
        match packet.strip_prefix(b"b") {
            Some(encoded) => decode_base64(encoded).map(|bytes| Packet::Message(Data::Binary(bytes))),
            None => Packet::from_text(&ByteString::try_from(packet).map_err(|_| Malformed)?),
        }
    }

    /// `<characters>:<packet>`
    fn read_text_v3(&mut self) -> Result<Packet, Malformed> {
        let length = self.length(b':')?;
        let text = str::from_utf8(&self.rest).map_err(|_| Malformed)?;
        let mut left = length;
        let mut end = 0;
        for character in text.chars() {
            if left == 0 {
                break;
            }
            left = left.checked_sub(character.len_utf16()).ok_or(Malformed)?;
            end += character.len_utf8();
        }
        if left > 0 {
            return Err(Malformed);
        }
        let packet = self.rest.split_to(end);
        match packet.strip_prefix(b"b4") {
            Some(encoded) => decode_base64(encoded).map(|bytes| Packet::Message(Data::Binary(bytes))),
            None => Packet::from_text(&ByteString::try_from(packet).map_err(|_| Malformed)?),
        }
    }

    /// `<0: text, 1: bytes><digits><255><packet>`
    fn read_binary_v3(&mut self) -> Result<Packet, Malformed> {
        let kind = self.rest.get_u8();
        let length = self.length(LENGTH_END)?;
        if length > self.rest.len() {
            return Err(Malformed);
        }
        let packet = self.rest.split_to(length);
        match kind {
            0 => Packet::from_text(&ByteString::try_from(packet).map_err(|_| Malformed)?),
            1 => Packet::from_bytes(packet, Revision::Three),
            _ => Err(Malformed),
        }
    }

    /// Reads a decimal length terminated by `end`. Digits are ASCII in the text form and raw values in the binary form.
    fn length(&mut self, end: u8) -> Result<usize, Malformed> {
        let mut length = 0_usize;
        for _ in 0..=MAX_LENGTH_DIGITS {
            let byte = self.rest.first().copied().ok_or(Malformed)?;
            self.rest.advance(1);
            let digit = match byte {
                byte if byte == end => return Ok(length),
                b'0'..=b'9' if end == b':' => byte - b'0',
                0..=9 if end == LENGTH_END => byte,
                _ => return Err(Malformed),
            };
            length = length.checked_mul(10).ok_or(Malformed)?.saturating_add(usize::from(digit));
        }
        Err(Malformed)
    }
}

impl Iterator for Payload {
    type Item = Result<Packet, Malformed>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let packet = match self.form {
            Form::Separated => self.read_separated(),
            Form::TextV3 => self.read_text_v3(),
            Form::BinaryV3 => self.read_binary_v3(),
        };
        if packet.is_err() {
            self.rest.clear();
        }
        Some(packet)
    }
}

/// Decodes base64 as leniently as Node.js does. The official Java and Android client breaks it into lines.
fn decode_base64(encoded: &[u8]) -> Result<Bytes, Malformed> {
    let normalized = || -> Vec<u8> {
        let standard = |byte: &u8| match byte {
            b'-' => b'+',
            b'_' => b'/',
            byte => *byte,
        };
        encoded.iter().filter(|byte| !byte.is_ascii_whitespace()).map(standard).collect()
    };
    BASE64.decode(encoded).or_else(|_| BASE64.decode(normalized())).map(Bytes::from).map_err(|_| Malformed)
}

impl Body {
    /// Encodes `packets`. `supports_binary` is whether the client accepts binary responses.
    #[must_use]
    pub fn encode(packets: &[Packet], revision: Revision, supports_binary: bool) -> Self {
        let capacity = packets.iter().map(|packet| packet.approx_len() + 2).sum();
        let mut bytes = BytesMut::with_capacity(capacity);
        let has_bytes = packets.iter().any(|packet| matches!(packet, Packet::Message(Data::Binary(_))));
        let is_binary = revision == Revision::Three && supports_binary && has_bytes;
        for packet in packets {
            match revision {
                Revision::Four => write_separated(packet, &mut bytes),
                Revision::Three if is_binary => write_binary_v3(packet, &mut bytes),
                Revision::Three => write_text_v3(packet, &mut bytes),
            }
        }
        Self { bytes: bytes.freeze(), is_binary }
    }
}

fn write_separated(packet: &Packet, into: &mut BytesMut) {
    if !into.is_empty() {
        into.extend_from_slice(&[SEPARATOR]);
    }
    match packet.encode(Revision::Four) {
        (head, Data::Text(text)) => {
            into.extend_from_slice(head.as_bytes());
            into.extend_from_slice(text.as_bytes());
        }
        (_, Data::Binary(bytes)) => {
            into.extend_from_slice(b"b");
            into.extend_from_slice(STANDARD.encode(bytes).as_bytes());
        }
    }
}

fn write_text_v3(packet: &Packet, into: &mut BytesMut) {
    let (head, text) = match packet.encode(Revision::Three) {
        (head, Data::Text(text)) => (head, text),
        (_, Data::Binary(bytes)) => ("b4", STANDARD.encode(bytes).into()),
    };
    let length = head.len() + text.chars().map(char::len_utf16).sum::<usize>();
    into.extend_from_slice(format!("{length}:{head}").as_bytes());
    into.extend_from_slice(text.as_bytes());
}

fn write_binary_v3(packet: &Packet, into: &mut BytesMut) {
    let (kind, head, data) = match packet.encode(Revision::Three) {
        (head, Data::Text(text)) => (0, head, text.into_bytes()),
        (head, Data::Binary(bytes)) => (1, head, bytes),
    };
    into.extend_from_slice(&[kind]);
    into.extend((head.len() + data.len()).to_string().bytes().map(|digit| digit - b'0'));
    into.extend_from_slice(&[LENGTH_END]);
    into.extend_from_slice(head.as_bytes());
    into.extend_from_slice(&data);
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn text(text: &'static str) -> Packet {
        Packet::Message(Data::Text(text.into()))
    }

    fn binary(bytes: &'static [u8]) -> Packet {
        Packet::Message(Data::Binary(bytes.into()))
    }

    fn read(bytes: &[u8], revision: Revision, is_binary: bool) -> Result<Vec<Packet>, Malformed> {
        Payload::new(Bytes::copy_from_slice(bytes), revision, is_binary)?.collect()
    }

    /// Uses the examples from the protocol specifications.
    #[test]
    fn payloads_match_the_specification_examples() {
        let both = [text("€"), binary(&[1, 2, 3, 4])];
        let cases: [(&[Packet], Revision, bool, &[u8]); 6] = [
            (&[text("hello")], Revision::Four, true, b"4hello"),
            (&both, Revision::Four, true, "4€\u{1e}bAQIDBA==".as_bytes()),
            (&[text("hello"), text("€")], Revision::Three, true, "6:4hello2:4€".as_bytes()),
            (&both, Revision::Three, false, "2:4€10:b4AQIDBA==".as_bytes()),
            (&both, Revision::Three, true, &[0, 4, 255, 0x34, 0xe2, 0x82, 0xac, 1, 5, 255, 4, 1, 2, 3, 4]),
            (&[text("𝄞"), Packet::Close], Revision::Three, true, "3:4𝄞1:1".as_bytes()),
        ];
        for (packets, revision, supports_binary, expected) in cases {
            let body = Body::encode(packets, revision, supports_binary);
            assert_eq!(body.bytes, expected, "{packets:?}");
            assert_eq!(read(&body.bytes, revision, body.is_binary).as_deref(), Ok(packets));
        }
    }

    #[test]
    fn base64_may_have_line_breaks_and_the_url_safe_alphabet() {
        for (bytes, revision) in [
            (&b"b+/8B\r\nAg==\n"[..], Revision::Four),
            (b"b-_8BAg", Revision::Four),
            (b"12:b4+/8B\nAg==\n", Revision::Three),
        ] {
            assert_eq!(read(bytes, revision, false), Ok(vec![binary(&[0xfb, 0xff, 1, 2])]), "{bytes:?}");
        }
    }

    #[test]
    fn invalid_payloads_are_rejected() {
        for (bytes, revision, is_binary) in [
            (&b""[..], Revision::Four, false),
            (b"abc", Revision::Four, false),
            (b"4a\x1e", Revision::Four, false),
            (b"4a\x1e\x1e4b", Revision::Four, false),
            (b"b!", Revision::Four, false),
            (b"4\xff", Revision::Four, false),
            (b"abc", Revision::Three, false),
            (b"6:4hell", Revision::Three, false),
            (b"99999999999999999999:4", Revision::Three, false),
            (b"0:", Revision::Three, false),
            ("2:4𝄞".as_bytes(), Revision::Three, false),
            (&[0, 9, 255, 0x34], Revision::Three, true),
            (&[2, 1, 255, 0x34], Revision::Three, true),
            (&[0, 1], Revision::Three, true),
        ] {
            assert_eq!(read(bytes, revision, is_binary), Err(Malformed), "{bytes:?}");
        }
    }

    fn packet() -> impl Strategy<Value = Packet> {
        prop_oneof![
            "[^\u{1e}]{0,20}".prop_map(|text| Packet::Message(Data::Text(text.into()))),
            proptest::collection::vec(any::<u8>(), 0..20)
                .prop_map(|bytes| Packet::Message(Data::Binary(bytes.into()))),
            Just(Packet::Noop),
        ]
    }

    proptest! {
        #[test]
        fn payloads_round_trip(
            packets in proptest::collection::vec(packet(), 1..8), is_three in any::<bool>(), supports_binary in any::<bool>(),
        ) {
            let revision = if is_three { Revision::Three } else { Revision::Four };
            let body = Body::encode(&packets, revision, supports_binary);
            prop_assert_eq!(read(&body.bytes, revision, body.is_binary), Ok(packets));
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200), is_binary in any::<bool>()) {
            for revision in [Revision::Three, Revision::Four] {
                let _ = read(&bytes, revision, is_binary);
            }
        }
    }
}
