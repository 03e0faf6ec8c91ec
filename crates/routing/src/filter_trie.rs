//! The subscription index: a persistent trie that finds the filters matching a topic (MQTT 5.0 section 4.7).
//!
//! Filters without wildcards are stored in a hash table keyed by their text (`hash_trie.rs`). Wildcard filters use one
//! trie node per level, down to a bounded depth (`levels.rs`). Paths are compressed: a subtree with a single filter is
//! one leaf that holds the rest of its text, because most filters are unique after a few levels. Nodes are shared
//! between clones and copied on write. Start at [`FilterTrie::insert`] and [`FilterTrie::matches`].

use std::fmt;
use std::sync::Arc;

use smol_str::SmolStr;
use zwerm_wire::{TopicFilter, TopicName};

use crate::Matches;
use crate::hash_trie::HashTrie;
use crate::levels::{MAX_DEPTH, NODE_BYTES, Rest, Step, Tail, depth_bytes, split_level, tail_matches};
use crate::small_map::{self, SmallMap};
use crate::subscribers::Subscribers;

/// A map from plain, exclusive and shared filters to their subscribers, each a key with a value. Cloning is O(1).
#[derive(Clone)]
pub struct FilterTrie<K: Ord + Clone, V: Clone> {
    /// Filters without wildcards.
    exact: HashTrie<Subscribers<K, V>>,
    /// Filters with wildcards.
    root: Arc<Node<K, V>>,
    len: usize,
    filter_bytes: usize,
}

/// Estimates the part of a subscription's memory that depends on its filter: the text in a trie and in the list of its owner, and
/// the nodes of a filter with wildcards.
#[must_use]
pub fn filter_bytes(filter: &TopicFilter) -> usize {
    let text = filter.as_str();
    let nodes = || depth_bytes(text).max(text.matches('+').count().min(MAX_DEPTH) * NODE_BYTES);
    text.len() * 9 / 4 + if filter.has_wildcard() { nodes() } else { 0 }
}

/// A trie node, which covers all filters with a common prefix of levels.
#[derive(Clone)]
struct Node<K, V> {
    /// The children by level name. Short names are stored inline, so that comparing them does not chase pointers.
    children: SmallMap<SmolStr, Child<K, V>>,
    /// The child for `+`.
    single: Option<Arc<Node<K, V>>>,
    /// Filters that end here.
    here: Slot<K, V>,
    /// Filters whose next and last level is `#`.
    multi: Slot<K, V>,
    /// Filters that continue below [`MAX_DEPTH`], keyed by their remaining text.
    tails: Option<Arc<SmallMap<Tail, Subscribers<K, V>>>>,
}

/// The subtree below a named level.
#[derive(Clone)]
enum Child<K, V> {
    Node(Arc<Node<K, V>>),
    /// A subtree with a single filter. A node that shrinks to one filter is not converted back to a leaf.
    Leaf(Arc<Leaf<K, V>>),
}

/// The remainder of a filter, with its subscribers.
#[derive(Clone)]
struct Leaf<K, V> {
    /// The text after this level, or `None` if the filter ends here.
    rest: Option<SmolStr>,
    subs: Subscribers<K, V>,
}

/// Subscribers are stored behind a pointer, because most nodes have none and copying a node should not copy them.
type Slot<K, V> = Option<Arc<Subscribers<K, V>>>;

impl<K: Ord + Clone, V: Clone> FilterTrie<K, V> {
    /// Creates an empty trie.
    #[must_use]
    pub fn new() -> Self {
        Self { exact: HashTrie::default(), root: Arc::default(), len: 0, filter_bytes: 0 }
    }

    /// Subscribes `key` to `filter`. Returns the previous value, if any.
    pub fn insert(&mut self, filter: &TopicFilter, key: K, value: V) -> Option<V> {
        let text = filter.parts().filter;
        let old = if filter.has_wildcard() {
            Arc::make_mut(&mut self.root).subscribers_mut(Some(text), 0).insert(filter, key, value)
        } else {
            self.exact.get_or_default(text).insert(filter, key, value)
        };
        if old.is_none() {
            self.len += 1;
            self.filter_bytes += filter_bytes(filter);
        }
        old
    }

    /// Unsubscribes `key` from `filter`. Returns its value, if it was subscribed.
    pub fn remove(&mut self, filter: &TopicFilter, key: &K) -> Option<V> {
        self.get(filter, key)?; // nothing is copied for what is not there
        let text = filter.parts().filter;
        let removed = if filter.has_wildcard() {
            Arc::make_mut(&mut self.root).remove(Some(text), 0, filter, key)
        } else {
            let subs = self.exact.get_or_default(text);
            let removed = subs.remove(filter, key);
            if subs.is_empty() {
                self.exact.remove(text);
            }
            removed
        };
        if removed.is_some() {
            self.len -= 1;
            self.filter_bytes -= filter_bytes(filter);
        }
        removed
    }

    /// Returns the value of `key` for `filter`.
    #[must_use]
    pub fn get(&self, filter: &TopicFilter, key: &K) -> Option<&V> {
        self.members(filter)?.get(key)
    }

    /// Returns the value of the first key that is subscribed to `filter`.
    #[must_use]
    pub fn first(&self, filter: &TopicFilter) -> Option<&V> {
        self.members(filter)?.iter().next().map(|(_, value)| value)
    }

    fn members(&self, filter: &TopicFilter) -> Option<&SmallMap<K, V>> {
        let text = filter.parts().filter;
        let subs =
            if filter.has_wildcard() { self.root.subscribers(Some(text)) } else { self.exact.get(text) };
        subs?.members(filter)
    }

    /// Returns every filter, key and value, in an order that depends only on the contents. Filters without wildcards
    /// come first, sorted by text. Wildcard filters follow, with parents before children and named levels before `+`.
    /// Keys ascend.
    ///
    /// This sorts the filters and rebuilds their text, so avoid it on hot paths.
    pub fn filters(&self) -> impl Iterator<Item = (TopicFilter, &K, &V)> {
        let mut exact = Vec::new();
        self.exact.list(&mut exact);
        exact.sort_unstable_by_key(|(text, _)| *text);
        let root = std::iter::once((None, Visited::Node(&*self.root)));
        let others = root.chain(Walk::new(&self.root));
        let others = others.flat_map(|(path, visited)| visited.entries(path.as_deref()));
        exact.into_iter().flat_map(|(text, subs)| subs.entries(text)).chain(others)
    }

    /// Returns the number of filter and key pairs.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns the sum of [`filter_bytes`] over all filter and key pairs.
    #[must_use]
    pub fn filter_bytes(&self) -> usize {
        self.filter_bytes
    }

    /// Returns whether the trie is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Adds the subscribers that match `topic` to `found`. The keys of each filter are added in order.
    pub fn matches(&self, topic: &TopicName, found: &mut Matches<K, V>) {
        if let Some(subs) = self.exact.get(topic) {
            subs.add_to(found);
        }
        if !topic.is_dollar() {
            return self.root.matches(Some(topic), 0, found);
        }
        // Section 4.7.2: a wildcard in the first level does not match a topic that starts with `$`.
        let (level, rest) = split_level(topic);
        if let Some(child) = self.root.children.get(level) {
            child.matches(rest, 1, found);
        }
    }
}

impl<K, V> Leaf<K, V> {
    fn matches(&self, topic: Rest<'_>) -> bool {
        match (self.rest.as_deref(), topic) {
            (None, None) => true,
            (None, Some(_)) => false,
            // Section 4.7.1.2: `#` also matches the parent level.
            (Some(filter), None) => filter == "#",
            (Some(filter), Some(topic)) => tail_matches(filter, topic),
        }
    }
}

impl<K: Ord + Clone, V: Clone> Child<K, V> {
    /// Creates a leaf for the only filter below a level.
    fn leaf(rest: Rest<'_>, subs: Subscribers<K, V>) -> Self {
        Self::Leaf(Arc::new(Leaf { rest: rest.map(SmolStr::from), subs }))
    }

    /// Returns the subscribers of the filter with remainder `rest`, creating the entry if needed.
    fn subscribers_mut(&mut self, rest: Rest<'_>, depth: usize) -> &mut Subscribers<K, V> {
        if matches!(self, Self::Leaf(leaf) if leaf.rest.as_deref() != rest) {
            let mut node = Node::default();
            if let Self::Leaf(leaf) = std::mem::replace(self, Self::Node(Arc::default())) {
                let Leaf { rest, subs } = Arc::unwrap_or_clone(leaf);
                node.insert_subscribers(rest.as_deref(), depth, subs);
            }
            *self = Self::Node(Arc::new(node));
        }
        match self {
            Self::Leaf(leaf) => &mut Arc::make_mut(leaf).subs,
            Self::Node(node) => Arc::make_mut(node).subscribers_mut(rest, depth),
        }
    }

    /// Removes an existing subscriber. Returns its value and whether the subtree is still non-empty.
    fn remove(&mut self, rest: Rest<'_>, depth: usize, filter: &TopicFilter, key: &K) -> (Option<V>, bool) {
        match self {
            Self::Leaf(leaf) if leaf.rest.as_deref() != rest => (None, true),
            Self::Leaf(leaf) => {
                let leaf = Arc::make_mut(leaf);
                (leaf.subs.remove(filter, key), !leaf.subs.is_empty())
            }
            Self::Node(node) => {
                let node = Arc::make_mut(node);
                (node.remove(rest, depth, filter, key), !node.is_empty())
            }
        }
    }

    fn matches(&self, rest: Rest<'_>, depth: usize, found: &mut Matches<K, V>) {
        match self {
            Self::Node(node) => node.matches(rest, depth, found),
            Self::Leaf(leaf) if leaf.matches(rest) => leaf.subs.add_to(found),
            Self::Leaf(_) => {}
        }
    }
}

impl<K: Ord + Clone, V: Clone> Default for FilterTrie<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Ord + Clone + fmt::Debug, V: Clone + fmt::Debug> fmt::Debug for FilterTrie<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.filters().map(|(filter, key, value)| ((filter, key), value))).finish()
    }
}

impl<K, V> Default for Node<K, V> {
    fn default() -> Self {
        Self { children: SmallMap::new(), single: None, here: None, multi: None, tails: None }
    }
}

impl<K, V> Node<K, V> {
    fn is_empty(&self) -> bool {
        let no_subscribers = self.here.is_none() && self.multi.is_none() && self.tails.is_none();
        no_subscribers && self.children.is_empty() && self.single.is_none()
    }
}

impl<K: Ord + Clone, V: Clone> Node<K, V> {
    fn subscribers(&self, mut rest: Rest<'_>) -> Option<&Subscribers<K, V>> {
        let mut node = self;
        for depth in 0.. {
            (node, rest) = match Step::next(rest, depth) {
                Step::Here => return node.here.as_deref(),
                Step::Multi => return node.multi.as_deref(),
                Step::Tail(text) => return node.tails.as_ref()?.get(&Tail(text.into())),
                Step::Single(rest) => (node.single.as_ref()?, rest),
                Step::Level(level, rest) => match node.children.get(level)? {
                    Child::Node(child) => (child, rest),
                    Child::Leaf(leaf) => return (leaf.rest.as_deref() == rest).then_some(&leaf.subs),
                },
            };
        }
        None
    }

    fn subscribers_mut(&mut self, rest: Rest<'_>, depth: usize) -> &mut Subscribers<K, V> {
        match Step::next(rest, depth) {
            Step::Here => Arc::make_mut(self.here.get_or_insert_default()),
            Step::Multi => Arc::make_mut(self.multi.get_or_insert_default()),
            Step::Tail(text) => {
                Arc::make_mut(self.tails.get_or_insert_default()).get_or_default(&Tail(text.into()))
            }
            Step::Single(rest) => {
                Arc::make_mut(self.single.get_or_insert_default()).subscribers_mut(rest, depth + 1)
            }
            Step::Level(level, rest) => {
                let leaf = || Child::leaf(rest, Subscribers::default());
                self.children.get_or_insert_with(level, leaf).subscribers_mut(rest, depth + 1)
            }
        }
    }

    /// Stores the subscribers of a new filter in an empty node.
    fn insert_subscribers(&mut self, rest: Rest<'_>, depth: usize, subs: Subscribers<K, V>) {
        match Step::next(rest, depth) {
            Step::Level(level, rest) => drop(self.children.insert(level.into(), Child::leaf(rest, subs))),
            _ => *self.subscribers_mut(rest, depth) = subs,
        }
    }

    /// Removes an existing subscriber and prunes the nodes that become empty.
    fn remove(&mut self, rest: Rest<'_>, depth: usize, filter: &TopicFilter, key: &K) -> Option<V> {
        match Step::next(rest, depth) {
            Step::Here => remove_from(&mut self.here, filter, key),
            Step::Multi => remove_from(&mut self.multi, filter, key),
            Step::Tail(text) => self.remove_tail(&Tail(text.into()), filter, key),
            Step::Single(rest) => {
                let child = Arc::make_mut(self.single.as_mut()?);
                let removed = child.remove(rest, depth + 1, filter, key);
                if child.is_empty() {
                    self.single = None;
                }
                removed
            }
            Step::Level(level, rest) => {
                let (removed, is_nonempty) =
                    self.children.get_mut(level)?.remove(rest, depth + 1, filter, key);
                if !is_nonempty {
                    self.children.remove(level);
                }
                removed
            }
        }
    }

    fn remove_tail(&mut self, tail: &Tail, filter: &TopicFilter, key: &K) -> Option<V> {
        let tails = Arc::make_mut(self.tails.as_mut()?);
        let subscribers = tails.get_mut(tail)?;
        let removed = subscribers.remove(filter, key);
        if subscribers.is_empty() {
            tails.remove(tail);
        }
        if tails.is_empty() {
            self.tails = None;
        }
        removed
    }

    /// Collects matches. Visits each node at most once and never recurses deeper than [`MAX_DEPTH`].
    fn matches(&self, rest: Rest<'_>, depth: usize, found: &mut Matches<K, V>) {
        if let Some(subscribers) = &self.multi {
            subscribers.add_to(found);
        }
        let Some(text) = rest else {
            if let Some(subscribers) = &self.here {
                subscribers.add_to(found);
            }
            return;
        };
        if depth == MAX_DEPTH {
            let tails = self.tails.iter().flat_map(|tails| tails.iter());
            tails.filter(|(tail, _)| tail_matches(&tail.0, text)).for_each(|(_, subs)| subs.add_to(found));
            return;
        }
        if self.children.is_empty() && self.single.is_none() {
            return; // the text need not be searched
        }
        let (level, rest) = split_level(text);
        if let Some(child) = self.children.get(level) {
            child.matches(rest, depth + 1, found);
        }
        if let Some(child) = &self.single {
            child.matches(rest, depth + 1, found);
        }
    }

    /// Returns the filters stored at this node, with their subscribers. `path` is the text of the levels leading to it.
    fn slots(&self, path: Option<&str>) -> Vec<(String, &Subscribers<K, V>)> {
        let here = self.here.iter().map(|subs| (path.unwrap_or_default().to_owned(), &**subs));
        let multi = self.multi.iter().map(|subs| (join(path, "#"), &**subs));
        let tails = self.tails.iter().flat_map(|tails| tails.iter());
        let tails = tails.map(|(tail, subs)| (join(path, &tail.0), subs));
        here.chain(tails).chain(multi).collect()
    }
}

/// A node or leaf yielded by a traversal.
enum Visited<'a, K, V> {
    Node(&'a Node<K, V>),
    Leaf(&'a Leaf<K, V>),
}

impl<'a, K: Ord + Clone, V: Clone> Visited<'a, K, V> {
    /// Returns the entries stored directly here. `path` is the text of the levels leading to it.
    fn entries(
        self,
        path: Option<&str>,
    ) -> impl Iterator<Item = (TopicFilter, &'a K, &'a V)> + use<'a, K, V> {
        let slots = match self {
            Self::Node(node) => node.slots(path),
            Self::Leaf(Leaf { rest: None, subs }) => vec![(path.unwrap_or_default().to_owned(), subs)],
            Self::Leaf(Leaf { rest: Some(rest), subs }) => vec![(join(path, rest), subs)],
        };
        slots.into_iter().flat_map(|(text, subs)| subs.entries(&text))
    }
}

fn remove_from<K: Ord + Clone, V: Clone>(slot: &mut Slot<K, V>, filter: &TopicFilter, key: &K) -> Option<V> {
    let subscribers = Arc::make_mut(slot.as_mut()?);
    let removed = subscribers.remove(filter, key);
    if subscribers.is_empty() {
        *slot = None;
    }
    removed
}

fn join(path: Option<&str>, level: &str) -> String {
    path.map_or_else(|| level.to_owned(), |path| [path, "/", level].concat())
}

/// A pre-order traversal that yields every node and leaf below the root with its path.
struct Walk<'a, K, V> {
    /// Each ancestor's path and its unvisited children.
    stack: Vec<(Path, PendingChildren<'a, K, V>)>,
}

/// The text of the levels leading to a node; `None` for the root.
type Path = Option<Arc<str>>;

/// The unvisited children of a node: named levels first, then `+`.
struct PendingChildren<'a, K, V> {
    children: small_map::Iter<'a, SmolStr, Child<K, V>>,
    single: Option<&'a Node<K, V>>,
}

impl<'a, K: Ord + Clone, V: Clone> Walk<'a, K, V> {
    fn new(root: &'a Node<K, V>) -> Self {
        Self { stack: vec![(None, PendingChildren::new(root))] }
    }
}

impl<'a, K: Ord + Clone, V: Clone> PendingChildren<'a, K, V> {
    fn new(node: &'a Node<K, V>) -> Self {
        Self { children: node.children.entries(), single: node.single.as_deref() }
    }

    fn next(&mut self) -> Option<(&'a str, Visited<'a, K, V>)> {
        let Some((level, child)) = self.children.next() else {
            return self.single.take().map(|node| ("+", Visited::Node(node)));
        };
        Some(match child {
            Child::Node(node) => (level, Visited::Node(node)),
            Child::Leaf(leaf) => (level, Visited::Leaf(leaf)),
        })
    }
}

impl<'a, K: Ord + Clone, V: Clone> Iterator for Walk<'a, K, V> {
    type Item = (Path, Visited<'a, K, V>);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let (path, pending) = self.stack.last_mut()?;
            let Some((level, visited)) = pending.next() else {
                self.stack.pop();
                continue;
            };
            let path: Path = Some(join(path.as_deref(), level).into());
            if let Visited::Node(node) = visited {
                self.stack.push((path.clone(), PendingChildren::new(node)));
            }
            return Some((path, visited));
        }
    }
}
