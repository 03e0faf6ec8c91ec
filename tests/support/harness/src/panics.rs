//! Finds the evidence of a bug in a node's log, and names the bugs that a test can inject.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail};

/// The text that a node logs for a panic, and for an essential task that ended without one. Rust's default hook also writes
/// the first, for a panic before logging starts.
const MARKERS: [&str; 2] = ["panicked at", "an essential task ended"];

/// Returns the first line of a log that reports a panic or the end of an essential task.
#[must_use]
pub fn find_panic(log: &str) -> Option<&str> {
    log.lines().find(|line| reports_bug(line))
}

/// Checks the log file of a node that is not a [`Node`](crate::Node), such as one that `zwerm up` has started.
///
/// # Errors
/// Fails if [`find_panic`] finds a line, or the file cannot be read.
pub fn check_log_for_panics(path: &Path) -> Result<()> {
    let log = fs::read(path).with_context(|| format!("reading {}", path.display()))?;
    if let Some(line) = find_panic(&String::from_utf8_lossy(&log)) {
        bail!("{} reports a bug: {line}", path.display());
    }
    Ok(())
}

/// Like [`find_panic`], but ignores panics in the source code of sled, which a node handles as damaged data.
pub(crate) fn find_panic_outside_sled(log: &str) -> Option<&str> {
    log.lines().find(|line| reports_bug(line) && !is_sled_panic(line))
}

fn reports_bug(line: &str) -> bool {
    MARKERS.iter().any(|marker| line.contains(marker))
}

fn is_sled_panic(line: &str) -> bool {
    let file = line.split_once("panicked at ").and_then(|(_, location)| location.split_once(".rs:"));
    file.is_some_and(|(path, _)| path.split('/').any(|directory| directory.starts_with("sled-")))
}

/// A bug that [`Node::inject_bug`](crate::Node::inject_bug) causes in a running node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InjectedBug {
    /// The lease grantor, which is an essential task, panics.
    EssentialTaskPanics,
    /// The lease grantor returns.
    EssentialTaskReturns,
    /// Each MQTT connection that the node accepts from now on panics.
    ConnectionsPanic,
}

impl InjectedBug {
    /// Returns the text that requests this bug in the file that `INJECTED_BUG_FILE` names.
    pub(crate) fn request(self) -> &'static str {
        match self {
            Self::EssentialTaskPanics => "panic lease grantor",
            Self::EssentialTaskReturns => "return lease grantor",
            Self::ConnectionsPanic => "panic connection",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IN_SLED: &str = "ERROR panicked at /cargo/sled-0.34.7/src/node.rs:1:2: invalid page";

    #[test]
    fn only_panics_in_sled_are_tolerated() {
        assert_eq!(find_panic(IN_SLED), Some(IN_SLED));
        assert_eq!(find_panic_outside_sled(IN_SLED), None);
        for bug in [
            "ERROR panicked at crates/store/src/sled_engine.rs:1:2: see /sled-0.34.7/src/node.rs:1:2",
            "ERROR an essential task ended",
        ] {
            assert_eq!(find_panic_outside_sled(&format!("{IN_SLED}\n{bug}\n")), Some(bug));
        }
    }
}
