//! Recognizes the reports of gaps with which zwerm acknowledges and delivers a subscription to a stream. Start at [`describe`].

use zwerm_wire::UserProperties;

/// The beginning of the filters that read zwerm's streams, and of the topics that they deliver.
pub(super) const STREAM_PREFIX: &str = "$SYS/stream/";

/// Returns a warning if these properties of a SUBACK or a stream's message say that messages may be missing.
pub(super) fn describe(properties: &UserProperties) -> Option<String> {
    // A publisher can set the same names, but the broker's come last.
    let last =
        |name: &str| properties.iter().rev().find(|(other, _)| **other == *name).map(|(_, value)| &**value);
    match last("zwerm-skipped").and_then(|count| count.parse::<u64>().ok()) {
        Some(count @ 1..) => Some(format!(
            "warning: the stream removed {count} of its messages, of any topic, before they were read"
        )),
        _ => (last("zwerm-truncated") == Some("true")).then(|| {
            "warning: the stream does not reach back to the start time, so older messages may be missing"
                .to_owned()
        }),
    }
}
