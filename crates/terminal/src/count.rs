//! Formats counts for people.

/// Formats a number with a noun that has a regular plural, such as `1 message` or `2 messages`.
#[must_use]
pub fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
