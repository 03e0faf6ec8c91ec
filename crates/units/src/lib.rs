//! Sizes and durations with units, as the configuration, policies and stream definitions write them.
//!
//! The replicated state stores such text, so a node must accept every form that an earlier release accepted, with the
//! same value. Start at [`Quantity::parse`].

/// What a number measures, and the units in which it can be written.
#[derive(Debug)]
pub struct Quantity {
    /// The valid forms, worded to follow "expected" in an error message.
    pub expected: &'static str,
    /// A value is written with the first unit that divides it.
    units: &'static [(&'static str, u64)],
}

/// A number without a unit.
pub const COUNT: Quantity = Quantity { expected: "a whole number", units: &[] };
/// A number of bytes.
pub const SIZE: Quantity = Quantity {
    expected: "a size such as 262144, \"256KiB\" or \"1MB\"",
    units: &[
        ("GiB", 1 << 30),
        ("GB", 1_000_000_000),
        ("MiB", 1 << 20),
        ("MB", 1_000_000),
        ("KiB", 1 << 10),
        ("kB", 1_000),
        ("B", 1),
    ],
};
/// A number of seconds.
pub const DURATION: Quantity = Quantity {
    expected: "seconds, or a duration such as \"90s\", \"1h30m\" or \"7d\"",
    units: &[("d", 86_400), ("h", 3_600), ("m", 60), ("s", 1), ("w", 604_800)],
};

impl Quantity {
    /// Parses a plain number, or the sum of numbers with units.
    #[must_use]
    pub fn parse(&self, text: &str) -> Option<u64> {
        if let Ok(number) = text.parse() {
            return Some(number);
        }
        let mut rest = text;
        let mut total = 0_u64;
        loop {
            let (number, tail) = rest.split_at_checked(rest.find(|c: char| !c.is_ascii_digit())?)?;
            let (unit, tail) =
                tail.split_at_checked(tail.find(|c: char| c.is_ascii_digit()).unwrap_or(tail.len()))?;
            let (_, scale) = self.units.iter().find(|(name, _)| *name == unit.trim())?;
            total = total.checked_add(scale.checked_mul(number.parse().ok()?)?)?;
            if tail.is_empty() {
                return Some(total);
            }
            rest = tail;
        }
    }

    /// Formats a value with a unit, such as `256KiB`. Returns `None` for zero, and if the quantity has no units.
    #[must_use]
    pub fn with_unit(&self, value: u64) -> Option<String> {
        let (unit, scale) = self.units.iter().find(|(_, scale)| value > 0 && value.is_multiple_of(*scale))?;
        Some(format!("{}{unit}", value / scale))
    }
}

/// Parses a number of bytes, such as `262144`, `256KiB` or `1MB`.
#[must_use]
pub fn parse_size(text: &str) -> Option<u64> {
    SIZE.parse(text)
}

/// Parses a duration into seconds, such as `90s`, `1h30m` or `7d`. A number without a unit is invalid.
#[must_use]
pub fn parse_duration(text: &str) -> Option<u64> {
    DURATION.parse(text).filter(|_| text.parse::<u64>().is_err())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed_with_or_without_a_unit() {
        for (text, bytes) in [("262144", 262_144), ("256KiB", 262_144), ("1 MB", 1_000_000), ("1kB1B", 1_001)]
        {
            assert_eq!(parse_size(text), Some(bytes), "{text}");
        }
        for invalid in ["", "MB", "1.5MB", "1mb", "1kB1", "-1", "99999999999999GiB"] {
            assert_eq!(parse_size(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn durations_need_a_unit() {
        for (text, seconds) in
            [("0s", 0), ("90s", 90), ("1h 30m", 5_400), ("30m1h", 5_400), ("2w", 1_209_600)]
        {
            assert_eq!(parse_duration(text), Some(seconds), "{text}");
        }
        for invalid in ["", "90", "1.5h", "10ms", "2 hours"] {
            assert_eq!(parse_duration(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn a_value_is_formatted_with_the_first_unit_that_divides_it() {
        assert_eq!(SIZE.with_unit(262_144).as_deref(), Some("256KiB"));
        assert_eq!(DURATION.with_unit(604_800).as_deref(), Some("7d"));
        assert_eq!((SIZE.with_unit(0), COUNT.with_unit(5)), (None, None));
    }
}
