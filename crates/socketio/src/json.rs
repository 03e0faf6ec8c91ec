//! JSON as JavaScript reads and writes it: objects keep the order of their keys, and strings may contain lone surrogates.
//!
//! `serde_json::Value` sorts keys and rejects lone surrogates and deep nesting, so application data never goes through it. Start
//! at [`parse`].

use std::borrow::Cow;
use std::fmt;

use serde::Deserializer as _;
use serde::de::{DeserializeOwned, MapAccess, Visitor};
use serde_json::value::RawValue;

/// The length of an escape sequence such as `\ud83d`.
const ESCAPE_LENGTH: usize = 6;

/// Returns a text as a JSON string.
#[must_use]
pub fn quoted(text: &str) -> String {
    // Serializing a string cannot fail.
    serde_json::to_string(text).unwrap_or_default()
}

/// Parses JSON, reading each lone surrogate as U+FFFD. Returns `None` if the text is not a valid `T`.
#[must_use]
pub fn parse<T: DeserializeOwned>(json: &str) -> Option<T> {
    serde_json::from_str(json).or_else(|_| serde_json::from_str(&without_lone_surrogates(json))).ok()
}

/// `JSON.stringify` writes a lone surrogate for a string that was cut in the middle of an emoji. UTF-8 cannot represent it.
fn without_lone_surrogates(json: &str) -> Cow<'_, str> {
    let code_unit = |at: usize| {
        let digits = json.get(at..at + ESCAPE_LENGTH)?.strip_prefix("\\u")?;
        u16::from_str_radix(digits, 16).ok()
    };
    let mut repaired = Cow::Borrowed(json);
    let mut at = 0;
    while let Some(byte) = json.as_bytes().get(at) {
        if *byte != b'\\' {
            at += 1;
            continue;
        }
        at += match (code_unit(at), code_unit(at + ESCAPE_LENGTH)) {
            (Some(0xd800..=0xdbff), Some(0xdc00..=0xdfff)) => 2 * ESCAPE_LENGTH,
            (Some(0xd800..=0xdfff), _) => {
                repaired.to_mut().replace_range(at..at + ESCAPE_LENGTH, "\\ufffd");
                ESCAPE_LENGTH
            }
            _ => 2,
        };
    }
    repaired
}

/// A JSON object whose members stay in their order, and whose values stay text.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Object(Vec<(String, String)>);

impl Object {
    /// Returns `None` if the text is not a JSON object.
    #[must_use]
    pub fn parse(json: &str) -> Option<Self> {
        let mut deserializer = serde_json::Deserializer::from_str(json);
        let object = deserializer.deserialize_map(Members).ok()?;
        deserializer.end().ok().map(|()| object)
    }

    /// Creates an object of strings. If a key is repeated, JSON parsers use its last value.
    pub fn from_strings<K: AsRef<str>, V: AsRef<str>>(members: impl IntoIterator<Item = (K, V)>) -> Self {
        let member = |(key, value): (K, V)| (key.as_ref().to_owned(), quoted(value.as_ref()));
        Self(members.into_iter().map(member).collect())
    }

    /// Appends a member whose value is this JSON text.
    #[must_use]
    pub fn with(mut self, key: &str, json: impl fmt::Display) -> Self {
        self.0.push((key.to_owned(), json.to_string()));
        self
    }

    /// Returns the value of a member if it is a string.
    #[must_use]
    pub fn string(&self, key: &str) -> Option<String> {
        parse(&self.0.iter().rfind(|(known, _)| known == key)?.1)
    }

    /// Removes a member if it is a string, and returns its value.
    pub fn take_string(&mut self, key: &str) -> Option<String> {
        let value = self.string(key)?;
        self.0.retain(|(known, _)| known != key);
        Some(value)
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("{")?;
        for (index, (key, value)) in self.0.iter().enumerate() {
            write!(f, "{}{}:{value}", if index == 0 { "" } else { "," }, quoted(key))?;
        }
        f.write_str("}")
    }
}

struct Members;

impl<'de> Visitor<'de> for Members {
    type Value = Object;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Object, A::Error> {
        let mut members = Vec::new();
        while let Some((key, value)) = map.next_entry::<&RawValue, &RawValue>()? {
            members.push((parse(key.get()).unwrap_or_default(), value.get().to_owned()));
        }
        Ok(Object(members))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lone_surrogates_become_replacement_characters() {
        for (json, expected) in [
            (r#""a\ud83d""#, "a\u{fffd}"),
            (r#""\ude00\ud83d\ude00\ud83d\u0041""#, "\u{fffd}😀\u{fffd}A"),
            (r#""\\ud83d é\uD83D""#, "\\ud83d é\u{fffd}"),
        ] {
            assert_eq!(parse::<String>(json).as_deref(), Some(expected), "{json}");
        }
        assert_eq!(parse::<String>("\"\\é"), None);
    }

    #[test]
    fn an_object_keeps_its_order_and_the_text_of_its_values() {
        let mut object =
            Object::parse(r#"{"z":1.50,"pid":"a","\ud83d":"\ud83d","pid":"b","a":{"y":1,"x":2}}"#).unwrap();
        assert_eq!((object.take_string("pid").as_deref(), object.take_string("z")), (Some("b"), None));
        assert_eq!(object.to_string(), "{\"z\":1.50,\"\u{fffd}\":\"\\ud83d\",\"a\":{\"y\":1,\"x\":2}}");
        assert!(Object::parse("[]").is_none() && Object::parse("{}x").is_none());
    }
}
