//! Turns a message into the values of a row.
//!
//! A row does not depend on the types of the columns, so it stays valid if the table is altered before it is stored. Start
//! at [`Layout::row`].

use std::cell::LazyCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Deserialize;
use serde::de::IgnoredAny;
use zwerm_connector::json::Document;
use zwerm_connector::{Message, MessageId, Pointer, Rejection, Template};

/// The name, the source and the SQL definition of each column of the default table.
pub(crate) const DEFAULT_COLUMNS: [(&str, Field, &str); 9] = [
    ("id", Field::Id, "uuid NOT NULL"),
    ("time", Field::Time, "timestamptz NOT NULL"),
    ("topic", Field::Topic, "text NOT NULL"),
    ("client_id", Field::ClientId, "text NOT NULL"),
    ("qos", Field::Qos, "smallint NOT NULL"),
    ("retain", Field::Retain, "boolean NOT NULL"),
    ("payload", Field::Payload, "jsonb"),
    ("payload_raw", Field::PayloadRaw, "bytea"),
    ("properties", Field::Properties, "jsonb"),
];

/// A part of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Field {
    Id,
    Time,
    Topic,
    ClientId,
    User,
    Qos,
    Retain,
    /// The payload, unless `jsonb` cannot store it and another column has it as [`Field::PayloadRaw`].
    Payload,
    /// The payload, unless another column has it as [`Field::Payload`].
    PayloadRaw,
    Properties,
}

/// Where a column gets its value.
#[derive(Debug)]
pub(crate) enum Source {
    Field(Field),
    Template(Template),
    Pointer(Pointer),
}

/// One entry of the setting `columns`.
#[derive(Debug, Deserialize)]
#[serde(try_from = "WrittenMapping")]
pub(crate) struct Mapping {
    pub(crate) source: Source,
    is_required: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenMapping {
    field: Option<Field>,
    template: Option<Template>,
    pointer: Option<Pointer>,
    #[serde(default)]
    required: bool,
}

impl TryFrom<WrittenMapping> for Mapping {
    type Error = &'static str;

    fn try_from(written: WrittenMapping) -> Result<Self, Self::Error> {
        let source = match (written.field, written.template, written.pointer) {
            (Some(field), None, None) => Source::Field(field),
            (None, Some(template), None) => Source::Template(template),
            (None, None, Some(pointer)) => Source::Pointer(pointer),
            _ => return Err("expected exactly one of field, template and pointer"),
        };
        Ok(Self { source, is_required: written.required })
    }
}

/// The value of one column. Text and JSON share the memory of the message where they can.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Cell {
    Null,
    Id(MessageId),
    /// Milliseconds since the Unix epoch.
    Time(u64),
    /// Text or bytes that are stored unchanged.
    Plain(Bytes),
    /// A JSON string with its quotes and escapes, which only a JSON column keeps.
    JsonString(Bytes),
    /// A whole payload that is not JSON. Whether it is repaired depends on the type of the column.
    NotJson(Bytes),
}

impl Cell {
    /// `value` is the JSON text of a part of the payload.
    fn from_json(payload: &Bytes, value: Option<&str>) -> Self {
        match value {
            None | Some("null") => Self::Null,
            Some(text) if text.starts_with('"') => Self::JsonString(payload.slice_ref(text.as_bytes())),
            Some(text) => Self::Plain(payload.slice_ref(text.as_bytes())),
        }
    }

    /// Returns roughly how many bytes the value adds to a statement.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Null | Self::Id(_) | Self::Time(_) => 16,
            Self::Plain(bytes) | Self::JsonString(bytes) | Self::NotJson(bytes) => 4 + bytes.len(),
        }
    }
}

/// The values of a message, in the order of [`Layout::columns`].
pub(crate) type Row = Vec<Cell>;

/// The columns that a connector fills.
#[derive(Debug)]
pub(crate) struct Layout {
    pub(crate) columns: Vec<(String, Mapping)>,
    /// Whether these are the [`DEFAULT_COLUMNS`].
    pub(crate) is_default: bool,
    has_payload_column: bool,
    has_raw_column: bool,
}

impl Layout {
    pub(crate) fn default_table() -> Self {
        let columns = DEFAULT_COLUMNS.map(|(name, field, _)| {
            (name.to_owned(), Mapping { source: Source::Field(field), is_required: false })
        });
        Self { columns: columns.into(), is_default: true, has_payload_column: true, has_raw_column: true }
    }

    pub(crate) fn custom(columns: BTreeMap<String, Mapping>) -> Self {
        let has = |wanted| {
            columns.values().any(|mapping| matches!(mapping.source, Source::Field(field) if field == wanted))
        };
        Self {
            has_payload_column: has(Field::Payload),
            has_raw_column: has(Field::PayloadRaw),
            columns: columns.into_iter().collect(),
            is_default: false,
        }
    }

    pub(crate) fn contains(&self, column: &str) -> bool {
        self.columns.iter().any(|(name, _)| name == column)
    }

    /// Fails if the message has no value for a required column, or if the row would have nothing of an unreadable payload.
    pub(crate) fn row(&self, message: &Message) -> Result<Row, Rejection> {
        let payload = message.payload();
        let document = LazyCell::new(|| Document::parse(payload));
        let fits_jsonb = || document.is_some_and(|document| document.fits_jsonb);
        let mut lacks_json = false;
        let mut row = Vec::with_capacity(self.columns.len());
        for (name, mapping) in &self.columns {
            let cell = match &mapping.source {
                Source::Field(Field::Payload)
                    if payload.is_empty() || (self.has_raw_column && !fits_jsonb()) =>
                {
                    Cell::Null
                }
                Source::Field(Field::Payload) if document.is_none() => Cell::NotJson(payload.clone()),
                Source::Field(Field::PayloadRaw) if self.has_payload_column && fits_jsonb() => Cell::Null,
                Source::Field(field) => field.cell(message),
                Source::Template(template) => match template.render(message) {
                    Ok(text) => Cell::Plain(text.into()),
                    Err(rejection) if rejection.reason == "too_large" => return Err(rejection),
                    Err(rejection) => {
                        lacks_json |= matches!(rejection.reason, "not_json" | "not_text");
                        Cell::Null
                    }
                },
                Source::Pointer(pointer)
                    if pointer.as_str().is_empty() && document.is_none() && !payload.is_empty() =>
                {
                    Cell::NotJson(payload.clone())
                }
                Source::Pointer(pointer) => match message.json() {
                    Some(json) => Cell::from_json(json.as_bytes(), pointer.find(json)),
                    None => {
                        lacks_json = true;
                        Cell::Null
                    }
                },
            };
            if mapping.is_required && cell == Cell::Null {
                let detail = format!("the message has no value for the required column {name:?}");
                return Err(Rejection::new("missing_value", detail));
            }
            row.push(cell);
        }
        if lacks_json && !(payload.is_empty() || self.has_payload_column || self.has_raw_column) {
            return Err(not_json(payload));
        }
        Ok(row)
    }
}

fn not_json(payload: &[u8]) -> Rejection {
    let cause = match str::from_utf8(payload).map(serde_json::from_str::<IgnoredAny>) {
        Err(error) => format!("it is not UTF-8 at byte {}", error.valid_up_to() + 1),
        Ok(Err(error)) => error.to_string(),
        Ok(Ok(_)) => "it is too large, or nested too deeply".to_owned(),
    };
    Rejection::new("not_json", format!("cannot read the payload as JSON: {cause}"))
}

impl Field {
    fn cell(self, message: &Message) -> Cell {
        let constant = |text: &'static str| Cell::Plain(Bytes::from_static(text.as_bytes()));
        match self {
            Self::Id => Cell::Id(message.id),
            Self::Time => Cell::Time(message.received_ms),
            Self::Topic => Cell::Plain(message.topic.as_byte_string().as_bytes().clone()),
            Self::ClientId => Cell::Plain(message.client.as_bytes().clone()),
            Self::User => {
                message.user.as_ref().map_or(Cell::Null, |user| Cell::Plain(user.as_bytes().clone()))
            }
            Self::Qos => constant(["0", "1", "2"][message.qos as usize]),
            Self::Retain => constant(if message.retain { "true" } else { "false" }),
            Self::Payload | Self::PayloadRaw => Cell::Plain(message.payload().clone()),
            Self::Properties => {
                match message.properties.is_some().then(|| message.properties_json().to_string()) {
                    Some(json) if json != "{}" => Cell::Plain(json.into()),
                    _ => Cell::Null,
                }
            }
        }
    }
}
