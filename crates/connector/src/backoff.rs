//! The delay between attempts to reach a remote system.

use std::time::Duration;

const FIRST_DELAY: Duration = Duration::from_secs(1);
const MAX_DELAY: Duration = Duration::from_secs(60);
/// The longest delay that a remote system may ask for, so that one wrong response cannot stop a connector for days.
const MAX_REQUESTED_DELAY: Duration = Duration::from_secs(3_600);

/// Exponential backoff from 1 s to 60 s, with jitter.
#[derive(Debug)]
pub struct Backoff(zwerm_runtime::Backoff);

impl Default for Backoff {
    fn default() -> Self {
        Self(zwerm_runtime::Backoff::new(FIRST_DELAY, MAX_DELAY))
    }
}

impl Backoff {
    /// Returns how long to wait after another failure. `requested` is the delay that the remote system asked for.
    pub fn next_delay(&mut self, requested: Option<Duration>) -> Duration {
        let delay = self.0.next_delay().mul_f64(rand::random_range(0.75..=1.0));
        delay.max(requested.unwrap_or_default().min(MAX_REQUESTED_DELAY))
    }

    /// Starts again from the first delay.
    pub fn reset(&mut self) {
        self.0.reset();
    }
}
