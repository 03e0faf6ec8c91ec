//! The two Socket.IO packet encodings: the default text format with binary attachments, and the MessagePack format of
//! `socket.io-msgpack-parser`.
//!
//! Start at [`PacketEncoding::messages`].

use std::iter::once;

use bytes::Bytes;
use bytestring::ByteString;

use super::{Head, Kind, Namespace, quoted};
use crate::engine::{Data, Revision};
use crate::json::{self, Object};
use crate::msgpack::{self, Header, Json};

/// A client's packet encoding, detected from its first message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PacketEncoding {
    /// A text message followed by its binary attachments.
    #[default]
    Text,
    /// One MessagePack message per packet.
    MessagePack,
}

impl PacketEncoding {
    /// Converts a text-encoded packet and its attachments to Engine.IO messages in this encoding.
    pub fn messages(self, text: ByteString, attachments: &[Bytes]) -> impl Iterator<Item = Data> {
        let (first, others) = match self {
            Self::Text => (Data::Text(text), attachments),
            // The text was encoded by this crate, so it always parses.
            Self::MessagePack => (Data::Binary(to_msgpack(&text, attachments).unwrap_or_default()), &[][..]),
        };
        once(first).chain(others.iter().cloned().map(Data::Binary))
    }
}

fn to_msgpack(text: &ByteString, attachments: &[Bytes]) -> Option<Bytes> {
    let Head { kind, namespace, number, json, .. } = Head::parse(text, Revision::Four)?;
    let kind = match kind {
        Kind::Connect => 0,
        Kind::Disconnect => 1,
        Kind::Event => 2,
        Kind::Ack => 3,
        Kind::ConnectError => 4,
    };
    let mut fields = Object::default().with("type", kind).with("nsp", quoted(namespace.as_str()));
    if !json.is_empty() {
        fields = fields.with("data", json);
    }
    if let Some(number) = number {
        fields = fields.with("id", number);
    }
    msgpack::from_json(&fields.to_string(), attachments)
}

/// Decodes a MessagePack packet into the equivalent text packet and its attachments.
pub(super) fn from_msgpack(mut bytes: &[u8]) -> Option<(Head, Vec<Bytes>)> {
    let fields = Header::read(&mut bytes).filter(|header| header.is_map)?.values / 2;
    let mut kind = None;
    let mut namespace = None;
    let mut number = None;
    let mut data = Json::default();
    for _ in 0..fields {
        let name = msgpack::to_json(&mut bytes)?;
        let value = msgpack::to_json(&mut bytes)?;
        match (json::parse::<String>(&name.text)?.as_str(), value.text.as_str()) {
            ("type", "0") => kind = Some(Kind::Connect),
            ("type", "1") => kind = Some(Kind::Disconnect),
            ("type", "2") => kind = Some(Kind::Event),
            ("type", "3") => kind = Some(Kind::Ack),
            ("nsp", text) => namespace = Namespace::new(&json::parse::<String>(text)?),
            (_, "null") => {}
            ("data", _) => data = value,
            ("id", text) => number = Some(text.parse().ok()?),
            _ => {}
        }
    }
    let Json { text, attachments, .. } = data;
    let head = Head {
        kind: kind?,
        attachments: attachments.len(),
        namespace: namespace?,
        number,
        json: text.into(),
    };
    bytes.is_empty().then_some((head, attachments))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::{Body, Decoder, Event, Packet, ack, connect_error, connected, disconnected, event};
    use super::*;
    use crate::event::Arguments;

    fn decode(bytes: &[u8]) -> Option<Packet> {
        let mut decoder = Decoder::new(Revision::Four, 1_000);
        let packet = decoder.decode(Data::Binary(Bytes::copy_from_slice(bytes)));
        assert_eq!(decoder.encoding(), PacketEncoding::MessagePack);
        packet.ok()?
    }

    /// The inputs are encoded as the official client encodes them.
    #[test]
    fn packets_of_the_official_client_are_decoded() {
        let hello = |data: &[u8]| [b"\x83\xa4type\x02\xa3nsp\xa1/\xa4data\x92\xa5hello", data].concat();
        let event = |data: &[u8]| match decode(&hello(data)).unwrap().body {
            Body::Event(Event { arguments, .. }) => arguments,
            other => panic!("{other:?}"),
        };
        assert_eq!(event(b"\x07").list(), "7");
        assert_eq!(event(b"\xd4\x00\x00").list(), "null", "undefined");
        assert_eq!(event(b"\xc4\x02ab").attachments(), [&b"ab"[..]]);
        let time = [&b"\xd7\x00"[..], &1_700_000_000_123_i64.to_be_bytes()].concat();
        assert_eq!(event(&time).list(), "\"2023-11-14T22:13:20.123Z\"");
        assert_eq!(event(b"\xd6\xff\x00\x00\x00\x01").list(), "\"1970-01-01T00:00:01.000Z\"");
        let connect = |data: &[u8]| decode(&[b"\x83\xa4type\x00\xa3nsp\xa5/chat\xa4data", data].concat());
        assert_eq!(connect(b"\x81\xa1a\x01").unwrap().body, Body::Connect("{\"a\":1}".into()));
        assert_eq!(connect(b"\xd4\x00\x00").unwrap().body, Body::Connect("".into()));
        assert_eq!(connect(b"\x05"), None);
        assert_eq!(decode(b"\x82\xa4type\x04\xa3nsp\xa1/"), None, "only servers send CONNECT_ERROR");
        assert_eq!(decode(b"\x81\xa4type\x01"), None, "no namespace");
    }

    #[test]
    fn packets_are_the_same_in_both_encodings() {
        let chat = Namespace::new("/chat").unwrap();
        let given = Arguments::parse(
            &"[1,{\"a\":{\"_placeholder\":true,\"num\":0}}]".into(),
            vec![Bytes::from_static(b"\0")],
        );
        let given = given.unwrap();
        let request = Event { name: "e".into(), arguments: given.clone(), ack: Some(7) };
        for (text, attachments, body) in [
            (disconnected(&chat), &[][..], Some(Body::Disconnect)),
            (connected(&chat, "{\"sid\":\"x\"}"), &[], Some(Body::Connect("{\"sid\":\"x\"}".into()))),
            (event(&chat, &request, None), given.attachments(), Some(Body::Event(request.clone()))),
            (ack(&chat, 300, &given), given.attachments(), Some(Body::Ack(300, given.clone()))),
            (connect_error(&chat, "{\"message\":\"no\"}"), &[], None),
        ] {
            let sent: Vec<Data> = PacketEncoding::MessagePack.messages(text.clone(), attachments).collect();
            let [Data::Binary(bytes)] = sent.as_slice() else { panic!("{sent:?}") };
            assert!(!bytes.is_empty(), "{text}");
            assert_eq!(decode(bytes), body.map(|body| Packet { namespace: chat.clone(), body }));
            let text_messages = PacketEncoding::Text.messages(text.clone(), attachments);
            assert!(
                text_messages.eq(once(Data::Text(text)).chain(attachments.iter().cloned().map(Data::Binary)))
            );
        }
    }

    #[test]
    fn a_client_keeps_its_encoding() {
        let mut decoder = Decoder::new(Revision::Four, 1_000);
        assert!(decoder.decode(Data::Text("0".into())).is_ok());
        assert!(decoder.decode(Data::Binary(Bytes::from_static(b"\x82\xa4type\x01\xa3nsp\xa1/"))).is_err());
        let mut decoder = Decoder::new(Revision::Four, 1_000);
        assert!(decoder.decode(Data::Binary(Bytes::from_static(b"\x82\xa4type\x00\xa3nsp\xa1/"))).is_ok());
        assert!(decoder.decode(Data::Text("1".into())).is_err());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            let head = decode(&bytes);
            let _ = from_msgpack(&bytes);
            prop_assert!(head.is_none() || !bytes.is_empty());
        }
    }
}
