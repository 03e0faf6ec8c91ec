//! Finds the highest rate that a broker sustains, by bisection. Start at [`RateSearch::next_rate`].

use std::collections::BTreeMap;

/// The range of the search, in messages per second.
const MIN_RATE: u32 = 100;
const MAX_RATE: u32 = 1_000_000;

/// The search ends when a rate has failed that is at most this factor above the highest sustained one.
const PRECISION: f64 = 1.25;

/// Whether each rate that was tried was sustained.
#[derive(Debug)]
pub(super) struct RateSearch(pub(super) BTreeMap<u32, bool>);

impl RateSearch {
    /// Returns the highest sustained rate.
    pub(super) fn highest(&self) -> Option<u32> {
        self.0.iter().rev().find_map(|(rate, is_sustained)| is_sustained.then_some(*rate))
    }

    /// Returns the rate to try next, or `None` if the search is over.
    pub(super) fn next_rate(&self) -> Option<u32> {
        let sustained = self.highest();
        let failed = self.0.keys().copied().find(|rate| Some(*rate) > sustained);
        let next = match (sustained, failed) {
            (None, None) => MIN_RATE,
            (None, Some(failed)) => failed / 2,
            (Some(sustained), None) => sustained * 2,
            (Some(sustained), Some(failed)) => {
                let [low, high] = [sustained, failed].map(f64::from);
                (high / low > PRECISION).then(|| (low * high).sqrt() as u32)?
            }
        };
        (MIN_RATE..=MAX_RATE).contains(&next).then_some(next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn search(is_sustained: impl Fn(u32) -> bool) -> Option<u32> {
        let mut search = RateSearch([400, 2_000].map(|rate| (rate, is_sustained(rate))).into());
        while let Some(rate) = search.next_rate() {
            assert_eq!(search.0.insert(rate, is_sustained(rate)), None, "{rate} was tried twice");
        }
        search.highest()
    }

    #[test]
    fn the_result_is_just_below_the_capacity() {
        for capacity in [100, 399, 400, 1_500, 5_000, 90_000] {
            let found = search(|rate| rate <= capacity).unwrap();
            assert!((capacity * 4 / 5..=capacity).contains(&found), "{found} of {capacity}");
        }
        assert_eq!(search(|_| false), None);
        assert_eq!(search(|rate| rate == 2_000), Some(2_000), "a failure at a lower rate is noise");
    }
}
