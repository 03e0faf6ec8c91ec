//! Builds one page of a list from several sorted sources, each of which stops at its own limits.
//!
//! A source returns a [`Run`]: all its items up to some key, which is its *horizon*. Only the items up to the nearest
//! horizon of all sources are certain to have no gaps, so a page ends there, and the next one continues there. Start
//! at [`Run::scan`], [`Run::merge`] and [`Run::into_page`].

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use serde::{Deserialize, Serialize};

use crate::key::Key;
use crate::query::MAX_REPLY_BYTES;

/// The number of entries that are examined for one page.
pub(crate) const MAX_SCANNED: usize = 20_000;

/// The size of the items of one reply as JSON. The rest of the reply is left for its envelope.
pub(crate) const MAX_ITEM_BYTES: usize = MAX_REPLY_BYTES - 128 * 1024;

const DEFAULT_PAGE_SIZE: u32 = 100;
pub(crate) const MAX_PAGE_SIZE: u32 = 1000;

/// Returns the number of items on a page, given the `limit` parameter.
pub(crate) fn page_size(limit: Option<u32>) -> usize {
    limit.unwrap_or(DEFAULT_PAGE_SIZE).clamp(1, MAX_PAGE_SIZE) as usize
}

/// An item of a list.
pub(crate) trait Keyed {
    /// Returns its position in the list.
    fn key(&self) -> Key;

    /// Returns an upper bound of its size as JSON. The default is exact, and costs as much as sending the item.
    fn max_json_len(&self) -> usize
    where
        Self: Serialize + Sized,
    {
        json_len(self)
    }

    /// Combines it with an item of another source that has the same key. By default, that one is discarded.
    fn absorb(&mut self, _other: Self)
    where
        Self: Sized,
    {
    }
}

/// The limits of one scan.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Limits {
    /// The number of items to return.
    pub(crate) items: usize,
    /// The number of entries to examine.
    pub(crate) scanned: usize,
}

impl Limits {
    /// Returns the limits for a page. One more item than fits shows whether the list continues.
    pub(crate) fn for_page(size: usize) -> Self {
        Self { items: size + 1, scanned: MAX_SCANNED }
    }
}

/// Where a run ends.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum End {
    /// The source has no further items.
    Complete,
    /// Further items may follow the last one.
    LastItem,
    /// Further items may follow this key.
    Scanned(Key),
}

/// Consecutive items of a list, in the order of their keys.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Run<T> {
    pub(crate) items: Vec<T>,
    pub(crate) end: End,
}

impl<T: Keyed + Serialize> Run<T> {
    /// Examines sorted entries until a limit is reached. `select` returns the item of an entry, if it has one, and `key`
    /// returns the key of any entry. At least one entry is examined, so that paging always advances.
    pub(crate) fn scan<E>(
        entries: impl Iterator<Item = E>,
        limits: Limits,
        key: impl Fn(&E) -> Key,
        mut select: impl FnMut(&E) -> Option<T>,
    ) -> Self {
        let mut items = Vec::new();
        let mut bytes = 0;
        let mut entries = entries.enumerate().peekable();
        while let Some((index, entry)) = entries.next() {
            if let Some(item) = select(&entry) {
                bytes += item.max_json_len() + 1;
                if bytes > MAX_ITEM_BYTES && !items.is_empty() {
                    return Self { items, end: End::LastItem };
                }
                items.push(item);
            }
            if (items.len() >= limits.items || index + 1 >= limits.scanned) && entries.peek().is_some() {
                let horizon = key(&entry);
                let fits = items.is_empty() || bytes + json_len(&horizon) <= MAX_ITEM_BYTES;
                return Self { items, end: if fits { End::Scanned(horizon) } else { End::LastItem } };
            }
        }
        Self { items, end: End::Complete }
    }
}

impl<T: Keyed> Run<T> {
    /// Returns the key after which further items may follow, or `None` if the run is complete.
    pub(crate) fn horizon(&self) -> Option<Key> {
        match &self.end {
            End::Complete => None,
            End::LastItem => self.items.last().map(Keyed::key),
            End::Scanned(key) => Some(key.clone()),
        }
    }

    /// Merges runs that start at the same key, up to their nearest horizon.
    pub(crate) fn merge(runs: Vec<Self>) -> Self {
        // A node that has all shards gives the only run, which then needs no keys.
        let runs = match <[Self; 1]>::try_from(runs) {
            Ok([only]) => return only,
            Err(runs) => runs,
        };
        let horizon = runs.iter().filter_map(Self::horizon).min();
        let keyed = runs.into_iter().map(|run| run.items.into_iter().map(|item| (item.key(), item)));
        let mut items = Vec::<T>::new();
        let mut last = None;
        for (key, item) in merge_sorted(keyed) {
            if horizon.as_ref().is_some_and(|horizon| key > *horizon) {
                break;
            }
            match items.last_mut().filter(|_| last.as_ref() == Some(&key)) {
                Some(same) => same.absorb(item),
                None => items.push(item),
            }
            last = Some(key);
        }
        Self { items, end: horizon.map_or(End::Complete, End::Scanned) }
    }

    /// Keeps at most `count` items.
    pub(crate) fn truncate(&mut self, count: usize) {
        if self.items.len() > count {
            self.items.truncate(count);
            self.end = End::LastItem;
        }
    }

    /// Returns at most `size` items, and the key after which the next page starts. A page ends early if that avoids a
    /// key that is too long for a URL.
    pub(crate) fn into_page(mut self, size: usize) -> (Vec<T>, Option<Key>) {
        let horizon = self.horizon();
        if self.items.len() <= size && horizon.as_ref().is_none_or(|key| key.abbreviated().is_none()) {
            return (self.items, horizon);
        }
        let short_end = |count: usize| {
            let key = self.items.get(count - 1)?.key();
            let Some(short) = key.abbreviated() else { return Some((count, key)) };
            let skips_nothing = match self.items.get(count) {
                Some(next) => short < next.key(),
                None => horizon.as_ref().is_some_and(|horizon| short <= *horizon),
            };
            (short > key && skips_nothing).then_some((count, short))
        };
        if let Some((count, key)) = (1..=size.min(self.items.len())).rev().find_map(short_end) {
            self.items.truncate(count);
            return (self.items, Some(key));
        }
        self.truncate(size);
        let horizon = self.horizon();
        (self.items, horizon)
    }
}

/// Merges iterators that are sorted by key. It reads each one only one entry ahead.
pub(crate) fn merge_sorted<K: Ord, V, I: Iterator<Item = (K, V)>>(
    sources: impl IntoIterator<Item = I>,
) -> impl Iterator<Item = (K, V)> {
    let mut heads = BinaryHeap::new();
    let mut rests = Vec::new();
    for mut source in sources {
        if let Some((key, value)) = source.next() {
            heads.push(Reverse((key, rests.len())));
            rests.push((Some(value), source));
        }
    }
    std::iter::from_fn(move || {
        let Reverse((key, index)) = heads.pop()?;
        let (head, source) = rests.get_mut(index)?;
        let value = head.take()?;
        if let Some((key, value)) = source.next() {
            heads.push(Reverse((key, index)));
            *head = Some(value);
        }
        Some((key, value))
    })
}

/// Returns the size of a value as JSON.
pub(crate) fn json_len(value: &impl Serialize) -> usize {
    serde_json::to_vec(value).map_or(0, |json| json.len())
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::*;

    /// A name, and the number of sources that have it.
    #[derive(Debug, Clone, PartialEq, Serialize)]
    struct Counted(String, usize);

    impl Keyed for Counted {
        fn key(&self) -> Key {
            Key::new([&*self.0])
        }

        fn absorb(&mut self, other: Self) {
            self.1 += other.1;
        }
    }

    fn is_selected(name: &str) -> bool {
        !name.starts_with('b')
    }

    /// Reads all pages through their cursors, and returns the items and the length of the longest cursor.
    fn list(sources: &[BTreeSet<String>], size: usize, scanned: usize) -> (Vec<Counted>, usize) {
        let mut all = Vec::new();
        let mut cursor = None::<String>;
        let mut longest = 0;
        for _ in 0..=sources.iter().map(BTreeSet::len).sum() {
            let after = Key::from_cursor("test", cursor.as_deref()).unwrap();
            let scan = |source: &BTreeSet<String>| {
                let rest =
                    source.iter().filter(|name| after.as_ref().is_none_or(|key| ***name > *key.part(0)));
                let select = |name: &&String| is_selected(name).then(|| Counted((*name).clone(), 1));
                let limits = Limits { scanned, ..Limits::for_page(size) };
                let run = Run::scan(rest, limits, |name| Key::new([name.as_str()]), select);
                assert!(json_len(&run) <= MAX_REPLY_BYTES);
                run
            };
            let (items, next) = Run::merge(sources.iter().map(scan).collect()).into_page(size);
            assert!(items.len() <= size);
            all.extend(items);
            let Some(next) = next else { return (all, longest) };
            cursor = Some(next.to_cursor("test"));
            longest = longest.max(cursor.as_ref().map_or(0, String::len));
        }
        panic!("paging does not advance");
    }

    fn model(sources: &[BTreeSet<String>]) -> Vec<Counted> {
        let mut counts = BTreeMap::new();
        for name in sources.iter().flatten().filter(|name| is_selected(name)) {
            *counts.entry(name.clone()).or_default() += 1;
        }
        counts.into_iter().map(|(name, count)| Counted(name, count)).collect()
    }

    /// Generates short names, and long ones that differ at the beginning or only at the end.
    fn name() -> impl Strategy<Value = String> {
        let padding = prop_oneof![4 => Just(0), 1 => Just(1100)];
        ("[abc]{1,2}", padding, "[a\u{10ffff}]?")
            .prop_map(|(head, count, tail)| head + &"x".repeat(count) + &tail)
    }

    proptest! {
        #[test]
        fn pages_contain_every_item_once_and_in_order(
            sources in prop::collection::vec(prop::collection::btree_set(name(), 0..12), 0..4),
            size in 1_usize..6,
            scanned in 1_usize..10,
        ) {
            prop_assert_eq!(list(&sources, size, scanned).0, model(&sources));
        }
    }

    #[test]
    fn the_longest_names_fit_into_replies_and_urls() {
        // JSON needs six bytes for each of these characters.
        let long = |head: &str| head.to_owned() + &"\u{1}".repeat(65_534);
        let sources = [["a", "c", "d", "e", "f", "g"].map(long).into()];
        let (items, longest_cursor) = list(&sources, 1, MAX_SCANNED);
        assert!(items == model(&sources) && longest_cursor < 2048, "{longest_cursor}");
        assert!(list(&sources, 100, MAX_SCANNED).0 == model(&sources));
    }
}
