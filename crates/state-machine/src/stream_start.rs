//! The text forms of positions in a stream, which all interfaces share. Start at [`StreamStart::parse`].

use jiff::Timestamp;
use zwerm_units::parse_duration;

use crate::message_ids::MessageId;

/// Where reading a stream begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamStart {
    /// At the oldest message.
    Earliest,
    /// After the newest message, whatever its time. Its text is the age `-0s`.
    Latest,
    /// At the first message that was stored at or after this time, in milliseconds since the Unix epoch.
    Time(u64),
    /// After this message.
    After(MessageId),
}

/// A text that is not a [`StreamStart`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidStart {
    /// It could be seconds, milliseconds or an offset.
    #[error(
        "a number without a unit is ambiguous; use an age such as -15m, or a time such as 2026-05-01T12:00:00Z"
    )]
    BareNumber,
    /// It has none of the forms.
    #[error("expected earliest, an age such as -15m, a time such as 2026-05-01T12:00:00Z, or a message ID")]
    Malformed,
}

impl StreamStart {
    /// Parses `earliest`, an age such as `-15m`, an RFC 3339 time or a message ID.
    ///
    /// # Errors
    /// See [`InvalidStart`].
    pub fn parse(text: &str, now_ms: u64) -> Result<Self, InvalidStart> {
        if text == "earliest" {
            Ok(Self::Earliest)
        } else if let Some(seconds) = text.strip_prefix('-').and_then(parse_duration) {
            let at_ms = now_ms.saturating_sub(seconds.saturating_mul(1_000));
            Ok(if seconds == 0 { Self::Latest } else { Self::Time(at_ms) })
        } else if let Some(id) = MessageId::parse(text) {
            Ok(Self::After(id))
        } else if let Ok(time) = text.parse::<Timestamp>() {
            // A message with the same whole millisecond is earlier than a time with a finer fraction.
            let at_ms = time.as_millisecond() + i64::from(time.subsec_nanosecond() % 1_000_000 > 0);
            Ok(Self::Time(u64::try_from(at_ms).unwrap_or_default()))
        } else if text.parse::<f64>().is_ok_and(f64::is_finite) {
            Err(InvalidStart::BareNumber)
        } else {
            Err(InvalidStart::Malformed)
        }
    }
}

/// Formats a time in RFC 3339, in UTC and with milliseconds.
#[must_use]
pub fn format_time(at_ms: u64) -> String {
    let time = i64::try_from(at_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    format!("{:.3}", time.unwrap_or(Timestamp::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_700_000_000_000;

    #[test]
    fn all_forms_are_parsed() {
        for (text, start) in [
            ("earliest", StreamStart::Earliest),
            ("-1h30m", StreamStart::Time(NOW_MS - 5_400_000)),
            ("-0s", StreamStart::Latest),
            ("2023-11-14T22:13:20.000001Z", StreamStart::Time(NOW_MS + 1)),
            ("-99999999w", StreamStart::Time(0)),
            ("2023-11-14T23:13:20+01:00", StreamStart::Time(NOW_MS)),
            (&format_time(NOW_MS + 7), StreamStart::Time(NOW_MS + 7)),
            ("0000000A-0000-0000-0000-00000000012c", StreamStart::After(MessageId((10 << 96) | 300))),
        ] {
            assert_eq!(StreamStart::parse(text, NOW_MS), Ok(start), "{text}");
        }
    }

    #[test]
    fn nothing_is_guessed() {
        for text in ["0", "-15", "1700000000", "1700000000000", "1.5"] {
            assert_eq!(StreamStart::parse(text, NOW_MS), Err(InvalidStart::BareNumber), "{text}");
        }
        let signed_id = "+000000a-0000-0000-0000-00000000012c";
        for text in
            ["", "15m", "-", "-5ms", "-1y", "2026-05-01", "2026-05-01T12:00:00", "inf", "#", signed_id]
        {
            assert_eq!(StreamStart::parse(text, NOW_MS), Err(InvalidStart::Malformed), "{text}");
        }
    }
}
