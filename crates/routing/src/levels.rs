//! Level-by-level traversal of topics and filters, shared by both tries.
//!
//! A topic can have tens of thousands of levels. No trie is deeper than [`MAX_DEPTH`]: any further levels are stored at
//! the last node as a single tail string. This bounds recursion, including when nodes are dropped, whatever a client
//! sends. Realistic topics never reach the limit. Start at [`Rest`].

use std::cmp::Ordering;
use std::sync::Arc;

/// The maximum number of levels that get their own trie nodes.
pub(crate) const MAX_DEPTH: usize = 64;

/// The memory of a trie node.
pub(crate) const NODE_BYTES: usize = 96;

/// Estimates the trie nodes of a deep topic or filter. Two that differ only at the end need one for each level, however short.
#[must_use]
pub fn depth_bytes(text: &str) -> usize {
    /// Usually, many keys share the nodes of their first levels.
    const SHARED_LEVELS: usize = 4;
    let levels = text.bytes().filter(|byte| *byte == b'/').count();
    levels.min(MAX_DEPTH).saturating_sub(SHARED_LEVELS) * NODE_BYTES
}

/// The unprocessed part of a topic name or filter, or `None` after the last level.
pub(crate) type Rest<'a> = Option<&'a str>;

/// Splits off the first level.
pub(crate) fn split_level(text: &str) -> (&str, Rest<'_>) {
    match memchr::memchr(b'/', text.as_bytes()).and_then(|end| text.split_at_checked(end)) {
        Some((level, rest)) => (level, rest.get(1..)),
        None => (text, None),
    }
}

/// The next step when following a filter from a trie node.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step<'a> {
    /// The filter ends at this node.
    Here,
    /// `#`: everything from this node on.
    Multi,
    /// `+`: any one level.
    Single(Rest<'a>),
    /// One level by name.
    Level(&'a str, Rest<'a>),
    /// The maximum depth is reached; holds all remaining text.
    Tail(&'a str),
}

impl<'a> Step<'a> {
    pub(crate) fn next(rest: Rest<'a>, depth: usize) -> Self {
        match rest {
            None => Self::Here,
            Some("#") => Self::Multi,
            Some(text) if depth >= MAX_DEPTH => Self::Tail(text),
            Some(text) => match split_level(text) {
                ("+", rest) => Self::Single(rest),
                (level, rest) => Self::Level(level, rest),
            },
        }
    }
}

/// Returns whether the rest of a filter matches the rest of a topic name. The caller has already applied the `$` rule.
pub(crate) fn tail_matches(filter: &str, topic: &str) -> bool {
    let mut filter = Some(filter);
    let mut topic = Some(topic);
    loop {
        (filter, topic) = match (filter.map(split_level), topic.map(split_level)) {
            (Some(("#", _)), _) | (None, None) => return true,
            (Some(("+", filter)), Some((_, topic))) => (filter, topic),
            (Some((wanted, filter)), Some((level, topic))) if wanted == level => (filter, topic),
            _ => return false,
        }
    }
}

/// The text below the maximum depth. It is ordered level by level, like the trie.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Tail(pub(crate) Arc<str>);

impl From<&Self> for Tail {
    fn from(tail: &Self) -> Self {
        tail.clone()
    }
}

impl Ord for Tail {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.split('/').cmp(other.0.split('/'))
    }
}

impl PartialOrd for Tail {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
