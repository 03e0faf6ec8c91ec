//! Lists retained messages in the order of their topics, and returns single ones. Topics are ordered level by level.

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use serde::{Deserialize, Serialize};
use zwerm_admin::ControlError;
use zwerm_api_types::{Page, Properties, RetainedMessage, RetainedQuery, RetainedRow, UserProperty};
use zwerm_cluster::ShardView;
use zwerm_state_machine::RetainedEntry;
use zwerm_state_machine::records::{self, Message};
use zwerm_wire::{TopicFilter, TopicName};

use crate::key::Key;
use crate::local::Local;
use crate::payload::describe;
use crate::replicas::{
    Coverage, MAX_LOADED_BYTES, ShardRead, Snapshot, Snapshots, page_catch_up, read_one, read_run,
};
use crate::run::{Keyed, Limits, Run, merge_sorted, page_size};
use crate::topics::{parse_filter, parse_topic};

const LIST: &str = "retained";

/// The size of the record that is sent for one message, such that its Base64 form fits into a reply.
const MAX_RECORD_BYTES: usize = 760 * 1024;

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
    filter: String,
    after: Option<Key>,
    limits: Limits,
}

impl ScanRetained {
    fn run(&self, snapshots: &Snapshots, filter: &TopicFilter) -> (Run<RetainedRow>, Unsized) {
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
        let mut pending = Unsized::default();
        let run = Run::scan(
            merge_sorted(sources).take_while(|(topic, _)| may_match(topic.0)),
            snapshots.limits(self.limits),
            |(topic, _)| Key::new(topic.0.split('/')),
            |(_, (topic, entry, shard))| {
                filter.matches(topic).then(|| {
                    pending.note(shard, topic, entry);
                    summary(&entry.message(topic))
                })
            },
        );
        (run, pending)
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
        let (mut run, pending) = snapshots.scan(move |snapshots| self.run(snapshots, &filter)).await?;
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
    let filter = query.filter.unwrap_or_else(|| "#".to_owned());
    parse_filter(&filter)?;
    let after = Key::from_cursor(LIST, query.after.as_deref())?;
    let scan = ScanRetained { filter, after, limits: Limits::for_page(size) };
    let mut coverage = Coverage::default();
    let (items, next) = read_run(local, scan, &mut coverage).await.into_page(size);
    Ok(coverage.page(LIST, items, next))
}

/// Reads one retained message.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ReadRetained {
    topic: String,
    /// Whether only a replica that has caught up may answer. Nodes before 0.4.0 ignore it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_linearizable: bool,
}

/// The answer to [`ReadRetained`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct EncodedMessage {
    /// The record in Base64, whose size does not depend on the characters as that of JSON text does. Its topic is
    /// omitted, and its payload may be truncated.
    record: String,
    /// The size of the whole payload.
    size: usize,
}

impl EncodedMessage {
    fn new(message: &Message) -> Self {
        let mut record = Message { topic: String::new(), payload: bytes::Bytes::new(), ..message.clone() };
        while record.encoded_len() > MAX_RECORD_BYTES
            && let Some(properties) =
                record.properties.as_mut().filter(|properties| !properties.user.is_empty())
        {
            properties.user.truncate(properties.user.len() / 2);
        }
        let size = message.payload.len();
        record.payload =
            message.payload.slice(..size.min(MAX_RECORD_BYTES.saturating_sub(record.encoded_len())));
        Self { record: STANDARD.encode(record.encode_to_vec()), size }
    }

    fn decode(self, topic: String) -> Option<RetainedMessage> {
        let record = Message::decode(&*STANDARD.decode(self.record).ok()?).ok()?;
        Some(RetainedMessage {
            summary: RetainedRow { topic, size: self.size as u64, ..summary(&record) },
            payload: describe(&record.payload, self.size, usize::MAX),
            properties: record.properties.map(properties).unwrap_or_default(),
        })
    }
}

fn properties(stored: records::Properties) -> Properties {
    let user = stored.user.into_iter().map(|pair| UserProperty { name: pair.name, value: pair.value });
    Properties {
        content_type: stored.content_type,
        payload_is_utf8: stored.payload_format == Some(true),
        response_topic: stored.response_topic,
        correlation_data_base64: stored.correlation_data.map(|data| STANDARD.encode(data)),
        user_properties: user.collect(),
    }
}

impl ShardRead for ReadRetained {
    const NAME: &'static str = "read_retained";
    type Reply = Option<EncodedMessage>;

    fn accepts_stale(&self) -> bool {
        !self.is_linearizable
    }

    async fn read(self, snapshots: Snapshots) -> Result<Self::Reply, String> {
        let topic = TopicName::new(self.topic).map_err(|error| error.to_string())?;
        let Some(shard) = snapshots.shards.first() else { return Ok(None) };
        let message = shard.view.retained_message(&topic, snapshots.now_ms).await?;
        Ok(message.map(|message| EncodedMessage::new(&message)))
    }
}

/// Returns one retained message.
pub(crate) async fn retained_message(
    local: &Arc<Local>,
    topic: String,
) -> Result<RetainedMessage, ControlError> {
    let found = find(local, ReadRetained { topic: topic.clone(), is_linearizable: false }).await?;
    let invalid = || ControlError::Unavailable("another node sent an invalid record; retry".to_owned());
    found.decode(topic).ok_or_else(invalid)
}

/// Fails unless the topic has a retained message. It never reports one as absent because a replica lags.
pub(crate) async fn require_retained(local: &Arc<Local>, topic: String) -> Result<(), ControlError> {
    match find(local, ReadRetained { topic: topic.clone(), is_linearizable: false }).await {
        Err(ControlError::NotFound(_)) => {
            find(local, ReadRetained { topic, is_linearizable: true }).await.map(drop)
        }
        found => found.map(drop),
    }
}

async fn find(local: &Arc<Local>, read: ReadRetained) -> Result<EncodedMessage, ControlError> {
    let topic = read.topic.clone();
    parse_topic(&topic)?;
    let found = read_one(local, &topic, read, &mut Coverage::default()).await?;
    found.ok_or_else(|| ControlError::NotFound(format!("the topic {topic:?} has no retained message")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::query::MAX_REPLY_BYTES;
    use crate::run::json_len;

    #[test]
    fn topics_and_their_keys_have_the_same_order() {
        let topics = ["/", "//", "/a", "$SYS", "a", "a/", "a/b", "a/b/c", "a/b!", "a\u{1}", "a!", "é"];
        assert!(topics.map(ByLevel).is_sorted());
        assert!(topics.map(|topic| Key::new(topic.split('/'))).is_sorted());
    }

    #[test]
    fn any_message_fits_into_a_reply_and_half_a_mebibyte_is_not_truncated() {
        let pair = records::UserProperty { name: "\u{1}".repeat(60_000), value: String::new() };
        for (size, pairs, truncated) in [(512 * 1024, 3, false), (4 << 20, 0, true), (1, 100, false)] {
            let properties =
                Some(records::Properties { user: vec![pair.clone(); pairs], ..Default::default() });
            let message = Message { payload: vec![1; size].into(), properties, ..Message::default() };
            let encoded = EncodedMessage::new(&message);
            assert!(json_len(&encoded) < MAX_REPLY_BYTES - 1024);
            let decoded = encoded.decode("t".to_owned()).unwrap();
            assert_eq!((decoded.summary.size, decoded.payload.truncated), (size as u64, truncated));
        }
    }
}
