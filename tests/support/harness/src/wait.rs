//! Polls a condition with a deadline.
//!
//! Start at [`until`].

use std::time::Duration;

use anyhow::{Result, bail};
use tokio::time::{Instant, interval};

/// The timeout for operations that a correct cluster completes at once. It is generous because CI hosts are busy, and
/// the tests report speed but do not assert it.
pub const DEADLINE: Duration = Duration::from_secs(30);

/// Polls `condition` until it returns a value. Returns that value and how long it took.
///
/// # Errors
/// Fails if the deadline passes first. The message includes `what`.
pub async fn until<T>(
    what: &str,
    deadline: Duration,
    mut condition: impl AsyncFnMut() -> Option<T>,
) -> Result<(T, Duration)> {
    let started = Instant::now();
    let mut ticks = interval(Duration::from_millis(20));
    loop {
        ticks.tick().await;
        if let Some(value) = condition().await {
            return Ok((value, started.elapsed()));
        }
        if started.elapsed() > deadline {
            bail!("timed out after {} s waiting for {what}", deadline.as_secs());
        }
    }
}
