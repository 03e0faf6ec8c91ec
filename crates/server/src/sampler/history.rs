//! The readings of the last 15 minutes. A sample is the difference between two consecutive readings.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;
use zwerm_api_types::{History as Limits, Sample};

use super::counts::Counts;

const INTERVAL_MS: u64 = Limits::INTERVAL_S as u64 * 1_000;
/// The number of readings, including the one at which the oldest sample begins.
const MAX_READINGS: usize = (Limits::MAX_MINUTES * 60 / Limits::INTERVAL_S) as usize + 1;

/// The state of a node at the end of an interval.
#[derive(Debug, Clone)]
pub(super) struct Reading {
    /// The cluster time.
    pub(super) now_ms: u64,
    pub(super) connected: u64,
    pub(super) queued_messages: u64,
    pub(super) counts: Counts,
}

impl Reading {
    /// Returns the start of the interval in which the reading was taken.
    fn at_ms(&self) -> u64 {
        self.now_ms - self.now_ms % INTERVAL_MS
    }
}

/// The readings of a node, oldest first.
#[derive(Debug, Default)]
pub(super) struct History(VecDeque<Reading>);

impl History {
    /// Returns whether a reading should be taken. That includes the case that the clock was set back by more than an
    /// interval.
    pub(super) fn is_due(&self, now_ms: u64) -> bool {
        self.0.back().is_none_or(|last| {
            !(last.at_ms().saturating_sub(INTERVAL_MS)..last.at_ms() + INTERVAL_MS).contains(&now_ms)
        })
    }

    /// Appends a reading. If the clock was set back, it replaces the readings that now lie in the future.
    pub(super) fn push(&mut self, reading: Reading) {
        self.0.retain(|earlier| earlier.at_ms() < reading.at_ms());
        if self.0.len() == MAX_READINGS {
            self.0.pop_front();
        }
        self.0.push_back(reading);
    }

    /// Returns the oldest counts that were read within `window` before `now`.
    pub(super) fn start_of(&self, window: Duration, now: Instant) -> Option<&Counts> {
        let mut counts = self.0.iter().map(|reading| &reading.counts);
        counts.find(|counts| now.saturating_duration_since(counts.at) <= window)
    }

    /// Returns the samples of the last `minutes`, oldest first.
    pub(super) fn samples(&self, minutes: u32) -> Vec<Sample> {
        let after_ms = self.0.back().map_or(0, Reading::at_ms).saturating_sub(u64::from(minutes) * 60_000);
        let intervals = self.0.iter().zip(self.0.iter().skip(1));
        intervals.filter(|(_, end)| end.at_ms() > after_ms).map(|(start, end)| sample(start, end)).collect()
    }
}

fn sample(start: &Reading, end: &Reading) -> Sample {
    let old = &start.counts;
    let new = &end.counts;
    Sample {
        at_ms: end.at_ms(),
        connected: end.connected,
        messages_in_per_s: new.rate(new.messages_in.saturating_sub(old.messages_in), old),
        messages_out_per_s: new.rate(new.messages_out.saturating_sub(old.messages_out), old),
        drops_per_s: new.drop_rates(old),
        queued_messages: end.queued_messages,
        publish_ack_p99_ms: new.publish_acks.since(&old.publish_acks).p99_ms(),
    }
}

#[cfg(test)]
mod tests {
    use zwerm_runtime::HistogramSnapshot;

    use super::*;

    /// Samples a node once per second. It receives 100 messages per second, and drops 50 in the seventh second.
    fn run(history: &mut History, start: Instant, clock: impl Fn(u64) -> u64, seconds: std::ops::Range<u64>) {
        for second in seconds {
            let counts = Counts {
                at: start + Duration::from_secs(second),
                messages_in: 100 * second,
                messages_out: 0,
                drops: [("queue_full", if second < 7 { 0 } else { 50 })].into(),
                publish_acks: HistogramSnapshot::default(),
                syncs: HistogramSnapshot::default(),
            };
            let now_ms = clock(second);
            if history.is_due(now_ms) {
                history.push(Reading { now_ms, connected: second, queued_messages: 0, counts });
            }
        }
    }

    #[test]
    fn samples_are_aligned_and_cover_at_most_fifteen_minutes() {
        let mut history = History::default();
        let start = Instant::now();
        let clock = |second| 1_000_003 + second * 1_000;
        run(&mut history, start, clock, 0..16);
        let figures = |sample: &Sample| {
            (sample.at_ms, sample.messages_in_per_s, sample.drops_per_s.get("queue_full").copied())
        };
        assert_eq!(
            history.samples(15).iter().map(figures).collect::<Vec<_>>(),
            [(1_005_000, 100.0, None), (1_010_000, 100.0, Some(10.0)), (1_015_000, 100.0, None)]
        );
        run(&mut history, start, clock, 16..2_001);
        assert_eq!([1, 15, 60].map(|minutes| history.samples(minutes).len()), [12, 180, 180]);
        let minute_ago = history.start_of(Duration::from_secs(60), start + Duration::from_secs(2_000));
        assert_eq!(minute_ago.unwrap().messages_in, 194_000);
    }

    #[test]
    fn sampling_continues_after_the_clock_is_set_back() {
        let mut history = History::default();
        let start = Instant::now();
        run(&mut history, start, |second| 9_000_000 + second * 1_000, 0..20);
        run(&mut history, start, |second| 1_000_000 + second * 1_000, 20..31);
        let times: Vec<u64> = history.samples(15).iter().map(|sample| sample.at_ms).collect();
        assert_eq!(times, [1_025_000, 1_030_000]);
    }
}
