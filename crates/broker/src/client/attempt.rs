//! What a gateway knows about a connection attempt beyond its CONNECT, and the time that the attempt's claim carries.
//!
//! The shard uses that time to refuse stale claims (`state-machine/src/stale_claims.rs`).
//! `docs/internals/connection-order.md` describes the whole mechanism. Start at [`Attempt::arrival`].

use tokio::time::{Duration, Instant};
use zwerm_state_machine::limits::{CLAIM_TOLERANCE_MS, LATE_CLAIM_MS};

use super::context::ClientContext;
use super::interruptions::{Interruptions, MAX_BRIEF_PAUSE};
use crate::durable::SendWindow;

/// For how long after a pause a CONNECT that is read counts as having arrived during it. A fresh one can be refused for
/// that, so the time is short unless the client has closed the connection.
const AFTER_PAUSE: Duration = Duration::from_millis(200);
/// The same for a connection that its client has closed.
const AFTER_PAUSE_IF_CLOSED: Duration = Duration::from_secs(1);
const _: () = assert!(
    AFTER_PAUSE.as_millis() <= AFTER_PAUSE_IF_CLOSED.as_millis(),
    "after a pause, an abandoned attempt could count as newer than the open one that replaced it"
);
/// Of the attempts that waited in a pause, one that is still open counts as this much newer than one that was given up. It is
/// then less likely to be refused because of another node, which has its own estimate of when the pause began.
const OPEN_LEAD: Duration = Duration::from_millis(2 * CLAIM_TOLERANCE_MS);
// The shard measures a claim's age with its leader's clock, which may be behind by the tolerance.
const _: () = assert!(
    OPEN_LEAD.as_millis() + ((LATE_CLAIM_MS + CLAIM_TOLERANCE_MS) as u128) <= MAX_BRIEF_PAUSE.as_millis(),
    "a CONNECT that waited in a pause could count as prompt, and would not be compared with newer ones"
);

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

/// When a CONNECT arrived, as in the fields of a claim.
#[derive(Debug)]
pub(super) struct Arrival {
    /// The cluster time from which it counts as having arrived.
    pub(super) arrived_ms: u64,
    /// How much later it may have arrived. If the claim is accepted, later ones are compared with the sum.
    pub(super) uncertainty_ms: u32,
}

impl Attempt {
    /// Describes an attempt that begins now.
    pub(crate) fn now() -> Self {
        Self { read_at: Instant::now(), is_closed: false, window: None }
    }

    /// Returns the cluster time at which the CONNECT arrived. The caller must have seen a valid lease, because the clock
    /// is set with each grant.
    pub(super) fn arrival(&self, context: &ClientContext) -> Arrival {
        let now = Instant::now();
        let earliest = self.arrived_at(&context.interruptions, now);
        debug_assert!(earliest <= self.read_at, "an estimate may make a CONNECT older, but never newer");
        let ms_until = |end: Instant| {
            u32::try_from(end.saturating_duration_since(earliest).as_millis()).unwrap_or(u32::MAX)
        };
        // The age comes from the monotonic clock, because the cluster time may have been corrected meanwhile.
        let by_clock = context.cluster.now_ms().saturating_sub(ms_until(now).into());
        // If the cluster time stepped forward during a pause, the CONNECT would look newer than those that overtook it.
        let before_pause = context.interruptions.time_before_pause(earliest);
        let step_ms = before_pause.map_or(0, |before_pause| by_clock.saturating_sub(before_pause));
        let uncertainty_ms =
            ms_until(self.read_at).saturating_add(u32::try_from(step_ms).unwrap_or(u32::MAX));
        Arrival {
            // Zero would exempt the claim from the comparison.
            arrived_ms: (by_clock - step_ms).max(1),
            // An attempt that its client has closed must not make the client's next one stale, so only its earliest
            // time is stored.
            uncertainty_ms: if self.is_closed { 0 } else { uncertainty_ms },
        }
    }

    /// Returns when the CONNECT counts as having arrived. That is never before the start of the pause in which it
    /// waited, or it would be refused because of a connection that preceded it.
    fn arrived_at(&self, interruptions: &Interruptions, now: Instant) -> Instant {
        let (after_pause, lead) =
            if self.is_closed { (AFTER_PAUSE_IF_CLOSED, Duration::ZERO) } else { (AFTER_PAUSE, OPEN_LEAD) };
        // The input that piled up in a pause is not all read at once, so a pause that has just ended counts too.
        let pause = interruptions.first_pause(self.read_at - after_pause, now);
        // The pause may have begun after the CONNECT was read, and must not make it newer.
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
            let interruptions = Interruptions::new(at(1_000));
            for ms in [4_000, 4_800, 5_600] {
                interruptions.tick(at(ms), true);
            }
            // A second pause before the claim changes nothing.
            for now in [at(5_700), at(9_000), at(9_100)] {
                assert_eq!(attempt.arrived_at(&interruptions, now), at(arrived_ms), "{read_ms} {is_closed}");
                interruptions.tick(now, true);
            }
            assert_eq!(attempt.arrived_at(&Interruptions::new(at(read_ms)), at(read_ms)), at(read_ms));
        }
    }
}
