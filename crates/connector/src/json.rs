//! Reads JSON payloads as text, so that numbers keep all their digits and an odd value affects only those who ask for it.
//!
//! Conditions, templates and the PostgreSQL sink all read payloads this way. Start at [`Document::parse`] and [`Pointer::find`].

mod repair;

use std::fmt;

use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

pub use self::repair::{repair, trim};

const MAX_BYTES: usize = 1 << 20;
const MAX_DEPTH: usize = 64;
/// The largest exponent and number of digits. Together they stay within the range of `numeric`, in which `jsonb` stores
/// numbers: 131,072 digits before the decimal point, and 16,383 after it.
const MAX_EXPONENT: u32 = 1_000;
const MAX_DIGITS: usize = 10_000;

/// A payload with valid JSON syntax.
#[derive(Debug, Clone, Copy)]
pub struct Document<'a> {
    /// The payload without the surrounding white space.
    pub text: &'a str,
    /// Whether PostgreSQL's `jsonb` can store it.
    pub fits_jsonb: bool,
}

impl<'a> Document<'a> {
    /// Returns `None` if the payload is not JSON, is too large or is nested too deeply.
    #[must_use]
    pub fn parse(payload: &'a [u8]) -> Option<Self> {
        let payload = Some(payload).filter(|payload| payload.len() <= MAX_BYTES)?;
        let text = serde_json::from_slice::<&RawValue>(payload).ok()?.get();
        let mut rest = text.as_bytes();
        let mut depth = 0;
        let mut fits_jsonb = true;
        while let Some(first) = rest.first() {
            let (length, fits) = match first {
                b'"' => scan_string(rest),
                b'0'..=b'9' => scan_number(rest),
                b'[' | b'{' if depth == MAX_DEPTH => return None,
                b'[' | b'{' => {
                    depth += 1;
                    (1, true)
                }
                b']' | b'}' => {
                    depth -= 1;
                    (1, true)
                }
                _ => (1, true),
            };
            fits_jsonb &= fits;
            rest = rest.get(length..)?;
        }
        Some(Self { text, fits_jsonb })
    }
}

/// Returns the length of the string at the start, and whether it is free of U+0000 and of unpaired surrogates.
fn scan_string(text: &[u8]) -> (usize, bool) {
    let escape = |at: usize| {
        let digits = text.get(at..at + 6)?.strip_prefix(b"\\u")?;
        u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
    };
    let mut at = 1;
    let mut fits = true;
    loop {
        at += match text.get(at) {
            None | Some(b'"') => return (at + 1, fits),
            Some(b'\\') => match escape(at) {
                Some(0xD800..=0xDBFF) if matches!(escape(at + 6), Some(0xDC00..=0xDFFF)) => 12,
                Some(0 | 0xD800..=0xDFFF) => {
                    fits = false;
                    6
                }
                _ => 2,
            },
            Some(_) => 1,
        };
    }
}

/// Returns the length of the number at the start, and whether it is in range.
fn scan_number(text: &[u8]) -> (usize, bool) {
    let is_part = |byte: &&u8| matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-');
    let number = &text[..text.iter().take_while(is_part).count()];
    let is_in_range = |exponent: &[u8]| {
        let exponent = str::from_utf8(exponent).ok().and_then(|digits| digits.parse::<i32>().ok());
        exponent.is_some_and(|exponent| exponent.unsigned_abs() <= MAX_EXPONENT)
    };
    let exponent = number.split(|byte| matches!(byte, b'e' | b'E')).nth(1);
    (number.len(), number.len() <= MAX_DIGITS && exponent.is_none_or(is_in_range))
}

/// A JSON pointer (RFC 6901). The default selects the whole payload.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Pointer {
    text: String,
    steps: Vec<Step>,
}

impl TryFrom<String> for Pointer {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let has_valid_escapes = text.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']));
        if !((text.is_empty() || text.starts_with('/')) && has_valid_escapes) {
            return Err("expected a JSON pointer such as \"/sensor/value\", or \"\" for the whole payload");
        }
        let step = |token: &str| Step {
            name: token.replace("~1", "/").replace("~0", "~"),
            index: token.parse().ok().filter(|index: &usize| index.to_string() == token),
        };
        Ok(Self { steps: text.split('/').skip(1).map(step).collect(), text })
    }
}

impl Pointer {
    /// Returns the text of the value that it points to, which is a part of `json`.
    #[must_use]
    pub fn find<'a>(&self, json: &'a str) -> Option<&'a str> {
        self.steps.iter().try_fold(json, |text, step| {
            let child = serde_json::Deserializer::from_str(text).deserialize_any(step);
            child.ok().flatten().map(RawValue::get)
        })
    }

    /// Returns the pointer as it was written.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }
}

/// Selects a member of an object, or an element of an array. Of members with the same name the last counts, as in `jsonb`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Step {
    name: String,
    index: Option<usize>,
}

impl<'de> Visitor<'de> for &Step {
    type Value = Option<&'de RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        while let Some(is_match) = members.next_key_seed(IsName(&self.name))? {
            let value = members.next_value()?;
            found = if is_match { Some(value) } else { found };
        }
        Ok(found)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        let mut index = 0;
        while let Some(value) = elements.next_element()? {
            found = if self.index == Some(index) { Some(value) } else { found };
            index += 1;
        }
        Ok(found)
    }
}

/// Compares the name of a member without allocating. It reads bytes, because a name may have an unpaired surrogate.
struct IsName<'a>(&'a str);

impl<'de> DeserializeSeed<'de> for IsName<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, name: D) -> Result<bool, D::Error> {
        name.deserialize_bytes(self)
    }
}

impl Visitor<'_> for IsName<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name of a member")
    }

    fn visit_bytes<E: Error>(self, name: &[u8]) -> Result<bool, E> {
        Ok(name == self.0.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_are_classified_as_jsonb_would() {
        let fits = |text: &str| Document::parse(text.as_bytes()).map(|document| document.fits_jsonb);
        let nested = |depth: usize| "[".repeat(depth) + &"]".repeat(depth);
        for text in
            [" 1 ", "-1.5E+1000", r#""\\u0000""#, r#""\ud83d\ude00""#, r#"["\"[1e9999", true]"#, &nested(64)]
        {
            assert_eq!(fits(text), Some(true), "{text}");
        }
        let long = "9".repeat(MAX_DIGITS + 1);
        for text in [
            r#""\u0000""#,
            r#"{"\\\u0000":1}"#,
            r#""\ud83d""#,
            r#""\ude00\ud83d""#,
            r#""\ud83d\u0041""#,
            "[1e-1001]",
            "1e99999999999",
            &long,
        ] {
            assert_eq!(fits(text), Some(false), "{text}");
        }
        for text in ["", "on", "1 2", "\"\0\"", "01", r#""\u00""#, &nested(65)] {
            assert_eq!(fits(text), None, "{text}");
        }
        assert!(Document::parse(b"\"\xff\"").is_none());
    }

    #[test]
    fn a_pointer_finds_the_text_as_it_was_written() {
        let text =
            r#"{"\ud83d":0, "a":1, "a":0.10000000000000000000001, "b/~": [5, {"\u0063": "x"}], "":1e400}"#;
        let find = |pointer: &str| {
            let pointer = Pointer::try_from(pointer.to_owned()).unwrap();
            pointer.find(Document::parse(text.as_bytes()).unwrap().text)
        };
        assert_eq!(find(""), Some(text));
        assert_eq!(find("/"), Some("1e400"));
        assert_eq!(find("/a"), Some("0.10000000000000000000001"));
        assert_eq!(find("/b~1~0/1/c"), Some("\"x\""));
        for missing in ["/z", "/a/b", "/b~1~0/2", "/b~1~0/01", "/b~1~0/+1", "//0"] {
            assert_eq!(find(missing), None, "{missing}");
        }
    }
}
