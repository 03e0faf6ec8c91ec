//! Lists retained messages in the order of their topics. Topics are ordered level by level.

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use zwerm_admin::ControlError;
use zwerm_api_types::{Page, RetainedQuery, RetainedRow};
use zwerm_cluster::ShardView;
use zwerm_state_machine::RetainedEntry;
use zwerm_state_machine::records::Message;
use zwerm_wire::{TopicFilter, TopicName};

use crate::key::Key;
use crate::local::Local;
use crate::replicas::{Coverage, MAX_LOADED_BYTES, ShardRead, Snapshot, Snapshots, page_catch_up, read_run};
use crate::run::{Keyed, Limits, MAX_SCANNED, Run, merge_sorted, page_size};
use crate::topics::parse_filter;

pub(crate) const LIST: &str = "retained";

/// The number of topics that are examined for one page of a search, in which few match.
const MAX_SEARCHED: usize = 100_000;

impl Keyed for RetainedRow {
    fn key(&self) -> Key {
        Key::new(self.topic.split('/'))
    }
}

/// A topic that is compared level by level, which is the order in which the shards store topics.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ByLevel<'a>(pub(crate) &'a str);

impl Ord for ByLevel<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        // No topic contains a zero byte, so the end of a level sorts before any character.
        let rank = |byte: u8| if byte == b'/' { 0 } else { byte };
        self.0.bytes().map(rank).cmp(other.0.bytes().map(rank))
    }
}

impl PartialOrd for ByLevel<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Returns whether `topic` is `ancestor` or below it.
pub(crate) fn is_within(topic: &str, ancestor: &str) -> bool {
    topic.strip_prefix(ancestor).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

pub(crate) fn summary(message: &Message) -> RetainedRow {
    RetainedRow {
        topic: message.topic.clone(),
        qos: u8::try_from(message.qos).unwrap_or_default(),
        size: message.payload.len() as u64,
        publisher: message.publisher.clone(),
        received_ms: Some(message.received_ms).filter(|at_ms| *at_ms > 0),
        expires_ms: Some(message.expires_at_ms).filter(|at_ms| *at_ms > 0),
    }
}

/// The messages of a run whose size is known only once their payloads are loaded, by topic and in order.
#[derive(Default)]
pub(crate) struct Unsized(Vec<(String, Arc<ShardView>, u64)>);

impl Unsized {
    /// Remembers a message if its payload is stored out of line.
    pub(crate) fn note(&mut self, shard: &Snapshot, topic: &str, entry: &RetainedEntry) {
        if let Some(number) = entry.out_of_line {
            self.0.push((topic.to_owned(), Arc::clone(&shard.view), number.get()));
        }
    }

    /// Fills in the sizes. The run ends early if that would load too much.
    pub(crate) async fn measure<T: Keyed>(
        self,
        run: &mut Run<T>,
        row_of: fn(&mut T) -> Option<&mut RetainedRow>,
    ) -> Result<(), String> {
        let mut pending = self.0.into_iter().peekable();
        let mut loaded = 0;
        let mut count = 0;
        for item in &mut run.items {
            if loaded >= MAX_LOADED_BYTES {
                break;
            }
            count += 1;
            let Some(row) = row_of(item) else { continue };
            let Some((_, view, number)) = pending.next_if(|(topic, ..)| *topic == row.topic) else {
                continue;
            };
            // A message that was replaced or deleted just now keeps the size 0.
            if let Some(message) = view.messages().get(number).await.map_err(|error| error.to_string())? {
                row.size = message.payload.len() as u64;
                loaded += message.payload.len();
            }
        }
        run.truncate(count);
        Ok(())
    }
}

/// Lists the retained messages that match a filter.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ScanRetained {
    pub(crate) filter: String,
    /// A part of the topic, in lower case.
    contains: Option<String>,
    after: Option<Key>,
    limits: Limits,
}

impl ScanRetained {
    pub(crate) fn new(query: RetainedQuery) -> Result<Self, ControlError> {
        let filter = query.filter.unwrap_or_else(|| "#".to_owned());
        parse_filter(&filter)?;
        let scanned = if query.contains.is_some() { MAX_SEARCHED } else { MAX_SCANNED };
        Ok(Self {
            filter,
            contains: query.contains.as_deref().map(str::to_lowercase),
            after: Key::from_cursor(LIST, query.after.as_deref())?,
            limits: Limits { scanned, ..Limits::for_page(page_size(query.limit)) },
        })
    }

    fn is_found_in(&self, topic: &str) -> bool {
        self.contains.as_ref().is_none_or(|part| topic.to_lowercase().contains(part))
    }

    /// Scans the shards, and calls `on_match` for each row in order. The last call may be for a row that does not fit.
    pub(crate) fn run(
        &self,
        snapshots: &Snapshots,
        filter: &TopicFilter,
        mut on_match: impl FnMut(&Snapshot, &TopicName, &RetainedEntry),
    ) -> Run<RetainedRow> {
        // Only the subtree of the levels before the first wildcard can match.
        let literal: Vec<&str> = filter.levels().take_while(|level| !matches!(*level, "+" | "#")).collect();
        let root = (!literal.is_empty()).then(|| literal.join("/"));
        // The first possible topic after another one has an additional empty level.
        let resume = self.after.as_ref().map(|key| key.to_topic() + "/");
        let from = [&root, &resume].into_iter().flatten().map(|topic| ByLevel(topic)).max();
        let from = from.map_or("", |from| from.0);
        let sources = snapshots.shards.iter().map(|shard| {
            let entries = shard.state.retained_from(from, snapshots.now_ms);
            entries.map(move |(topic, entry)| (ByLevel(topic), (topic, entry, shard)))
        });
        let may_match = |topic: &str| match &root {
            Some(root) if filter.has_wildcard() => is_within(topic, root),
            Some(root) => topic == root,
            None => true,
        };
        Run::scan(
            merge_sorted(sources).take_while(|(topic, _)| may_match(topic.0)),
            snapshots.limits(self.limits),
            |(topic, _)| Key::new(topic.0.split('/')),
            |(_, (topic, entry, shard))| {
                (filter.matches(topic) && self.is_found_in(topic)).then(|| {
                    on_match(shard, topic, entry);
                    summary(&entry.message(topic))
                })
            },
        )
    }
}

impl ShardRead for ScanRetained {
    const NAME: &'static str = "scan_retained";
    type Reply = Run<RetainedRow>;

    fn catch_up(&self) -> Duration {
        page_catch_up(self.after.as_ref())
    }

    async fn read(self, snapshots: Snapshots) -> Result<Self::Reply, String> {
        let filter = TopicFilter::new(self.filter.as_str()).map_err(|error| error.to_string())?;
        let scan = snapshots.scan(move |snapshots| {
            let mut pending = Unsized::default();
            let run = self.run(snapshots, &filter, |shard, topic, entry| pending.note(shard, topic, entry));
            (run, pending)
        });
        let (mut run, pending) = scan.await?;
        pending.measure(&mut run, |row| Some(row)).await?;
        Ok(run)
    }
}

/// Lists retained messages in the order of their topics.
pub(crate) async fn retained(
    local: &Arc<Local>,
    query: RetainedQuery,
) -> Result<Page<RetainedRow>, ControlError> {
    let size = page_size(query.limit);
    let scan = ScanRetained::new(query)?;
    let mut coverage = Coverage::default();
    let (items, next) = read_run(local, scan, &mut coverage).await.into_page(size);
    Ok(coverage.page(LIST, items, next))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_and_their_keys_have_the_same_order() {
        let topics = ["/", "//", "/a", "$SYS", "a", "a/", "a/b", "a/b/c", "a/b!", "a\u{1}", "a!", "é"];
        assert!(topics.map(ByLevel).is_sorted());
        assert!(topics.map(|topic| Key::new(topic.split('/'))).is_sorted());
    }
}
