//! The Socket.IO packet codec: namespace connections, events and acknowledgments.
//!
//! A packet is `<type>[<n>-][/namespace,][<number>]<JSON>`, followed by `n` binary messages. Start at [`Decoder`].

mod encoding;

use bytes::Bytes;
use bytestring::ByteString;
use serde_json::value::RawValue;
use thiserror::Error;

pub use self::encoding::PacketEncoding;
pub use crate::json::quoted;
pub use crate::msgpack::MAX_ATTACHMENTS;

use crate::engine::{Data, Revision};
use crate::event::Arguments;

/// The maximum length of a namespace in bytes.
const MAX_NAMESPACE_BYTES: usize = 256;

/// Event names that client libraries reserve for their own use.
pub const RESERVED: [&str; 6] =
    ["connect", "connect_error", "disconnect", "disconnecting", "newListener", "removeListener"];

/// A namespace name, such as `/` or `/chat`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Namespace(ByteString);

impl Namespace {
    /// Validates a name. Returns `None` if it lacks a leading slash, contains a comma, or is too long.
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        let is_valid = text.starts_with('/') && text.len() <= MAX_NAMESPACE_BYTES && !text.contains(',');
        is_valid.then(|| Self(text.into()))
    }

    /// Returns the main namespace, `/`, which is the default.
    #[must_use]
    pub fn main() -> Self {
        Self(ByteString::from_static("/"))
    }

    /// Returns the name, including the leading slash.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the name and separator used in a packet. Both are empty for the main namespace.
    fn prefix(&self) -> (&str, &str) {
        if self.as_str() == "/" { ("", "") } else { (self.as_str(), ",") }
    }
}

/// A Socket.IO packet from a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Packet {
    /// The namespace.
    pub namespace: Namespace,
    /// The content.
    pub body: Body,
}

/// The content of a [`Packet`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// A request to connect to the namespace. Holds the auth payload: a JSON object, nothing, or a query string for
    /// Socket.IO 2 clients.
    Connect(ByteString),
    /// The client leaves the namespace.
    Disconnect,
    /// An event.
    Event(Event),
    /// The acknowledgment of the event with this ack ID.
    Ack(u64, Arguments),
}

/// An event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The event name.
    pub name: String,
    /// The event arguments.
    pub arguments: Arguments,
    /// The ack ID, if the sender requests an acknowledgment.
    pub ack: Option<u64>,
}

/// The input is not a valid Socket.IO packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("malformed Socket.IO packet")]
pub struct Malformed;

/// Assembles a client's Engine.IO messages into Socket.IO packets.
#[derive(Debug)]
pub struct Decoder {
    revision: Revision,
    /// The maximum total size in bytes of a packet and its attachments.
    max_bytes: usize,
    /// The client's encoding, or `None` before its first message.
    encoding: Option<PacketEncoding>,
    partial: Option<Box<Partial>>,
}

/// A packet whose binary attachments have not all arrived.
#[derive(Debug)]
struct Partial {
    head: Head,
    attachments: Vec<Bytes>,
    bytes: usize,
}

#[derive(Debug)]
struct Head {
    kind: Kind,
    attachments: usize,
    namespace: Namespace,
    number: Option<u64>,
    json: ByteString,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Connect,
    Disconnect,
    Event,
    Ack,
    /// CONNECT_ERROR, which only servers send.
    ConnectError,
}

impl Decoder {
    /// Creates a decoder for an Engine.IO revision. `max_bytes` limits the total size in bytes of a packet and its
    /// attachments.
    #[must_use]
    pub fn new(revision: Revision, max_bytes: usize) -> Self {
        Self { revision, max_bytes, encoding: None, partial: None }
    }

    /// Lowers the maximum size of the packets that follow.
    pub fn limit_size(&mut self, max_bytes: usize) {
        self.max_bytes = self.max_bytes.min(max_bytes);
    }

    /// Sets the client's encoding instead of detecting it.
    #[must_use]
    pub fn with_encoding(self, dialect: PacketEncoding) -> Self {
        Self { encoding: Some(dialect), ..self }
    }

    /// Returns whether no packet is partially received.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.partial.is_none()
    }

    /// Returns the client's encoding, which applies in both directions.
    #[must_use]
    pub fn encoding(&self) -> PacketEncoding {
        self.encoding.unwrap_or_default()
    }

    /// Processes one message. Returns `None` if the packet needs more attachments.
    ///
    /// # Errors
    /// Fails if the message is not valid Socket.IO or the packet is too large.
    pub fn decode(&mut self, message: Data) -> Result<Option<Packet>, Malformed> {
        if message.len() > self.max_bytes {
            return Err(Malformed);
        }
        let is_packed = matches!(message, Data::Binary(_)) && self.revision == Revision::Four;
        let first = if is_packed { PacketEncoding::MessagePack } else { PacketEncoding::Text };
        if *self.encoding.get_or_insert(first) == PacketEncoding::MessagePack {
            let Data::Binary(bytes) = message else { return Err(Malformed) };
            let (head, attachments) = encoding::from_msgpack(&bytes).ok_or(Malformed)?;
            return head.packet(self.revision, attachments).map(Some);
        }
        match (message, self.partial.take()) {
            (Data::Text(text), None) => {
                let head = Head::parse(&text, self.revision).ok_or(Malformed)?;
                if head.attachments == 0 {
                    return head.packet(self.revision, Vec::new()).map(Some);
                }
                self.partial = Some(Box::new(Partial { head, attachments: Vec::new(), bytes: text.len() }));
                Ok(None)
            }
            (Data::Binary(bytes), Some(mut partial)) => {
                partial.bytes += bytes.len();
                if partial.bytes > self.max_bytes {
                    return Err(Malformed);
                }
                // Copy the attachment, because a slice would keep the whole read buffer alive.
                partial.attachments.push(Bytes::copy_from_slice(&bytes));
                if partial.attachments.len() == partial.head.attachments {
                    return partial.head.packet(self.revision, partial.attachments).map(Some);
                }
                self.partial = Some(partial);
                Ok(None)
            }
            _ => Err(Malformed),
        }
    }
}

/// Splits off the leading digits.
fn number(text: &str) -> (Option<&str>, &str) {
    let end = text.find(|character: char| !character.is_ascii_digit()).unwrap_or(text.len());
    let (digits, rest) = text.split_at_checked(end).unwrap_or((text, ""));
    (Some(digits).filter(|digits| !digits.is_empty()), rest)
}

impl Head {
    fn parse(text: &ByteString, revision: Revision) -> Option<Self> {
        let mut characters = text.chars();
        let (kind, has_attachments) = match characters.next()? {
            '0' => (Kind::Connect, false),
            '1' => (Kind::Disconnect, false),
            '2' => (Kind::Event, false),
            '3' => (Kind::Ack, false),
            '4' => (Kind::ConnectError, false),
            '5' => (Kind::Event, true),
            '6' => (Kind::Ack, true),
            _ => return None,
        };
        let mut rest = characters.as_str();
        let mut attachments = 0;
        if has_attachments {
            let (digits, after) = number(rest);
            attachments = digits?.parse().ok().filter(|count| (1..=MAX_ATTACHMENTS).contains(count))?;
            rest = after.strip_prefix('-')?;
        }
        let mut namespace = Namespace::main();
        if rest.starts_with('/') {
            let (name, after) = rest.split_once(',').unwrap_or((rest, ""));
            rest = after;
            // Socket.IO 2 clients append their auth payload to the namespace as a query string.
            match name.split_once('?').filter(|_| revision == Revision::Three) {
                Some((name, query)) => {
                    namespace = Namespace::new(name)?;
                    rest = if kind == Kind::Connect { query } else { rest };
                }
                None => namespace = Namespace::new(name)?,
            }
        }
        if kind == Kind::Connect && revision == Revision::Three {
            let json = text.slice_ref(rest);
            return Some(Self { kind, attachments, namespace, number: None, json });
        }
        let (digits, json) = number(rest);
        let number = digits.map(str::parse).transpose().ok()?;
        Some(Self { kind, attachments, namespace, number, json: text.slice_ref(json) })
    }

    fn packet(self, revision: Revision, attachments: Vec<Bytes>) -> Result<Packet, Malformed> {
        let Self { kind, namespace, number, json, .. } = self;
        let body = match (kind, number) {
            (Kind::Connect, None) if json.is_empty() || revision == Revision::Three => Body::Connect(json),
            (Kind::Connect, None) => {
                let value: &RawValue = serde_json::from_str(&json).map_err(|_| Malformed)?;
                value.get().starts_with('{').then_some(()).ok_or(Malformed)?;
                Body::Connect(json)
            }
            (Kind::Disconnect, None) if json.is_empty() => Body::Disconnect,
            (Kind::Event, ack) => {
                let (name, arguments) = Arguments::parse_named(&json, attachments).ok_or(Malformed)?;
                if RESERVED.contains(&name.as_str()) {
                    return Err(Malformed);
                }
                Body::Event(Event { name, arguments, ack })
            }
            (Kind::Ack, Some(number)) => {
                Body::Ack(number, Arguments::parse(&json, attachments).ok_or(Malformed)?)
            }
            _ => return Err(Malformed),
        };
        Ok(Packet { namespace, body })
    }
}

/// Encodes the CONNECT packet that accepts a client into a namespace. `object` is its JSON payload.
#[must_use]
pub fn connected(namespace: &Namespace, object: &str) -> ByteString {
    plain("0", namespace, object)
}

/// Encodes the DISCONNECT packet that removes a client from a namespace. The client does not reconnect automatically.
#[must_use]
pub fn disconnected(namespace: &Namespace) -> ByteString {
    plain("1", namespace, "")
}

/// Encodes a CONNECT_ERROR packet. `error` is a JSON object with a `message`, or a string for Socket.IO 2 clients.
#[must_use]
pub fn connect_error(namespace: &Namespace, error: &str) -> ByteString {
    plain("4", namespace, error)
}

fn plain(kind: &str, namespace: &Namespace, json: &str) -> ByteString {
    let (name, comma) = namespace.prefix();
    [kind, name, comma, json].concat().into()
}

/// Encodes the text part of an event; attachments are sent separately. `last` is appended as a final string argument.
#[must_use]
pub fn event(namespace: &Namespace, event: &Event, last: Option<&str>) -> ByteString {
    let Event { name, arguments, ack } = event;
    let mut text = head("2", "5", namespace, *ack, arguments, 64);
    push_quoted(name, &mut text);
    if !arguments.list().is_empty() {
        text.push(',');
        text.push_str(arguments.list());
    }
    if let Some(last) = last {
        text.push(',');
        push_quoted(last, &mut text);
    }
    text.push(']');
    text.into()
}

/// Encodes the acknowledgment of a client's event.
#[must_use]
pub fn ack(namespace: &Namespace, number: u64, arguments: &Arguments) -> ByteString {
    let mut text = head("3", "6", namespace, Some(number), arguments, 1);
    text.push_str(arguments.list());
    text.push(']');
    text.into()
}

/// Returns the number of decimal digits in `number`.
pub(crate) fn digits(number: u64) -> usize {
    number.checked_ilog10().map_or(1, |zeros| zeros as usize + 1)
}

/// Encodes the packet up to the opening bracket, reserving capacity for the arguments and `more` extra bytes.
fn head(
    kind: &str,
    with_attachments: &str,
    namespace: &Namespace,
    number: Option<u64>,
    arguments: &Arguments,
    more: usize,
) -> String {
    use std::fmt::Write as _;
    let (name, comma) = namespace.prefix();
    let head_len = kind.len() + name.len() + comma.len() + number.map_or(0, digits) + 1;
    let mut text = String::with_capacity(head_len + arguments.list().len() + more);
    // Writing to a `String` cannot fail.
    let _written = match arguments.attachments().len() {
        0 => text.write_str(kind),
        count => write!(text, "{with_attachments}{count}-"),
    };
    text.extend([name, comma]);
    if let Some(number) = number {
        let _written = write!(text, "{number}");
    }
    text.push('[');
    text
}

/// Appends `text` as a JSON string, with a fast path for names that need no escaping.
fn push_quoted(text: &str, packet: &mut String) {
    if text.bytes().any(|byte| matches!(byte, ..b' ' | b'"' | b'\\')) {
        packet.push_str(&quoted(text));
    } else {
        packet.extend(["\"", text, "\""]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn decode(text: &str) -> Result<Option<Packet>, Malformed> {
        Decoder::new(Revision::Four, 1_000).decode(Data::Text(text.into()))
    }

    fn read(text: &str) -> Packet {
        decode(text).unwrap().unwrap()
    }

    #[test]
    fn names_are_quoted_as_json() {
        for letter in '\0'..='\u{2030}' {
            let name = format!("a{letter}");
            let mut packet = String::new();
            push_quoted(&name, &mut packet);
            assert_eq!(packet, quoted(&name));
        }
    }

    fn read_event(text: &str) -> Event {
        let Packet { body: Body::Event(event), .. } = read(text) else { panic!("{text}") };
        event
    }

    #[test]
    fn client_packets_are_decoded() {
        for (text, namespace, body) in [
            ("0", "/", Body::Connect("".into())),
            ("0{\"token\":\"123\"}", "/", Body::Connect("{\"token\":\"123\"}".into())),
            ("0/chat", "/chat", Body::Connect("".into())),
            ("0/chat,", "/chat", Body::Connect("".into())),
            ("0/chat,{\"a\":1}", "/chat", Body::Connect("{\"a\":1}".into())),
            ("1", "/", Body::Disconnect),
            ("1/chat,", "/chat", Body::Disconnect),
        ] {
            let namespace = Namespace::new(namespace).unwrap();
            assert_eq!(read(text), Packet { namespace, body }, "{text}");
        }
        for (text, name, list, ack) in [
            ("2[\"hello\"]", "hello", "", None),
            ("2[\"hello\",1, \"2\",{\"3\":[4]}]", "hello", "1, \"2\",{\"3\":[4]}", None),
            ("2/chat,12[\"a b/c\",1]", "a b/c", "1", Some(12)),
            ("2[ 7 , 1 ]", "7", "1", None),
            ("2[\"\\u00e9\"]", "é", "", None),
        ] {
            let event = read_event(text);
            assert_eq!((event.name.as_str(), event.arguments.list(), event.ack), (name, list, ack));
        }
        let Body::Ack(13, arguments) = read("313[1,2]").body else { panic!() };
        assert_eq!(arguments.list(), "1,2");
    }

    #[test]
    fn version_2_clients_send_auth_as_a_namespace_query() {
        for (text, namespace, parsed) in
            [("0/chat?a=1&b=2,", "/chat", "a=1&b=2"), ("0/chat", "/chat", ""), ("0", "/", "")]
        {
            let packet = Decoder::new(Revision::Three, 1_000).decode(Data::Text(text.into()));
            let body = Body::Connect(parsed.into());
            assert_eq!(
                packet,
                Ok(Some(Packet { namespace: Namespace::new(namespace).unwrap(), body })),
                "{text}"
            );
        }
    }

    #[test]
    fn invalid_packets_are_malformed() {
        for text in [
            "",
            "a",
            "4",
            "7",
            "abc",
            "2",
            "2{}",
            "2[]",
            "2[{}]",
            "2[null]",
            "2[\"a\"",
            "2abc[\"a\"]",
            "2[\"connect\"]",
            "2[\"disconnecting\",1]",
            "3[1]",
            "31{}",
            "1{}",
            "12",
            "0[]",
            "0{",
            "0\"a\"",
            "5[\"a\"]",
            "50-[\"a\"]",
            "511-[\"a\"]",
            "5-[\"a\"]",
            "2[\"a\"]x",
            "299999999999999999999[\"a\"]",
            "0,",
        ] {
            assert_eq!(decode(text), Err(Malformed), "{text}");
        }
        assert_eq!(decode(&format!("0/{}", "a".repeat(300))), Err(Malformed));
    }

    #[test]
    fn binary_parts_belong_to_the_event_before_them() {
        let mut decoder = Decoder::new(Revision::Four, 1_000);
        let text = "52-/chat,7[\"a\",{\"_placeholder\":true,\"num\":0},[{\"_placeholder\":true,\"num\":1}]]";
        let binary = |bytes: &'static [u8]| Data::Binary(bytes.into());
        assert_eq!(decoder.decode(Data::Text(text.into())), Ok(None));
        assert_eq!(decoder.decode(binary(b"x")), Ok(None));
        let Ok(Some(Packet { namespace, body: Body::Event(read) })) = decoder.decode(binary(b"yz")) else {
            panic!()
        };
        assert_eq!(read.arguments.attachments(), [Bytes::from("x"), Bytes::from("yz")]);
        assert_eq!(event(&namespace, &read, None), text);

        let begin = |decoder: &mut Decoder| decoder.decode(Data::Text(text.into()));
        assert_eq!(
            (begin(&mut decoder), begin(&mut decoder)),
            (Ok(None), Err(Malformed)),
            "text arrived between attachments"
        );
        assert_eq!(decoder.decode(binary(b"x")), Err(Malformed), "no attachment was announced");
        begin(&mut decoder).unwrap();
        assert_eq!(
            decoder.decode(Data::Binary(vec![0; 1_000].into())),
            Err(Malformed),
            "the packet exceeds the size limit"
        );
    }

    #[test]
    fn server_packets_are_encoded_as_client_libraries_expect() {
        let main = Namespace::main();
        let chat = Namespace::new("/chat").unwrap();
        assert_eq!(connected(&main, "{\"sid\":\"a\"}"), "0{\"sid\":\"a\"}");
        assert_eq!(connected(&chat, "{\"sid\":\"a\"}"), "0/chat,{\"sid\":\"a\"}");
        assert_eq!((disconnected(&main), disconnected(&chat)), ("1".into(), "1/chat,".into()));
        assert_eq!(connect_error(&chat, "{\"message\":\"no\"}"), "4/chat,{\"message\":\"no\"}");
        let parsed = read_event("2[\"a\",1,\"2\"]");
        assert_eq!(event(&chat, &parsed, None), "2/chat,[\"a\",1,\"2\"]");
        assert_eq!(
            event(&main, &Event { ack: Some(3), ..parsed.clone() }, Some("9\"")),
            "23[\"a\",1,\"2\",\"9\\\"\"]"
        );
        assert_eq!(event(&main, &read_event("2[\"a\"]"), Some("9")), "2[\"a\",\"9\"]");
        assert_eq!(ack(&main, 5, &parsed.arguments), "35[1,\"2\"]");
        assert_eq!(ack(&main, 5, &Arguments::default()), "35[]");
    }

    proptest! {
        #[test]
        fn arbitrary_text_does_not_panic(text in ".{0,40}") {
            let _ = decode(&text);
        }

        #[test]
        fn mutated_valid_text_does_not_panic(position in 0..40_usize, by in any::<char>()) {
            let good = "52-/chat,7[\"a\",{\"_placeholder\":true,\"num\":0}]";
            let changed: String = good.chars().enumerate().map(|(n, old)| if n == position { by } else { old }).collect();
            let mut decoder = Decoder::new(Revision::Four, 1_000);
            if decoder.decode(Data::Text(changed.into())) == Ok(None) {
                for _ in 0..MAX_ATTACHMENTS {
                    let _ = decoder.decode(Data::Binary(Bytes::from_static(b"x")));
                }
            }
        }
    }
}
