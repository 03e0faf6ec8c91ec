//! Templates, which build topics, keys, URLs and bodies from parts of a message.
//!
//! A placeholder is a known name in braces. Any other brace is literal text, so a JSON body needs no escaping. Start at
//! [`Template::render`].

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::Value;

use crate::failure::Rejection;
use crate::json::{Document, Pointer};
use crate::message::Message;

/// Everything except the unreserved characters of RFC 3986.
const URL_ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// How much longer than the payload a result may be. A template can repeat the payload many times.
const MAX_ADDED_BYTES: usize = 16 << 20;

/// How the value of a placeholder is escaped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Escape {
    /// Not at all.
    None,
    /// With percent-encoding.
    Url,
    /// As a complete JSON value. Text gets quotes.
    Json,
    /// As the contents of a JSON string, without the quotes.
    JsonText,
}

/// Text with placeholders.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Template {
    parts: Vec<Part>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Part {
    Text(String),
    Placeholder(Source, Escape),
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Source {
    Topic,
    /// A topic level, counted from 1.
    Level(usize),
    Client,
    User,
    Payload,
    Pointer(Pointer),
    Time,
    Id,
}

impl TryFrom<String> for Template {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let mut parts = Vec::new();
        let mut literal = String::new();
        let mut rest = text.as_str();
        while let Some((before, after)) = rest.split_once('{') {
            literal.push_str(before);
            if !after.starts_with(|first: char| first.is_ascii_alphabetic()) {
                literal.push('{');
                rest = after;
                continue;
            }
            // The text is not quoted, because a URL or a body may contain a secret.
            let at = |problem: &str| {
                let position = text.chars().count() - after.chars().count();
                format!("invalid placeholder at character {position}: {problem}")
            };
            let (inside, after) = after.split_once('}').ok_or_else(|| at("it lacks its closing brace"))?;
            parts.extend((!literal.is_empty()).then(|| Part::Text(std::mem::take(&mut literal))));
            parts.push(placeholder(inside).map_err(at)?);
            rest = after;
        }
        literal.push_str(rest);
        parts.extend((!literal.is_empty()).then_some(Part::Text(literal)));
        Ok(Self { parts })
    }
}

fn placeholder(inside: &str) -> Result<Part, &'static str> {
    let (name, escape) = match inside.rsplit_once(':') {
        Some((name, "url")) => (name, Escape::Url),
        Some((name, "json")) => (name, Escape::Json),
        _ => (inside, Escape::None),
    };
    let level = name.strip_prefix("topic[").and_then(|rest| rest.strip_suffix(']')?.parse().ok());
    let source = match (name, level, name.strip_prefix("payload")) {
        ("topic", ..) => Source::Topic,
        ("client", ..) => Source::Client,
        ("user", ..) => Source::User,
        ("payload", ..) => Source::Payload,
        ("time", ..) => Source::Time,
        ("id", ..) => Source::Id,
        (_, Some(0), _) => {
            return Err("topic levels are counted from 1, so the first is {topic[1]}");
        }
        (_, Some(level), _) => Source::Level(level),
        (_, _, Some(pointer)) if pointer.starts_with('/') => Source::Pointer(pointer.to_owned().try_into()?),
        _ => {
            return Err("unknown placeholder; expected topic, topic[N], client, user, payload, \
                        payload/POINTER, time or id, optionally followed by :url or :json");
        }
    };
    Ok(Part::Placeholder(source, escape))
}

impl Template {
    /// Returns the text before the first placeholder.
    #[must_use]
    pub fn prefix(&self) -> &str {
        match self.parts.first() {
            Some(Part::Text(text)) => text,
            _ => "",
        }
    }

    /// Returns whether there is no placeholder, so that [`prefix`](Self::prefix) is the whole text.
    #[must_use]
    pub fn is_constant(&self) -> bool {
        self.parts.iter().all(|part| matches!(part, Part::Text(_)))
    }

    /// Returns the text with each placeholder replaced by `sample`, for validation.
    #[must_use]
    pub fn example(&self, sample: &str) -> String {
        self.parts.iter().map(|part| if let Part::Text(text) = part { text } else { sample }).collect()
    }

    /// Applies an escape to every placeholder that has none.
    #[must_use]
    pub fn escaped_by_default(mut self, default: Escape) -> Self {
        for part in &mut self.parts {
            if let Part::Placeholder(_, escape @ Escape::None) = part {
                *escape = default;
            }
        }
        self
    }

    /// Escapes the placeholders of a JSON document, so that no value can change its structure. Inside a string, a value
    /// becomes part of that string. Elsewhere it becomes a JSON value, and `{payload}` must be JSON itself.
    #[must_use]
    pub fn escaped_as_json(mut self) -> Self {
        let mut in_string = false;
        let mut after_backslash = false;
        for part in &mut self.parts {
            match part {
                Part::Text(text) => {
                    for character in text.chars() {
                        in_string ^= character == '"' && !after_backslash;
                        after_backslash = character == '\\' && !after_backslash;
                    }
                }
                Part::Placeholder(_, Escape::Url) if in_string => {}
                Part::Placeholder(_, escape) if in_string => *escape = Escape::JsonText,
                Part::Placeholder(Source::Payload, Escape::None) => {
                    *part = Part::Placeholder(Source::Pointer(Pointer::default()), Escape::Json);
                }
                Part::Placeholder(_, escape) => *escape = Escape::Json,
            }
        }
        self
    }

    /// Fills in the placeholders. Values are never interpreted as templates themselves.
    ///
    /// # Errors
    /// Fails if the message lacks a value, if its payload is needed as text and is not UTF-8, or if the result is huge.
    pub fn render(&self, message: &Message) -> Result<String, Rejection> {
        let mut output = String::new();
        for part in &self.parts {
            match part {
                Part::Text(text) => output.push_str(text),
                Part::Placeholder(Source::Pointer(pointer), Escape::Json) => {
                    output.push_str(&pointed(pointer, message)?.to_string());
                }
                Part::Placeholder(source, escape) => {
                    let repaired =
                        (*source == Source::Payload).then(|| self.repaired_payload(message)).flatten();
                    let value = repaired.map_or_else(|| source.text(message), |json| Ok(json.into()))?;
                    match escape {
                        Escape::None => output.push_str(&value),
                        Escape::Url => output.extend(utf8_percent_encode(&value, URL_ESCAPED)),
                        Escape::Json => output.push_str(&Value::from(value).to_string()),
                        Escape::JsonText => {
                            let quoted = Value::from(value).to_string();
                            output.push_str(&quoted[1..quoted.len() - 1]);
                        }
                    }
                }
            }
            if output.len() > message.payload().len() + MAX_ADDED_BYTES {
                return Err(Rejection::new("too_large", "the template adds more than 16 MiB to the payload"));
            }
        }
        Ok(output)
    }

    /// A template that reads the payload as JSON shows all of it in that form too.
    fn repaired_payload<'a>(&self, message: &'a Message) -> Option<&'a str> {
        let reads_json =
            self.parts.iter().any(|part| matches!(part, Part::Placeholder(Source::Pointer(_), _)));
        (reads_json && Document::parse(message.payload()).is_none())
            .then(|| message.json().map(|json| &**json))?
    }
}

impl Source {
    fn text<'a>(&self, message: &'a Message) -> Result<Cow<'a, str>, Rejection> {
        Ok(match self {
            Self::Topic => Cow::Borrowed(&*message.topic),
            Self::Level(level) => {
                let found = message.topic.levels().nth(level - 1);
                found.ok_or_else(|| missing(format!("the topic has no level {level}")))?.into()
            }
            Self::Client => Cow::Borrowed(&*message.client),
            Self::User => message.user.as_deref().unwrap_or_default().into(),
            Self::Payload => str::from_utf8(message.payload())
                .map_err(|_| Rejection::new("not_text", "the payload is not UTF-8 text"))?
                .into(),
            Self::Pointer(pointer) => match pointed(pointer, message)? {
                Value::String(text) => Cow::Owned(text),
                other => other.to_string().into(),
            },
            Self::Time => message.time().into(),
            Self::Id => message.id.to_string().into(),
        })
    }
}

fn pointed(pointer: &Pointer, message: &Message) -> Result<Value, Rejection> {
    let value =
        message.value_at(pointer).map_err(|_| Rejection::new("not_json", "the payload is not JSON"))?;
    value.ok_or_else(|| missing(format!("the payload has no value at {}", pointer.as_str())))
}

fn missing(detail: String) -> Rejection {
    Rejection::new("missing_value", detail)
}
