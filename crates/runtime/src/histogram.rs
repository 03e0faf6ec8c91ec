//! A lock-free histogram of durations, with fixed buckets from 100 µs to 10 s.
//!
//! The buckets are the same on every node, so that snapshots of different nodes and times can be added and subtracted.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The inclusive upper bounds of the buckets, in microseconds. A last bucket holds everything longer.
const BOUNDS_US: [u64; 16] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000, 10_000_000,
];

const BUCKETS: usize = BOUNDS_US.len() + 1;

/// Counts durations in fixed buckets. Any number of threads can record and read at the same time.
#[derive(Debug, Default)]
pub struct Histogram {
    counts: [AtomicU64; BUCKETS],
    sum_us: AtomicU64,
}

impl Histogram {
    /// Records `count` events that each took `duration`.
    pub fn record(&self, duration: Duration, count: u64) {
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        if let Some(bucket) = self.counts.get(BOUNDS_US.partition_point(|bound| *bound < micros)) {
            bucket.fetch_add(count, Ordering::Relaxed);
        }
        self.sum_us.fetch_add(micros.saturating_mul(count), Ordering::Relaxed);
    }

    /// Returns the current counts. An event that is being recorded may be in its bucket but not yet in the sum.
    #[must_use]
    pub fn snapshot(&self) -> HistogramSnapshot {
        HistogramSnapshot {
            counts: self.counts.each_ref().map(|count| count.load(Ordering::Relaxed)),
            sum_us: self.sum_us.load(Ordering::Relaxed),
        }
    }
}

/// The counts of a [`Histogram`] at one time, or their difference between two times.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HistogramSnapshot {
    /// The number of events in each bucket, shortest first. The counts are not cumulative.
    pub counts: [u64; BUCKETS],
    /// The sum of all durations, in microseconds.
    pub sum_us: u64,
}

impl HistogramSnapshot {
    /// Returns the number of events.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().fold(0, |total, count| total.saturating_add(*count))
    }

    /// Returns the events that were recorded after `earlier`.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        self.combine(earlier, u64::saturating_sub)
    }

    /// Returns the events of both snapshots.
    #[must_use]
    pub fn plus(&self, other: &Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    fn combine(mut self, other: &Self, operation: fn(u64, u64) -> u64) -> Self {
        for (count, other) in self.counts.iter_mut().zip(other.counts) {
            *count = operation(*count, other);
        }
        Self { counts: self.counts, sum_us: operation(self.sum_us, other.sum_us) }
    }

    /// Returns each finite upper bound with the number of events that took at most that long.
    pub fn cumulative(&self) -> impl Iterator<Item = (Duration, u64)> {
        BOUNDS_US.into_iter().zip(self.counts).scan(0u64, |total, (bound, count)| {
            *total = total.saturating_add(count);
            Some((Duration::from_micros(bound), *total))
        })
    }

    /// Estimates the quantile `q`, from 0 to 1, or returns `None` if there are no events.
    ///
    /// Like Prometheus's `histogram_quantile`, it interpolates linearly within a bucket and never exceeds the highest
    /// finite bound.
    #[must_use]
    #[allow(clippy::cast_precision_loss, reason = "the result is an estimate")]
    pub fn quantile(&self, q: f64) -> Option<Duration> {
        let count = self.count();
        if count == 0 {
            return None;
        }
        let rank = q.clamp(0.0, 1.0) * count as f64;
        let mut lower = Duration::ZERO;
        let mut below = 0;
        for (upper, total) in self.cumulative() {
            if total > below && total as f64 >= rank {
                let fraction = (rank - below as f64) / (total - below) as f64;
                return Some(lower + upper.saturating_sub(lower).mul_f64(fraction.clamp(0.0, 1.0)));
            }
            lower = upper;
            below = total;
        }
        Some(lower)
    }

    /// Returns the 99th percentile in milliseconds, rounded to microseconds, or `None` if there are no events.
    #[must_use]
    pub fn p99_ms(&self) -> Option<f64> {
        self.quantile(0.99).map(|p99| (p99.as_secs_f64() * 1e6).round() / 1e3)
    }
}

impl std::iter::Sum for HistogramSnapshot {
    fn sum<I: Iterator<Item = Self>>(snapshots: I) -> Self {
        snapshots.fold(Self::default(), |total, snapshot| total.plus(&snapshot))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn recorded(events: &[(u64, u64)]) -> HistogramSnapshot {
        let histogram = Histogram::default();
        for (micros, count) in events {
            histogram.record(Duration::from_micros(*micros), *count);
        }
        histogram.snapshot()
    }

    #[test]
    fn bounds_are_inclusive_and_the_last_bucket_is_unbounded() {
        let snapshot = recorded(&[(0, 1), (100, 2), (101, 4), (10_000_000, 8), (10_000_001, 16)]);
        let totals: Vec<u64> = snapshot.cumulative().map(|(_, total)| total).collect();
        assert_eq!((totals[0], totals[1], totals[14], totals[15]), (3, 7, 7, 15));
        assert_eq!((snapshot.count(), snapshot.sum_us), (31, 240_000_620));
    }

    #[test]
    fn quantiles_interpolate_within_a_bucket() {
        assert_eq!(recorded(&[]).quantile(0.5), None);
        assert_eq!(recorded(&[(700, 10)]).quantile(0.5), Some(Duration::from_micros(750)));
        assert_eq!(recorded(&[(50, 98), (20_000, 2)]).p99_ms(), Some(17.5));
        assert_eq!(recorded(&[(60_000_000, 1)]).p99_ms(), Some(10_000.0));
    }

    #[test]
    fn snapshots_can_be_subtracted_and_added() {
        let earlier = recorded(&[(50, 3)]);
        let added = recorded(&[(50, 1), (3_000, 2)]);
        let later: HistogramSnapshot = [earlier, added].into_iter().sum();
        assert_eq!(later, recorded(&[(50, 4), (3_000, 2)]));
        assert_eq!(later.since(&earlier), added);
    }
}
