//! Flapping detection: spots clients that probably share a client ID, and limits the connect rate per client ID.
//!
//! Only successful connects count, so an attacker who merely knows an ID cannot lock its client out. Start at
//! [`FlappingDetector::is_rate_limited`].

use std::time::Instant;

use parking_lot::Mutex;
use zwerm_authn::WindowCounter;

/// The number of takeovers of one client ID per minute at which flapping is logged.
const FLAPPING_THRESHOLD: u32 = 20;

/// The connect counts, shared by all listeners of a node.
#[derive(Debug)]
pub(crate) struct FlappingDetector(Mutex<Counts>);

#[derive(Debug)]
struct Counts {
    /// All connects, if there is a limit.
    connects: WindowCounter,
    /// Connects that took over another connection. Two clients with the same ID do this to each other.
    takeovers: WindowCounter,
}

impl FlappingDetector {
    /// Allows `limit` connects per client ID and minute, or any number if it is 0.
    pub(crate) fn new(limit: u32) -> Self {
        Self(Mutex::new(Counts {
            connects: WindowCounter::new(limit).without_backoff(),
            takeovers: WindowCounter::new(FLAPPING_THRESHOLD - 1).without_backoff(),
        }))
    }

    /// Returns whether to reject a connect. The lockout lasts one minute from the first rejection.
    pub(crate) fn is_rate_limited(&self, client_id: &str, now: Instant) -> bool {
        let mut counts = self.0.lock();
        let connects = &mut counts.connects;
        connects.is_blocked(&client_id, now)
            || connects.is_at_limit(&client_id, now) && connects.record(&client_id, now).is_some()
    }

    /// Records a successful connect. `is_takeover` means that it took over another connection. Returns whether to log
    /// flapping, which is at most once a minute.
    pub(crate) fn record(&self, client_id: &str, is_takeover: bool, now: Instant) -> bool {
        let mut counts = self.0.lock();
        counts.connects.record(&client_id, now);
        is_takeover && counts.takeovers.record(&client_id, now).is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn excess_connects_are_rejected_for_a_minute() {
        let reconnects = FlappingDetector::new(3);
        let mut now = Instant::now();
        for _ in 0..3 {
            for _ in 0..3 {
                assert!(!reconnects.is_rate_limited("loop", now));
                reconnects.record("loop", false, now);
            }
            assert!(!reconnects.is_rate_limited("other", now));
            for _ in 0..60 {
                assert!(reconnects.is_rate_limited("loop", now));
                now += SECOND;
            }
        }
        let free = FlappingDetector::new(0);
        assert!((0..100).all(|_| !free.record("loop", false, now) && !free.is_rate_limited("loop", now)));
    }

    #[test]
    fn failed_and_slow_connects_are_not_limited() {
        let reconnects = FlappingDetector::new(3);
        let mut now = Instant::now();
        assert!((0..100).all(|_| !reconnects.is_rate_limited("victim", now)));
        for _ in 0..100 {
            assert!(!reconnects.is_rate_limited("slow", now));
            reconnects.record("slow", false, now);
            now += 21 * SECOND;
        }
    }

    #[test]
    fn flapping_is_reported_once_a_minute() {
        let reconnects = FlappingDetector::new(0);
        let start = Instant::now();
        // One connect per second, for three minutes.
        let reported = (0..180).filter(|second| reconnects.record("twin", true, start + *second * SECOND));
        assert_eq!(reported.collect::<Vec<_>>(), [19, 79, 139]);
        assert!((0..180).all(|second| !reconnects.record("alone", false, start + second * SECOND)));
        // 19 per minute is below the threshold.
        assert!((0..100).all(|turn| !reconnects.record(
            "seldom",
            true,
            start + turn * 3_200 * SECOND / 1_000
        )));
    }
}
