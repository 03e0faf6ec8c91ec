//! Searches shard states for a batch of filters, within limits on the result's size and on the time.
//!
//! Topics are spread over the shards by their hash, so a wildcard filter may match in any of them. Filters with the same
//! first level are tested together: a shard without topics under `cmnd` is skipped for all `cmnd/<id>/#` at once. That
//! is exact, because the test reads the same state as the search. Start at [`Search::new`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use smallvec::SmallVec;
use tokio::time::Instant;
use zwerm_control::shard_of;
use zwerm_state_machine::Shard;
use zwerm_wire::TopicFilter;

use super::local::RetainedMessages;

/// The limit on the encoded messages that one search returns for one filter, and for all filters together.
const MAX_FILTER_BYTES: usize = 16 * 1024;
const MAX_SEARCH_BYTES: usize = 256 * 1024;
/// The time after which filters with `+` are left unread. Only they can visit many topics without finding any, which
/// would delay the other clients of the batch.
const MAX_SCAN_TIME: Duration = Duration::from_millis(20);

/// What was found for one filter.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Matches {
    /// All matching messages of the shards that are not in `unread`.
    pub(super) messages: RetainedMessages,
    /// The shards that must be read separately.
    pub(super) unread: Vec<u32>,
}

/// A search in progress.
pub(super) struct Search<'a> {
    filters: &'a [TopicFilter],
    /// The positions of the filters without wildcards, by shard.
    exact: BTreeMap<u32, Vec<usize>>,
    /// The positions of the other filters, grouped under a filter that matches everything that they match.
    wildcards: Vec<(Option<TopicFilter>, Vec<usize>)>,
    now_ms: u64,
    scan_until: Instant,
    bytes_left: usize,
    /// The matches and their size, by the filter's position. Most filters have no entry.
    found: BTreeMap<usize, (Matches, usize)>,
}

impl<'a> Search<'a> {
    /// Prepares a search in a cluster with `shards` shards.
    pub(super) fn new(filters: &'a [TopicFilter], shards: u32, now_ms: u64) -> Self {
        let mut exact: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
        let mut by_level: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for (position, filter) in filters.iter().enumerate() {
            if filter.has_wildcard() {
                by_level.entry(filter.levels().next().unwrap_or_default()).or_default().push(position);
            } else {
                exact.entry(shard_of(filter.parts().filter, shards)).or_default().push(position);
            }
        }
        let group = |(level, positions): (&str, Vec<usize>)| {
            ((positions.len() > 1).then(|| everything_under(level)).flatten(), positions)
        };
        let wildcards = by_level.into_iter().map(group).collect();
        let scan_until = Instant::now() + MAX_SCAN_TIME;
        let found = BTreeMap::new();
        Self { filters, exact, wildcards, now_ms, scan_until, bytes_left: MAX_SEARCH_BYTES, found }
    }

    /// Searches the state of one shard.
    pub(super) fn visit(&mut self, shard: u32, state: &Shard) {
        if state.retained_count() == 0 {
            return;
        }
        let mut positions = SmallVec::<usize, 8>::from(self.exact.remove(&shard).unwrap_or_default());
        for (covering, group) in &self.wildcards {
            if covering.as_ref().is_none_or(|filter| state.retained(filter, self.now_ms).next().is_some()) {
                positions.extend(group);
            }
        }
        for position in positions {
            let Some(filter) = self.filters.get(position) else { continue };
            let used = self.found.get(&position).map_or(0, |(_, bytes)| *bytes);
            match self.collect(state, filter, self.bytes_left.min(MAX_FILTER_BYTES.saturating_sub(used))) {
                Some((messages, _)) if messages.is_empty() => {}
                Some((messages, bytes)) => {
                    let (matches, used) = self.found.entry(position).or_default();
                    matches.messages.extend(messages);
                    *used += bytes;
                    self.bytes_left -= bytes;
                }
                None => {
                    let (matches, used) = self.found.entry(position).or_default();
                    matches.unread.push(shard);
                    // The filter needs a stream anyway, so the other shards are only tested for a match.
                    *used = MAX_FILTER_BYTES;
                }
            }
        }
    }

    /// Returns all of a shard's matches and their size, or `None` if they exceed `max_bytes` or are not in memory.
    fn collect(
        &self,
        state: &Shard,
        filter: &TopicFilter,
        max_bytes: usize,
    ) -> Option<(RetainedMessages, usize)> {
        if filter.parts().filter.contains('+') && Instant::now() > self.scan_until {
            return None;
        }
        let mut messages = RetainedMessages::new();
        let mut bytes = 0;
        for (topic, entry) in state.retained(filter, self.now_ms) {
            let message = entry.message(&topic);
            bytes += message.encoded_len();
            if entry.out_of_line.is_some() || bytes > max_bytes {
                return None;
            }
            messages.push(Arc::new(message));
        }
        Some((messages, bytes))
    }

    /// Returns the matches with the position of their filter. Filters that match nothing are omitted.
    pub(super) fn finish(self) -> Vec<(usize, Matches)> {
        self.found.into_iter().map(|(position, (matches, _))| (position, matches)).collect()
    }
}

/// Returns the filter for all topics that begin with `level`, unless that is a wildcard or a prefix such as `$share`.
fn everything_under(level: &str) -> Option<TopicFilter> {
    let filter = TopicFilter::new(format!("{level}/#")).ok()?;
    (level != "+" && filter.parts().filter == filter.as_str()).then_some(filter)
}
