//! Lists, describes and empties streams. Start at [`messages`].

use std::collections::HashSet;
use std::sync::Arc;

use zwerm_admin::ControlError;
use zwerm_api_types::{
    Missing, MissingReason, Page, StreamLimit, StreamMessage, StreamQuery, StreamStatus, StreamUsage,
};
use zwerm_cluster::{StreamEntry, StreamError};
use zwerm_connector_runtime::StreamRange;
use zwerm_state_machine::message::content_size;
use zwerm_state_machine::records::StreamSettings;
use zwerm_state_machine::{MessageId, StreamStart};

use crate::connectors::changes::control_error;
use crate::key::Key;
use crate::local::Local;
use crate::payload::describe;
use crate::retained_message::properties;
use crate::run::page_size;

const LIST: &str = "stream";
const DEFAULT_PAYLOAD_BYTES: u32 = 4_096;
/// The size of the messages at which a page ends.
const MAX_PAGE_BYTES: usize = 4 << 20;
/// The share of a limit from which it is taken to determine the oldest message.
const NEAR_LIMIT: f64 = 0.9;

fn stream_error(error: StreamError) -> ControlError {
    control_error(&error.into())
}

/// Lists the messages of a stream.
pub(crate) async fn messages(
    local: &Arc<Local>,
    name: String,
    query: StreamQuery,
) -> Result<Page<StreamMessage>, ControlError> {
    let StreamQuery { from, until, topic, search, newest_first, sample_ms, payload_bytes, limit, after } =
        query;
    let key = Key::from_cursor(LIST, after.as_deref())?;
    let from = key.as_ref().map(|key| key.part(0)).or(from.as_deref()).unwrap_or("earliest");
    let until = key.as_ref().map(|key| key.part(1)).or(until.as_deref());
    let mut last_interval = key.as_ref().and_then(|key| key.part(2).parse::<u64>().ok());
    let opening = StreamRange::open(&local.cluster, &name, from, until, topic.as_deref());
    let mut range = opening.await.map_err(|error| control_error(&error))?;
    range.is_reversed = newest_first == Some(true);
    let mut search = search.map(|text| Search { text: text.to_lowercase(), found: HashSet::new() });
    let shown_bytes = payload_bytes.unwrap_or(DEFAULT_PAYLOAD_BYTES) as usize;
    let start = range.cursor.last_id();
    // The messages after `passed` and up to `end` remain.
    let (mut passed, mut end) = (start, range.cursor.end_id());
    let (mut items, mut bytes, mut skipped) = (Vec::new(), 0, 0);
    'page: while let Some(entries) = range.next().await.map_err(stream_error)? {
        if entries.is_empty() {
            skipped += range.cursor.count_between(passed, end);
            passed = end;
            break;
        }
        for entry in entries {
            skipped += entry.skipped;
            if range.is_reversed {
                end = range.cursor.id_before(entry.id);
            } else {
                passed = entry.id;
            }
            let interval = sample_ms.and_then(|length| entry.message.received_ms.checked_div(length.into()));
            if (interval.is_some() && interval == last_interval)
                || range.selects(&entry.message).is_none()
                || search.as_mut().is_some_and(|search| !search.finds(&entry.message.topic))
            {
                continue;
            }
            last_interval = interval;
            bytes += content_size(&entry.message) - entry.message.payload.len().saturating_sub(shown_bytes);
            items.push(row(&entry, shown_bytes));
            if items.len() >= page_size(limit) || bytes >= MAX_PAGE_BYTES {
                break 'page;
            }
        }
    }
    let interval = last_interval.map(|interval| interval.to_string()).unwrap_or_default();
    let next = Key::new([&*passed.to_string(), &end.to_string(), &interval]);
    let next = (range.cursor.count_between(passed, end) > 0).then(|| next.to_cursor(LIST));
    Ok(Page { next, ..Page::whole(items, Vec::from_iter(gap(start, range.is_truncated, skipped))) })
}

/// The search for topics on one page, whose size bounds it.
struct Search {
    /// The text in lowercase.
    text: String,
    found: HashSet<String>,
}

impl Search {
    /// Returns whether a topic matches, and is new.
    fn finds(&mut self, topic: &str) -> bool {
        !self.found.contains(topic)
            && topic.to_lowercase().contains(&self.text)
            && self.found.insert(topic.to_owned())
    }
}

/// Describes what a page lacks.
fn gap(start: MessageId, is_truncated: bool, skipped: u64) -> Option<Missing> {
    let truncated = is_truncated.then(|| {
        "The stream does not reach back to the start time. Older messages were removed, and may be missing here."
            .to_owned()
    });
    let removed = match skipped {
        0 => None,
        1 => Some("1 message was removed from the stream before it was listed.".to_owned()),
        _ => Some(format!("{skipped} messages were removed from the stream before they were listed.")),
    };
    let message = truncated.into_iter().chain(removed).reduce(|first, second| format!("{first} {second}"))?;
    Some(Missing { name: start.to_string(), node: None, reason: MissingReason::Retention, message })
}

fn row(StreamEntry { id, message, .. }: &StreamEntry, shown_bytes: usize) -> StreamMessage {
    StreamMessage {
        id: id.to_string(),
        received_ms: message.received_ms,
        topic: message.topic.clone(),
        qos: message.qos as u8,
        retain: message.retain,
        size: message.payload.len() as u64,
        publisher: message.publisher.clone(),
        user: Some(message.user.clone()).filter(|user| !user.is_empty()),
        expires_ms: Some(message.expires_at_ms).filter(|at_ms| *at_ms > 0),
        payload: describe(&message.payload, message.payload.len(), shown_bytes),
        properties: message.properties.as_deref().cloned().map(properties).unwrap_or_default(),
    }
}

/// Removes the messages that a stream has now, and returns their number.
pub(crate) async fn purge(local: &Local, name: &str) -> Result<u64, ControlError> {
    let mut cursor = local.cluster.open_stream(name).await.map_err(stream_error)?;
    cursor.seek(StreamStart::Latest).await.map_err(stream_error)?;
    let latest_ms = cursor.details().stream_times.map_or(0, |times| times.latest_ms);
    cursor
        .trim(if latest_ms > 0 { latest_ms } else { local.cluster.now_ms() } + 1)
        .await
        .map_err(stream_error)
}

/// Relates the contents of a stream to its limits.
pub(crate) fn status(settings: &StreamSettings, usage: StreamUsage, now_ms: u64) -> StreamStatus {
    let StreamSettings { max_age_ms, max_messages, max_bytes, .. } = *settings;
    let age_ms = usage.oldest_ms.map_or(0, |at_ms| now_ms.saturating_sub(at_ms));
    // One more message of the average size shows whether a few large ones fill it.
    let next_bytes = usage.bytes + usage.bytes.checked_div(usage.messages).unwrap_or_default();
    let shares = [
        (StreamLimit::Age, age_ms as f64 / max_age_ms as f64),
        (StreamLimit::Bytes, next_bytes as f64 / max_bytes as f64),
        (StreamLimit::Messages, usage.messages as f64 / max_messages as f64),
    ];
    let nearest = shares.into_iter().max_by(|one, other| one.1.total_cmp(&other.1));
    let limited_by = nearest.filter(|(_, share)| *share >= NEAR_LIMIT).map(|(limit, _)| limit);
    StreamStatus { usage, max_age_ms, max_messages, max_bytes, limited_by }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_limit_determines_the_oldest_message() {
        let settings =
            StreamSettings { max_age_ms: 1_000, max_messages: 100, max_bytes: 10_000, readers: Vec::new() };
        let limited_by = |messages, bytes, age_ms: u64| {
            status(&settings, StreamUsage { messages, bytes, oldest_ms: Some(5_000 - age_ms) }, 5_000)
                .limited_by
        };
        assert_eq!(limited_by(50, 5_000, 500), None);
        assert_eq!(limited_by(100, 9_100, 950), Some(StreamLimit::Messages));
        assert_eq!(limited_by(2, 8_000, 10), Some(StreamLimit::Bytes));
        assert_eq!(limited_by(3, 90, 990), Some(StreamLimit::Age));
    }
}
