//! Refuses the claim of a CONNECT that its client has given up, if a later one was accepted meanwhile (P9).
//!
//! A claim carries the earliest time at which its CONNECT may have arrived, and keeps it however often it is proposed. The
//! shard remembers the latest time at which an accepted CONNECT of each client may have arrived: in its registry entry, and
//! for a while after that is gone. If a pause hides the order of two attempts, the second to be applied is therefore refused.
//! `docs/internals/connection-order.md` describes the whole mechanism. Start at [`Shard::is_stale`].
//!
//! # Why it is safe
//!
//! A refused claim has no effect, and its client is told to try again, as if the CONNECT had been lost. Wrong clocks can
//! therefore cost availability, or let a stale claim pass, but cannot break P3. A claim that is applied promptly is never
//! refused, so neither is a quick reconnect through another node. A stored time is never ahead of the shard's own, and is
//! ignored if the clock is set back, so a retry is not refused for the same reason.

use imbl::OrdSet;
use zwerm_routing::stable_id;
use zwerm_sabotage::inject_bug;

use crate::Shard;
use crate::limits::{CLAIM_HISTORY_MS, CLAIM_TOLERANCE_MS, LATE_CLAIM_MS, MAX_ENDED_CONNECTIONS};
use crate::records::{Claim, EndedConnection};

/// The recent connections of clients that have no registry entry. Cloning is O(1).
#[derive(Debug, Clone, Default)]
pub(crate) struct EndedConnections {
    /// The time of each CONNECT, and the hash of its client ID.
    recent: OrdSet<(u64, u64)>,
    /// The newest time that was evicted. It stands for every client.
    evicted_ms: u64,
}

impl EndedConnections {
    /// Remembers the time of a registry entry that is removed. A time that is too old or does not fit raises
    /// `evicted_ms` instead, so that forgetting a connection errs toward refusing a claim.
    pub(crate) fn record(&mut self, client_id: &str, arrived_ms: u64, now_ms: u64) {
        let oldest_kept_ms = now_ms.saturating_sub(CLAIM_HISTORY_MS);
        if arrived_ms > oldest_kept_ms {
            self.recent.insert((arrived_ms, stable_id(client_id)));
        } else {
            self.evicted_ms = self.evicted_ms.max(arrived_ms);
        }
        while let Some(&oldest) = self.recent.get_min()
            && (oldest.0 <= oldest_kept_ms || self.recent.len() > MAX_ENDED_CONNECTIONS)
        {
            self.recent.remove(&oldest);
            self.evicted_ms = self.evicted_ms.max(oldest.0);
        }
    }

    /// Returns the times from `from_ms` on at which the client may have connected.
    fn times_of(&self, client_id: &str, from_ms: u64) -> impl Iterator<Item = u64> {
        let client = stable_id(client_id);
        let own = self.recent.range((from_ms, 0)..).filter(move |(_, other)| *other == client);
        own.map(|(arrived_ms, _)| *arrived_ms).chain([self.evicted_ms])
    }

    pub(crate) fn records(&self) -> Vec<EndedConnection> {
        self.recent.iter().map(|&(arrived_ms, client)| EndedConnection { client, arrived_ms }).collect()
    }

    pub(crate) fn evicted_ms(&self) -> u64 {
        self.evicted_ms
    }

    pub(crate) fn restore(records: &[EndedConnection], evicted_ms: u64) -> Self {
        Self { recent: records.iter().map(|ended| (ended.arrived_ms, ended.client)).collect(), evicted_ms }
    }
}

impl Shard {
    /// Returns whether a claim is late, and an accepted CONNECT of its client may be clearly newer.
    pub(crate) fn is_stale(&self, claim: &Claim, now_ms: u64) -> bool {
        inject_bug!(RefuseStaleClaim, return false);
        // A claim in an older log has no time. A prompt one is not compared, because the times of a
        // quick reconnect through another node are too close together to be trusted.
        if claim.arrived_ms == 0 || now_ms.saturating_sub(claim.arrived_ms) <= LATE_CLAIM_MS {
            return false;
        }
        // Times within the tolerance of the claim are not ordered. A time beyond the upper end was stored before
        // the clock was set back, and would lock the client out until the clock has caught up.
        let newer = claim.arrived_ms + CLAIM_TOLERANCE_MS + 1..=now_ms.saturating_add(CLAIM_TOLERANCE_MS);
        match self.owner(&claim.client_id) {
            // The entry's time is newer than those of the ended connections, unless its own claim was an old attempt
            // that passed as prompt. The order is then lost already, by at most `LATE_CLAIM_MS`.
            Some(entry) => newer.contains(&entry.arrived_ms),
            // A clean session leaves no entry, but a stale claim could still publish older messages after its own.
            None => self
                .ended_connections
                .times_of(&claim.client_id, *newer.start())
                .any(|at| newer.contains(&at)),
        }
    }
}
