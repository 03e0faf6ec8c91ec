//! The record of when each node reported that it was not ready.
//!
//! Start at `Readiness::record`.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use crate::network::Side;

/// The periods in which each node was not ready. A period that has not ended extends to `Duration::MAX`.
#[derive(Debug, Clone, Default)]
pub(crate) struct Readiness(BTreeMap<Side, Vec<Range<Duration>>>);

impl Readiness {
    /// Records an observation. The times of one node must not decrease.
    pub(crate) fn record(&mut self, node: Side, at: Duration, is_ready: bool) {
        let periods = self.0.entry(node).or_default();
        match periods.last_mut().filter(|period| period.end == Duration::MAX) {
            Some(period) if is_ready => period.end = at,
            None if !is_ready => periods.push(at..Duration::MAX),
            _ => {}
        }
    }

    /// Returns the periods in which a node was not ready.
    pub(crate) fn unready_periods(&self, node: Side) -> &[Range<Duration>] {
        self.0.get(&node).map_or(&[], Vec::as_slice)
    }

    /// Returns for how much of a period a node was not ready.
    pub(crate) fn unready_time(&self, node: Side, period: &Range<Duration>) -> Duration {
        let overlap = |unready: &Range<Duration>| {
            unready.end.min(period.end).saturating_sub(unready.start.max(period.start))
        };
        self.unready_periods(node).iter().map(overlap).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_overlap_with_unready_periods_counts() {
        let s = Duration::from_secs;
        let mut readiness = Readiness::default();
        for (at, is_ready) in [(0, true), (2, false), (3, false), (5, true), (6, true), (8, false)] {
            readiness.record(1, s(at), is_ready);
        }
        assert_eq!(readiness.unready_time(1, &(s(3)..s(11))), s(5));
        assert_eq!(readiness.unready_time(1, &(s(5)..s(8))), s(0));
        assert_eq!(readiness.unready_time(2, &(s(0)..s(11))), s(0));
    }
}
