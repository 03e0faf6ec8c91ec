//! Reads retained messages with their properties and payloads, singly or page by page. Start at [`retained_message`].

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use serde::{Deserialize, Serialize};
use zwerm_admin::ControlError;
use zwerm_api_types::{
    Page, Properties, RetainedMessage, RetainedMessageQuery, RetainedQuery, RetainedRow, UserProperty,
};
use zwerm_state_machine::records::{self, Message};
use zwerm_wire::{TopicFilter, TopicName};

use crate::key::Key;
use crate::local::Local;
use crate::payload::describe;
use crate::replicas::{Coverage, ShardRead, Snapshots, read_one, read_run};
use crate::retained::{LIST, ScanRetained, summary};
use crate::run::{End, Keyed, MAX_ITEM_BYTES, Run, json_len, page_size};
use crate::topics::parse_topic;

/// The size of the record that is sent for one message, such that its Base64 form fits into a reply.
const MAX_RECORD_BYTES: usize = 760 * 1024;
/// The same for a message in a list, where its topic has to fit too.
const MAX_LISTED_BYTES: usize = 256 * 1024;

/// Reads one retained message.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ReadRetained {
    topic: String,
    /// Whether only a replica that has caught up may answer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_linearizable: bool,
    /// The number of bytes of the payload to skip.
    offset: usize,
}

/// The answer to [`ReadRetained`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct EncodedMessage {
    /// The record in Base64, whose size does not depend on the characters as that of JSON text does. Its topic is
    /// omitted, and its payload may be truncated.
    record: String,
    /// The size of the whole payload.
    size: usize,
    /// The number of bytes of the payload that were skipped.
    offset: usize,
    has_truncated_properties: bool,
}

impl EncodedMessage {
    fn new(message: &Message, offset: usize, max_bytes: usize) -> Self {
        let mut record = Message { topic: String::new(), payload: bytes::Bytes::new(), ..message.clone() };
        // Some of the payload must fit, or reading it in parts would never end.
        let reserved = message.payload.len().min(1_024);
        while record.encoded_len() + reserved > max_bytes
            && let Some(properties) =
                record.properties.as_mut().filter(|properties| !properties.user.is_empty())
        {
            properties.user.truncate(properties.user.len() / 2);
        }
        let size = message.payload.len();
        let rest = message.payload.slice(offset.min(size)..);
        record.payload = rest.slice(..rest.len().min(max_bytes.saturating_sub(record.encoded_len())));
        let has_truncated_properties = record.properties != message.properties;
        Self { record: STANDARD.encode(record.encode_to_vec()), size, offset, has_truncated_properties }
    }

    fn decode(self, topic: String) -> Result<RetainedMessage, ControlError> {
        let record = STANDARD.decode(self.record).ok().and_then(|bytes| Message::decode(&*bytes).ok());
        let record = record.ok_or_else(|| {
            ControlError::Unavailable("another node sent an invalid record; retry".to_owned())
        })?;
        Ok(RetainedMessage {
            summary: RetainedRow { topic, size: self.size as u64, ..summary(&record) },
            payload: describe(&record.payload, self.size.saturating_sub(self.offset), usize::MAX),
            properties: record.properties.map(|stored| properties(*stored)).unwrap_or_default(),
            properties_truncated: self.has_truncated_properties,
        })
    }
}

pub(crate) fn properties(stored: records::Properties) -> Properties {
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
        Ok(message.map(|message| EncodedMessage::new(&message, self.offset, MAX_RECORD_BYTES)))
    }
}

/// Returns one retained message.
pub(crate) async fn retained_message(
    local: &Arc<Local>,
    RetainedMessageQuery { topic, offset }: RetainedMessageQuery,
) -> Result<RetainedMessage, ControlError> {
    let offset = offset.unwrap_or_default() as usize;
    find(local, ReadRetained { topic: topic.clone(), is_linearizable: false, offset }).await?.decode(topic)
}

/// Fails unless the topic has a retained message. It never reports one as absent because a replica lags.
pub(crate) async fn require_retained(local: &Arc<Local>, topic: String) -> Result<(), ControlError> {
    match find(local, ReadRetained { topic: topic.clone(), is_linearizable: false, offset: 0 }).await {
        Err(ControlError::NotFound(_)) => {
            find(local, ReadRetained { topic, is_linearizable: true, offset: 0 }).await.map(drop)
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

/// Lists retained messages with their contents.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ExportRetained(ScanRetained);

/// An item of [`ExportRetained`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Exported {
    topic: String,
    message: EncodedMessage,
}

impl Keyed for Exported {
    fn key(&self) -> Key {
        Key::new(self.topic.split('/'))
    }
}

impl ShardRead for ExportRetained {
    const NAME: &'static str = "export_retained";
    type Reply = Run<Exported>;

    /// An export is often followed by a deletion, so it must not lack what was acknowledged before.
    fn accepts_stale(&self) -> bool {
        false
    }

    async fn read(self, snapshots: Snapshots) -> Result<Self::Reply, String> {
        let filter = TopicFilter::new(self.0.filter.as_str()).map_err(|error| error.to_string())?;
        let now_ms = snapshots.now_ms;
        let scan = snapshots.scan(move |snapshots| {
            let mut locations = Vec::new();
            let rows = self.0.run(snapshots, &filter, |shard, name, _| {
                locations.push((Arc::clone(&shard.view), name.clone()));
            });
            (rows, locations)
        });
        let (rows, locations) = scan.await?;
        let mut run = Run { items: Vec::new(), end: rows.horizon().map_or(End::Complete, End::Scanned) };
        let mut bytes = json_len(&run.end);
        for (RetainedRow { topic, .. }, (view, name)) in rows.items.into_iter().zip(locations) {
            debug_assert_eq!(topic, &*name);
            let Some(message) = view.retained_message(&name, now_ms).await? else { continue };
            let item = Exported { topic, message: EncodedMessage::new(&message, 0, MAX_LISTED_BYTES) };
            bytes += json_len(&item) + 1;
            if bytes > MAX_ITEM_BYTES && !run.items.is_empty() {
                return Ok(Run { end: End::LastItem, ..run });
            }
            run.items.push(item);
        }
        Ok(run)
    }
}

/// Lists retained messages with their contents, in the order of their topics.
pub(crate) async fn retained_messages(
    local: &Arc<Local>,
    query: RetainedQuery,
) -> Result<Page<RetainedMessage>, ControlError> {
    let size = page_size(query.limit);
    let mut coverage = Coverage::default();
    let (items, next) =
        read_run(local, ExportRetained(ScanRetained::new(query)?), &mut coverage).await.into_page(size);
    let messages = items.into_iter().map(|item| item.message.decode(item.topic));
    Ok(coverage.page(LIST, messages.collect::<Result<_, _>>()?, next))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::query::MAX_REPLY_BYTES;

    #[test]
    fn any_message_fits_into_a_reply_and_half_a_mebibyte_is_not_truncated() {
        let pair = records::UserProperty { name: "\u{1}".repeat(60_000), value: String::new() };
        for (size, pairs, truncated) in [(512 * 1024, 3, false), (4 << 20, 0, true), (1, 100, false)] {
            let properties =
                Some(Box::new(records::Properties { user: vec![pair.clone(); pairs], ..Default::default() }));
            let message = Message { payload: vec![1; size].into(), properties, ..Message::default() };
            let encoded = EncodedMessage::new(&message, 0, MAX_RECORD_BYTES);
            assert!(json_len(&encoded) < MAX_REPLY_BYTES - 1024);
            let decoded = encoded.decode("t".to_owned()).unwrap();
            assert_eq!((decoded.summary.size, decoded.payload.truncated), (size as u64, truncated));
            assert_eq!(decoded.properties_truncated, pairs == 100);
        }
    }
}
