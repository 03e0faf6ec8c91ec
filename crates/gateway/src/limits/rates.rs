//! Per-client rate limits, enforced by backpressure: reading pauses until the client is within its rate, and nothing is
//! dropped.
//!
//! It reads no clock. Start at [`RateLimiter::charge`].

use std::num::NonZeroU32;
use std::time::Duration;

use tokio::time::Instant;
use zwerm_access::RoleLimits;

use super::bucket::TokenBucket;

/// The maximum pause, however much a client sent at once. A longer one would delay detecting a disconnect.
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// The per-second limits for each client. The burst equals one second's allowance.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClientRate {
    /// PUBLISH packets per second, or `None` for no limit.
    pub messages: Option<NonZeroU32>,
    /// Bytes per second in all packets, or `None` for no limit. A single packet may be larger, which causes a longer
    /// pause.
    pub bytes: Option<NonZeroU32>,
}

impl ClientRate {
    /// Returns the lower of these limits and those of a client's roles.
    #[must_use]
    pub fn within(self, role: &RoleLimits) -> Self {
        let least = |node: Option<NonZeroU32>, role: Option<u32>| {
            node.into_iter().chain(role.and_then(NonZeroU32::new)).min()
        };
        let bytes = role.max_publish_bytes_rate.map(|bytes| u32::try_from(bytes).unwrap_or(u32::MAX));
        Self { messages: least(self.messages, role.max_publish_rate), bytes: least(self.bytes, bytes) }
    }
}

/// The rate limit state of one client. The default is unlimited.
#[derive(Debug, Default)]
pub struct RateLimiter {
    messages: Option<TokenBucket>,
    bytes: Option<TokenBucket>,
    /// The time until which reading is paused.
    throttled_until: Option<Instant>,
}

impl RateLimiter {
    /// Returns `None` if there are no limits.
    pub fn new(rate: ClientRate, now: Instant) -> Option<Self> {
        let bucket = |rate: Option<NonZeroU32>| rate.map(|rate| TokenBucket::new(rate, rate, now.into_std()));
        let messages = bucket(rate.messages);
        let bytes = bucket(rate.bytes);
        (messages.is_some() || bytes.is_some()).then_some(Self { messages, bytes, throttled_until: None })
    }

    /// Charges a packet to the limits, and returns whether reading is now paused.
    pub fn charge(&mut self, bytes: usize, is_message: bool, now: Instant) -> bool {
        let mut wait = Duration::ZERO;
        for (bucket, count) in [(&mut self.messages, usize::from(is_message)), (&mut self.bytes, bytes)] {
            if let Some(bucket) = bucket.as_mut().filter(|_| count > 0) {
                bucket.spend(count, now.into_std());
                wait = wait.max(bucket.wait(now.into_std()));
            }
        }
        if !wait.is_zero() {
            self.throttled_until = Some(now + wait.min(MAX_PAUSE));
        }
        !wait.is_zero()
    }

    /// Returns the time until which reading is paused, if it is.
    pub fn throttled_until(&self) -> Option<Instant> {
        self.throttled_until
    }

    /// Clears the pause if it has expired.
    pub fn clear_expired(&mut self, now: Instant) {
        self.throttled_until.take_if(|until| *until <= now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rates(messages: u32, bytes: u32, now: Instant) -> RateLimiter {
        let rate = ClientRate { messages: NonZeroU32::new(messages), bytes: NonZeroU32::new(bytes) };
        RateLimiter::new(rate, now).unwrap()
    }

    /// Returns how many packets of this size are read in ten seconds from a client that sends continuously.
    fn taken(mut rates: RateLimiter, size: usize, start: Instant) -> u32 {
        let mut now = start;
        let mut taken = 0;
        while now < start + Duration::from_secs(10) {
            rates.clear_expired(now);
            match rates.throttled_until() {
                Some(until) => now = until,
                None => {
                    taken += 1;
                    rates.charge(size, true, now);
                }
            }
        }
        taken
    }

    #[test]
    fn client_gets_a_one_second_burst_then_its_rate() {
        let start = Instant::now() + Duration::from_secs(100);
        for (messages, bytes, size, expected) in
            [(50, 0, 10, 550), (0, 1_000, 100, 110), (50, 1_000, 100, 110), (50, 1_000_000, 100, 550)]
        {
            let taken = taken(rates(messages, bytes, start), size, start);
            assert!((expected - 1..=expected + 1).contains(&taken), "{messages} {bytes}: {taken}");
        }
        assert!(RateLimiter::new(ClientRate::default(), start).is_none());
    }

    #[test]
    fn large_packet_incurs_debt_and_control_packets_count_only_as_bytes() {
        let now = Instant::now() + Duration::from_secs(100);
        let mut large = rates(0, 1_000, now);
        assert!(large.charge(4_000, true, now));
        let wait = large.throttled_until().unwrap() - now;
        assert!((3_000..=3_001).contains(&wait.as_millis()), "{wait:?}");
        large.clear_expired(now + Duration::from_secs(2));
        assert!(large.throttled_until().is_some());
        large.clear_expired(now + Duration::from_secs(4));
        assert_eq!(large.throttled_until(), None);
        assert!(large.charge(1 << 28, true, now) && large.throttled_until() == Some(now + MAX_PAUSE));
        let mut messages = rates(1, 0, now);
        assert!((0..100).all(|_| !messages.charge(9, false, now)) && messages.charge(9, true, now));
    }
}
