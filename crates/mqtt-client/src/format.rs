//! Output format strings, compatible with the `-F` flag of mosquitto_sub.
//!
//! `%` introduces a field of the message, `@` a strftime field of the current time, and `\` an escape sequence. Start
//! at [`Format::parse`].

use std::fmt::Display;
use std::io::Write as _;
use std::iter::Peekable;
use std::str::Chars;

use jiff::ZonedDateTime;
use jiff::fmt::strtime;
use serde::de::IgnoredAny;
use zwerm_wire::{MessageProperties, Publish, TopicName};

use super::pretty::indent;

/// A parsed format string.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Format(Vec<Piece>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Piece {
    Text(Vec<u8>),
    /// A message field, identified by its letter.
    Field(char, Width),
    /// `%j` or `%J` with `--pretty`.
    PrettyJson(char),
    /// A strftime format.
    Time(String),
    Nanoseconds,
}

/// The modifiers between `%` and the letter: the flags `-` and `0`, the minimum width, and the maximum length after a
/// period.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Width {
    left: bool,
    zeros: bool,
    min: usize,
    max: Option<usize>,
}

/// Letters that may follow `%`.
const FIELDS: &str = "%ACDEFIJPRSUXjlmpqrtx";
/// The fields that a minimum width pads, and the subset that the `0` flag pads with zeros.
const PADDED: (&str, &str) = ("ACEFIRSXlmptx", "AEFSXlmx");
/// The fields that a maximum length truncates.
const TRUNCATABLE: &str = "CIRt";

/// The maximum width.
const MAX_WIDTH: usize = 10_000;

const ISO_8601: &str = "%Y-%m-%dT%H:%M:%S%z";
const ISO_8601_MICROS: &str = "%Y-%m-%dT%H:%M:%S.%6f%z";

/// The error for `%J` with a payload that is not JSON. It holds the topic.
#[derive(Debug, thiserror::Error)]
#[error("the payload of a message on topic {0:?} is not valid JSON")]
pub(super) struct NotJson(String);

impl Format {
    /// Parses the argument of `-F`.
    ///
    /// # Errors
    /// Returns a description of the invalid sequence.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let mut pieces = Vec::new();
        let mut literal = Vec::new();
        let mut chars = text.chars().peekable();
        while let Some(c) = chars.next() {
            let piece = match c {
                '\\' => {
                    literal.push(escaped(chars.next())?);
                    continue;
                }
                '@' => match chars.next().ok_or("incomplete @ sequence at the end")? {
                    '@' => {
                        literal.push(b'@');
                        continue;
                    }
                    'N' => Piece::Nanoseconds,
                    letter => Piece::Time(time(letter)?),
                },
                '%' => {
                    let width = width(&mut chars)?;
                    let letter = chars.next().ok_or("incomplete % sequence at the end")?;
                    if !FIELDS.contains(letter) {
                        return Err(format!("unknown field %{letter}"));
                    }
                    Piece::Field(letter, width)
                }
                c => {
                    literal.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
                    continue;
                }
            };
            if !literal.is_empty() {
                pieces.push(Piece::Text(std::mem::take(&mut literal)));
            }
            pieces.push(piece);
        }
        if !literal.is_empty() {
            pieces.push(Piece::Text(literal));
        }
        Ok(Self(pieces))
    }

    /// Makes the JSON fields indent their output.
    pub(super) fn pretty(mut self) -> Self {
        for piece in &mut self.0 {
            if let Piece::Field(letter @ ('j' | 'J'), _) = *piece {
                *piece = Piece::PrettyJson(letter);
            }
        }
        self
    }

    /// Formats a message, without a trailing newline.
    ///
    /// # Errors
    /// Fails if the format contains `%J` and the payload is not JSON.
    pub(super) fn line(
        &self,
        topic: &TopicName,
        publish: &Publish,
        now: &ZonedDateTime,
    ) -> Result<Vec<u8>, NotJson> {
        let mut line = Vec::new();
        for piece in &self.0 {
            match piece {
                Piece::Text(text) => line.extend_from_slice(text),
                Piece::Field(letter, width) => {
                    line.extend(width.apply(*letter, field(*letter, topic, publish, now)?))
                }
                Piece::PrettyJson(letter) => line.extend(indent(&field(*letter, topic, publish, now)?)),
                Piece::Time(format) => put(&mut line, now.strftime(format)),
                Piece::Nanoseconds => put(&mut line, format_args!("{:09}", now.subsec_nanosecond())),
            }
        }
        Ok(line)
    }
}

fn put(line: &mut Vec<u8>, value: impl Display) {
    // Writing to a `Vec` cannot fail.
    let _ = write!(line, "{value}");
}

fn escaped(letter: Option<char>) -> Result<u8, String> {
    Ok(match letter.ok_or("incomplete escape sequence at the end")? {
        '\\' => b'\\',
        '0' => 0,
        'a' => 7,
        'e' => 0x1b,
        'n' => b'\n',
        'r' => b'\r',
        't' => b'\t',
        'v' => 0x0b,
        letter => return Err(format!("unknown escape sequence \\{letter}")),
    })
}

fn time(letter: char) -> Result<String, String> {
    // These depend on the locale, and Mosquitto's clients use that of C.
    let format = match letter {
        'c' => "%a %b %e %H:%M:%S %Y".to_owned(),
        'r' => "%I:%M:%S %p".to_owned(),
        'x' => "%m/%d/%y".to_owned(),
        _ => format!("%{letter}"),
    };
    strtime::format(&format, &ZonedDateTime::now()).map_err(|_| format!("unknown time field @{letter}"))?;
    Ok(format)
}

fn width(chars: &mut Peekable<Chars<'_>>) -> Result<Width, String> {
    let mut width = Width::default();
    while let Some(flag) = chars.next_if(|c| matches!(c, '-' | '0')) {
        if flag == '-' { width.left = true } else { width.zeros = true }
    }
    width.min = number(chars)?;
    if chars.next_if_eq(&'.').is_some() {
        width.max = Some(number(chars)?);
    }
    Ok(width)
}

/// Parses a decimal number, or returns 0 if there are no digits.
fn number(chars: &mut Peekable<Chars<'_>>) -> Result<usize, String> {
    let mut digits = String::from("0");
    while let Some(digit) = chars.next_if(char::is_ascii_digit) {
        digits.push(digit);
    }
    digits
        .parse()
        .ok()
        .filter(|number| *number <= MAX_WIDTH)
        .ok_or(format!("the maximum width is {MAX_WIDTH}"))
}

impl Width {
    fn apply(self, letter: char, value: Vec<u8>) -> Vec<u8> {
        let value = match (self.max, String::from_utf8(value)) {
            (Some(max), Ok(text)) if TRUNCATABLE.contains(letter) => {
                text.chars().take(max).collect::<String>().into_bytes()
            }
            (_, Ok(text)) => text.into_bytes(),
            (_, Err(error)) => error.into_bytes(),
        };
        let (padded, with_zeros) = PADDED;
        let missing = self.min.saturating_sub(String::from_utf8_lossy(&value).chars().count());
        if missing == 0 || !padded.contains(letter) {
            return value;
        }
        let zeros = self.zeros && !self.left && with_zeros.contains(letter);
        let padding = vec![if zeros { b'0' } else { b' ' }; missing];
        if self.left { [value, padding].concat() } else { [padding, value].concat() }
    }
}

/// Returns the value of one field, which is empty if the message does not have it.
fn field(
    letter: char,
    topic: &TopicName,
    publish: &Publish,
    now: &ZonedDateTime,
) -> Result<Vec<u8>, NotJson> {
    let none = MessageProperties::default();
    let properties = publish.properties.as_deref().unwrap_or(&none);
    let or_empty = |value: Option<String>| value.unwrap_or_default().into_bytes();
    Ok(match letter {
        '%' => b"%".to_vec(),
        'A' => or_empty(publish.topic_alias.map(|alias| alias.to_string())),
        'C' => or_empty(properties.content_type.as_ref().map(ToString::to_string)),
        'D' => properties.correlation_data.as_deref().unwrap_or_default().to_vec(),
        'E' => or_empty(properties.message_expiry.map(|seconds| seconds.to_string())),
        'F' => or_empty(properties.payload_format.map(|is_text| u8::from(is_text).to_string())),
        'I' => now.strftime(ISO_8601).to_string().into_bytes(),
        'J' => {
            json(topic, publish, now, as_json(&publish.payload).ok_or_else(|| NotJson(topic.to_string()))?)
        }
        'P' => {
            let pairs = properties.user.iter().map(|(key, value)| format!("{key}:{value}"));
            pairs.collect::<Vec<_>>().join(" ").into_bytes()
        }
        'R' => or_empty(properties.response_topic.as_ref().map(|topic| topic.to_string())),
        'S' => {
            let ids: Vec<String> = publish.subscription_ids.iter().map(ToString::to_string).collect();
            ids.join(" ").into_bytes()
        }
        'U' => {
            let since = now.timestamp();
            format!("{}.{:09}", since.as_second(), since.subsec_nanosecond()).into_bytes()
        }
        'X' => hex::encode_upper(&publish.payload).into_bytes(),
        'j' if publish.payload.is_empty() => json(topic, publish, now, "null".into()),
        'j' => json(topic, publish, now, quoted(&String::from_utf8_lossy(&publish.payload))),
        'l' => publish.payload.len().to_string().into_bytes(),
        'm' => publish.packet_id.map_or(0, u16::from).to_string().into_bytes(),
        'p' => publish.payload.to_vec(),
        'q' => (publish.qos as u8).to_string().into_bytes(),
        'r' => u8::from(publish.retain).to_string().into_bytes(),
        't' => topic.as_bytes().to_vec(),
        _ => hex::encode(&publish.payload).into_bytes(),
    })
}

/// Encodes text as a JSON string.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Returns a JSON payload without whitespace between its tokens, or `None` if the payload is not JSON.
fn as_json(payload: &[u8]) -> Option<String> {
    serde_json::from_slice::<IgnoredAny>(payload).ok()?;
    let mut in_string = false;
    let mut escapes = false;
    let keep = |c: &char| {
        let keep = in_string || !c.is_ascii_whitespace();
        in_string ^= *c == '"' && !escapes;
        escapes = *c == '\\' && !escapes;
        keep
    };
    Some(std::str::from_utf8(payload).ok()?.chars().filter(keep).collect())
}

/// Formats the message as a JSON object with the same keys, in the same order, as mosquitto_sub.
fn json(topic: &TopicName, publish: &Publish, now: &ZonedDateTime, payload: String) -> Vec<u8> {
    let mut members = vec![
        ("tst", quoted(&now.strftime(ISO_8601_MICROS).to_string())),
        ("topic", quoted(topic)),
        ("qos", (publish.qos as u8).to_string()),
        ("retain", u8::from(publish.retain).to_string()),
        ("payloadlen", publish.payload.len().to_string()),
    ];
    members.extend(publish.packet_id.map(|id| ("mid", id.to_string())));
    let properties = properties(publish);
    if !properties.is_empty() {
        members.push(("properties", object(properties)));
    }
    members.push(("payload", payload));
    object(members).into_bytes()
}

fn properties(publish: &Publish) -> Vec<(&'static str, String)> {
    let mut members = Vec::new();
    members.extend(publish.topic_alias.map(|alias| ("topic-alias", alias.to_string())));
    members.extend(publish.subscription_ids.iter().map(|id| ("subscription-identifier", id.to_string())));
    let Some(properties) = &publish.properties else { return members };
    let MessageProperties {
        payload_format,
        message_expiry,
        content_type,
        response_topic,
        correlation_data,
        user,
    } = &**properties;
    members.extend(payload_format.map(|is_text| ("payload-format-indicator", u8::from(is_text).to_string())));
    members.extend(message_expiry.map(|seconds| ("message-expiry-interval", seconds.to_string())));
    members.extend(content_type.iter().map(|text| ("content-type", quoted(text))));
    members.extend(response_topic.iter().map(|topic| ("response-topic", quoted(topic))));
    members.extend(
        correlation_data.iter().map(|data| ("correlation-data", quoted(&String::from_utf8_lossy(data)))),
    );
    if !user.is_empty() {
        members.push(("user-properties", object(user.iter().map(|(key, value)| (&**key, quoted(value))))));
    }
    members
}

fn object<'a>(members: impl IntoIterator<Item = (&'a str, String)>) -> String {
    let members: Vec<String> =
        members.into_iter().map(|(name, value)| format!("{}:{value}", quoted(name))).collect();
    format!("{{{}}}", members.join(","))
}

#[cfg(test)]
mod tests {
    use zwerm_wire::{PacketId, QoS};

    use super::*;

    fn message(payload: &'static str) -> (TopicName, Publish) {
        let topic = TopicName::new("a/b").unwrap();
        let properties = MessageProperties {
            payload_format: Some(true),
            message_expiry: Some(77),
            content_type: Some("text/plain".into()),
            response_topic: Some(TopicName::new("r/t").unwrap()),
            correlation_data: Some("cd".into()),
            user: vec![("k1".into(), "v1".into()), ("k2".into(), "v2".into())],
        };
        let publish = Publish {
            dup: false,
            qos: QoS::AtLeastOnce,
            retain: false,
            packet_id: PacketId::new(1),
            topic: Some(topic.clone()),
            topic_alias: None,
            subscription_ids: vec![],
            properties: Some(Box::new(properties)),
            payload: payload.into(),
        };
        (topic, publish)
    }

    /// Formats a message at a fixed time, in a time zone east of UTC.
    fn printed(format: &str, payload: &'static str) -> String {
        let (topic, publish) = message(payload);
        let now: ZonedDateTime = "2026-12-20T17:15:07.052583860+01:00[+01:00]".parse().unwrap();
        let format = Format::parse(format).unwrap();
        format
            .line(&topic, &publish, &now)
            .map_or_else(|error| error.to_string(), |line| String::from_utf8(line).unwrap())
    }

    /// The expected output is that of mosquitto_sub 2.0.11.
    #[test]
    fn messages_are_printed_as_mosquitto_prints_them() {
        let table = [
            ("%A|%C|%D|%E|%F|%P|%R|%S", "|text/plain|cd|77|1|k1:v1 k2:v2|r/t|"),
            ("%l|%m|%q|%r|%t|%p|%x|%X", "7|1|1|0|a/b|hé\"llo|68c3a9226c6c6f|68C3A9226C6C6F"),
            ("%10t|%-10t|%.2t|%10.2t|%010t", "       a/b|a/b       |a/|        a/|       a/b"),
            (
                "%010l|%-010l|%05l|%5m|%5q|%10C|%.4C|%.2I",
                "0000000007|7         |00007|    1|1|text/plain|text|20",
            ),
            ("%I|%U", "2026-12-20T17:15:07+0100|1797783307.052583860"),
            ("@c|@r|@x|@X", "Sun Dec 20 17:15:07 2026|05:15:07 PM|12/20/26|17:15:07"),
            ("@Y-@m-@dT@H:@M:@S.@N@z|@@|%%", "2026-12-20T17:15:07.052583860+0100|@|%"),
            ("\\n\\t\\r\\0\\a\\e\\v\\\\", "\n\t\r\0\u{7}\u{1b}\u{b}\\"),
            (
                "%j",
                "{\"tst\":\"2026-12-20T17:15:07.052583+0100\",\"topic\":\"a/b\",\"qos\":1,\"retain\":0,\"payloadlen\":7,\
                 \"mid\":1,\"properties\":{\"payload-format-indicator\":1,\"message-expiry-interval\":77,\
                 \"content-type\":\"text/plain\",\"response-topic\":\"r/t\",\"correlation-data\":\"cd\",\
                 \"user-properties\":{\"k1\":\"v1\",\"k2\":\"v2\"}},\"payload\":\"hé\\\"llo\"}",
            ),
            ("%J", "the payload of a message on topic \"a/b\" is not valid JSON"),
        ];
        for (format, wanted) in table {
            assert_eq!(printed(format, "hé\"llo"), wanted, "{format}");
        }
    }

    #[test]
    fn a_payload_that_is_json_keeps_its_order_and_its_strings() {
        let line = printed("%J", "{\n  \"b c\": 1.0,  \"a\": [\"x \\\" y\", 2]\n}");
        assert!(line.ends_with(r#""payload":{"b c":1.0,"a":["x \" y",2]}}"#), "{line}");
        assert!(printed("%j", "").ends_with(r#""payload":null}"#));
    }

    #[test]
    fn invalid_formats_are_explained() {
        let table = [
            ("x%", "incomplete % sequence at the end"),
            ("%.3", "incomplete % sequence at the end"),
            ("%z", "unknown field %z"),
            ("@", "incomplete @ sequence at the end"),
            ("\\q", "unknown escape sequence \\q"),
            ("a\\", "incomplete escape sequence at the end"),
            ("%99999999999999999999t", "the maximum width is 10000"),
        ];
        for (format, problem) in table {
            assert_eq!(Format::parse(format).unwrap_err(), problem, "{format}");
        }
    }
}
