//! Finds the evidence of a bug in a node's log.

/// The text that a node logs for a panic, and for an essential task that ended without one. Rust's default hook also writes
/// the first, for a panic before logging starts.
const MARKERS: [&str; 2] = ["panicked at", "an essential task ended"];

/// Releases up to 0.3.0 log a panic with this text.
const RELEASED_MARKER: &str = "a task panicked";

/// Returns the first line of a log that reports a panic or the end of an essential task.
#[must_use]
pub fn find_panic(log: &str) -> Option<&str> {
    log.lines()
        .find(|line| MARKERS.iter().any(|marker| line.contains(marker)) || line.contains(RELEASED_MARKER))
}
