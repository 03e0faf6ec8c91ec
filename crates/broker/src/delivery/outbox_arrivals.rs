//! Deduplicates the outbox messages that reach this node, as `state-machine/src/outbox_dedup.rs` does for a shard.
//!
//! A node is also asked which messages it missed while it was declared down (`lanes/src/in_doubt.rs`). It therefore
//! forgets arrivals only when there are many, and then keeps one bit for each. The messages that it missed may be redispatched
//! to it while it is still being asked about others. Start at [`OutboxArrivals::is_new`].

use std::collections::{BTreeMap, BTreeSet};

use zwerm_cluster::forward::Origin;
use zwerm_state_machine::limits::OUTBOX_WINDOW;
use zwerm_wire::TopicFilter;

/// The number of arrivals from one shard that are always remembered.
const MIN_REMEMBERED: usize = 1_024;
/// The number of blocks of 64 positions in which forgotten arrivals from one shard are marked.
const MAX_BLOCKS: usize = 4_096;

/// The recent arrivals, by shard.
#[derive(Debug, Default)]
pub(super) struct OutboxArrivals(BTreeMap<u32, Arrivals>);

#[derive(Debug, Default)]
struct Arrivals {
    /// Entries up to this one count as duplicates.
    forgotten: u64,
    seen: BTreeSet<(u64, Option<TopicFilter>)>,
    /// The forgotten entries that had arrived, by block and shared subscription. Nothing is known about the blocks before `first_block`.
    blocks: BTreeMap<(u64, TopicFilter), u64>,
    first_block: u64,
}

impl Arrivals {
    /// Marks a forgotten entry as arrived. Returns whether it is known not to have arrived before.
    fn mark(&mut self, sequence: u64, group: TopicFilter) -> bool {
        let (block, bit) = (sequence / 64, 1 << (sequence % 64));
        if block < self.first_block {
            return false;
        }
        let arrived = self.blocks.entry((block, group)).or_default();
        let is_first = *arrived & bit == 0;
        *arrived |= bit;
        if self.blocks.len() > MAX_BLOCKS
            && let Some(((evicted, _), _)) = self.blocks.pop_first()
        {
            self.first_block = evicted + 1;
        }
        is_first
    }
}

impl OutboxArrivals {
    /// Records an arrival for a shared subscription, or with `None` for all others. Returns false if it is a duplicate.
    pub(super) fn is_new(&mut self, origin: Origin, group: Option<&TopicFilter>) -> bool {
        let arrivals = self.0.entry(origin.shard).or_default();
        if origin.sequence <= arrivals.forgotten || !arrivals.seen.insert((origin.sequence, group.cloned())) {
            return false;
        }
        let newest = arrivals.seen.last().map_or(0, |(sequence, _)| *sequence);
        while arrivals.seen.len() > MIN_REMEMBERED
            && let Some(&(oldest, _)) = arrivals.seen.first()
            && oldest.saturating_add(OUTBOX_WINDOW) <= newest
        {
            arrivals.forgotten = oldest;
            if let Some((_, Some(group))) = arrivals.seen.pop_first() {
                arrivals.mark(oldest, group);
            }
        }
        true
    }

    /// Returns whether an entry is known not to have arrived for a shared subscription. A later copy is then a duplicate.
    pub(super) fn confirm_missing(&mut self, origin: Origin, group: &TopicFilter) -> bool {
        self.is_new(origin, Some(group))
            || self.0.get_mut(&origin.shard).is_some_and(|arrivals| {
                !arrivals.seen.contains(&(origin.sequence, Some(group.clone())))
                    && arrivals.mark(origin.sequence, group.clone())
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(sequence: u64) -> Origin {
        Origin { shard: 3, sequence }
    }

    #[test]
    fn a_missed_entry_is_new_although_a_much_later_one_has_arrived() {
        let mut arrivals = OutboxArrivals::default();
        assert!((1..=5_000).all(|sequence| arrivals.is_new(at(sequence), None)));
        assert!(arrivals.is_new(at(50_000), None));
        assert!(arrivals.is_new(at(5_001), None));
        assert!(!arrivals.is_new(at(5_001), None));
    }

    #[test]
    fn missed_entries_are_reported_after_many_later_arrivals() {
        let group = TopicFilter::new("$share/g/t").unwrap();
        let mut arrivals = OutboxArrivals::default();
        for sequence in (1..=100).chain((30_000..130_000).step_by(3)) {
            assert!(arrivals.is_new(at(sequence), Some(&group)));
        }
        let missing = (1..=30_000).filter(|sequence| arrivals.confirm_missing(at(*sequence), &group));
        assert!(missing.eq(101..30_000));
        assert!(!arrivals.is_new(at(101), Some(&group)), "a late copy is dropped");
        assert!(!arrivals.confirm_missing(at(101), &group), "it is reported once");
        let other = TopicFilter::new("$share/other/t").unwrap();
        assert!(arrivals.confirm_missing(at(100), &other) && arrivals.confirm_missing(at(101), &other));
    }

    #[test]
    fn an_entry_that_is_forgotten_for_one_subscription_has_still_arrived_for_another() {
        let group = TopicFilter::new("$share/g/t").unwrap();
        let mut arrivals = OutboxArrivals::default();
        assert!(arrivals.is_new(at(1), None) && arrivals.is_new(at(1), Some(&group)));
        assert!((5_000..).take(MIN_REMEMBERED - 1).all(|sequence| arrivals.is_new(at(sequence), None)));
        assert_eq!(arrivals.0[&3].forgotten, 1);
        assert!(!arrivals.confirm_missing(at(1), &group));
    }

    #[test]
    fn an_entry_is_not_reported_missing_once_its_block_is_evicted() {
        let group = TopicFilter::new("$share/g/t").unwrap();
        let mut arrivals = OutboxArrivals::default();
        assert!((1..=10_000).all(|number| arrivals.is_new(at(100 * number), Some(&group))));
        assert_eq!(arrivals.0[&3].blocks.len(), MAX_BLOCKS);
        assert!((1..=10_000).all(|number| !arrivals.confirm_missing(at(100 * number), &group)));
    }

    #[test]
    fn old_entries_are_forgotten_and_count_as_duplicates() {
        let mut arrivals = OutboxArrivals::default();
        assert!((1..=5_000).all(|sequence| arrivals.is_new(at(sequence), None)));
        assert_eq!(arrivals.0[&3].seen.len(), MIN_REMEMBERED);
        assert!((1..=5_000).all(|sequence| !arrivals.is_new(at(sequence), None)));
        assert!(arrivals.is_new(at(5_000), Some(&TopicFilter::new("$share/g/t").unwrap())));
    }
}
