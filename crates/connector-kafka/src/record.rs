//! Turns a message into a Kafka record.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use krafka::Record;
use tokio::time::Instant;
use zwerm_connector::{Message, Rejection};

use crate::partitioner;
use crate::settings::{Settings, TOPIC_RULE, is_topic_name};

/// The most that the encoding adds to a record, and to each of its headers.
const RECORD_OVERHEAD: usize = 32;
const HEADER_OVERHEAD: usize = 8;
/// The client library refuses a record with more.
const MAX_HEADERS: usize = 10_000;

/// A record and its destination.
#[derive(Debug)]
pub(crate) struct Outgoing {
    /// Selects the partition.
    pub(crate) hash: u32,
    pub(crate) record: Record,
    /// The most that it adds to an uncompressed batch.
    pub(crate) bytes: usize,
    /// When the cluster received the message.
    pub(crate) received: SystemTime,
    /// When the sink took the message from the queue.
    pub(crate) created: Instant,
    /// Set when its partition has stored it, so that it is not repeated if another part of the batch has to be.
    is_stored: AtomicBool,
}

impl Outgoing {
    /// Fails if a template lacks a value, or the topic or the size is not acceptable.
    pub(crate) fn new(settings: &Settings, message: &Message) -> Result<Self, Rejection> {
        let topic = settings.topic.render(message)?;
        if !is_topic_name(&topic) {
            let start: String = topic.chars().take(64).collect();
            let detail = format!("invalid Kafka topic {start:?}: expected {TOPIC_RULE}");
            return Err(Rejection::new("invalid_topic", detail));
        }
        let key = settings.key.as_ref().map(|key| key.render(message)).transpose()?;
        // Without a key, the messages of each MQTT topic stay in order.
        let hash = partitioner::hash(key.as_deref().unwrap_or(&message.topic).as_bytes());
        let headers = headers(message);
        if headers.len() > MAX_HEADERS {
            let detail = format!("the record has {} headers, but the limit is {MAX_HEADERS}", headers.len());
            return Err(Rejection::new("too_large", detail));
        }
        let header_bytes: usize =
            headers.iter().map(|(name, value)| HEADER_OVERHEAD + name.len() + value.len()).sum();
        let size =
            RECORD_OVERHEAD + key.as_ref().map_or(0, String::len) + message.payload().len() + header_bytes;
        if size > settings.max_record_bytes {
            let limit = settings.max_record_bytes;
            let detail = format!("the record has {size} bytes, but max_record_bytes is {limit}");
            return Err(Rejection::new("too_large", detail));
        }
        let mut record = Record::new(topic, message.payload().clone());
        record.key = key.map(Into::into);
        record.timestamp = i64::try_from(message.received_ms).ok();
        record.headers = headers.into_iter().map(|(name, value)| (name, Some(value.into()))).collect();
        let received = SystemTime::UNIX_EPOCH + Duration::from_millis(message.received_ms);
        Ok(Self {
            hash,
            record,
            bytes: size,
            received,
            created: Instant::now(),
            is_stored: AtomicBool::new(false),
        })
    }

    pub(crate) fn topic(&self) -> &str {
        &self.record.topic
    }

    pub(crate) fn is_stored(&self) -> bool {
        self.is_stored.load(Ordering::Relaxed)
    }

    pub(crate) fn set_stored(&self, is_stored: bool) {
        self.is_stored.store(is_stored, Ordering::Relaxed);
    }
}

fn headers(message: &Message) -> BTreeMap<String, Vec<u8>> {
    let properties = message.properties.as_deref();
    let id = message.id.to_string();
    let own: [(&str, Option<&[u8]>); 9] = [
        ("zwerm_id", Some(id.as_bytes())),
        ("mqtt_topic", Some(message.topic.as_bytes())),
        ("mqtt_client", Some(message.client.as_bytes())),
        ("mqtt_user", message.user.as_deref().map(str::as_bytes)),
        ("mqtt_qos", Some(&[b'0' + message.qos as u8])),
        ("mqtt_retain", Some(if message.retain { b"true" } else { b"false" })),
        ("mqtt_content_type", properties.and_then(|all| all.content_type.as_deref()).map(str::as_bytes)),
        ("mqtt_response_topic", properties.and_then(|all| all.response_topic.as_deref()).map(str::as_bytes)),
        ("mqtt_correlation_data", properties.and_then(|all| all.correlation_data.as_deref())),
    ];
    let mut headers: BTreeMap<_, _> =
        own.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?.to_vec()))).collect();
    for (name, value) in properties.iter().flat_map(|all| &all.user) {
        // A publisher must not be able to forge the message ID or its own identity.
        let is_reserved = name.starts_with("mqtt_") || name.starts_with("zwerm_");
        let name = if is_reserved { format!("user_{name}") } else { name.to_string() };
        // Each name occurs once, so that a consumer can read the headers as a map.
        headers
            .entry(name)
            .and_modify(|values: &mut Vec<u8>| values.extend(b",".iter().chain(value.as_bytes().iter())))
            .or_insert_with(|| value.as_bytes().to_vec());
    }
    headers
}
