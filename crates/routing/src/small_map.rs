//! An ordered persistent map optimized for small sizes.
//!
//! Most trie nodes have one child, most filters one subscriber and most sessions a few filters, but a B-tree leaf always
//! allocates space for sixteen entries. A single entry is therefore stored inline, and a few in a shared slice of exact
//! size. Only large maps use the B-tree. Start at [`SmallMap`].

use std::borrow::Borrow;
use std::fmt;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use imbl::OrdMap;

/// The size at which a map becomes a B-tree.
const PROMOTE_THRESHOLD: usize = 9;
/// The size at which a B-tree becomes a slice again. It is well below [`PROMOTE_THRESHOLD`], so that a map near the threshold does
/// not keep changing form.
const DEMOTE_THRESHOLD: usize = 4;

/// An ordered map that allocates no more than its entries need while it is small. Cloning is O(1).
#[derive(Clone)]
pub struct SmallMap<K, V>(Form<K, V>);

#[derive(Clone)]
enum Form<K, V> {
    Empty,
    One((K, V)),
    /// At least two and fewer than [`PROMOTE_THRESHOLD`] entries, sorted by key.
    Few(Arc<[(K, V)]>),
    /// More than [`DEMOTE_THRESHOLD`] entries.
    Many(OrdMap<K, V>),
}

impl<K, V> Default for SmallMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K, V> SmallMap<K, V> {
    /// Creates an empty map without allocating.
    #[must_use]
    pub const fn new() -> Self {
        Self(Form::Empty)
    }

    /// Returns the number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        match &self.0 {
            Form::Many(map) => map.len(),
            _ => self.slice().len(),
        }
    }

    /// Returns whether the map has no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        matches!(self.0, Form::Empty)
    }

    /// Returns the entries, unless they are in a B-tree.
    fn slice(&self) -> &[(K, V)] {
        match &self.0 {
            Form::One(entry) => std::slice::from_ref(entry),
            Form::Few(list) => list,
            Form::Empty | Form::Many(_) => &[],
        }
    }
}

/// Returns the index of a key in sorted entries, or else the index at which it belongs.
fn search<K: Borrow<Q>, V, Q: Ord + ?Sized>(list: &[(K, V)], key: &Q) -> Result<usize, usize> {
    list.binary_search_by(|(existing, _)| existing.borrow().cmp(key))
}

impl<K: Ord, V> SmallMap<K, V> {
    /// Returns the entries in key order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.entries()
    }

    /// Returns the keys in order.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.entries().map(|(key, _)| key)
    }

    /// Returns the entries from `first` on, in key order.
    pub fn starting_at<'a>(&'a self, first: &K) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, K, V> {
        self.entries_from(Bound::Included(first))
    }

    /// Like [`iter`](Self::iter), with a type that can be named.
    pub(crate) fn entries(&self) -> Iter<'_, K, V> {
        match &self.0 {
            Form::Many(map) => Iter::Many(map.iter()),
            _ => Iter::Few(self.slice().iter()),
        }
    }

    /// Returns the entries from a bound on, in key order.
    pub(crate) fn entries_from<Q>(&self, from: Bound<&Q>) -> Iter<'_, K, V>
    where
        K: Borrow<Q>,
        Q: Ord + ?Sized,
    {
        let range = (from, Bound::Unbounded);
        let list = self.slice();
        if let Form::Many(map) = &self.0 {
            return Iter::Range(map.range::<_, Q>(range));
        }
        let start = list.partition_point(|(key, _)| !RangeBounds::<Q>::contains(&range, key.borrow()));
        Iter::Few(list.get(start..).unwrap_or_default().iter())
    }

    /// Returns the value for `key`.
    pub fn get<Q>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
        Q: Ord + ?Sized,
    {
        match &self.0 {
            Form::Empty => None,
            Form::One((existing, value)) => (existing.borrow() == key).then_some(value),
            Form::Few(list) => list.get(search(list, key).ok()?).map(|(_, value)| value),
            Form::Many(map) => map.get(key),
        }
    }

    /// Returns whether the map has an entry for `key`.
    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }
}

impl<K: Ord + Clone, V: Clone> SmallMap<K, V> {
    /// Returns the value for `key`, after copying what the map shares with its clones.
    pub fn get_mut<Q>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
        Q: Ord + ?Sized,
    {
        match &mut self.0 {
            Form::Empty => None,
            Form::One((existing, value)) => ((*existing).borrow() == key).then_some(value),
            Form::Few(list) => {
                let at = search(list, key).ok()?;
                Arc::make_mut(list).get_mut(at).map(|(_, value)| value)
            }
            Form::Many(map) => map.get_mut(key),
        }
    }

    /// Sets the value for `key`, and returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        if let Form::Many(map) = &mut self.0 {
            return map.insert(key, value);
        }
        let Err(at) = search(self.slice(), &key) else {
            return self.get_mut(&key).map(|old| std::mem::replace(old, value));
        };
        let (before, after) = self.slice().split_at(at);
        let entries = before.iter().cloned().chain([(key, value)]).chain(after.iter().cloned());
        self.0 = Form::from_sorted(self.len() + 1, entries);
        None
    }

    /// Returns the value for `key`, inserting the default if it is missing.
    pub(crate) fn get_or_default<Q>(&mut self, key: &Q) -> &mut V
    where
        K: Borrow<Q> + for<'a> From<&'a Q>,
        Q: Ord + ?Sized,
        V: Default,
    {
        self.get_or_insert_with(key, V::default)
    }

    /// Returns the value for `key`, inserting the result of `value` if it is missing.
    pub(crate) fn get_or_insert_with<Q>(&mut self, key: &Q, value: impl FnOnce() -> V) -> &mut V
    where
        K: Borrow<Q> + for<'a> From<&'a Q>,
        Q: Ord + ?Sized,
    {
        if let Form::Many(ref mut map) = self.0 {
            return map.entry(K::from(key)).or_insert_with(value);
        }
        if self.get(key).is_none() {
            self.insert(K::from(key), value());
        }
        match self.get_mut(key) {
            Some(value) => value,
            None => unreachable!("the key was just inserted"),
        }
    }

    /// Removes the entry for `key`, and returns its value.
    pub fn remove<Q>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
        Q: Ord + ?Sized,
    {
        if let Form::Many(map) = &mut self.0 {
            let value = map.remove(key)?;
            if map.len() <= DEMOTE_THRESHOLD {
                self.0 = Form::from_sorted(map.len(), std::mem::take(map).into_iter());
            }
            return Some(value);
        }
        let (before, from) = self.slice().split_at(search(self.slice(), key).ok()?);
        let ((_, value), after) = from.split_first()?;
        let value = value.clone();
        self.0 = Form::from_sorted(self.len() - 1, before.iter().chain(after).cloned());
        Some(value)
    }
}

impl<K: Ord + Clone, V: Clone> Form<K, V> {
    /// Returns the form that suits `len` entries.
    fn from_sorted(len: usize, mut entries: impl Iterator<Item = (K, V)>) -> Self {
        match len {
            0 | 1 => entries.next().map_or(Self::Empty, Self::One),
            2..PROMOTE_THRESHOLD => Self::Few(entries.collect()),
            _ => Self::Many(entries.collect()),
        }
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for SmallMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        for (key, value) in entries {
            map.insert(key, value);
        }
        map
    }
}

impl<K: Ord + fmt::Debug, V: fmt::Debug> fmt::Debug for SmallMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

/// Entries of a [`SmallMap`] in key order.
pub(crate) enum Iter<'a, K, V> {
    Few(std::slice::Iter<'a, (K, V)>),
    Many(imbl::ordmap::Iter<'a, K, V, imbl::shared_ptr::DefaultSharedPtr>),
    Range(imbl::ordmap::RangedIter<'a, K, V, imbl::shared_ptr::DefaultSharedPtr>),
}

impl<'a, K: Ord, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Few(list) => list.next().map(|(key, value)| (key, value)),
            Self::Many(map) => map.next(),
            Self::Range(range) => range.next(),
        }
    }
}

impl<K: Ord, V> DoubleEndedIterator for Iter<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        match self {
            Self::Few(list) => list.next_back().map(|(key, value)| (key, value)),
            Self::Many(map) => map.next_back(),
            Self::Range(range) => range.next_back(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn behaves_like_a_map(steps in prop::collection::vec((any::<bool>(), 0u8..24, any::<u8>()), 0..200)) {
            let mut map = SmallMap::new();
            let mut model = BTreeMap::new();
            for (insert, key, value) in steps {
                let snapshot = (map.clone(), model.clone());
                if insert {
                    prop_assert_eq!(map.insert(key, value), model.insert(key, value));
                } else {
                    prop_assert_eq!(map.remove(&key), model.remove(&key));
                }
                prop_assert_eq!(map.len(), model.len());
                prop_assert_eq!(map.get(&key), model.get(&key));
                prop_assert!(map.iter().eq(model.iter()));
                prop_assert!(map.starting_at(&key).eq(model.range(key..)));
                prop_assert!(snapshot.0.iter().eq(snapshot.1.iter()));
                prop_assert_eq!(map.is_empty(), model.is_empty());
                prop_assert!(map.slice().len() < PROMOTE_THRESHOLD);
            }
        }
    }

    #[test]
    fn a_value_can_be_changed_in_place_in_every_form() {
        let mut map = SmallMap::new();
        for key in 0..20 {
            map.insert(key, 0);
            *map.get_mut(&key).unwrap() += key;
        }
        assert!(map.iter().all(|(key, value)| key == value));
        assert_eq!(map.get_mut(&20), None);
    }
}
