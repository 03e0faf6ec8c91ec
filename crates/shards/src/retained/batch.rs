//! The bookkeeping of one batch of lookups: its distinct filters, what has been found, and who still waits.
//!
//! Start at [`Batch::new`].

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::oneshot;
use zwerm_control::shard_of;
use zwerm_wire::TopicFilter;

use super::search::Matches;

/// One caller's filters. It receives the matches of each, in the same order.
#[derive(Debug)]
pub(super) struct Lookup {
    pub(super) filters: Vec<TopicFilter>,
    pub(super) reply: oneshot::Sender<Vec<Matches>>,
}

/// A distinct filter of the batch.
#[derive(Debug)]
struct Entry {
    filter: TopicFilter,
    /// The only shard that it can match in, or `None` if it has a wildcard.
    shard: Option<u32>,
    matches: Matches,
}

/// A batch in progress.
#[derive(Debug)]
pub(super) struct Batch {
    entries: Vec<Entry>,
    /// The callers that are waiting, each with the positions of its filters in `entries`.
    callers: Vec<(Vec<usize>, oneshot::Sender<Vec<Matches>>)>,
    /// The shards that have not been searched yet.
    missing: BTreeSet<u32>,
}

impl Batch {
    /// Combines lookups in a cluster with `shards` shards.
    pub(super) fn new(lookups: Vec<Lookup>, shards: u32) -> Self {
        let mut entries = Vec::new();
        let mut known = BTreeMap::new();
        let mut position = |filter: TopicFilter| {
            *known.entry(filter.as_byte_string().clone()).or_insert_with(|| {
                let shard = (!filter.has_wildcard()).then(|| shard_of(filter.parts().filter, shards));
                entries.push(Entry { filter, shard, matches: Matches::default() });
                entries.len() - 1
            })
        };
        let callers = lookups
            .into_iter()
            .map(|Lookup { filters, reply }| (filters.into_iter().map(&mut position).collect(), reply))
            .collect();
        let exact: Option<BTreeSet<u32>> = entries.iter().map(|entry| entry.shard).collect();
        Self { entries, callers, missing: exact.unwrap_or_else(|| (0..shards).collect()) }
    }

    /// Returns the shards that have not been searched yet.
    pub(super) fn missing(&self) -> impl Iterator<Item = u32> {
        self.missing.iter().copied()
    }

    /// Returns the positions and the filters that can match in `shards`, which must be sorted.
    pub(super) fn filters_for(&self, shards: &[u32]) -> (Vec<usize>, Vec<TopicFilter>) {
        let is_relevant =
            |entry: &Entry| entry.shard.is_none_or(|shard| shards.binary_search(&shard).is_ok());
        let relevant = self.entries.iter().enumerate().filter(|(_, entry)| is_relevant(entry));
        relevant.map(|(position, entry)| (position, entry.filter.clone())).unzip()
    }

    /// Records the matches in the shards that were `searched`, and replies to the callers that need no others.
    pub(super) fn record(
        &mut self,
        searched: impl Iterator<Item = u32>,
        matches: impl Iterator<Item = (usize, Matches)>,
    ) {
        for (position, Matches { messages, unread }) in matches {
            if let Some(entry) = self.entries.get_mut(position) {
                entry.matches.messages.extend(messages);
                entry.matches.unread.extend(unread);
            }
        }
        for shard in searched {
            self.missing.remove(&shard);
        }
        let Self { entries, callers, missing } = self;
        let is_complete =
            |entry: &Entry| entry.shard.map_or(missing.is_empty(), |shard| !missing.contains(&shard));
        let complete = callers.extract_if(.., |(positions, _)| {
            positions.iter().filter_map(|position| entries.get(*position)).all(is_complete)
        });
        for (positions, reply) in complete {
            let entries = positions.iter().filter_map(|position| entries.get(*position));
            // Sending fails only if the connection is gone.
            drop(reply.send(entries.map(|entry| entry.matches.clone()).collect()));
        }
    }

    /// Replies to the remaining callers, and leaves the missing shards for them to read.
    pub(super) fn give_up(mut self) {
        let missing = std::mem::take(&mut self.missing);
        for Entry { shard, matches, .. } in &mut self.entries {
            matches
                .unread
                .extend(missing.iter().filter(|missing| shard.is_none_or(|shard| shard == **missing)));
        }
        self.record(std::iter::empty(), std::iter::empty());
    }
}

#[cfg(test)]
mod tests {
    use std::iter::{empty, once};

    use super::*;

    const SHARDS: u32 = 4;

    fn lookup(filters: &[&'static str]) -> (Lookup, oneshot::Receiver<Vec<Matches>>) {
        let (reply, replied) = oneshot::channel();
        let filters = filters.iter().map(|filter| TopicFilter::new(*filter).unwrap()).collect();
        (Lookup { filters, reply }, replied)
    }

    #[test]
    fn a_caller_waits_only_for_its_own_shards_and_learns_which_were_not_searched() {
        let (exact, mut first) = lookup(&["a"]);
        let (mixed, mut second) = lookup(&["b/#", "a"]);
        let mut batch = Batch::new(vec![exact, mixed], SHARDS);
        let home = shard_of("a", SHARDS);
        let [other, third, last] = [1, 2, 3].map(|step| (shard_of("a", SHARDS) + step) % SHARDS);
        assert_eq!(batch.filters_for(&[home]).0, [0, 1], "a filter of two callers is sent once");
        assert_eq!(batch.filters_for(&[other]).0, [1]);

        batch.record([other, third].into_iter(), empty());
        first.try_recv().unwrap_err();
        let found = Matches { messages: vec![std::sync::Arc::default()], unread: Vec::new() };
        batch.record(once(home), once((0, found.clone())));
        assert_eq!(first.try_recv().unwrap(), std::slice::from_ref(&found));
        second.try_recv().unwrap_err();

        batch.give_up();
        assert_eq!(second.try_recv().unwrap(), [Matches { messages: Vec::new(), unread: vec![last] }, found]);
    }

    #[test]
    fn exact_filters_involve_only_their_shards() {
        let batch = Batch::new(vec![lookup(&["a"]).0], SHARDS);
        assert_eq!(Vec::from_iter(batch.missing()), [shard_of("a", SHARDS)]);
    }
}
