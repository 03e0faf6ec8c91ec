//! When the next comparison may start, and why the last ones did not finish.

use std::time::Duration;

use tokio::time::Instant;

use super::TICK;

/// The delay after a comparison that did not finish doubles up to these limits. The first applies if a connection was lost
/// while no copy was in flight, so that none can have been the cause.
pub(super) const MAX_RESUME_DELAY: Duration = Duration::from_secs(30);
pub(super) const MAX_RETRY_DELAY: Duration = Duration::from_secs(3_600);
/// An incomplete listing counts as this many failures, because it is expensive and will probably be incomplete again.
const FAILURES_AFTER_OMISSION: u32 = 8;
/// After this many failures, the broker is presumed to refuse the reader for good.
const FAILURES_BEFORE_FALLBACK: u32 = 4;

/// The comparisons in a row that did not finish.
pub(super) struct Retries {
    failures: u32,
    cause: Option<String>,
    start_at: Instant,
}

impl Retries {
    pub(super) fn new() -> Self {
        Self { failures: 0, cause: None, start_at: Instant::now() }
    }

    /// Returns whether to look for a reason to compare. The next check is then a tick away.
    pub(super) fn take_turn(&mut self, now: Instant) -> bool {
        let is_due = now >= self.start_at;
        if is_due {
            self.start_at = now + TICK;
        }
        is_due
    }

    pub(super) fn record_failure(&mut self, cause: String, max_delay: Duration) {
        self.start_at = Instant::now() + TICK.saturating_mul(1 << self.failures.min(31)).min(max_delay);
        (self.failures, self.cause) = (self.failures.saturating_add(1), Some(cause));
    }

    pub(super) fn record_omission(&mut self, cause: String) {
        self.failures = self.failures.max(FAILURES_AFTER_OMISSION);
        self.record_failure(cause, MAX_RETRY_DELAY);
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failures > 0
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.failures >= FAILURES_BEFORE_FALLBACK
    }

    /// Returns the cause of the last failure. A single interruption is no news.
    pub(super) fn problem(&self) -> Option<&String> {
        self.cause.as_ref().filter(|_| self.failures > 1)
    }
}
