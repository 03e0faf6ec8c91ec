//! The conditions in `where`, which select the messages that a connector delivers.

use std::cmp::Ordering;

use serde::Deserialize;
use serde_json::{Number, Value};

use crate::json::Pointer;
use crate::message::{Message, NotJson};

/// One entry of `where`: a subject and a test.
#[derive(Debug, Clone, Deserialize)]
#[serde(try_from = "Entry")]
pub struct Condition {
    subject: Subject,
    test: Test,
}

#[derive(Debug, Clone)]
enum Subject {
    Field(Field),
    Pointer(Pointer),
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Field {
    Topic,
    Client,
    User,
}

#[derive(Debug, Clone)]
enum Test {
    Equals(Value),
    NotEquals(Value),
    Compares(Ordering, Number),
    StartsWith(String),
    Exists(bool),
}

impl Test {
    fn applies_to_text(&self) -> bool {
        match self {
            Self::Equals(value) | Self::NotEquals(value) => value.is_string(),
            Self::Compares(..) => false,
            Self::StartsWith(_) | Self::Exists(_) => true,
        }
    }
}

/// A condition as it is written.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    pointer: Option<Pointer>,
    field: Option<Field>,
    equals: Option<Value>,
    not_equals: Option<Value>,
    greater_than: Option<Number>,
    less_than: Option<Number>,
    starts_with: Option<String>,
    exists: Option<bool>,
}

impl TryFrom<Entry> for Condition {
    type Error = &'static str;

    fn try_from(entry: Entry) -> Result<Self, Self::Error> {
        let subject = match (entry.pointer, entry.field) {
            (Some(pointer), None) => Subject::Pointer(pointer),
            (None, Some(field)) => Subject::Field(field),
            _ => return Err("a condition needs either pointer or field"),
        };
        let tests = [
            entry.equals.map(Test::Equals),
            entry.not_equals.map(Test::NotEquals),
            entry.greater_than.map(|limit| Test::Compares(Ordering::Greater, limit)),
            entry.less_than.map(|limit| Test::Compares(Ordering::Less, limit)),
            entry.starts_with.map(Test::StartsWith),
            entry.exists.map(Test::Exists),
        ];
        let mut tests = tests.into_iter().flatten();
        match (tests.next(), tests.next()) {
            (Some(test), None) if matches!(subject, Subject::Field(_)) && !test.applies_to_text() => Err(
                "a field is text, so compare it with text in quotes, using equals, not_equals or starts_with",
            ),
            (Some(test), None) => Ok(Self { subject, test }),
            _ => Err(
                "a condition needs exactly one of equals, not_equals, greater_than, less_than, starts_with \
                      and exists; write one condition for each test",
            ),
        }
    }
}

impl Condition {
    /// Returns whether a message meets the condition. A missing subject fails every test except `exists = false`.
    ///
    /// # Errors
    /// Fails if the subject is in the payload, and the payload is not JSON. The condition then counts as false.
    pub fn matches(&self, message: &Message) -> Result<bool, NotJson> {
        let text = |text: &str| Value::from(text);
        let value = match &self.subject {
            // The value need not have an exact form.
            Subject::Pointer(pointer) if matches!(self.test, Test::Exists(_)) => {
                pointer.find(message.json().ok_or(NotJson)?).map(|_| Value::Null)
            }
            Subject::Pointer(pointer) => message.value_at(pointer)?,
            Subject::Field(Field::Topic) => Some(text(&message.topic)),
            Subject::Field(Field::Client) => Some(text(&message.client)),
            Subject::Field(Field::User) => message.user.as_deref().map(text),
        };
        Ok(match (&self.test, value.as_ref()) {
            (Test::Exists(expected), value) => value.is_some() == *expected,
            (_, None) => false,
            (Test::Equals(expected), Some(value)) => is_equal(value, expected),
            (Test::NotEquals(expected), Some(value)) => !is_equal(value, expected),
            (Test::Compares(order, limit), Some(value)) => match value.as_str() {
                Some("Infinity") => order.is_gt(),
                Some("-Infinity") => order.is_lt(),
                _ => value.as_number().and_then(|number| compare(number, limit)) == Some(*order),
            },
            (Test::StartsWith(prefix), Some(value)) => {
                value.as_str().is_some_and(|text| text.starts_with(prefix))
            }
        })
    }
}

/// Unlike `==`, it treats 1 and 1.0 as equal.
fn is_equal(left: &Value, right: &Value) -> bool {
    match (left, right) {
        (Value::Number(left), Value::Number(right)) => compare(left, right) == Some(Ordering::Equal),
        (Value::Array(left), Value::Array(right)) => {
            left.len() == right.len() && left.iter().zip(right).all(|(left, right)| is_equal(left, right))
        }
        (Value::Object(left), Value::Object(right)) => {
            let is_in_right =
                |(key, left)| right.get::<String>(key).is_some_and(|right| is_equal(left, right));
            left.len() == right.len() && left.iter().all(is_in_right)
        }
        _ => left == right,
    }
}

fn compare(left: &Number, right: &Number) -> Option<Ordering> {
    match (left.as_i128(), right.as_i128()) {
        (Some(left), Some(right)) => Some(left.cmp(&right)),
        _ => left.as_f64()?.partial_cmp(&right.as_f64()?),
    }
}
