//! Converts between MessagePack, which contains binary data, and JSON, which has placeholders for it.
//!
//! Both directions keep the order of keys. They use no recursion, so a client cannot overflow the stack with deep nesting; `rmpv`
//! handles only the scalar values. Start at [`from_json`] and [`to_json`].

use bytes::Bytes;
use jiff::Timestamp;
use rmpv::ValueRef;

use crate::json::{self, quoted};

/// The maximum number of binary parts of an event.
pub const MAX_ATTACHMENTS: usize = 10;

/// The key that marks an object as a placeholder.
pub(crate) const PLACEHOLDER: &str = "_placeholder";

/// Returns the object that stands for the attachment with this index.
pub(crate) fn placeholder(index: usize) -> String {
    format!("{{\"{PLACEHOLDER}\":true,\"num\":{index}}}")
}

/// The start of an array or a map.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Header {
    pub(crate) is_map: bool,
    /// The number of values in it. Each key of a map counts as one.
    pub(crate) values: u64,
}

impl Header {
    /// Removes a header from the front. Returns `None`, and removes nothing, if there is none.
    pub(crate) fn read(bytes: &mut &[u8]) -> Option<Self> {
        let (marker, rest) = bytes.split_first()?;
        let (length, rest) = match marker {
            0x80..=0x9f => (u64::from(marker & 0x0f), rest),
            0xdc | 0xde => rest.split_first_chunk().map(|(n, rest)| (u16::from_be_bytes(*n).into(), rest))?,
            0xdd | 0xdf => rest.split_first_chunk().map(|(n, rest)| (u32::from_be_bytes(*n).into(), rest))?,
            _ => return None,
        };
        let is_map = matches!(marker, 0x80..=0x8f | 0xde | 0xdf);
        *bytes = rest;
        Some(Self { is_map, values: if is_map { 2 * length } else { length } })
    }

    fn write(self, into: &mut Vec<u8>) -> Option<()> {
        let (length, [tiny, short, long]) = if self.is_map {
            (self.values / 2, [0x80, 0xde, 0xdf])
        } else {
            (self.values, [0x90, 0xdc, 0xdd])
        };
        match u32::try_from(length).ok()?.to_be_bytes() {
            [0, 0, 0, length @ ..16] => into.push(tiny | length),
            [0, 0, high, low] => into.extend([short, high, low]),
            [a, b, c, d] => into.extend([long, a, b, c, d]),
        }
        Some(())
    }
}

/// An array or object whose end has not been read yet.
struct Open {
    /// Its index among the headers.
    header: usize,
    /// Whether it has the member `"_placeholder":true`.
    is_placeholder: bool,
    /// The value of its member `num`.
    attachment: Option<usize>,
}

/// MessagePack under construction. The headers are kept apart, because their lengths are known only at the end.
#[derive(Default)]
struct Encoder {
    scalars: Vec<u8>,
    /// Each header, with the offset in `scalars` where it belongs.
    headers: Vec<(usize, Header)>,
    open: Vec<Open>,
    placeholders: usize,
}

impl Encoder {
    /// Counts a value in the enclosing array or object. Returns true if it is the value of an object's member.
    fn count(&mut self) -> bool {
        let Some((_, header)) = self.open.last().and_then(|open| self.headers.get_mut(open.header)) else {
            return false;
        };
        header.values += 1;
        header.is_map && header.values.is_multiple_of(2)
    }

    fn begin(&mut self, is_map: bool) {
        self.count();
        self.open.push(Open { header: self.headers.len(), is_placeholder: false, attachment: None });
        self.headers.push((self.scalars.len(), Header { is_map, values: 0 }));
    }

    fn end(&mut self, attachments: &[Bytes]) -> Option<()> {
        let open = self.open.pop()?;
        if !open.is_placeholder || attachments.is_empty() {
            return Some(());
        }
        // Without a limit, a small packet could repeat a large attachment thousands of times.
        self.placeholders += 1;
        let bytes = attachments.get(open.attachment?).filter(|_| self.placeholders <= MAX_ATTACHMENTS)?;
        self.scalars.truncate(self.headers.get(open.header)?.0);
        self.headers.truncate(open.header);
        self.write(&ValueRef::Binary(bytes))
    }

    /// `previous` is the token before this one, which is the key if this is the value of a member.
    fn scalar(&mut self, token: &str, previous: &str) -> Option<()> {
        if self.count()
            && let Some(open) = self.open.last_mut()
        {
            match previous.trim_matches('"') {
                PLACEHOLDER => open.is_placeholder = token == "true",
                "num" => open.attachment = token.parse().ok(),
                _ => {}
            }
        }
        match token {
            "null" => self.write(&ValueRef::Nil),
            "true" | "false" => self.write(&ValueRef::Boolean(token == "true")),
            _ if token.starts_with('"') => self.write(&json::parse::<String>(token)?.as_str().into()),
            _ => {
                let integer =
                    token.parse::<i64>().map(Into::into).or_else(|_| token.parse::<u64>().map(Into::into));
                self.write(&integer.or_else(|_| token.parse().map(ValueRef::F64)).ok()?)
            }
        }
    }

    fn write(&mut self, value: &ValueRef<'_>) -> Option<()> {
        rmpv::encode::write_value_ref(&mut self.scalars, value).ok()
    }

    fn finish(self) -> Option<Bytes> {
        let mut bytes = Vec::with_capacity(self.scalars.len() + self.headers.len());
        let mut copied = 0;
        for (offset, header) in self.headers {
            bytes.extend_from_slice(self.scalars.get(copied..offset)?);
            header.write(&mut bytes)?;
            copied = offset;
        }
        bytes.extend_from_slice(self.scalars.get(copied..)?);
        Some(bytes.into())
    }
}

/// Removes the next bracket or scalar from the front of valid JSON.
fn next_token<'a>(json: &mut &'a str) -> Option<&'a str> {
    let is_separator = |character| matches!(character, ',' | ':' | ' ' | '\t' | '\n' | '\r');
    let text = json.trim_start_matches(is_separator);
    let length = match text.bytes().next()? {
        b'[' | b']' | b'{' | b'}' => 1,
        b'"' => {
            let mut is_escaped = false;
            2 + text.bytes().skip(1).position(|byte| {
                let is_end = byte == b'"' && !is_escaped;
                is_escaped = byte == b'\\' && !is_escaped;
                is_end
            })?
        }
        _ => text.find(|next| is_separator(next) || matches!(next, ']' | '}')).unwrap_or(text.len()),
    };
    let (token, rest) = text.split_at_checked(length)?;
    *json = rest;
    Some(token)
}

/// Converts valid JSON, and replaces its placeholders with their attachments. A lone surrogate becomes U+FFFD, because strings
/// are UTF-8 in MessagePack. Returns `None` if a placeholder has no attachment, or if there are too many placeholders.
pub(crate) fn from_json(mut json: &str, attachments: &[Bytes]) -> Option<Bytes> {
    let mut encoder = Encoder::default();
    let mut previous = "";
    while let Some(token) = next_token(&mut json) {
        match token {
            "[" | "{" => encoder.begin(token == "{"),
            "]" | "}" => encoder.end(attachments)?,
            _ => encoder.scalar(token, previous)?,
        }
        previous = token;
    }
    encoder.finish()
}

/// A value that was converted to JSON.
#[derive(Debug, Default)]
pub(crate) struct Json {
    pub(crate) text: String,
    /// The binary values, in the order of their placeholders.
    pub(crate) attachments: Vec<Bytes>,
    /// The number of arrays and objects around its innermost value.
    pub(crate) depth: usize,
}

/// Removes one value from the front and converts it. Returns `None` if it is invalid, or if a client could not read it: a key is
/// not a string, an object looks like a placeholder, or there are too many binary values.
pub(crate) fn to_json(bytes: &mut &[u8]) -> Option<Json> {
    let mut json = Json::default();
    // The enclosing arrays and maps, each with the number of values that it has left.
    let mut open: Vec<Header> = Vec::new();
    loop {
        json.depth = json.depth.max(open.len());
        let is_key = open.last_mut().is_some_and(|parent| {
            parent.values -= 1;
            parent.is_map && !parent.values.is_multiple_of(2)
        });
        match Header::read(bytes) {
            Some(_) if is_key => return None,
            Some(header) => {
                json.text.push(if header.is_map { '{' } else { '[' });
                open.push(header);
                if header.values > 0 {
                    continue;
                }
            }
            None => match rmpv::decode::read_value_ref(bytes).ok()? {
                ValueRef::String(key) if is_key && key.as_str() == Some(PLACEHOLDER) => return None,
                value if is_key && !matches!(value, ValueRef::String(_)) => return None,
                value => json.push(&value)?,
            },
        }
        while let Some(closed) = open.pop_if(|parent| parent.values == 0) {
            json.text.push(if closed.is_map { '}' } else { ']' });
        }
        if open.is_empty() {
            return Some(json);
        }
        json.text.push(if is_key { ':' } else { ',' });
    }
}

impl Json {
    fn push(&mut self, scalar: &ValueRef<'_>) -> Option<()> {
        let text = match *scalar {
            // JavaScript writes `undefined` as an extension.
            ValueRef::Nil | ValueRef::Ext(0, [_]) => "null".to_owned(),
            ValueRef::Boolean(value) => value.to_string(),
            ValueRef::Integer(number) => number.to_string(),
            ValueRef::F32(number) => serde_json::Value::from(f64::from(number)).to_string(),
            ValueRef::F64(number) => serde_json::Value::from(number).to_string(),
            // Encoders in JavaScript write invalid UTF-8 for lone surrogates.
            ValueRef::String(text) => quoted(&String::from_utf8_lossy(text.as_bytes())),
            ValueRef::Ext(kind, bytes) => match timestamp(kind, bytes) {
                Some(time) => quoted(&time),
                None => self.attach(bytes)?,
            },
            ValueRef::Binary(bytes) => self.attach(bytes)?,
            ValueRef::Array(_) | ValueRef::Map(_) => return None,
        };
        self.text.push_str(&text);
        Some(())
    }

    /// Adds an attachment and returns its placeholder.
    fn attach(&mut self, bytes: &[u8]) -> Option<String> {
        let index = Some(self.attachments.len()).filter(|index| *index < MAX_ATTACHMENTS)?;
        self.attachments.push(Bytes::copy_from_slice(bytes));
        Some(placeholder(index))
    }
}

/// Formats a date as `JSON.stringify` does. It is either the stock parser's extension, in milliseconds, or MessagePack's own.
fn timestamp(kind: i8, bytes: &[u8]) -> Option<String> {
    let time = match (kind, bytes.len()) {
        (0, 8) => Timestamp::from_millisecond(i64::from_be_bytes(bytes.try_into().ok()?)),
        (-1, 4) => Timestamp::from_second(u32::from_be_bytes(bytes.try_into().ok()?).into()),
        (-1, 8) => {
            let both = u64::from_be_bytes(bytes.try_into().ok()?);
            Timestamp::new(i64::try_from(both & 0x3_ffff_ffff).ok()?, i32::try_from(both >> 34).ok()?)
        }
        _ => return None,
    };
    Some(time.ok()?.strftime("%Y-%m-%dT%H:%M:%S%.3fZ").to_string())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rmpv::Value;

    use super::*;

    fn round_trip(json: &str, attachments: &[Bytes]) -> Json {
        to_json(&mut &*from_json(json, attachments).unwrap()).unwrap()
    }

    #[test]
    fn keys_keep_their_order_and_lone_surrogates_are_replaced() {
        let json = r#"[ {"z":"a\"\\", "a":{"num":0,"_placeholder":true},"m":[]},"\ud83d",-1.5e3,{}]"#;
        let expected = format!(r#"[{{"z":"a\"\\","a":{},"m":[]}},"�",-1500.0,{{}}]"#, placeholder(0));
        assert_eq!(round_trip(json, &[Bytes::from("x")]).text, expected);
    }

    #[test]
    fn nesting_is_limited_only_by_the_size_of_a_packet() {
        let json = ["[".repeat(100_000), placeholder(0), "]".repeat(100_000)].concat();
        let converted = round_trip(&json, &[Bytes::from("x")]);
        assert!(converted.text == json && converted.depth == 100_000);
    }

    #[test]
    fn an_attachment_cannot_be_repeated_without_limit() {
        let json = format!("[{}]", vec![placeholder(0); MAX_ATTACHMENTS + 1].join(","));
        assert_eq!(from_json(&json, &[Bytes::from("x")]), None);
    }

    #[test]
    fn long_arrays_have_long_headers() {
        for length in [15, 16, 65_535, 65_536] {
            let bytes = from_json(&format!("[{}]", vec!["1"; length].join(",")), &[]).unwrap();
            assert_eq!(rmpv::decode::read_value(&mut &*bytes).unwrap(), Value::Array(vec![1.into(); length]));
        }
    }

    fn value() -> impl Strategy<Value = Value> {
        let scalar = prop_oneof![
            Just(Value::Nil),
            any::<bool>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            any::<u64>().prop_map(Value::from),
            proptest::num::f64::NORMAL.prop_map(Value::from),
            ".{0,8}".prop_map(Value::from),
        ];
        scalar.prop_recursive(4, 64, 20, |inner| {
            let member = (".{0,4}".prop_map(Value::from), inner.clone());
            prop_oneof![
                proptest::collection::vec(inner, 0..20).prop_map(Value::Array),
                proptest::collection::vec(member, 0..20).prop_map(Value::Map),
            ]
        })
    }

    proptest! {
        #[test]
        fn values_from_another_encoder_round_trip_through_json(value in value()) {
            let mut bytes = Vec::new();
            rmpv::encode::write_value(&mut bytes, &value).unwrap();
            let json = to_json(&mut bytes.as_slice()).unwrap();
            prop_assert!(serde_json::from_str::<serde::de::IgnoredAny>(&json.text).is_ok());
            prop_assert_eq!(from_json(&json.text, &[]).unwrap(), bytes);
        }
    }
}
