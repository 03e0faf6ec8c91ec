//! A clock that runs only while its owner is watching, so that a pause of this process is not blamed on other nodes.
//!
//! It never runs faster than real time. Unlike restarting a timeout after each pause, it cannot postpone detection
//! forever, because every step counts for something. Start at [`ObservedClock::allow`].

use std::time::Duration;

use tokio::time::Instant;
use zwerm_sabotage::inject_bug;

/// The time observed since its creation.
#[derive(Debug)]
pub(crate) struct ObservedClock {
    before_step: Duration,
    step_began: Instant,
    step_limit: Duration,
}

impl ObservedClock {
    /// Creates a clock that stands at zero.
    pub(crate) fn new() -> Self {
        Self { before_step: Duration::ZERO, step_began: Instant::now(), step_limit: Duration::ZERO }
    }

    pub(crate) fn now(&self) -> Duration {
        self.before_step + self.step_began.elapsed().min(self.step_limit)
    }

    /// Lets the clock run for at most `limit` from now. It then stands still until the next call.
    pub(crate) fn allow(&mut self, limit: Duration) {
        inject_bug!(ObservedSilence, limit = Duration::MAX);
        *self = Self { before_step: self.now(), step_began: Instant::now(), step_limit: limit };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn late_step_counts_only_up_to_its_limit() {
        let mut clock = ObservedClock::new();
        for (limit, elapsed, expected) in [(100, 60, 60), (100, 5_000, 160), (0, 5_000, 160), (100, 100, 260)]
        {
            clock.allow(Duration::from_millis(limit));
            tokio::time::advance(Duration::from_millis(elapsed)).await;
            assert_eq!(clock.now(), Duration::from_millis(expected));
        }
    }
}
