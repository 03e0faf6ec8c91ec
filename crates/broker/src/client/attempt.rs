//! What a gateway knows about a connection attempt beyond its CONNECT, and the time that the attempt's claim carries.
//!
//! `state-machine/src/stale_claims.rs` explains how the shard uses that time. Start at [`Attempt::arrived_ms`].

use std::ops::Range;

use tokio::time::{Duration, Instant};
use zwerm_cluster::level::DATED_CLAIMS;
use zwerm_state_machine::limits::CLAIM_TOLERANCE_MS;

use super::context::ClientContext;
use crate::durable::SendWindow;

/// For how long after a pause a CONNECT that is read counts as having arrived during it. A fresh one can be refused for
/// that, so the time is short unless the client has closed the connection.
const AFTER_PAUSE: Duration = Duration::from_millis(200);
const AFTER_PAUSE_IF_CLOSED: Duration = Duration::from_secs(1);
/// The attempts that waited in one pause are read in any order. One that is still open counts as this much newer than one
/// that was given up.
const OPEN_LEAD: Duration = Duration::from_millis(2 * CLAIM_TOLERANCE_MS);

/// The circumstances of a CONNECT.
#[derive(Debug, Clone, Copy)]
pub struct Attempt {
    /// When it was read, or since when it may have waited for that.
    pub read_at: Instant,
    /// Whether its client has closed the connection since.
    pub is_closed: bool,
    /// How many messages the client may be sent at a time, if that is limited.
    pub window: Option<SendWindow>,
}

impl Attempt {
    /// Describes an attempt that begins now.
    pub(crate) fn now() -> Self {
        Self { read_at: Instant::now(), is_closed: false, window: None }
    }

    /// Returns the earliest cluster time at which the CONNECT may have arrived, or 0 below feature level 6. The caller must
    /// have seen a valid lease, because the clock is set with each grant.
    pub(super) fn arrived_ms(&self, context: &ClientContext) -> u64 {
        if context.cluster.control.level() < DATED_CLAIMS {
            return 0;
        }
        let now = Instant::now();
        let age = now.saturating_duration_since(self.arrived_at(context.interruptions.last_pause(now)));
        context.cluster.now_ms().saturating_sub(u64::try_from(age.as_millis()).unwrap_or(u64::MAX)).max(1)
    }

    /// Returns when the CONNECT counts as having arrived. That is never before the start of the node's last pause, or it
    /// would be refused because of a connection that preceded it.
    fn arrived_at(&self, last_pause: Option<Range<Instant>>) -> Instant {
        let (after_pause, lead) =
            if self.is_closed { (AFTER_PAUSE_IF_CLOSED, Duration::ZERO) } else { (AFTER_PAUSE, OPEN_LEAD) };
        let pause = last_pause.filter(|pause| self.read_at <= pause.end + after_pause);
        pause.map_or(self.read_at, |pause| self.read_at.min(pause.start + lead))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connect_that_may_have_waited_in_a_pause_dates_from_its_start() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        for (read_ms, is_closed, arrived_ms) in [
            (900, true, 900),
            (900, false, 900),
            (4_001, true, 1_000),
            (4_001, false, 1_200),
            (4_500, true, 1_000),
            (4_500, false, 4_500),
            (5_500, true, 5_500),
        ] {
            let attempt = Attempt { read_at: at(read_ms), is_closed, window: None };
            assert_eq!(
                attempt.arrived_at(Some(at(1_000)..at(4_000))),
                at(arrived_ms),
                "{read_ms} {is_closed}"
            );
            assert_eq!(attempt.arrived_at(None), at(read_ms));
        }
    }
}
