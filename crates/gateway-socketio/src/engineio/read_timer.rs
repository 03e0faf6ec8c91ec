//! Timeouts for reading HTTP requests that survive a pause of this node (P15).
//!
//! After a pause, the runtime fires its overdue timers before it notices the bytes that have arrived meanwhile. A polling
//! client closes its connection if one request fails, so each timeout is followed by a short second wait, in which those
//! bytes are read. Start at [`expiry`].

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::rt::{Sleep, Timer};
use tokio::time::{Instant, sleep, sleep_until};

/// The second wait, which starts when the first one is found to be over.
const GRACE: Duration = Duration::from_secs(1);

/// Resolves when the deadline has passed, and this node has then had time to read.
pub(super) async fn expiry(deadline: Instant) {
    sleep_until(deadline).await;
    sleep(GRACE).await;
}

/// Gives hyper's timeout for request headers the same second wait.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReadTimer;

impl Timer for ReadTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: std::time::Instant) -> Pin<Box<dyn Sleep>> {
        Box::pin(Expiry(Box::pin(expiry(deadline.into()))))
    }

    fn now(&self) -> std::time::Instant {
        Instant::now().into_std()
    }
}

struct Expiry(Pin<Box<dyn Future<Output = ()> + Send + Sync>>);

impl Future for Expiry {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.0.as_mut().poll(context)
    }
}

impl Sleep for Expiry {}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_timeout_that_passed_during_a_pause_leaves_time_to_read() {
        let mut timeout = ReadTimer.sleep(Duration::from_secs(30));
        assert!(timeout.as_mut().now_or_never().is_none());
        tokio::time::advance(Duration::from_secs(3_600)).await;
        let resumed = Instant::now();
        timeout.await;
        assert!(resumed.elapsed() >= GRACE);
    }
}
