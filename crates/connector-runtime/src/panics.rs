//! Turns a panic in a worker into a failure that an operator can see.
//!
//! The message that caused it is still queued, so the worker would panic again at once without a backoff.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::time::Instant;
use zwerm_connector::{Backoff, Failure};

use crate::health::STABLE_MS;

/// The panics of one worker.
#[derive(Debug, Default)]
pub(crate) struct PanicGuard {
    backoff: Backoff,
}

impl PanicGuard {
    /// Runs `work`, whose state must not outlive it. After a panic, it returns the failure and how long to wait.
    pub(crate) async fn run<T>(&mut self, work: impl Future<Output = T>) -> Result<T, (Failure, Duration)> {
        let started = Instant::now();
        let outcome = AssertUnwindSafe(work).catch_unwind().await;
        if started.elapsed() >= Duration::from_millis(STABLE_MS) {
            self.backoff.reset();
        }
        outcome.map_err(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let cause = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
            let message = format!(
                "the worker panicked, which is a bug: {cause}; please report it, and run `zwerm ctl connector skip` \
                 if a message causes it"
            );
            (Failure::configuration(message), self.backoff.next_delay(None))
        })
    }
}

#[cfg(test)]
mod tests {
    use zwerm_connector::FailureKind;

    use super::*;

    #[tokio::test]
    async fn repeated_panics_are_reported_with_their_cause_and_a_growing_delay() {
        let mut guard = PanicGuard::default();
        let mut last_delay = Duration::ZERO;
        for row in 0..3 {
            let (failure, delay) = guard.run::<()>(async { panic!("bad row {row}") }).await.unwrap_err();
            assert_eq!(failure.kind, FailureKind::Configuration);
            assert!(failure.message.contains(&format!("bad row {row}")) && delay > last_delay, "{failure}");
            last_delay = delay;
        }
        assert_eq!(guard.run(async { 7 }).await, Ok(7));
    }
}
