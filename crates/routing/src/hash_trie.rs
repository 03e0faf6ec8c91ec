//! A persistent hash trie with string keys. Start at [`HashTrie::get`].
//!
//! Lookups in a large table are dominated by dependent cache misses. Here only the last branch and the bucket miss:
//! keys and values are stored inline in the bucket, and the upper branches stay cached. A trie of topic levels has
//! about ten misses. With a million keys, a B-tree keyed by hash and the persistent maps of two other crates were two
//! to five times slower, or used twice the memory.

use std::array;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use smallvec::SmallVec;

/// The number of hash bits that select a child at each branch.
const BITS: u32 = 4;
const FANOUT: usize = 1 << BITS;
/// A bucket with this many entries is split into a branch on the next write access.
const SPLIT_THRESHOLD: usize = 8;
/// A branch with at most this many entries is merged into a bucket. It is well below [`SPLIT_THRESHOLD`], so that a node near the
/// threshold does not keep changing form.
const MERGE_THRESHOLD: usize = 4;
/// Keys up to this many bytes are stored inline; longer ones are heap-allocated.
const MAX_INLINE_KEY_BYTES: usize = 40;

/// Cloning is O(1) and shares all nodes. A modification copies one path from the root.
#[derive(Clone)]
pub(crate) enum HashTrie<T> {
    Branch(Arc<[Self; FANOUT]>),
    /// Unordered entries.
    Bucket(Arc<[Entry<T>]>),
}

#[derive(Clone)]
pub(crate) struct Entry<T> {
    hash: u64,
    text: SmallVec<u8, MAX_INLINE_KEY_BYTES>,
    value: T,
}

impl<T> Entry<T> {
    fn has_key(&self, hash: u64, text: &str) -> bool {
        self.hash == hash && *self.text == *text.as_bytes()
    }
}

impl<T> Default for HashTrie<T> {
    fn default() -> Self {
        Self::Bucket(Arc::default())
    }
}

impl<T> HashTrie<T> {
    pub(crate) fn get(&self, text: &str) -> Option<&T> {
        if let Self::Bucket(entries) = self {
            // Comparing a few keys is faster than hashing one.
            return entries.iter().find(|entry| *entry.text == *text.as_bytes()).map(|entry| &entry.value);
        }
        let hash = hash(text);
        let mut node = self;
        let mut depth = 0;
        while let Self::Branch(children) = node {
            node = &children[slot(hash, depth)];
            depth += BITS;
        }
        let entry = node.bucket().iter().find(|entry| entry.has_key(hash, text));
        entry.map(|entry| &entry.value)
    }

    /// Returns the entries of a bucket, or an empty slice for a branch.
    fn bucket(&self) -> &[Entry<T>] {
        match self {
            Self::Branch(_) => &[],
            Self::Bucket(entries) => entries,
        }
    }

    /// Returns the number of entries in a bucket, or a value above [`MERGE_THRESHOLD`] for a branch.
    fn weight(&self) -> usize {
        match self {
            Self::Branch(_) => MERGE_THRESHOLD + 1,
            Self::Bucket(entries) => entries.len(),
        }
    }

    /// Appends all keys and values to `all`, in no particular order.
    pub(crate) fn list<'a>(&'a self, all: &mut Vec<(&'a str, &'a T)>) {
        if let Self::Branch(children) = self {
            children.iter().for_each(|slot| slot.list(all));
        }
        // Keys are inserted as `str`, so they are valid UTF-8.
        let text = |entry: &'a Entry<T>| str::from_utf8(&entry.text).unwrap_or_default();
        all.extend(self.bucket().iter().map(|entry| (text(entry), &entry.value)));
    }
}

impl<T: Clone> HashTrie<T> {
    /// Returns the value for `text`, inserting the default if it is missing.
    pub(crate) fn get_or_default(&mut self, text: &str) -> &mut T
    where
        T: Default,
    {
        self.get_or_default_at(0, hash(text), text)
    }

    fn get_or_default_at(&mut self, depth: u32, hash: u64, text: &str) -> &mut T
    where
        T: Default,
    {
        // Once the hash bits are exhausted the bucket just grows, which requires full hash collisions.
        if self.bucket().len() >= SPLIT_THRESHOLD && depth < u64::BITS {
            let entries_for =
                |at| self.bucket().iter().filter(move |entry| slot(entry.hash, depth) == at).cloned();
            *self = Self::Branch(Arc::new(array::from_fn(|at| Self::Bucket(entries_for(at).collect()))));
        }
        let entries = match self {
            Self::Branch(children) => {
                return Arc::make_mut(children)[slot(hash, depth)].get_or_default_at(
                    depth + BITS,
                    hash,
                    text,
                );
            }
            Self::Bucket(entries) => entries,
        };
        let at = entries.iter().position(|entry| entry.has_key(hash, text)).unwrap_or_else(|| {
            let new = Entry { hash, text: text.as_bytes().into(), value: T::default() };
            *entries = entries.iter().cloned().chain([new]).collect();
            entries.len() - 1
        });
        &mut Arc::make_mut(entries)[at].value
    }

    /// Removes the entry for `text`, if any.
    pub(crate) fn remove(&mut self, text: &str) {
        self.remove_at(0, hash(text), text);
    }

    fn remove_at(&mut self, depth: u32, hash: u64, text: &str) {
        match self {
            Self::Branch(children) => {
                Arc::make_mut(children)[slot(hash, depth)].remove_at(depth + BITS, hash, text);
                if children.iter().map(Self::weight).sum::<usize>() <= MERGE_THRESHOLD {
                    *self = Self::Bucket(children.iter().flat_map(Self::bucket).cloned().collect());
                }
            }
            Self::Bucket(entries) => {
                *entries = entries.iter().filter(|entry| !entry.has_key(hash, text)).cloned().collect();
            }
        }
    }
}

/// Hashes with SipHash. Clients choose the keys, and with a weaker hash they could flood one bucket.
fn hash(text: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    hasher.finish()
}

/// Returns the child index for `hash` at a branch where `depth` bits have been consumed.
fn slot(hash: u64, depth: u32) -> usize {
    (hash >> depth) as usize % FANOUT
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn listed<T>(table: &HashTrie<T>) -> Vec<(&str, &T)> {
        let mut all = Vec::new();
        table.list(&mut all);
        all.sort_unstable_by_key(|(text, _)| *text);
        all
    }

    proptest! {
        #[test]
        fn behaves_like_a_map_and_snapshots_are_unaffected(
            steps in prop::collection::vec((0u8..3, 0u16..400, any::<u8>()), 0..1_000),
            snapshot_at in 0usize..1_000,
        ) {
            let mut table = HashTrie::default();
            let mut model = BTreeMap::new();
            let mut snapshot = (table.clone(), model.clone());
            for (at, (action, text, value)) in steps.into_iter().enumerate() {
                // Mix inline and heap-allocated keys.
                let text = text.to_string().repeat(1 + usize::from(text) % 2 * MAX_INLINE_KEY_BYTES);
                if action > 0 {
                    *table.get_or_default(&text) = value;
                    model.insert(text.clone(), value);
                } else {
                    table.remove(&text);
                    model.remove(&text);
                }
                prop_assert_eq!(table.get(&text), model.get(&text));
                if at == snapshot_at {
                    snapshot = (table.clone(), model.clone());
                }
            }
            for (table, model) in [(&table, &model), (&snapshot.0, &snapshot.1)] {
                prop_assert!(listed(table).into_iter().eq(model.iter().map(|(text, value)| (text.as_str(), value))));
                prop_assert!(model.iter().all(|(text, value)| table.get(text) == Some(value)));
            }
        }
    }

    #[test]
    fn an_emptied_trie_collapses_to_one_bucket() {
        let mut table = HashTrie::<()>::default();
        let texts: Vec<_> = (0..1_000).map(|number| number.to_string()).collect();
        for text in &texts {
            table.get_or_default(text);
        }
        assert!(matches!(table, HashTrie::Branch(_)));
        texts[MERGE_THRESHOLD..].iter().for_each(|text| table.remove(text));
        assert_eq!(table.bucket().len(), MERGE_THRESHOLD);
    }

    #[test]
    fn keys_with_colliding_hashes_stay_distinct() {
        let mut table = HashTrie::default();
        let texts: Vec<_> = (0..40).map(|number| number.to_string()).collect();
        for (number, text) in texts.iter().enumerate() {
            *table.get_or_default_at(0, 7, text) = number;
        }
        *table.get_or_default_at(0, 7, "3") = 99;
        table.remove_at(0, 7, "4");
        let mut values: Vec<_> = listed(&table).into_iter().map(|(_, value)| *value).collect();
        values.sort_unstable();
        assert!(values.into_iter().eq((0..40).filter(|number| ![3, 4].contains(number)).chain([99])));
    }
}
