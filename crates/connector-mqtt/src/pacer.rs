//! Spreads outbound messages evenly, to stay below the rate limits of the remote broker.

use std::time::Duration;

use tokio::time::Instant;

use crate::limits::Limits;

/// The share of a limit that is used. The rest absorbs bursts, and delays in the network that bunch messages together.
const UTILIZATION: f64 = 0.9;
/// How much unused time may be made up for, because timers are late.
const BURST: Duration = Duration::from_millis(20);

/// The time from which the next message may be sent.
#[derive(Debug, Default)]
pub(crate) struct Pacer {
    next: Option<Instant>,
}

impl Pacer {
    /// Returns the end of the current pause, if there is one.
    pub(crate) fn paused_until(&self, now: Instant) -> Option<Instant> {
        self.next.filter(|next| *next > now)
    }

    /// Records a packet of `size` bytes.
    pub(crate) fn charge(&mut self, limits: &Limits, size: usize, now: Instant) {
        let cost = |amount: usize, limit: Option<usize>| {
            limit.map(|limit| Duration::from_secs_f64(amount as f64 / (limit as f64 * UTILIZATION)))
        };
        if let Some(cost) = cost(1, limits.max_messages_per_s).max(cost(size, limits.max_bytes_per_s)) {
            let earliest = now.checked_sub(BURST).unwrap_or(now);
            self.next = Some(self.next.map_or(now, |next| next.max(earliest)) + cost);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::Profile;

    #[test]
    fn a_second_after_a_long_pause_stays_within_both_rates() {
        let limits = Limits::of(Some(Profile::Aws), Profile::Aws.protocol());
        for (size, expected) in [(10, 90..=100), (128 << 10, 3..=4)] {
            let mut pacer = Pacer::default();
            let start = Instant::now();
            pacer.charge(&limits, size, start);
            let mut sent = 0;
            for now in (60_000..61_000).map(|ms| start + Duration::from_millis(ms)) {
                while pacer.paused_until(now).is_none() {
                    pacer.charge(&limits, size, now);
                    sent += 1;
                }
            }
            assert!(expected.contains(&sent), "{sent} messages of {size} bytes");
        }
    }
}
