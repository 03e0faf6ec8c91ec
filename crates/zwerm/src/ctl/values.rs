//! Formats the values that several `zwerm ctl` commands print, and parses those that several of them accept.

use std::collections::BTreeMap;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use jiff::{Span, SpanRelativeTo, Timestamp};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use zwerm_access::RoleLimits;
use zwerm_api_types::Payload;
use zwerm_terminal::one_line;

use crate::status::table::uptime;

/// The most characters that a table shows of one value, so that one long name does not widen every row without limit.
const MAX_CELL: usize = 200;

/// Escapes text from a client for a table, and shortens it if it is very long.
pub(super) fn cell(text: &str) -> String {
    let mut text = one_line(text);
    if let Some((end, _)) = text.char_indices().nth(MAX_CELL) {
        text.truncate(end);
        text.push('…');
    }
    text
}

/// Like [`cell`], with a dash for an absent or empty value.
pub(super) fn or_dash(text: Option<impl AsRef<str>>) -> String {
    text.filter(|text| !text.as_ref().is_empty()).map_or_else(|| "-".to_owned(), |text| cell(text.as_ref()))
}

/// Returns the API's name of a variant as words, such as `taken over`.
pub(super) fn label(variant: &impl Serialize) -> String {
    serde_json::to_value(variant).ok().as_ref().and_then(Value::as_str).unwrap_or("?").replace('_', " ")
}

/// Returns the time of this machine in milliseconds since the Unix epoch.
pub(super) fn now_ms() -> u64 {
    u64::try_from(Timestamp::now().as_millisecond()).unwrap_or_default()
}

/// Formats a time in UTC, to the second.
pub(super) fn time(at_ms: u64) -> String {
    let at = i64::try_from(at_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    at.map_or_else(|| "-".to_owned(), |at| format!("{at:.0}"))
}

/// Formats the interval between two times, such as `5m02s`. It is `0s` if they are in the wrong order.
pub(super) fn between(earlier_ms: u64, later_ms: u64) -> String {
    uptime(later_ms.saturating_sub(earlier_ms) / 1000)
}

/// Formats the time since `at_ms`, or a dash if it is unknown.
pub(super) fn age(at_ms: Option<u64>, now_ms: u64) -> String {
    or_dash(at_ms.map(|at_ms| between(at_ms, now_ms)))
}

/// Formats the time until `at_ms`, or a dash if there is none.
pub(super) fn remaining(at_ms: Option<u64>, now_ms: u64) -> String {
    or_dash(at_ms.map(|at_ms| between(now_ms, at_ms)))
}

/// Formats the limits of a role or client, one string for each.
pub(super) fn role_limits(limits: &BTreeMap<String, u64>) -> Vec<String> {
    limits.iter().map(|(name, value)| RoleLimits::describe(name, *value)).collect()
}

/// Aligns the values of a description below each other, and escapes them.
pub(super) fn fields(fields: &[(&str, String)]) -> String {
    let width = fields.iter().map(|(name, _)| name.len()).max().unwrap_or_default();
    fields.iter().map(|(name, value)| format!("{name:<width$}  {}\n", one_line(value))).collect()
}

/// Returns the bytes of a payload.
pub(super) fn payload_bytes(payload: &Payload) -> anyhow::Result<Vec<u8>> {
    match &payload.base64 {
        Some(base64) => STANDARD.decode(base64).context("the node sent a payload that is not valid Base64"),
        None => Ok(payload.text.clone().unwrap_or_default().into_bytes()),
    }
}

/// Formats a payload on one line: as quoted text, or in hexadecimal if it is not UTF-8.
pub(super) fn payload_line(payload: &Payload) -> String {
    let mut line = match &payload.text {
        Some(text) => format!("\"{}\"", one_line(text)),
        None => format!("0x{}", hex::encode(payload_bytes(payload).unwrap_or_default())),
    };
    if payload.truncated {
        line.push('…');
    }
    line
}

/// Parses a duration into whole seconds, which must be at least one.
///
/// Command lines accept forms such as `1.5h` and `2 hours`, which `zwerm_units::parse_duration` rejects. That
/// parser cannot accept them without a feature level, because all nodes must read the replicated state alike.
pub(super) fn seconds(text: &str) -> Result<u64, String> {
    let invalid = || "expected a duration such as 30s, 5m, 1h or 7d".to_owned();
    let span: Span = text.parse().map_err(|_| invalid())?;
    let duration = span.to_duration(SpanRelativeTo::days_are_24_hours()).map_err(|_| invalid())?;
    u64::try_from(duration.as_secs()).ok().filter(|seconds| *seconds > 0).ok_or_else(invalid)
}

/// Like [`seconds`], with an upper limit.
pub(super) fn seconds_up_to<const MAX: u32>(text: &str) -> Result<u32, String> {
    let seconds = u32::try_from(seconds(text)?).ok().filter(|seconds| *seconds <= MAX);
    seconds.ok_or_else(|| format!("the maximum is {MAX} seconds"))
}

/// Creates a parser for the variants of an API type, by their names in JSON.
pub(super) fn one_of<T>(names: &'static [&'static str]) -> impl TypedValueParser<Value = T>
where
    T: DeserializeOwned + Clone + Send + Sync + 'static,
{
    PossibleValuesParser::new(names).try_map(|name| serde_json::from_value::<T>(Value::String(name)))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// 2023-11-14T22:13:20Z, the present in the tests of the formatting.
    pub(in crate::ctl) const NOW: u64 = 1_700_000_000_000;
    /// Text with an escape sequence, a C1 control and a bidirectional override.
    pub(in crate::ctl) const HOSTILE: &str = "a\u{1b}[2J\u{9b}\u{202e}";

    /// Builds a response of the API from JSON, in which optional fields can be omitted.
    pub(in crate::ctl) fn response<T: DeserializeOwned>(json: Value) -> T {
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn durations_are_parsed_with_units() {
        for (text, wanted) in [
            ("90s", 90),
            ("1h 30m", 5_400),
            ("7d", 604_800),
            ("2w", 1_209_600),
            ("1.5h", 5_400),
            ("2 hours", 7_200),
        ] {
            assert_eq!(seconds(text), Ok(wanted), "{text}");
        }
        for wrong in ["", "1", "0s", "-1h", "10ms", "1 month", "soon"] {
            assert!(seconds(wrong).is_err(), "{wrong}");
        }
        assert_eq!(seconds_up_to::<60>("1m"), Ok(60));
        assert_eq!(seconds_up_to::<60>("61s").unwrap_err(), "the maximum is 60 seconds");
    }

    #[test]
    fn a_long_cell_is_shortened_between_characters() {
        assert_eq!(cell(&"é".repeat(MAX_CELL)), "é".repeat(MAX_CELL));
        assert_eq!(cell(&"é".repeat(70_000)), "é".repeat(MAX_CELL) + "…");
    }

    #[test]
    fn a_payload_is_shown_as_text_or_in_hexadecimal() {
        let text = Payload { text: Some("a\n\u{1b}".to_owned()), base64: None, truncated: false };
        assert_eq!(payload_line(&text), r#""a\n\u{1b}""#);
        let binary = Payload { text: None, base64: Some("/wAb".to_owned()), truncated: true };
        assert_eq!(payload_line(&binary), "0xff001b…");
    }
}
