//! A time limit for a wait in code that is polled instead of awaited. Start at [`WaitLimit::has_expired`].

use std::pin::Pin;
use std::task::Context;

use tokio::time::{Duration, Instant, Sleep, sleep};
use zwerm_cluster::ack::Notifier;

/// The timer of one wait at a time. It allocates only while that lasts.
#[derive(Debug, Default)]
pub(crate) struct WaitLimit(Option<Pin<Box<Sleep>>>);

impl WaitLimit {
    /// Returns whether `limit` has passed since the first call after a [`reset`](Self::reset). If not, `notifier` is
    /// notified when it has.
    pub(crate) fn has_expired(&mut self, limit: Duration, notifier: &Notifier) -> bool {
        let timer = self.0.get_or_insert_with(|| Box::pin(sleep(limit)));
        timer.deadline() <= Instant::now()
            || timer.as_mut().poll(&mut Context::from_waker(&notifier.waker())).is_ready()
    }

    /// Ends the wait.
    pub(crate) fn reset(&mut self) {
        self.0 = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn it_notifies_at_the_limit_and_stays_expired_until_it_is_reset() {
        let (mut wait, notifier, limit) = (WaitLimit::default(), Notifier::new(), Duration::from_secs(5));
        let start = Instant::now();
        assert!(!wait.has_expired(limit, &notifier));
        notifier.wait().await;
        assert_eq!(start.elapsed(), limit);
        assert!(wait.has_expired(limit, &notifier) && wait.has_expired(limit, &notifier));
        wait.reset();
        assert!(!wait.has_expired(limit, &notifier));
    }
}
