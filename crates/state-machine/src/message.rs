//! Conversions between the packet types of `wire` and replicated records.
//!
//! Expiry is relative on the wire and absolute in a record, so both directions take the current time. Start at
//! [`record`].

use bytes::Bytes;
use prost::Message as _;
use thiserror::Error;
use zwerm_wire::{MessageProperties, QoS, TopicError, TopicName};

use crate::limits::MAX_MESSAGE;
use crate::records::shard_command::Command;
use crate::records::{
    Claim, Delay, Deliver, Enqueue, Message, Properties, Receive, Refusal, Retain, ShardBatch, UserProperty,
    Will,
};

/// The error for a record that describes no valid packet. Its writer is faulty or newer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum MessageError {
    /// The topic or the response topic is invalid.
    #[error("invalid topic name: {0}")]
    Topic(#[from] TopicError),
    /// The QoS is not 0, 1 or 2.
    #[error("invalid QoS {0}: expected 0, 1 or 2")]
    QoS(u32),
}

/// The fields of a PUBLISH other than its topic and payload.
#[derive(Debug, Clone, Copy)]
pub struct Header<'a> {
    /// The publisher's client ID.
    pub publisher: &'a str,
    /// The QoS that it was published with.
    pub qos: QoS,
    /// Its retain flag.
    pub retain: bool,
    /// Its properties.
    pub properties: Option<&'a MessageProperties>,
}

/// Returns the record of a message that arrived at `now_ms`.
#[must_use]
pub fn record(topic: &TopicName, payload: Bytes, header: Header<'_>, now_ms: u64) -> Message {
    let expiry = header.properties.and_then(|properties| properties.message_expiry);
    Message {
        topic: topic.to_string(),
        payload,
        qos: u32::from(header.qos as u8),
        retain: header.retain,
        properties: header.properties.and_then(properties_record),
        expires_at_ms: expiry.map_or(0, |seconds| after_seconds(now_ms, seconds)),
        publisher: header.publisher.to_owned(),
        publisher_epoch: 0,
        version: 0,
        received_ms: 0,
        user: String::new(),
        moved: None,
        follows_mailbox: false,
    }
}

/// Returns the record of a CONNECT's will. Its expiry interval starts when it fires (section 3.1.3.2.4).
#[must_use]
pub fn will_record(will: &zwerm_wire::Will, publisher: &str) -> Will {
    let properties = will.properties.as_deref();
    let header = Header { publisher, qos: will.qos, retain: will.retain, properties };
    let message = Message { expires_at_ms: 0, ..record(&will.topic, will.payload.clone(), header, 0) };
    Will {
        message: Some(message),
        delay_s: will.delay,
        message_expiry_s: properties.and_then(|properties| properties.message_expiry),
    }
}

/// The most commands for which [`ShardBatch::decode_presized`] reserves memory in advance.
const MAX_RESERVED_COMMANDS: usize = 1_024;

/// The byte that precedes each command of an encoded `ShardBatch`: field 1, length-delimited.
const COMMAND_KEY: u8 = 0x0a;

/// Counts the commands at the start of an encoded batch, where the encoder puts all of them. It validates nothing.
fn count_commands(mut encoded: &[u8]) -> usize {
    let mut count = 0;
    while let Some((&COMMAND_KEY, mut rest)) = encoded.split_first()
        && let Ok(length) = prost::decode_length_delimiter(&mut rest)
    {
        encoded = rest.get(length..).unwrap_or_default();
        count += 1;
    }
    count
}

impl ShardBatch {
    /// Like `decode`, but counts the commands first. They are large, so a growing vector would copy a lot of memory.
    ///
    /// # Errors
    /// Fails if the batch is malformed.
    pub fn decode_presized(encoded: Bytes) -> Result<Self, prost::DecodeError> {
        let count = count_commands(&encoded).min(MAX_RESERVED_COMMANDS);
        let mut batch = Self { commands: Vec::with_capacity(count), ..Self::default() };
        batch.merge(encoded)?;
        Ok(batch)
    }

    /// Sets the time of every command, and of every message to be queued or retained. It also sets the flags that make their
    /// properties count and keep the times of streams in order, which older entries of the log lack.
    pub fn set_time(&mut self, now_ms: u64) {
        self.orders_streams = true;
        for command in &mut self.commands {
            command.at_ms = now_ms;
            if let Some(properties) = command.command.as_mut().and_then(Command::queued_properties_mut) {
                properties.is_counted = true;
            }
            if let Some(
                Command::Enqueue(Enqueue { message: Some(message), .. })
                | Command::Deliver(Deliver { message: Some(message), .. })
                | Command::Retain(Retain { message: Some(message), .. }),
            ) = &mut command.command
                && message.moved.is_none()
            {
                message.received_ms = now_ms;
            }
        }
    }
}

impl Command {
    fn queued_properties_mut(&mut self) -> Option<&mut Properties> {
        match self {
            Self::Enqueue(Enqueue { message, .. })
            | Self::Deliver(Deliver { message, .. })
            | Self::Receive(Receive { message, .. })
            | Self::Delay(Delay { message, .. })
            | Self::Claim(Claim { will: Some(Will { message, .. }), .. }) => {
                message.as_mut()?.properties.as_deref_mut()
            }
            _ => None,
        }
    }
}

/// Parses the topic of a record.
///
/// # Errors
/// Returns [`MessageError::Topic`] if it is invalid.
pub fn topic(message: &Message) -> Result<TopicName, MessageError> {
    Ok(TopicName::new(message.topic.as_str())?)
}

/// Parses the QoS of a record.
///
/// # Errors
/// Returns [`MessageError::QoS`] if it is invalid.
pub fn qos(message: &Message) -> Result<QoS, MessageError> {
    parse_qos(message.qos)
}

/// Parses a QoS field.
pub(crate) fn parse_qos(field: u32) -> Result<QoS, MessageError> {
    match field {
        0 => Ok(QoS::AtMostOnce),
        1 => Ok(QoS::AtLeastOnce),
        2 => Ok(QoS::ExactlyOnce),
        other => Err(MessageError::QoS(other)),
    }
}

/// Returns the properties to forward at `now_ms`, or `None` if there are none. The remaining expiry interval (section
/// 3.3.2.3.3) is rounded up, so that a live message is never sent with 0.
///
/// # Errors
/// Returns [`MessageError::Topic`] if the response topic is invalid.
pub fn properties(message: &Message, now_ms: u64) -> Result<Option<Box<MessageProperties>>, MessageError> {
    let message_expiry = (message.expires_at_ms > 0).then(|| {
        let remaining = message.expires_at_ms.saturating_sub(now_ms).div_ceil(1000);
        u32::try_from(remaining).unwrap_or(u32::MAX)
    });
    let Some(stored) = &message.properties else {
        let only_expiry = MessageProperties { message_expiry, ..MessageProperties::default() };
        return Ok(message_expiry.map(|_| Box::new(only_expiry)));
    };
    let response_topic = stored.response_topic.as_deref().map(TopicName::new).transpose()?;
    let user = stored.user.iter().map(|pair| (pair.name.as_str().into(), pair.value.as_str().into()));
    Ok(Some(Box::new(MessageProperties {
        payload_format: stored.payload_format,
        message_expiry,
        content_type: stored.content_type.as_deref().map(Into::into),
        response_topic,
        correlation_data: stored.correlation_data.clone(),
        user: user.collect(),
    })))
}

/// Returns whether a message has expired at `now_ms`.
#[must_use]
pub fn is_expired(message: &Message, now_ms: u64) -> bool {
    message.expires_at_ms > 0 && message.expires_at_ms <= now_ms
}

/// Returns the bytes of the payload, the topic and the properties.
#[must_use]
#[inline]
pub fn content_size(message: &Message) -> usize {
    message.payload.len()
        + message.topic.len()
        + message.properties.as_deref().map_or(0, Properties::encoded_len)
}

/// Returns the size that counts against the limits of a shard. It omits the properties unless `is_counted` is set.
pub(crate) fn size(message: &Message) -> u32 {
    let properties = message.properties.as_deref().filter(|properties| properties.is_counted);
    let bytes = message.payload.len() + message.topic.len() + properties.map_or(0, Properties::encoded_len);
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

/// Validates the fields that `apply` relies on, and returns the topic.
pub(crate) fn check(message: &Message) -> Result<TopicName, MessageError> {
    qos(message)?;
    if let Some(response) = message.properties.as_ref().and_then(|stored| stored.response_topic.as_deref()) {
        TopicName::new(response)?;
    }
    topic(message)
}

/// Validates a message for storage, and returns its topic.
pub(crate) fn validate_message(message: &Message) -> Result<TopicName, Refusal> {
    let topic = check(message).map_err(|_| Refusal::Invalid)?;
    if message.encoded_len() > MAX_MESSAGE {
        return Err(Refusal::Limit);
    }
    Ok(topic)
}

/// Returns a copy that shares no buffer with its log entry, so that a ten-byte message does not keep a megabyte batch
/// alive.
pub(crate) fn detached(message: &Message) -> Message {
    let mut copy = message.clone();
    copy.payload = Bytes::copy_from_slice(&message.payload);
    if let Some(data) = copy.properties.as_mut().and_then(|stored| stored.correlation_data.as_mut()) {
        *data = Bytes::copy_from_slice(data);
    }
    copy
}

/// Adds seconds to `now_ms`, saturating on overflow.
pub(crate) fn after_seconds(now_ms: u64, seconds: u32) -> u64 {
    now_ms.saturating_add(u64::from(seconds) * 1000)
}

fn properties_record(properties: &MessageProperties) -> Option<Box<Properties>> {
    let user = properties.user.iter();
    let record = Properties {
        payload_format: properties.payload_format,
        content_type: properties.content_type.as_ref().map(ToString::to_string),
        response_topic: properties.response_topic.as_ref().map(ToString::to_string),
        correlation_data: properties.correlation_data.clone(),
        user: user
            .map(|(name, value)| UserProperty { name: name.to_string(), value: value.to_string() })
            .collect(),
        is_counted: false,
    };
    (record != Properties::default()).then(|| Box::new(record))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::ShardCommand;

    fn all_properties() -> MessageProperties {
        MessageProperties {
            payload_format: Some(false),
            message_expiry: Some(60),
            content_type: Some("text/plain".into()),
            response_topic: Some(TopicName::new("answers").unwrap()),
            correlation_data: Some(Bytes::from_static(&[0, 255])),
            user: vec![("unit".into(), "C".into()), ("unit".into(), "K".into())],
        }
    }

    fn recorded(properties: Option<&MessageProperties>) -> Message {
        let header = Header { publisher: "client", qos: QoS::ExactlyOnce, retain: true, properties };
        record(&TopicName::new("a/b").unwrap(), Bytes::from_static(b"x"), header, 5_000)
    }

    #[test]
    fn message_round_trips() {
        let wanted = all_properties();
        let message = recorded(Some(&wanted));
        assert_eq!(message.expires_at_ms, 65_000);
        assert_eq!(topic(&message).unwrap(), TopicName::new("a/b").unwrap());
        assert_eq!(qos(&message), Ok(QoS::ExactlyOnce));
        assert_eq!((&*message.payload, message.retain, &*message.publisher), (&b"x"[..], true, "client"));
        assert_eq!(properties(&message, 5_000).unwrap().as_deref(), Some(&wanted));
    }

    #[test]
    fn presized_decoding_reserves_exactly_and_accepts_the_same_input() {
        let message = Message { payload: vec![COMMAND_KEY; 200].into(), ..recorded(None) };
        let enqueue = Command::Enqueue(Enqueue { message: Some(message), ..Enqueue::default() });
        let commands = [Some(enqueue), None, None].map(|command| ShardCommand { command, at_ms: 0 });
        let batch = ShardBatch { commands: commands.into(), sequence: 10, ..ShardBatch::default() };
        let encoded = Bytes::from(batch.encode_to_vec());
        assert_eq!(ShardBatch::decode_presized(encoded.clone()).unwrap().commands.capacity(), 3);
        for length in 0..=encoded.len() {
            let start = encoded.slice(..length);
            assert_eq!(ShardBatch::decode_presized(start.clone()).ok(), ShardBatch::decode(start).ok());
        }
    }

    #[test]
    fn waiting_time_is_subtracted_from_the_expiry() {
        let only_expiry = MessageProperties { message_expiry: Some(60), ..MessageProperties::default() };
        let message = recorded(Some(&only_expiry));
        for (now_ms, remaining, expired) in [
            (5_000, 60, false),
            (5_001, 60, false),
            (6_000, 59, false),
            (64_999, 1, false),
            (65_000, 0, true),
        ] {
            let found = properties(&message, now_ms).unwrap().unwrap();
            assert_eq!(
                (found.message_expiry, is_expired(&message, now_ms)),
                (Some(remaining), expired),
                "at {now_ms}"
            );
        }
    }

    #[test]
    fn no_properties_and_empty_ones_are_recorded_as_none() {
        for properties in [None, Some(&MessageProperties::default())] {
            let message = recorded(properties);
            assert_eq!((message.properties.as_ref(), message.expires_at_ms), (None, 0));
            assert_eq!(super::properties(&message, 0), Ok(None));
            assert!(!is_expired(&message, u64::MAX));
        }
    }

    #[test]
    fn a_will_keeps_its_expiry_relative_until_it_fires() {
        let will = zwerm_wire::Will {
            topic: TopicName::new("a/b").unwrap(),
            payload: Bytes::from_static(b"x"),
            qos: QoS::ExactlyOnce,
            retain: true,
            delay: 9,
            properties: Some(Box::new(all_properties())),
        };
        let record = will_record(&will, "client");
        let message = Message { expires_at_ms: 0, ..recorded(Some(&all_properties())) };
        assert_eq!(record, Will { message: Some(message), delay_s: 9, message_expiry_s: Some(60) });
    }

    #[test]
    fn invalid_record_reports_the_invalid_field() {
        let good = recorded(Some(&all_properties()));
        assert!(check(&good).is_ok());
        assert_eq!(check(&Message { qos: 7, ..good.clone() }), Err(MessageError::QoS(7)));
        let topic = Message { topic: "a/#".into(), ..good.clone() };
        assert_eq!(check(&topic), Err(MessageError::Topic(TopicError::WildcardInName)));
        let response = Properties { response_topic: Some(String::new()), ..Properties::default() };
        let response = Message { properties: Some(Box::new(response)), ..good };
        assert_eq!(check(&response), Err(MessageError::Topic(TopicError::Empty)));
        assert_eq!(properties(&response, 0), Err(MessageError::Topic(TopicError::Empty)));
    }
}
