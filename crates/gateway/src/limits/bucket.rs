//! A token bucket: a rate limit with a burst.
//!
//! It reads no clock; the caller passes the time. Start at [`TokenBucket::take`].

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

/// A bucket that refills at a steady rate, up to its burst size. It counts in whole nanoseconds, so no fraction of a
/// token is lost between calls.
#[derive(Debug, Clone)]
pub struct TokenBucket {
    /// Tokens per second.
    rate: NonZeroU32,
    /// The time to refill one token.
    interval: Duration,
    /// The time to refill an empty bucket.
    fill_time: Duration,
    /// The time at which the bucket was, or would have been, empty.
    empty_at: Instant,
}

impl TokenBucket {
    /// Creates a full bucket that refills at `rate` tokens per second and holds at most `burst`.
    #[must_use]
    pub fn new(rate: NonZeroU32, burst: NonZeroU32, now: Instant) -> Self {
        let interval = Duration::from_secs(1) / rate.get();
        let fill_time = interval * burst.get();
        Self { rate, interval, fill_time, empty_at: now.checked_sub(fill_time).unwrap_or(now) }
    }

    /// Takes up to `max` tokens, and returns how many were taken.
    pub fn take(&mut self, max: usize, now: Instant) -> usize {
        let filled = now.saturating_duration_since(self.empty_at);
        if filled > self.fill_time {
            self.empty_at += filled - self.fill_time;
        }
        let available = filled.min(self.fill_time).as_nanos() / self.interval.as_nanos().max(1);
        let taken = usize::try_from(available).unwrap_or(usize::MAX).min(max);
        self.empty_at += self.interval * u32::try_from(taken).unwrap_or(u32::MAX);
        taken
    }

    /// Takes `count` tokens even if they are not available. The debt is repaid before any further token can be taken.
    pub fn spend(&mut self, count: usize, now: Instant) {
        // Cap the bucket at its burst size first.
        self.take(0, now);
        let count = u64::try_from(count).unwrap_or(u64::MAX);
        let nanos = count.saturating_mul(1_000_000_000) / u64::from(self.rate.get());
        self.empty_at += Duration::from_nanos(nanos);
    }

    /// Refunds one token.
    pub fn refund(&mut self) {
        self.empty_at = self.empty_at.checked_sub(self.interval).unwrap_or(self.empty_at);
    }

    /// Returns the time until a token is available, or zero if one is available now.
    #[must_use]
    pub fn wait(&self, now: Instant) -> Duration {
        (self.empty_at + self.interval).saturating_duration_since(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bucket(rate: u32, burst: u32, now: Instant) -> TokenBucket {
        TokenBucket::new(NonZeroU32::new(rate).unwrap(), NonZeroU32::new(burst).unwrap(), now)
    }

    #[test]
    fn allows_a_burst_then_the_rate() {
        let start = Instant::now() + Duration::from_secs(100);
        let mut bucket = bucket(10, 3, start);
        assert_eq!(bucket.take(2, start), 2);
        assert_eq!(bucket.take(2, start), 1);
        assert_eq!(bucket.take(1, start), 0);
        assert_eq!(bucket.wait(start), Duration::from_millis(100));
        let later = start + Duration::from_millis(99);
        assert_eq!((bucket.take(1, later), bucket.wait(later)), (0, Duration::from_millis(1)));
        let later = start + Duration::from_millis(250);
        assert_eq!(bucket.wait(later), Duration::ZERO);
        assert_eq!(bucket.take(9, later), 2);
        assert_eq!(bucket.wait(later), Duration::from_millis(50), "half a token is kept");
        bucket.refund();
        assert_eq!((bucket.take(2, later), bucket.wait(later)), (1, Duration::from_millis(50)));
    }

    #[test]
    fn debt_is_repaid_first() {
        let start = Instant::now() + Duration::from_secs(100);
        let mut bucket = bucket(1_000, 500, start);
        bucket.spend(400, start);
        assert_eq!(bucket.wait(start), Duration::ZERO);
        bucket.spend(2_100, start);
        assert_eq!(bucket.wait(start), Duration::from_millis(2_001));
        let later = start + Duration::from_secs(60);
        bucket.spend(500, later);
        assert_eq!((bucket.take(1, later), bucket.wait(later)), (0, Duration::from_millis(1)));
    }

    #[test]
    fn refill_is_capped_at_the_burst() {
        let start = Instant::now() + Duration::from_secs(100);
        let mut bucket = bucket(1000, 5, start);
        assert_eq!(bucket.take(5, start), 5);
        let later = start + Duration::from_secs(3600);
        assert_eq!(bucket.take(100, later), 5);
        assert_eq!(bucket.take(100, later), 0);
    }

    #[test]
    fn long_term_rate_is_exact_at_any_polling_interval() {
        for step_us in [100, 1_370, 33_333, 100_000] {
            let start = Instant::now() + Duration::from_secs(100);
            let mut bucket = bucket(500, 50, start);
            let mut taken = bucket.take(usize::MAX, start);
            let mut now = start;
            while now < start + Duration::from_secs(10) {
                now += Duration::from_micros(step_us);
                taken += bucket.take(usize::MAX, now);
            }
            let due = 50 + (500 * (now - start).as_micros() / 1_000_000) as usize;
            assert_eq!(taken, due, "every {step_us} µs");
        }
    }
}
