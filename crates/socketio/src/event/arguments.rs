//! Event arguments (JSON with binary attachments) and their mapping to and from MQTT payloads.
//!
//! JSON is validated but not re-serialized, so its text passes through unchanged and numbers keep their precision.
//! Start at [`Arguments`].

use std::str;

use bytes::Bytes;
use bytestring::ByteString;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::json;
use crate::msgpack::{self, Json, placeholder};
use crate::packet::quoted;

/// The content type for a single JSON argument.
pub const JSON: &str = "application/json";
/// The content type for a single binary argument.
pub const BINARY: &str = "application/octet-stream";
/// The content type for several JSON arguments, encoded as an array.
pub const JSON_ARRAY: &str = "application/vnd.socketio+json";
/// The content type for any other arguments with binary data, encoded as one MessagePack array.
pub const MSGPACK_ARRAY: &str = "application/vnd.socketio+msgpack";

/// The current JavaScript client closes its connection if a packet with binary data is nested deeper than this.
const MAX_CLIENT_DEPTH: usize = 100;

/// The arguments of an event.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Arguments {
    /// The comma-separated JSON of the arguments, with placeholder objects for binary data.
    list: ByteString,
    count: usize,
    attachments: Vec<Bytes>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Placeholder {
    #[serde(rename = "_placeholder")]
    is_one: bool,
    num: usize,
}

/// Returns whether `json` is exactly the placeholder for the first attachment.
fn is_placeholder(json: &str) -> bool {
    serde_json::from_str(json).is_ok_and(|Placeholder { is_one, num }| is_one && num == 0)
}

/// Returns the slice of `text` from the start of `first` to the end of `last`. Both must point into `text`.
fn span(text: &ByteString, first: &str, last: &str) -> Option<ByteString> {
    let offset = |part: &str| (part.as_ptr() as usize).checked_sub(text.as_ptr() as usize);
    let part = text.get(offset(first)?..offset(last)? + last.len())?;
    Some(text.slice_ref(part))
}

impl Arguments {
    /// Parses a JSON array. Returns `None` if it is invalid or its placeholders do not match `attachments`.
    #[must_use]
    pub fn parse(array: &ByteString, attachments: Vec<Bytes>) -> Option<Self> {
        let values: Vec<&RawValue> = serde_json::from_str(array).ok()?;
        Self::from_values(array, &values, attachments)
    }

    /// Parses a JSON array whose first element, a string or a number, is the event name.
    #[must_use]
    pub fn parse_named(array: &ByteString, attachments: Vec<Bytes>) -> Option<(String, Self)> {
        let values: Vec<&RawValue> = serde_json::from_str(array).ok()?;
        let (first, others) = values.split_first()?;
        let name = match json::parse(first.get())? {
            Value::String(name) => name,
            Value::Number(number) => number.to_string(),
            _ => return None,
        };
        Some((name, Self::from_values(array, others, attachments)?))
    }

    fn from_values(array: &ByteString, values: &[&RawValue], attachments: Vec<Bytes>) -> Option<Self> {
        let list = match (values.first(), values.last()) {
            (Some(first), Some(last)) => span(array, first.get(), last.get())?,
            _ => ByteString::new(),
        };
        let arguments = Self { list, count: values.len(), attachments };
        let is_consistent = arguments.attachments.is_empty() || arguments.to_msgpack().is_some();
        is_consistent.then_some(arguments)
    }

    /// Creates a single argument from JSON text.
    #[must_use]
    pub fn one(json: impl Into<ByteString>) -> Self {
        Self { list: json.into(), count: 1, attachments: Vec::new() }
    }

    /// Returns the comma-separated JSON of the arguments.
    #[must_use]
    pub fn list(&self) -> &str {
        &self.list
    }

    /// Returns the binary attachments, in order.
    #[must_use]
    pub fn attachments(&self) -> &[Bytes] {
        &self.attachments
    }

    /// Returns the JSON of each argument.
    #[must_use]
    pub fn each(&self) -> Vec<ByteString> {
        let array: ByteString = format!("[{}]", self.list).into();
        let values: Vec<&RawValue> = serde_json::from_str(&array).unwrap_or_default();
        values.into_iter().map(|value| array.slice_ref(value.get())).collect()
    }

    /// Returns the arguments after the first `count`.
    #[must_use]
    pub fn skip(&self, count: usize) -> Self {
        let list = self.each().get(count..).unwrap_or_default().join(",");
        Self {
            list: list.into(),
            count: self.count.saturating_sub(count),
            attachments: self.attachments.clone(),
        }
    }

    /// Prepends `first` and appends `last`. An empty list in between becomes `null`.
    #[must_use]
    pub fn between(self, first: &str, last: &str) -> Self {
        let list = if self.list.is_empty() { "null" } else { self.list() };
        Self {
            list: format!("{first},{list},{last}").into(),
            count: self.count.max(1) + 2,
            attachments: self.attachments,
        }
    }

    /// Returns the MQTT payload and content type for these arguments.
    #[must_use]
    pub fn to_payload(&self) -> (Bytes, Option<&'static str>) {
        match (self.count, self.attachments.as_slice()) {
            (0, _) => (Bytes::new(), None),
            (1, []) => (self.list.as_bytes().clone(), Some(JSON)),
            (_, []) => (format!("[{}]", self.list).into(), Some(JSON_ARRAY)),
            (1, [only]) if is_placeholder(&self.list) => (only.clone(), Some(BINARY)),
            _ => {
                // The conversion was validated during parsing.
                (self.to_msgpack().unwrap_or_default(), Some(MSGPACK_ARRAY))
            }
        }
    }

    /// Returns all arguments as one MessagePack array, or `None` if a placeholder has no attachment.
    fn to_msgpack(&self) -> Option<Bytes> {
        msgpack::from_json(&format!("[{}]", self.list), &self.attachments)
    }

    /// Converts an MQTT payload to arguments. Unless the content type determines the format, valid JSON is passed as
    /// JSON, other UTF-8 as a string, and anything else as binary data.
    #[must_use]
    pub fn from_payload(payload: &Bytes, content_type: Option<&str>) -> Self {
        let kind = content_type.and_then(|kind| kind.split(';').next()).unwrap_or_default().trim();
        let text = || ByteString::try_from(payload.clone()).ok();
        let known = match kind.to_ascii_lowercase().as_str() {
            JSON_ARRAY => text().and_then(|text| Self::parse(&text, Vec::new())),
            MSGPACK_ARRAY => Self::from_msgpack(payload),
            BINARY => Some(Self::binary(payload.clone())),
            kind if kind.starts_with("text/") => text().map(|text| Self::one(quoted(&text))),
            _ => None,
        };
        known.unwrap_or_else(|| Self::detect(payload))
    }

    fn detect(payload: &Bytes) -> Self {
        if payload.is_empty() {
            return Self::default();
        }
        match ByteString::try_from(payload.clone()) {
            Ok(text) if serde_json::from_str::<IgnoredAny>(&text).is_ok() => Self::one(text),
            Ok(text) => Self::one(quoted(&text)),
            Err(_) => Self::binary(payload.clone()),
        }
    }

    /// Creates a single binary argument.
    #[must_use]
    pub fn binary(bytes: Bytes) -> Self {
        Self { attachments: vec![bytes], ..Self::one(placeholder(0)) }
    }

    fn from_msgpack(mut payload: &[u8]) -> Option<Self> {
        let Json { text, attachments, depth } = msgpack::to_json(&mut payload)?;
        if !payload.is_empty() || (depth > MAX_CLIENT_DEPTH && !attachments.is_empty()) {
            return None;
        }
        Some(Self { attachments, ..Self::parse(&text.into(), Vec::new())? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::msgpack::PLACEHOLDER;
    use crate::packet::MAX_ATTACHMENTS;
    use proptest::prelude::*;

    fn arguments(array: &str, attachments: &[&'static [u8]]) -> Option<Arguments> {
        Arguments::parse(&array.into(), attachments.iter().map(|bytes| Bytes::from_static(bytes)).collect())
    }

    #[test]
    fn arguments_round_trip_through_mqtt_payloads() {
        let first = placeholder(0);
        let second = placeholder(1);
        for (array, attachments, content_type, payload) in [
            ("[]", &[][..], None, Some("")),
            ("[1.00]", &[], Some(JSON), Some("1.00")),
            ("[12345678901234567890123]", &[], Some(JSON), Some("12345678901234567890123")),
            ("[\"a\"]", &[], Some(JSON), Some("\"a\"")),
            ("[[1,2]]", &[], Some(JSON), Some("[1,2]")),
            ("[1,\"2\",{\"3\":[4]}]", &[], Some(JSON_ARRAY), Some("[1,\"2\",{\"3\":[4]}]")),
            (&format!("[{first}]"), &[&b"\0x"[..]], Some(BINARY), Some("\0x")),
            (&format!("[{first},{second}]"), &[&b"a"[..], b"b"], Some(MSGPACK_ARRAY), None),
            (&format!("[{{\"a\":[{first}],\"b\":-1.5}},null]"), &[&b"a"[..]], Some(MSGPACK_ARRAY), None),
        ] {
            let given = arguments(array, attachments).unwrap();
            let (bytes, kind) = given.to_payload();
            assert_eq!(kind, content_type, "{array}");
            if let Some(payload) = payload {
                assert_eq!(bytes, payload);
            }
            assert_eq!(Arguments::from_payload(&bytes, kind), given, "{array}");
        }
    }

    #[test]
    fn any_mqtt_payload_converts_to_arguments() {
        let several = |kind: &'static str| Some(kind);
        for (payload, kind, list) in [
            (&b"21.5"[..], None, "21.5"),
            (b"rain", None, "\"rain\""),
            (b"{\"a\":1} ", None, "{\"a\":1} "),
            (b"21.5", several("text/plain; charset=utf-8"), "\"21.5\""),
            (b"{broken", several(JSON), "\"{broken\""),
            (b"[1,2]", several(JSON_ARRAY), "1,2"),
            (b"{}", several(JSON_ARRAY), "{}"),
            (b"[1,2]", None, "[1,2]"),
            (b"", None, ""),
            (b"", several(JSON), ""),
            (b"\xff", None, "{\"_placeholder\":true,\"num\":0}"),
            (b"\xff", several("text/plain"), "{\"_placeholder\":true,\"num\":0}"),
            (b"\xff", several(MSGPACK_ARRAY), "{\"_placeholder\":true,\"num\":0}"),
        ] {
            let given = Arguments::from_payload(&Bytes::from_static(payload), kind);
            assert_eq!(given.list(), list, "{payload:?} {kind:?}");
            assert_eq!(given.attachments().len(), usize::from(list.contains(PLACEHOLDER)));
        }
    }

    #[test]
    fn payloads_that_would_break_client_libraries_are_passed_as_binary() {
        let field = |name: &str, value| rmpv::Value::Map(vec![(name.into(), value)]);
        let tree = |values| {
            let mut bytes = Vec::new();
            rmpv::encode::write_value(&mut bytes, &rmpv::Value::Array(values)).unwrap();
            Arguments::from_payload(&bytes.into(), Some(MSGPACK_ARRAY))
        };
        for values in [
            vec![field(PLACEHOLDER, true.into()), rmpv::Value::Binary(vec![1])],
            vec![rmpv::Value::Binary(vec![1]); MAX_ATTACHMENTS + 1],
            vec![(0..MAX_CLIENT_DEPTH).fold(rmpv::Value::Binary(vec![1]), |inner, _| field("a", inner))],
        ] {
            assert_eq!(tree(values).list(), placeholder(0), "the whole payload is passed as binary");
        }
        assert_eq!(arguments(&format!("[{}]", placeholder(1)), &[b"a"]), None);
    }

    #[test]
    fn the_event_name_is_split_from_the_arguments() {
        let named = |array: &'static str| Arguments::parse_named(&array.into(), Vec::new());
        let (name, others) = named("[\"a\", 1 ,2]").unwrap();
        assert_eq!(
            (name.as_str(), others.list(), others.each()),
            ("a", "1 ,2", vec!["1".into(), "2".into()])
        );
        assert_eq!((others.skip(1).list(), others.skip(2)), ("2", Arguments::default()));
        assert!(named("[]").is_none() && named("[true]").is_none());
    }

    proptest! {
        #[test]
        fn arbitrary_payloads_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            for kind in [None, Some(JSON), Some(JSON_ARRAY), Some(MSGPACK_ARRAY), Some(BINARY), Some("text/plain")] {
                let given = Arguments::from_payload(&Bytes::copy_from_slice(&bytes), kind);
                let array = format!("[{}]", given.list()).into();
                prop_assert!(Arguments::parse(&array, given.attachments().to_vec()).is_some());
            }
        }
    }
}
