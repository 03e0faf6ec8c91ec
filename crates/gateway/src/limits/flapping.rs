//! Flapping detection: spots clients that probably share a client ID, and limits the connect rate per client ID.
//!
//! Only successful connects count, so an attacker who merely knows an ID cannot lock its client out. Start at
//! [`FlappingDetector::is_rate_limited`].

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use zwerm_authn::WindowCounter;

use crate::event_log::truncate;

/// The number of takeovers of one client ID per minute and node at which it is flapping. Devices often wait five seconds
/// before they reconnect, and a load balancer spreads their connections over the nodes.
const FLAPPING_THRESHOLD: u32 = 4;
/// How long a client counts as flapping. One that keeps doing so is reported again within two minutes.
const FLAPPING_TIME: Duration = Duration::from_secs(150);
/// The number of flapping clients that are remembered. The oldest is dropped for a new one.
const MAX_FLAPPING: usize = 16;

/// The connect counts, shared by all listeners of a node.
#[derive(Debug)]
pub struct FlappingDetector(Mutex<Counts>);

#[derive(Debug)]
struct Counts {
    /// All connects, if there is a limit.
    connects: WindowCounter,
    /// Connections that were taken over. Two clients with the same ID do this to each other.
    takeovers: WindowCounter,
    /// The IDs that were reported, truncated if they are long, and when.
    flapping: VecDeque<(String, Instant)>,
}

impl FlappingDetector {
    /// Allows `limit` connects per client ID and minute, or any number if it is 0.
    pub(crate) fn new(limit: u32) -> Self {
        Self(Mutex::new(Counts {
            connects: WindowCounter::new(limit).without_backoff(),
            takeovers: WindowCounter::new(FLAPPING_THRESHOLD - 1).without_backoff(),
            flapping: VecDeque::new(),
        }))
    }

    /// Returns whether to reject a connect. The lockout lasts one minute from the first rejection.
    pub(crate) fn is_rate_limited(&self, client_id: &str, now: Instant) -> bool {
        let mut counts = self.0.lock();
        let connects = &mut counts.connects;
        connects.is_blocked(&client_id, now)
            || connects.is_at_limit(&client_id, now) && connects.record(&client_id, now).is_some()
    }

    /// Records a successful connect.
    pub(crate) fn record_connect(&self, client_id: &str, now: Instant) {
        self.0.lock().connects.record(&client_id, now);
    }

    /// Records that a connection was taken over. Returns whether to log flapping, which is at most once a minute.
    pub(crate) fn record_takeover(&self, client_id: &str, now: Instant) -> bool {
        let mut counts = self.0.lock();
        if counts.takeovers.record(&client_id, now).is_none() {
            return false;
        }
        let client_id = truncate(client_id);
        counts.flapping.retain(|(known, _)| known != client_id);
        counts.flapping.truncate(MAX_FLAPPING - 1);
        counts.flapping.push_front((client_id.to_owned(), now));
        true
    }

    /// Returns the IDs that have recently been flapping, the latest first.
    #[must_use]
    pub fn flapping(&self, now: Instant) -> Vec<String> {
        let counts = self.0.lock();
        let recent =
            counts.flapping.iter().filter(|(_, at)| now.saturating_duration_since(*at) < FLAPPING_TIME);
        recent.map(|(client_id, _)| client_id.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn excess_connects_are_rejected_for_a_minute() {
        let reconnects = FlappingDetector::new(3);
        let mut now = Instant::now();
        for _ in 0..3 {
            for _ in 0..3 {
                assert!(!reconnects.is_rate_limited("loop", now));
                reconnects.record_connect("loop", now);
            }
            assert!(!reconnects.is_rate_limited("other", now));
            for _ in 0..60 {
                assert!(reconnects.is_rate_limited("loop", now));
                now += SECOND;
            }
        }
        let free = FlappingDetector::new(0);
        (0..100).for_each(|_| free.record_connect("loop", now));
        assert!(!free.is_rate_limited("loop", now));
    }

    #[test]
    fn failed_and_slow_connects_are_not_limited() {
        let reconnects = FlappingDetector::new(3);
        let mut now = Instant::now();
        assert!((0..100).all(|_| !reconnects.is_rate_limited("victim", now)));
        for _ in 0..100 {
            assert!(!reconnects.is_rate_limited("slow", now));
            reconnects.record_connect("slow", now);
            now += 21 * SECOND;
        }
    }

    #[test]
    fn flapping_is_reported_once_a_minute() {
        let reconnects = FlappingDetector::new(0);
        let start = Instant::now();
        // One takeover per second, for three minutes.
        let reported = (0..180).filter(|second| reconnects.record_takeover("twin", start + *second * SECOND));
        assert_eq!(reported.collect::<Vec<_>>(), [3, 63, 123]);
        assert!((0..100).all(|turn| !reconnects.record_takeover("seldom", start + turn * 21 * SECOND)));
        assert_eq!(reconnects.flapping(start + 180 * SECOND), ["twin"]);
        assert!(reconnects.flapping(start + 123 * SECOND + FLAPPING_TIME).is_empty());
    }
}
