//! A persistent trie keyed by topic name, used to find the retained messages that match a filter.
//!
//! Each topic level is a trie node, down to a bounded depth (`levels.rs`). Paths are compressed: a subtree with a single
//! topic is one leaf, because most topics are unique after a few levels. Nodes are shared between clones and copied on
//! write. Start at [`RetainedIndex::insert`] and [`RetainedIndex::matches`].

use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use bytestring::ByteString;
use smol_str::SmolStr;
use zwerm_wire::{TopicFilter, TopicName};

use crate::levels::{Rest, Step, Tail, split_level, tail_matches};
use crate::small_map::{self, SmallMap};

/// A map from topic name to `V` that supports lookup by filter. Cloning is O(1).
#[derive(Clone)]
pub struct RetainedIndex<V: Clone> {
    root: Arc<Node<V>>,
    len: usize,
}

/// A trie node, which covers all topics with a common prefix of levels.
#[derive(Clone)]
struct Node<V> {
    children: SmallMap<SmolStr, Child<V>>,
    /// The topic that ends here.
    here: Option<Arc<TopicEntry<V>>>,
    /// Topics that continue below [`crate::levels::MAX_DEPTH`], keyed by their remaining text.
    tails: Option<Arc<SmallMap<Tail, Arc<TopicEntry<V>>>>>,
}

/// The subtree below a level.
#[derive(Clone)]
enum Child<V> {
    Node(Arc<Node<V>>),
    /// A subtree with a single topic. A node that shrinks to one topic is not converted back to a leaf.
    Leaf(Arc<TopicEntry<V>>),
}

/// A value with its full topic name, so that a lookup need not rebuild the name from its levels.
#[derive(Clone)]
struct TopicEntry<V> {
    topic: TopicName,
    value: V,
}

impl<V: Clone> TopicEntry<V> {
    fn into_value(self: Arc<Self>) -> V {
        Arc::try_unwrap(self).map_or_else(|shared| shared.value.clone(), |entry| entry.value)
    }
}

impl<V: Clone> RetainedIndex<V> {
    /// Creates an empty index.
    #[must_use]
    pub fn new() -> Self {
        Self { root: Arc::new(Node::default()), len: 0 }
    }

    /// Sets the value for `topic`. Returns the previous value, if any.
    pub fn insert(&mut self, topic: &TopicName, value: V) -> Option<V> {
        let entry = Arc::new(TopicEntry { topic: topic.detached(), value });
        let old = Arc::make_mut(&mut self.root).insert(Some(topic), 0, entry);
        self.len += usize::from(old.is_none());
        old.map(TopicEntry::into_value)
    }

    /// Removes `topic` and returns its value, if any.
    pub fn remove(&mut self, topic: &TopicName) -> Option<V> {
        self.get(topic)?; // nothing is copied for what is not there
        let removed = Arc::make_mut(&mut self.root).remove(Some(topic), 0);
        self.len -= usize::from(removed.is_some());
        removed.map(TopicEntry::into_value)
    }

    /// Returns the value for `topic`.
    #[must_use]
    pub fn get(&self, topic: &TopicName) -> Option<&V> {
        let mut node = &*self.root;
        let mut rest: Rest<'_> = Some(topic);
        for depth in 0.. {
            (node, rest) = match step(rest, depth) {
                TopicStep::Here => return node.here.as_ref().map(|entry| &entry.value),
                TopicStep::Tail(text) => {
                    return node.tails.as_ref()?.get(&Tail(text.into())).map(|entry| &entry.value);
                }
                TopicStep::Level(level, rest) => match node.children.get(level)? {
                    Child::Node(child) => (child, rest),
                    Child::Leaf(entry) => return (entry.topic == *topic).then_some(&entry.value),
                },
            };
        }
        None
    }

    /// Returns the number of topics.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the index is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns a lazy iterator over the topics that match `filter`, ignoring any share prefix. Topics are ordered level
    /// by level: `a`, `a/b`, `a/c`, `a!`.
    pub fn matches(&self, filter: &TopicFilter) -> RetainedMatches<'_, V> {
        // Most filters match nothing in most shards, so this case does not allocate.
        let (first, _) = split_level(filter.parts().filter);
        if !matches!(first, "+" | "#") && self.root.children.get(first).is_none() {
            return RetainedMatches { filter: ByteString::new(), stack: Vec::new() };
        }
        let text = filter.as_byte_string().slice_ref(filter.parts().filter);
        let visit = Visit { node: &self.root, pattern: Pattern::From(0), depth: 0 };
        RetainedMatches { filter: text, stack: vec![Frame::Visit(visit)] }
    }

    /// Returns every topic and value, including `$` topics, in the order of [`matches`](Self::matches).
    pub fn iter(&self) -> RetainedMatches<'_, V> {
        let visit = Visit { node: &self.root, pattern: Pattern::All, depth: 0 };
        RetainedMatches { filter: ByteString::new(), stack: vec![Frame::Visit(visit)] }
    }

    /// Returns the part of [`iter`](Self::iter) that starts at `from`, which does not have to be a stored or even a valid
    /// topic. It does not visit the earlier topics.
    pub fn iter_from(&self, from: &str) -> RetainedMatches<'_, V> {
        let mut stack = Vec::new();
        let mut path = Some((&*self.root, Some(from), 0));
        let pattern = Pattern::All;
        while let Some((node, rest, depth)) = path.take() {
            match step(rest, depth) {
                TopicStep::Here => stack.push(Frame::Visit(Visit { node, pattern, depth })),
                TopicStep::Tail(text) => stack.extend(node.tails.as_ref().map(|tails| Frame::Tails {
                    remaining: tails.entries_from(Bound::Included(&Tail(text.into()))),
                    pattern,
                })),
                TopicStep::Level(level, below) => {
                    let remaining = node.children.entries_from(Bound::Excluded(level));
                    stack.push(Frame::Children { remaining, pattern, depth, no_dollar: false });
                    match node.children.get(level) {
                        Some(Child::Node(child)) => path = Some((child, below, depth + 1)),
                        Some(Child::Leaf(entry)) if entry.topic.levels().ge(from.split('/')) => {
                            stack.push(Frame::Leaf { entry, pattern });
                        }
                        _ => {}
                    }
                }
            }
        }
        RetainedMatches { filter: ByteString::new(), stack }
    }
}

impl<V: Clone> Default for RetainedIndex<V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<V: Clone + fmt::Debug> fmt::Debug for RetainedIndex<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<'a, V: Clone> IntoIterator for &'a RetainedIndex<V> {
    type Item = (&'a TopicName, &'a V);
    type IntoIter = RetainedMatches<'a, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<V> Default for Node<V> {
    fn default() -> Self {
        Self { children: SmallMap::new(), here: None, tails: None }
    }
}

impl<V: Clone> Node<V> {
    fn is_empty(&self) -> bool {
        self.children.is_empty() && self.here.is_none() && self.tails.is_none()
    }

    fn insert(
        &mut self,
        rest: Rest<'_>,
        depth: usize,
        entry: Arc<TopicEntry<V>>,
    ) -> Option<Arc<TopicEntry<V>>> {
        match step(rest, depth) {
            TopicStep::Here => self.here.replace(entry),
            TopicStep::Tail(text) => {
                Arc::make_mut(self.tails.get_or_insert_default()).insert(Tail(text.into()), entry)
            }
            TopicStep::Level(level, rest) => {
                if self.children.get(level).is_none() {
                    self.children.insert(level.into(), Child::Leaf(entry));
                    return None;
                }
                self.children.get_mut(level)?.insert(rest, depth + 1, entry)
            }
        }
    }

    /// Removes an existing topic and prunes the nodes that become empty.
    fn remove(&mut self, rest: Rest<'_>, depth: usize) -> Option<Arc<TopicEntry<V>>> {
        match step(rest, depth) {
            TopicStep::Here => self.here.take(),
            TopicStep::Tail(text) => {
                let tails = Arc::make_mut(self.tails.as_mut()?);
                let removed = tails.remove(&Tail(text.into()));
                if tails.is_empty() {
                    self.tails = None;
                }
                removed
            }
            TopicStep::Level(level, rest) => {
                let (removed, is_empty) = match self.children.get_mut(level)? {
                    Child::Leaf(entry) => (Some(Arc::clone(entry)), true),
                    Child::Node(child) => {
                        let child = Arc::make_mut(child);
                        (child.remove(rest, depth + 1), child.is_empty())
                    }
                };
                if is_empty {
                    self.children.remove(level);
                }
                removed
            }
        }
    }
}

impl<V: Clone> Child<V> {
    /// Inserts a topic of which `depth` levels lead here. A leaf with another topic becomes a node.
    fn insert(
        &mut self,
        rest: Rest<'_>,
        depth: usize,
        entry: Arc<TopicEntry<V>>,
    ) -> Option<Arc<TopicEntry<V>>> {
        match self {
            Self::Node(node) => Arc::make_mut(node).insert(rest, depth, entry),
            Self::Leaf(old) if old.topic == entry.topic => Some(std::mem::replace(old, entry)),
            Self::Leaf(other) => {
                let mut node = Node::default();
                node.insert(other.topic.splitn(depth + 1, '/').nth(depth), depth, Arc::clone(other));
                node.insert(rest, depth, entry);
                *self = Self::Node(Arc::new(node));
                None
            }
        }
    }
}

/// The next step when following a topic name, which has no wildcards.
enum TopicStep<'a> {
    Here,
    Level(&'a str, Rest<'a>),
    Tail(&'a str),
}

fn step(rest: Rest<'_>, depth: usize) -> TopicStep<'_> {
    match rest {
        None => TopicStep::Here,
        Some(text) if depth >= crate::levels::MAX_DEPTH => TopicStep::Tail(text),
        Some(text) => {
            let (level, rest) = split_level(text);
            TopicStep::Level(level, rest)
        }
    }
}

/// An iterator over matching topics and their values; see [`RetainedIndex::matches`].
pub struct RetainedMatches<'a, V> {
    filter: ByteString,
    /// The traversal stack, whose size is bounded by the depth of the trie.
    stack: Vec<Frame<'a, V>>,
}

impl<V> fmt::Debug for RetainedMatches<'_, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RetainedMatches").field("filter", &self.filter).finish_non_exhaustive()
    }
}

/// Which part of the filter is still to be matched at a node.
#[derive(Debug, Clone, Copy)]
enum Pattern {
    /// Everything from here on.
    All,
    /// The filter's text from this offset on.
    From(usize),
    /// Nothing: the filter ends here.
    End,
}

struct Visit<'a, V> {
    node: &'a Node<V>,
    pattern: Pattern,
    depth: usize,
}

enum Frame<'a, V> {
    Visit(Visit<'a, V>),
    Leaf {
        entry: &'a TopicEntry<V>,
        pattern: Pattern,
    },
    Children {
        remaining: small_map::Iter<'a, SmolStr, Child<V>>,
        pattern: Pattern,
        depth: usize,
        no_dollar: bool,
    },
    Tails {
        remaining: small_map::Iter<'a, Tail, Arc<TopicEntry<V>>>,
        pattern: Pattern,
    },
}

impl<'a, V: Clone> RetainedMatches<'a, V> {
    /// Pushes the node's matching children onto the stack, and returns its own entry if that matches.
    fn visit(&mut self, Visit { node, pattern, depth }: Visit<'a, V>) -> Option<&'a TopicEntry<V>> {
        let offset = match pattern {
            Pattern::End => return node.here.as_deref(),
            Pattern::All => return self.visit_all(node, depth, false),
            Pattern::From(offset) => offset,
        };
        let filter = &*self.filter;
        let pattern_after =
            |rest: Rest<'_>| rest.map_or(Pattern::End, |rest| Pattern::From(filter.len() - rest.len()));
        let no_dollar = depth == 0; // section 4.7.2
        match Step::next(filter.get(offset..), depth) {
            Step::Here => return node.here.as_deref(),
            Step::Multi => return self.visit_all(node, depth, no_dollar),
            Step::Tail(_) => self.push_tails(node, pattern),
            Step::Single(rest) => {
                let pattern = pattern_after(rest);
                self.stack.push(Frame::Children {
                    remaining: node.children.entries(),
                    pattern,
                    depth,
                    no_dollar,
                });
            }
            Step::Level(level, rest) => {
                let pattern = pattern_after(rest);
                self.stack.extend(node.children.get(level).map(|child| match child {
                    Child::Node(node) => Frame::Visit(Visit { node, pattern, depth: depth + 1 }),
                    Child::Leaf(entry) => Frame::Leaf { entry, pattern },
                }));
            }
        }
        None
    }

    fn visit_all(&mut self, node: &'a Node<V>, depth: usize, no_dollar: bool) -> Option<&'a TopicEntry<V>> {
        self.push_tails(node, Pattern::All);
        self.stack.push(Frame::Children {
            remaining: node.children.entries(),
            pattern: Pattern::All,
            depth,
            no_dollar,
        });
        node.here.as_deref()
    }

    fn push_tails(&mut self, node: &'a Node<V>, pattern: Pattern) {
        let tails = node.tails.as_ref().map(|tails| Frame::Tails { remaining: tails.entries(), pattern });
        self.stack.extend(tails);
    }

    /// Returns a leaf's entry if it matches. The levels that lead to it have matched, and so has the `$` rule.
    fn visit_leaf(&self, entry: &'a TopicEntry<V>, pattern: Pattern) -> Option<&'a TopicEntry<V>> {
        (matches!(pattern, Pattern::All) || tail_matches(&self.filter, &entry.topic)).then_some(entry)
    }

    fn tail_matches(filter: &str, pattern: Pattern, tail: &Tail) -> bool {
        match pattern {
            Pattern::All => true,
            Pattern::End => false,
            Pattern::From(offset) => filter.get(offset..).is_some_and(|rest| tail_matches(rest, &tail.0)),
        }
    }
}

impl<'a, V: Clone> Iterator for RetainedMatches<'a, V> {
    type Item = (&'a TopicName, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let entry = match self.stack.pop()? {
                Frame::Visit(visit) => self.visit(visit),
                Frame::Leaf { entry, pattern } => self.visit_leaf(entry, pattern),
                Frame::Children { mut remaining, pattern, depth, no_dollar } => {
                    let Some((level, child)) = remaining.next() else { continue };
                    self.stack.push(Frame::Children { remaining, pattern, depth, no_dollar });
                    if no_dollar && level.starts_with('$') {
                        continue;
                    }
                    match child {
                        Child::Node(node) => self.visit(Visit { node, pattern, depth: depth + 1 }),
                        Child::Leaf(entry) => self.visit_leaf(entry, pattern),
                    }
                }
                Frame::Tails { mut remaining, pattern } => {
                    let Some((tail, entry)) = remaining.next() else { continue };
                    self.stack.push(Frame::Tails { remaining, pattern });
                    Self::tail_matches(&self.filter, pattern, tail).then_some(&**entry)
                }
            };
            if let Some(entry) = entry {
                return Some((&entry.topic, &entry.value));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::levels::MAX_DEPTH;

    /// Generates topics with few and with many siblings, some of which cross the maximum depth.
    fn topic() -> impl Strategy<Value = String> {
        let depth = prop_oneof![3 => Just(0), 1 => Just(MAX_DEPTH - 1)];
        (depth, "[a-l$]?(/[a!]?){0,2}").prop_map(|(depth, end)| "a/".repeat(depth) + &end)
    }

    proptest! {
        #[test]
        fn iteration_starts_at_any_topic(topics in prop::collection::vec(topic(), 0..60), from in topic()) {
            let mut index = RetainedIndex::new();
            for topic in topics.into_iter().filter_map(|topic| TopicName::new(topic).ok()) {
                index.insert(&topic, ());
            }
            let expected = index.iter().filter(|(topic, ())| topic.levels().ge(from.split('/')));
            prop_assert_eq!(index.iter_from(&from).collect::<Vec<_>>(), expected.collect::<Vec<_>>());
        }
    }
}
