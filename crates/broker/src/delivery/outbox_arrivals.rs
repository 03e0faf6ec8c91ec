//! Deduplicates the outbox messages that reach this node, as `state-machine/src/outbox_dedup.rs` does for a shard.
//!
//! A node is also asked which messages it missed while it was declared down (`lanes/src/in_doubt.rs`). It therefore
//! forgets arrivals only when there are many, and not when the first new one is far ahead. Start at [`OutboxArrivals::is_new`].

use std::collections::{BTreeMap, BTreeSet};

use zwerm_cluster::forward::Origin;
use zwerm_state_machine::limits::OUTBOX_WINDOW;
use zwerm_wire::TopicFilter;

/// The number of arrivals from one shard that are always remembered.
const MIN_REMEMBERED: usize = 1_024;

/// The recent arrivals, by shard.
#[derive(Debug, Default)]
pub(super) struct OutboxArrivals(BTreeMap<u32, Arrivals>);

#[derive(Debug, Default)]
struct Arrivals {
    /// Entries up to this one count as duplicates.
    forgotten: u64,
    seen: BTreeSet<(u64, Option<TopicFilter>)>,
}

impl OutboxArrivals {
    /// Records an arrival for a shared subscription, or with `None` for all others. Returns false if it is a duplicate.
    pub(super) fn is_new(&mut self, origin: Origin, group: Option<&TopicFilter>) -> bool {
        let Arrivals { forgotten, seen } = self.0.entry(origin.shard).or_default();
        if origin.sequence <= *forgotten || !seen.insert((origin.sequence, group.cloned())) {
            return false;
        }
        let newest = seen.last().map_or(0, |(sequence, _)| *sequence);
        while seen.len() > MIN_REMEMBERED
            && let Some(&(oldest, _)) = seen.first()
            && oldest.saturating_add(OUTBOX_WINDOW) <= newest
        {
            seen.pop_first();
            *forgotten = oldest;
        }
        true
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
    fn old_entries_are_forgotten_and_count_as_duplicates() {
        let mut arrivals = OutboxArrivals::default();
        assert!((1..=5_000).all(|sequence| arrivals.is_new(at(sequence), None)));
        assert_eq!(arrivals.0[&3].seen.len(), MIN_REMEMBERED);
        assert!((1..=5_000).all(|sequence| !arrivals.is_new(at(sequence), None)));
        assert!(arrivals.is_new(at(5_000), Some(&TopicFilter::new("$share/g/t").unwrap())));
    }
}
