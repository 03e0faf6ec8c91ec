//! Polls a condition with a deadline.
//!
//! Start at [`until`]. Use [`until_ok`] if the last observed state helps to explain a timeout.

use std::time::Duration;

use anyhow::{Result, bail};
use tokio::time::{Instant, interval};

/// The timeout for operations that a correct cluster completes at once. It is generous because CI hosts are busy, and
/// the tests report speed but do not assert it.
pub const DEADLINE: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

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
    let mut ticks = interval(POLL_INTERVAL);
    loop {
        ticks.tick().await;
        if let Some(value) = condition().await {
            return Ok((value, started.elapsed()));
        }
        if started.elapsed() > deadline {
            bail!(timed_out(what, deadline));
        }
    }
}

/// Polls `check` until it succeeds. Returns its value and how long it took.
///
/// # Errors
/// Fails if the deadline passes first. The message includes `what` and the last error, so a check that uses `ensure!`
/// reports the last state that it observed.
pub async fn until_ok<T>(
    what: &str,
    deadline: Duration,
    mut check: impl AsyncFnMut() -> Result<T>,
) -> Result<(T, Duration)> {
    let started = Instant::now();
    let mut ticks = interval(POLL_INTERVAL);
    loop {
        ticks.tick().await;
        match check().await {
            Ok(value) => return Ok((value, started.elapsed())),
            Err(error) if started.elapsed() > deadline => {
                return Err(error.context(timed_out(what, deadline)));
            }
            Err(_) => {}
        }
    }
}

fn timed_out(what: &str, deadline: Duration) -> String {
    format!("timed out after {} s waiting for {what}", deadline.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_timeout_reports_the_last_observed_state() {
        let check = async || -> Result<()> { bail!("there are 2 nodes") };
        let error = until_ok("3 nodes", Duration::ZERO, check).await.unwrap_err();
        assert_eq!(format!("{error:#}"), "timed out after 0 s waiting for 3 nodes: there are 2 nodes");
    }
}
