//! Finds the most frequent names in a stream with bounded memory, with the Space-Saving algorithm (Metwally, Agrawal
//! and El Abbadi, 2005).

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// What was counted for a name since it entered the table. It never exceeds the true amount.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Amount {
    pub(super) messages: u64,
    pub(super) bytes: u64,
}

/// A table that contains every name with more than one in `capacity` of all messages.
#[derive(Debug)]
pub(super) struct HeavyHitters {
    capacity: usize,
    /// Each name's rank, which includes that of the name that it replaced, and its own amount.
    entries: HashMap<Arc<str>, (u64, Amount)>,
    by_rank: BTreeSet<(u64, Arc<str>)>,
}

impl HeavyHitters {
    pub(super) fn new(capacity: usize) -> Self {
        Self { capacity, entries: HashMap::new(), by_rank: BTreeSet::new() }
    }

    pub(super) fn add(&mut self, name: &str, Amount { messages, bytes }: Amount) {
        let (name, (rank, own)) = match self.entries.remove_entry(name) {
            Some((name, entry)) => {
                self.by_rank.remove(&(entry.0, Arc::clone(&name)));
                (name, entry)
            }
            None => (name.into(), (self.make_room(), Amount::default())),
        };
        let own = Amount { messages: own.messages + messages, bytes: own.bytes + bytes };
        self.by_rank.insert((rank + messages, Arc::clone(&name)));
        self.entries.insert(name, (rank + messages, own));
    }

    /// Evicts the lowest name if the table is full, and returns its rank.
    fn make_room(&mut self) -> u64 {
        if self.entries.len() < self.capacity {
            return 0;
        }
        let Some((rank, name)) = self.by_rank.pop_first() else { return 0 };
        self.entries.remove(&name);
        rank
    }

    /// Returns the names with their amounts, largest first.
    pub(super) fn into_sorted(self) -> Vec<(Arc<str>, Amount)> {
        let mut all: Vec<_> = self.entries.into_iter().map(|(name, (_, own))| (name, own)).collect();
        all.sort_unstable_by(|one, other| (other.1.messages, &one.0).cmp(&(one.1.messages, &other.0)));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_names_survive_a_flood_of_unique_ones() {
        let mut table = HeavyHitters::new(16);
        let one = Amount { messages: 1, bytes: 10 };
        for number in 0..10_000 {
            table.add(&format!("unique/{number}"), one);
            table.add(if number % 4 == 0 { "second" } else { "first" }, one);
        }
        let sorted = table.into_sorted();
        let top: Vec<_> =
            sorted.iter().take(3).map(|(name, own)| (&name[..5], own.messages, own.bytes)).collect();
        assert_eq!(top, [("first", 7_500, 75_000), ("secon", 2_500, 25_000), ("uniqu", 1, 10)]);
        assert_eq!(sorted.len(), 16);
    }
}
