//! A persistent sorted multiset of compact routes, stored as a radix tree over their hashes.
//!
//! The buckets are large, exactly sized arrays of 12-byte entries, so that pointers and reference counts add only a few
//! bytes per route. A change copies one bucket, and the branches above it that a snapshot shares. Start at
//! [`RouteTree::insert`].

use std::array;
use std::sync::Arc;

use crate::shape::CompactRoute;

/// The number of hash bits that select a child at each branch, starting with the most significant.
const BITS: u32 = 3;
const FANOUT: usize = 1 << BITS;
/// A bucket with more entries is split, unless they all have the same hash.
const MAX_BUCKET: usize = 96;
/// A branch with at most this many entries becomes a bucket again.
const MERGE_THRESHOLD: usize = 48;

/// One route. The order of the fields is the sort order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C, packed(4))]
pub(crate) struct Entry {
    hash: u64,
    /// The number that stands for the destination.
    pub(crate) slot: u16,
    tag: u16,
}

impl Entry {
    pub(crate) fn new(route: CompactRoute, slot: u16) -> Self {
        Self { hash: route.hash, slot, tag: route.tag }
    }

    pub(crate) fn route(self) -> CompactRoute {
        CompactRoute { hash: self.hash, tag: self.tag }
    }
}

/// Cloning is O(1).
#[derive(Clone)]
pub(crate) enum RouteTree {
    Branch(Arc<[Self; FANOUT]>),
    /// Sorted entries, which may repeat.
    Bucket(Arc<[Entry]>),
}

impl Default for RouteTree {
    fn default() -> Self {
        Self::Bucket(Arc::default())
    }
}

impl RouteTree {
    /// Builds a tree at once, which is faster than inserting each entry.
    pub(crate) fn new(mut entries: Vec<Entry>) -> Self {
        entries.sort_unstable();
        Self::build(&entries, 0)
    }

    /// Builds the subtree for sorted entries whose hashes agree in the first `depth` bits.
    fn build(mut entries: &[Entry], depth: u32) -> Self {
        if !needs_split(entries) {
            return Self::Bucket(entries.into());
        }
        Self::Branch(Arc::new(array::from_fn(|index| {
            let (own, rest) =
                entries.split_at(entries.partition_point(|entry| child(entry.hash, depth) <= index));
            entries = rest;
            Self::build(own, depth + BITS)
        })))
    }

    /// Returns the entries with this hash.
    pub(crate) fn get(&self, hash: u64) -> impl Iterator<Item = Entry> {
        let mut node = self;
        let mut depth = 0;
        let entries = loop {
            match node {
                Self::Branch(children) => (node, depth) = (&children[child(hash, depth)], depth + BITS),
                Self::Bucket(entries) => break entries,
            }
        };
        let first = entries.partition_point(|entry| entry.hash < hash);
        entries[first..].iter().copied().take_while(move |entry| entry.hash == hash)
    }

    /// Adds an entry, even if there is an equal one.
    pub(crate) fn insert(&mut self, entry: Entry) {
        self.insert_at(0, entry);
    }

    fn insert_at(&mut self, depth: u32, entry: Entry) {
        match self {
            Self::Branch(children) => {
                Arc::make_mut(children)[child(entry.hash, depth)].insert_at(depth + BITS, entry);
            }
            Self::Bucket(entries) => {
                let (before, after) = entries.split_at(entries.partition_point(|other| *other < entry));
                let grown: Arc<[Entry]> = before.iter().chain([&entry]).chain(after).copied().collect();
                *self = if needs_split(&grown) { Self::build(&grown, depth) } else { Self::Bucket(grown) };
            }
        }
    }

    /// Removes one entry that equals `entry`, and returns whether there was one.
    pub(crate) fn remove(&mut self, entry: Entry) -> bool {
        self.remove_at(0, entry)
    }

    fn remove_at(&mut self, depth: u32, entry: Entry) -> bool {
        match self {
            Self::Branch(children) => {
                let removed =
                    Arc::make_mut(children)[child(entry.hash, depth)].remove_at(depth + BITS, entry);
                self.merge_if_small();
                removed
            }
            Self::Bucket(entries) => {
                let Ok(at) = entries.binary_search(&entry) else { return false };
                *entries = entries[..at].iter().chain(&entries[at + 1..]).copied().collect();
                true
            }
        }
    }

    /// Removes all entries of a slot, and passes each to `removed`. It visits the whole tree.
    pub(crate) fn remove_slot(&mut self, slot: u16, removed: &mut impl FnMut(Entry)) {
        match self {
            Self::Branch(children) => {
                Arc::make_mut(children).iter_mut().for_each(|child| child.remove_slot(slot, removed));
                self.merge_if_small();
            }
            Self::Bucket(entries) if entries.iter().any(|entry| entry.slot == slot) => {
                entries.iter().filter(|entry| entry.slot == slot).copied().for_each(removed);
                *entries = entries.iter().filter(|entry| entry.slot != slot).copied().collect();
            }
            Self::Bucket(_) => {}
        }
    }

    fn merge_if_small(&mut self) {
        let Self::Branch(children) = self else { return };
        let len = |child: &Self| match child {
            Self::Branch(_) => MERGE_THRESHOLD + 1,
            Self::Bucket(entries) => entries.len(),
        };
        if children.iter().map(len).sum::<usize>() <= MERGE_THRESHOLD {
            let mut entries = Vec::with_capacity(MERGE_THRESHOLD);
            self.for_each(&mut |entry| entries.push(entry));
            *self = Self::Bucket(entries.into());
        }
    }

    /// Visits all entries in order.
    pub(crate) fn for_each(&self, visit: &mut impl FnMut(Entry)) {
        match self {
            Self::Branch(children) => children.iter().for_each(|child| child.for_each(visit)),
            Self::Bucket(entries) => entries.iter().copied().for_each(visit),
        }
    }
}

/// Returns whether sorted entries are too many for a bucket. Different hashes differ in a bit that no branch above has
/// used, so splitting ends before the bits run out.
fn needs_split(entries: &[Entry]) -> bool {
    entries.len() > MAX_BUCKET
        && entries.first().map(|entry| entry.hash) != entries.last().map(|entry| entry.hash)
}

/// Returns the index of the child for `hash`, at a branch below which `depth` bits have been used.
fn child(hash: u64, depth: u32) -> usize {
    (hash << depth >> (u64::BITS - BITS)) as usize
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn listed(tree: &RouteTree) -> Vec<Entry> {
        let mut entries = Vec::new();
        tree.for_each(&mut |entry| entries.push(entry));
        entries
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn behaves_like_a_multiset_and_snapshots_are_unaffected(
            // The hashes are all equal, differ only in their last bits, differ only in their first, or are spread out.
            mask in prop::sample::select(vec![0, 1, 0xff, 0xf << 60, u64::MAX]),
            steps in prop::collection::vec((0_u8..4, any::<u64>(), 0_u16..3), 0..1_500),
        ) {
            let mut tree = RouteTree::default();
            let mut model = Vec::<Entry>::new();
            for (action, random, slot) in steps {
                let mut entry = Entry { hash: random & mask, slot, tag: 0 };
                if action > 0 {
                    tree.insert(entry);
                    model.insert(model.partition_point(|other| *other < entry), entry);
                } else {
                    entry = model.get(random as usize % (2 * model.len() + 1)).copied().unwrap_or(entry);
                    let known = model.binary_search(&entry).map(|at| model.remove(at));
                    prop_assert_eq!(tree.remove(entry), known.is_ok());
                }
                prop_assert!(tree.get(entry.hash).eq(model.iter().copied().filter(|other| other.hash == entry.hash)));
            }
            let snapshot = tree.clone();
            let mut removed = Vec::new();
            tree.remove_slot(0, &mut |entry| removed.push(entry));
            let (gone, kept): (Vec<Entry>, Vec<Entry>) = model.iter().partition(|entry| entry.slot == 0);
            prop_assert_eq!((&removed, &listed(&tree)), (&gone, &kept));
            prop_assert!(kept.iter().all(|entry| tree.remove(*entry)));
            prop_assert!(matches!(tree, RouteTree::Bucket(entries) if entries.is_empty()));
            prop_assert_eq!(&listed(&snapshot), &model);
            prop_assert_eq!(listed(&RouteTree::new(model.iter().rev().copied().collect())), model);
        }
    }
}
