//! A cache admission filter for topics. A topic that is used only once, such as a per-request response topic, is not
//! worth caching.
//!
//! It stores one bit per hash and is reset periodically. Start at [`CacheAdmissionFilter::check_and_insert`].

const WORDS: usize = 32;

/// The number of hashes recorded before the filter is reset. A quarter of the bits are set by then. A false positive
/// merely caches a topic early.
const MAX_HASHES: u32 = 512;

/// A bit set indexed by hash.
#[derive(Debug, Default)]
pub(super) struct CacheAdmissionFilter {
    bits: [u64; WORDS],
    recorded: u32,
}

impl CacheAdmissionFilter {
    /// Records a hash, and returns whether it was probably seen before.
    pub(super) fn check_and_insert(&mut self, hash: u64) -> bool {
        let word = (hash / 64) as usize % WORDS;
        let bit = 1 << (hash % 64);
        let Some(word) = self.bits.get_mut(word) else { return false };
        if *word & bit != 0 {
            return true;
        }
        *word |= bit;
        self.recorded += 1;
        if self.recorded == MAX_HASHES {
            *self = Self::default();
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use std::hash::BuildHasher as _;

    use foldhash::fast::FixedState;

    use super::*;

    #[test]
    fn detects_repeats_with_few_false_positives() {
        let mut once = CacheAdmissionFilter::default();
        let hasher = FixedState::default();
        let topics = |from: u32| (from..from + 100).map(|topic| hasher.hash_one(topic));
        let mut known = || topics(0).filter(|hash| once.check_and_insert(*hash)).count();
        assert!(known() < 20);
        assert_eq!(known(), 100);
        let false_positives =
            (1_000..11_000_u32).filter(|topic| once.check_and_insert(hasher.hash_one(topic))).count();
        assert!(false_positives < 2_000, "{false_positives} false positives in 10,000");
    }
}
