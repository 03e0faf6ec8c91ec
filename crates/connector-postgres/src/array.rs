//! Encodes one column of a batch as an array parameter, in PostgreSQL's binary format.
//!
//! Start at [`Array::encode_rows`].

use std::error::Error;
use std::fmt;

use bytes::BytesMut;
use jiff::Timestamp;
use tokio_postgres::types::{IsNull, ToSql, Type, to_sql_checked};
use zwerm_connector::Rejection;
use zwerm_connector::json::{repair, trim};

use crate::columns::{Cell, Field, Row, Source};
use crate::conversion::Conversion;

/// The start of the year 2000, from which PostgreSQL counts, in milliseconds since the Unix epoch.
const POSTGRES_EPOCH_MS: i64 = 946_684_800_000;

/// The form in which the values of a column are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// As text, which the server converts to the type of the column.
    Text,
    /// As text that is first rewritten into a form that the server reads.
    Converted(Conversion),
    /// As text in which a JSON string keeps its quotes.
    Json,
    Bytes,
    Uuid,
    Timestamp,
}

impl Encoding {
    /// The message ID and the time are sent in binary if they can be, which saves formatting and parsing them.
    pub(crate) fn choose(source: &Source, type_oid: u32, conversion: Option<Conversion>) -> Self {
        match (source, Type::from_oid(type_oid)) {
            (Source::Field(Field::Id), Some(Type::UUID)) => Self::Uuid,
            (Source::Field(Field::Time), Some(Type::TIMESTAMPTZ)) => Self::Timestamp,
            (_, Some(Type::BYTEA)) => Self::Bytes,
            (_, Some(Type::JSON | Type::JSONB)) => Self::Json,
            _ => conversion.map_or(Self::Text, Self::Converted),
        }
    }

    /// Returns the type of the array.
    fn array(self) -> Type {
        match self {
            Self::Text | Self::Converted(_) | Self::Json => Type::TEXT_ARRAY,
            Self::Bytes => Type::BYTEA_ARRAY,
            Self::Uuid => Type::UUID_ARRAY,
            Self::Timestamp => Type::TIMESTAMPTZ_ARRAY,
        }
    }

    pub(crate) fn element(self) -> Type {
        match self {
            Self::Text | Self::Converted(_) | Self::Json => Type::TEXT,
            Self::Bytes => Type::BYTEA,
            Self::Uuid => Type::UUID,
            Self::Timestamp => Type::TIMESTAMPTZ,
        }
    }
}

/// An encoded array.
pub(crate) struct Array(Vec<u8>);

/// The client library can log parameters, so this does not show the values.
impl fmt::Debug for Array {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an array of {} bytes", self.0.len())
    }
}

/// Pairs the arrays of a batch with their types.
pub(crate) fn parameters<'a>(
    arrays: &'a [Array],
    encodings: &[Encoding],
) -> Vec<(&'a (dyn ToSql + Sync), Type)> {
    arrays.iter().zip(encodings).map(|(array, encoding)| (array as _, encoding.array())).collect()
}

impl Array {
    /// Returns one array for each column. Fails if a value cannot be expressed as text, or is ambiguous.
    pub(crate) fn encode_rows<'a>(
        encodings: &[Encoding],
        rows: &(impl ExactSizeIterator<Item = &'a Row> + Clone),
    ) -> Result<Vec<Self>, Rejection> {
        let column = |(index, encoding): (usize, &Encoding)| {
            Self::encode(*encoding, Clone::clone(rows).map(|row| &row[index]))
        };
        encodings.iter().enumerate().map(column).collect()
    }

    pub(crate) fn encode<'a>(
        encoding: Encoding,
        cells: impl ExactSizeIterator<Item = &'a Cell> + Clone,
    ) -> Result<Self, Rejection> {
        let mut array =
            Self(Vec::with_capacity(20 + cells.clone().map(|cell| cell.size() + 4).sum::<usize>()));
        // The number of dimensions, whether there may be nulls, the type, the length and the first index.
        for word in [1, 1, encoding.element().oid(), cells.len() as u32, 1] {
            array.0.extend_from_slice(&word.to_be_bytes());
        }
        for cell in cells {
            match (cell, encoding) {
                (Cell::Null, _) => array.0.extend_from_slice(&(-1_i32).to_be_bytes()),
                (Cell::Id(id), Encoding::Uuid) => array.push(&id.0.to_be_bytes()),
                (Cell::Id(id), _) => array.push(id.to_string().as_bytes()),
                (Cell::Time(ms), Encoding::Timestamp) => {
                    let microseconds = (timestamp(*ms).as_millisecond() - POSTGRES_EPOCH_MS) * 1_000;
                    array.push(&microseconds.to_be_bytes());
                }
                (Cell::Time(ms), _) => array.push(format!("{:.3}", timestamp(*ms)).as_bytes()),
                (Cell::Plain(bytes), _) | (Cell::JsonString(bytes), Encoding::Json) => {
                    array.push_value(bytes, encoding)?
                }
                (Cell::NotJson(payload), Encoding::Bytes) => array.push(payload),
                (Cell::NotJson(payload), Encoding::Json) => {
                    array.push(repair(payload).as_deref().unwrap_or(payload))
                }
                (Cell::NotJson(payload), _) => array.push_value(trim(payload), encoding)?,
                (Cell::JsonString(json), _) => {
                    let text: String = serde_json::from_slice(json).map_err(|_| {
                        Rejection::new("not_text", "a string in the payload has an unpaired surrogate")
                    })?;
                    array.push_value(text.as_bytes(), encoding)?;
                }
            }
        }
        Ok(array)
    }

    fn push_value(&mut self, value: &[u8], encoding: Encoding) -> Result<(), Rejection> {
        let converted = match encoding {
            Encoding::Converted(conversion) => conversion.apply(value)?,
            _ => None,
        };
        self.push(converted.as_ref().map_or(value, String::as_bytes));
        Ok(())
    }

    /// The length fits, because an MQTT packet has at most 256 MiB.
    fn push(&mut self, element: &[u8]) {
        self.0.extend_from_slice(&(element.len() as u32).to_be_bytes());
        self.0.extend_from_slice(element);
    }
}

fn timestamp(ms: u64) -> Timestamp {
    i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or(Timestamp::MAX)
}

impl ToSql for Array {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        out.extend_from_slice(&self.0);
        Ok(IsNull::No)
    }

    /// The server compares the type in the array's header with that of the parameter.
    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}
