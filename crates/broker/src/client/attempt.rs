//! What a gateway knows about a connection attempt beyond its CONNECT, and the time that the attempt's claim carries.
//!
//! `state-machine/src/stale_claims.rs` explains how the shard uses that time. Start at [`Attempt::arrived_ms`].

use tokio::time::{Duration, Instant};
use zwerm_cluster::level::DATED_CLAIMS;
use zwerm_state_machine::limits::CLAIM_TOLERANCE_MS;

use super::context::ClientContext;
use crate::durable::SendWindow;

/// For how long after a pause a CONNECT that is read counts as having arrived during it. A fresh one can be refused for
/// that, so the time is short unless the client has closed the connection.
const AFTER_PAUSE: Duration = Duration::from_millis(200);
const AFTER_PAUSE_IF_CLOSED: Duration = Duration::from_secs(1);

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
        let after_pause = if self.is_closed { AFTER_PAUSE_IF_CLOSED } else { AFTER_PAUSE };
        let pause = context.interruptions.last_pause(now);
        let pause =
            pause.filter(|pause| pause.start < self.read_at && self.read_at <= pause.end + after_pause);
        // The attempts that waited in one pause are read in any order. One that was given up counts as the older.
        let handicap_ms = if pause.is_some() && self.is_closed { 2 * CLAIM_TOLERANCE_MS } else { 0 };
        let age = now.saturating_duration_since(pause.map_or(self.read_at, |pause| pause.start));
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX).saturating_add(handicap_ms);
        context.cluster.now_ms().saturating_sub(age_ms).max(1)
    }
}
