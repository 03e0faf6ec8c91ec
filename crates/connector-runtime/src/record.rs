//! Converts between the messages of an endpoint and those that a shard stores.

use tokio::time::Instant;
use zwerm_connector::{Message, MessageId, Metadata};
use zwerm_state_machine::message::{self, Header, record};
use zwerm_state_machine::records;

use crate::window::Unfinished;

/// Returns `None` if the message has expired or is malformed.
pub(crate) fn from_record(id: MessageId, record: &records::Message, now_ms: u64) -> Option<Message> {
    let metadata = Metadata {
        id,
        topic: message::topic(record).ok()?,
        qos: message::qos(record).ok()?,
        retain: record.retain,
        client: record.publisher.as_str().into(),
        user: (!record.user.is_empty()).then(|| record.user.as_str().into()),
        received_ms: record.received_ms,
        properties: message::properties(record, now_ms).ok()?,
    };
    (!message::is_expired(record, now_ms)).then(|| Message::new(metadata, record.payload.clone()))
}

pub(crate) fn to_record(
    Unfinished { message, expires_at, .. }: &Unfinished,
    now_ms: u64,
) -> records::Message {
    let header = Header {
        publisher: &message.client,
        qos: message.qos,
        retain: message.retain,
        properties: message.properties.as_deref(),
    };
    let remaining = expires_at.map(|at| at.saturating_duration_since(Instant::now()));
    records::Message {
        expires_at_ms: remaining.map_or(0, |remaining| now_ms + remaining.as_millis() as u64),
        received_ms: message.received_ms,
        user: message.user.as_deref().unwrap_or_default().to_owned(),
        ..record(&message.topic, message.payload().clone(), header, now_ms)
    }
}
