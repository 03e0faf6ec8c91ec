//! A rate limit for log lines that anyone who reaches a port can cause. Start at [`LogLimit::admit_for`].

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

const WINDOW: Duration = Duration::from_secs(60);
/// The maximum number of keys tracked per window. All others share one allowance.
const MAX_KEYS: usize = 1_000;

/// Allows `LINES` lines per minute for each key, and counts the rest.
#[derive(Debug, Default)]
pub struct LogLimit<const LINES: u64>(Mutex<Window>);

#[derive(Debug, Default)]
struct Window {
    /// The start of the window, or `None` before the first line.
    start: Option<Instant>,
    /// The line counts by the hash of their key, because a key such as a client ID can be 64 KiB long.
    lines: HashMap<u64, u64>,
    suppressed: u64,
}

impl<const LINES: u64> LogLimit<LINES> {
    /// Like [`admit_for`](Self::admit_for), for lines that all share one allowance.
    pub fn admit(&self) -> Option<u64> {
        self.admit_for(())
    }

    /// Counts a line, and returns `None` if it must be suppressed. Otherwise, it returns the number of suppressed lines
    /// to report: those of the previous window for the first line of a window, and zero for the others.
    pub fn admit_for(&self, key: impl Hash) -> Option<u64> {
        let now = Instant::now();
        let mut window = self.0.lock();
        let mut to_report = 0;
        if window.start.is_none_or(|start| now.duration_since(start) >= WINDOW) {
            to_report = window.suppressed;
            *window = Window { start: Some(now), ..Window::default() };
        }
        let key = window.lines.hasher().hash_one(key);
        let is_tracked = window.lines.len() < MAX_KEYS || window.lines.contains_key(&key);
        let lines = window.lines.entry(if is_tracked { key } else { 0 }).or_default();
        *lines += 1;
        let is_admitted = *lines <= LINES;
        window.suppressed += u64::from(!is_admitted);
        is_admitted.then_some(to_report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn excess_lines_are_counted_and_reported_in_the_next_window() {
        let limit = LogLimit::<10>::default();
        assert_eq!((0..25).filter_map(|_| limit.admit()).collect::<Vec<_>>(), [0; 10]);
        tokio::time::advance(WINDOW - Duration::from_secs(1)).await;
        assert_eq!(limit.admit(), None);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!((limit.admit(), limit.admit()), (Some(16), Some(0)));
    }

    #[tokio::test(start_paused = true)]
    async fn each_key_has_its_own_allowance() {
        let limit = LogLimit::<5>::default();
        assert_eq!((0..20).filter_map(|_| limit.admit_for("loud")).count(), 5);
        assert_eq!(limit.admit_for("quiet"), Some(0));
    }

    #[tokio::test(start_paused = true)]
    async fn untracked_keys_share_one_allowance() {
        let limit = LogLimit::<5>::default();
        assert_eq!((0..10 * MAX_KEYS).filter_map(|key| limit.admit_for(key)).count(), MAX_KEYS + 5);
        assert_eq!(limit.0.lock().lines.len(), MAX_KEYS + 1);
        assert_eq!(limit.admit_for(0_usize), Some(0), "a tracked key keeps its allowance");
    }
}
