//! Rewrites the values that devices commonly send, and that the server would reject or misread.
//!
//! Everything else is left to the server. Start at [`Conversion::apply`].

use jiff::Timestamp;
use serde_json::value::RawValue;
use tokio_postgres::types::Type;
use zwerm_connector::Rejection;

/// PostgreSQL's limit on the dimensions of an array.
const MAX_DIMENSIONS: usize = 6;

/// The conversion for a type of column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Conversion {
    Integer,
    /// A date, with or without a time.
    Date {
        /// Whether the operator has told the server the order of day and month.
        has_date_style: bool,
    },
    Array,
    IntegerArray,
    /// An array of dates, without a stated order of day and month.
    DateArray,
}

impl Conversion {
    pub(crate) fn choose(type_oid: u32, is_array: bool, has_date_style: bool) -> Option<Self> {
        match Type::from_oid(type_oid) {
            Some(Type::INT2 | Type::INT4 | Type::INT8) => Some(Self::Integer),
            Some(Type::DATE | Type::TIMESTAMP | Type::TIMESTAMPTZ) => Some(Self::Date { has_date_style }),
            Some(Type::DATE_ARRAY | Type::TIMESTAMP_ARRAY | Type::TIMESTAMPTZ_ARRAY) if !has_date_style => {
                Some(Self::DateArray)
            }
            Some(Type::INT2_ARRAY | Type::INT4_ARRAY | Type::INT8_ARRAY) => Some(Self::IntegerArray),
            _ => is_array.then_some(Self::Array),
        }
    }

    /// Returns the new form of a value, or `None` if it stays as it is. Fails if its meaning would be a guess.
    pub(crate) fn apply(self, value: &[u8]) -> Result<Option<String>, Rejection> {
        let Ok(text) = str::from_utf8(value).map(str::trim) else { return Ok(None) };
        match self {
            Self::Integer => Ok(whole_number(text)),
            Self::Date { has_date_style: false } | Self::DateArray if has_day_and_month_first(text) => {
                Err(Rejection::new(
                    "ambiguous_date",
                    "a date begins with its day or its month; send ISO 8601, or state the order by adding \
                 options=-c%20DateStyle%3DDMY or MDY to url",
                ))
            }
            // The server would read the seconds since a device has started as YYMMDD, or as a year and its day.
            Self::Date { .. } if text.len() < 8 && is_digits(text) => Err(Rejection::new(
                "ambiguous_date",
                "a number is too small for a Unix time; the clock of the device may not be set",
            )),
            Self::Date { .. } => Ok(date(text)),
            Self::Array => Ok(array_literal(text, MAX_DIMENSIONS, |_| None)),
            Self::IntegerArray => Ok(array_literal(text, MAX_DIMENSIONS, whole_number)),
            Self::DateArray => Ok(array_literal(text, MAX_DIMENSIONS, date)),
        }
    }
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Rewrites a number such as `1.77E9`, as Java prints it, with a decimal point and without its positive exponent.
fn without_exponent(text: &str) -> Option<String> {
    let (mantissa, exponent) = text.split_once(['e', 'E'])?;
    let shift = usize::from(exponent.parse::<u8>().ok()?);
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
    (is_digits(whole.strip_prefix('-').unwrap_or(whole)) && is_digits(fraction)).then(|| {
        let padded = format!("{fraction:0<shift$}0");
        format!("{whole}{}.{}", &padded[..shift], &padded[shift..])
    })
}

fn date(text: &str) -> Option<String> {
    let time = unix_time(without_exponent(text).as_deref().unwrap_or(text));
    time.map(|time| time.to_string()).or_else(|| plain_offset(text))
}

/// Removes the name from an offset such as `GMT+0100`, which the server would read as 100 hours west of Greenwich.
fn plain_offset(text: &str) -> Option<String> {
    let (time, offset) = text.split_once("GMT").or_else(|| text.split_once("UTC"))?;
    // JavaScript appends the name of the zone.
    let offset = offset.split_once(" (").map_or(offset, |(offset, _)| offset);
    (offset.starts_with(['+', '-']) && !time.ends_with("Etc/")).then(|| [time, offset].concat())
}

/// Removes an exponent, and a fraction that is zero.
fn whole_number(text: &str) -> Option<String> {
    let expanded = without_exponent(text);
    let (whole, fraction) = expanded.as_deref().unwrap_or(text).split_once('.')?;
    fraction.bytes().all(|digit| digit == b'0').then(|| whole.to_owned())
}

/// The number of digits gives the unit, for the years 2001 to 2286. A device whose clock is not set matches none.
fn unix_time(text: &str) -> Option<Timestamp> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    if !(matches!(whole.len(), 10 | 13 | 16 | 19) && is_digits(whole) && is_digits(fraction)) {
        return None;
    }
    Timestamp::from_nanosecond(format!("{:0<19.19}", [whole, fraction].concat()).parse().ok()?).ok()
}

/// Recognizes dates such as `03.04.2026`. Accepting those with a day above 12 would hide the problem for most of a month.
fn has_day_and_month_first(text: &str) -> bool {
    ['.', '/', '-', ' '].into_iter().any(|separator| {
        text.split(|character: char| !character.is_ascii_digit() && character != separator).any(|run| {
            let mut parts = run.split(separator).filter(|part| !part.is_empty());
            parts.by_ref().take(2).all(|part| part.len() <= 2) && parts.next().is_some()
        })
    })
}

/// Converts a JSON array.
fn array_literal(json: &str, dimensions: usize, convert: fn(&str) -> Option<String>) -> Option<String> {
    let inner = dimensions.checked_sub(1)?;
    let quoted = |text: &str| {
        format!("\"{}\"", convert(text).as_deref().unwrap_or(text).replace('\\', "\\\\").replace('"', "\\\""))
    };
    let element = |element: &RawValue| match element.get() {
        "null" => Some("NULL".to_owned()),
        nested if nested.starts_with('[') => array_literal(nested, inner, convert),
        string if string.starts_with('"') => Some(quoted(&serde_json::from_str::<String>(string).ok()?)),
        other => Some(quoted(other)),
    };
    let elements = serde_json::from_str::<Vec<&RawValue>>(json).ok()?.into_iter().map(element);
    Some(format!("{{{}}}", elements.collect::<Option<Vec<_>>>()?.join(",")))
}

#[cfg(test)]
mod tests {
    use super::Conversion::{Array, Date, DateArray, Integer, IntegerArray};

    #[test]
    fn only_unambiguous_values_are_converted() {
        let date = Date { has_date_style: false };
        for (conversion, value, expected) in [
            (Integer, "-60.00", Ok(Some("-60"))),
            (Integer, "60.5", Ok(None)),
            (date, "1736603810.49", Ok(Some("2025-01-11T13:56:50.49Z"))),
            (date, "1736603810490", Ok(Some("2025-01-11T13:56:50.49Z"))),
            (date, "1736603810490000000.5", Ok(Some("2025-01-11T13:56:50.49Z"))),
            (Integer, "-1e3", Ok(Some("-1000"))),
            (Integer, "1.25E+1", Ok(None)),
            (IntegerArray, "[1, 2.0, null]", Ok(Some(r#"{"1","2",NULL}"#))),
            (date, "1.73660381E9", Ok(Some("2025-01-11T13:56:50Z"))),
            (date, "120315", Err("ambiguous_date")),
            (date, "Tue Dec 29 2026 10:00:00 GMT+0100 (CET)", Ok(Some("Tue Dec 29 2026 10:00:00 +0100"))),
            (date, "2026-12-29 10:00 UTC", Ok(None)),
            (date, "20260403", Ok(None)),
            (date, "2026-04-03 10:00", Ok(None)),
            (date, "3-Apr-2026", Ok(None)),
            (date, "Fri 03.04.2026", Err("ambiguous_date")),
            (date, "2026-04-03T10:00:00.12-05", Ok(None)),
            (date, "Fri Apr 03 10:00:00 2026", Ok(None)),
            (date, "10:00 03 04 2026", Err("ambiguous_date")),
            (DateArray, r#"["03/04/2026"]"#, Err("ambiguous_date")),
            (date, "13/4/26 10:00", Err("ambiguous_date")),
            (Date { has_date_style: true }, "03.04.2026", Ok(None)),
            (Array, r#"[[0.1, null], ["a\"},", "NULL"]]"#, Ok(Some(r#"{{"0.1",NULL},{"a\"},","NULL"}}"#))),
            (Array, "{1,2}", Ok(None)),
        ] {
            let converted = conversion.apply(value.as_bytes());
            assert_eq!(
                converted.as_ref().map(Option::as_deref).map_err(|error| error.reason),
                expected,
                "{value}"
            );
        }
    }
}
