//! Publishes messages, and deletes retained ones, on behalf of an administrator.
//!
//! A message is encoded as a PUBLISH and decoded again, so that it is validated exactly like one from a client.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use zwerm_admin::ControlError;
use zwerm_api_types::{DeletedRetained, NewMessage, Properties, PublishResult, Published};
use zwerm_wire::{
    Decoder, MessageProperties, Packet, PacketId, Protocol, Publish, QoS, ReasonCode, Role, TopicName, encode,
};

use crate::local::{Local, PacketRules};
use crate::retained_message::require_retained;

/// How long a request waits for its messages to be accepted.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(15);

/// Publishes messages in order, and returns when a client would have its acknowledgments. If one of them is invalid,
/// none is published. `by` names the caller.
pub(crate) async fn publish(
    local: &Arc<Local>,
    messages: Vec<NewMessage>,
    by: String,
) -> Result<Published, ControlError> {
    let count = messages.len();
    let validated = messages.into_iter().enumerate().map(|(index, message)| {
        validate(message, local.packet_rules).map_err(|problem| match count {
            1 => ControlError::Invalid(problem),
            _ => ControlError::Invalid(format!(
                "message {} of {count}: {problem}; nothing was published",
                index + 1
            )),
        })
    });
    let packets = validated.collect::<Result<Vec<_>, _>>()?;
    let publisher = format!("$api/{by}");
    let publishing = local.broker.publish_as_admin(&publisher, packets);
    let reasons = tokio::time::timeout(PUBLISH_TIMEOUT, publishing).await.map_err(|_| {
        ControlError::Unavailable(
            "timed out waiting for the messages to be accepted, and some may have been delivered; a subscriber may be \
             too slow, or the cluster may have lost its quorum"
                .to_owned(),
        )
    })?;
    Ok(Published { results: reasons.into_iter().map(result).collect() })
}

/// Deletes a retained message by publishing an empty one, as a client would. `by` names the caller.
pub(crate) async fn delete_retained(
    local: &Arc<Local>,
    topic: String,
    by: String,
) -> Result<DeletedRetained, ControlError> {
    require_retained(local, topic.clone()).await?;
    let empty = NewMessage { topic: topic.clone(), qos: 1, retain: true, ..NewMessage::default() };
    match publish(local, vec![empty], by).await?.results.into_iter().find(|result| !result.accepted) {
        None => Ok(DeletedRetained { topic }),
        Some(result) => {
            Err(ControlError::Refused(format!("failed to delete the retained message: {}", result.reason)))
        }
    }
}

fn result(reason: ReasonCode) -> PublishResult {
    let meaning = match reason {
        ReasonCode::Success => "accepted",
        ReasonCode::NoMatchingSubscribers => "accepted, but no subscription matches the topic",
        ReasonCode::NotAuthorized => "the topic is reserved for the broker",
        ReasonCode::TopicNameInvalid => "invalid delayed topic: expected $delayed/SECONDS/TOPIC",
        ReasonCode::QuotaExceeded | ReasonCode::ServerBusy => {
            "a shard has reached a limit, or is out of disk space or memory"
        }
        _ => "a shard did not store the message",
    };
    PublishResult { accepted: !reason.is_error(), reason_code: reason as u8, reason: meaning.to_owned() }
}

fn validate(message: NewMessage, rules: PacketRules) -> Result<Publish, String> {
    let NewMessage { topic, payload, payload_base64, qos, retain, expiry_s, properties } = message;
    let payload = match (payload, payload_base64) {
        (Some(_), Some(_)) => return Err("set only one of payload and payload_base64".to_owned()),
        (None, Some(encoded)) => decode_base64("payload_base64", &encoded)?,
        (text, None) => text.unwrap_or_default().into(),
    };
    let qos = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce].get(usize::from(qos)).copied();
    let qos = qos.ok_or("invalid qos: expected 0, 1 or 2")?;
    let properties = convert(properties.unwrap_or_default(), expiry_s)?;
    if rules.validate_payload_format && properties.violates_payload_format(&payload) {
        return Err("payload_is_utf8 is set, but the payload is not valid UTF-8".to_owned());
    }
    // A message that was retained before `strict_utf8` was set must remain deletable.
    let is_strict = rules.strict_utf8 && !(retain && payload.is_empty());
    let packet = Packet::Publish(Publish {
        dup: false,
        qos,
        retain,
        packet_id: (qos != QoS::AtMostOnce).then_some(PacketId::MIN),
        topic: Some(TopicName::new(topic).map_err(|error| format!("invalid topic: {error}"))?),
        topic_alias: None,
        subscription_ids: Vec::new(),
        properties: (properties != MessageProperties::default()).then(|| Box::new(properties)),
        payload,
    });
    let mut bytes = BytesMut::new();
    encode(&packet, Protocol::V5, &mut bytes).map_err(|error| format!("invalid message: {error}"))?;
    let mut decoder =
        Decoder::new(Role::Server, rules.max_packet_size).strict_utf8(is_strict).max_items(rules.max_items);
    decoder.set_protocol(Protocol::V5);
    match decoder.decode(&mut bytes) {
        Ok(Some(Packet::Publish(publish))) => Ok(publish),
        Ok(_) => Err("invalid message: it cannot be encoded as a PUBLISH".to_owned()),
        Err(error) => Err(format!("invalid message: {error}")),
    }
}

fn convert(properties: Properties, expiry_s: Option<u32>) -> Result<MessageProperties, String> {
    let Properties {
        content_type,
        payload_is_utf8,
        response_topic,
        correlation_data_base64,
        user_properties,
    } = properties;
    let response_topic = response_topic.map(TopicName::new).transpose();
    let correlation =
        correlation_data_base64.map(|encoded| decode_base64("correlation_data_base64", &encoded));
    Ok(MessageProperties {
        payload_format: payload_is_utf8.then_some(true),
        message_expiry: expiry_s,
        content_type: content_type.map(Into::into),
        response_topic: response_topic.map_err(|error| format!("invalid response_topic: {error}"))?,
        correlation_data: correlation.transpose()?,
        user: user_properties
            .into_iter()
            .map(|property| (property.name.into(), property.value.into()))
            .collect(),
    })
}

fn decode_base64(field: &str, encoded: &str) -> Result<Bytes, String> {
    STANDARD.decode(encoded).map(Bytes::from).map_err(|error| format!("invalid {field}: {error}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn validated(message: serde_json::Value) -> Result<Publish, String> {
        validate(
            serde_json::from_value(message).unwrap(),
            PacketRules {
                max_items: u32::MAX,
                max_packet_size: 100,
                strict_utf8: true,
                validate_payload_format: true,
            },
        )
    }

    #[test]
    fn a_message_keeps_its_properties() {
        let properties =
            json!({"content_type": "text/plain", "user_properties": [{"name": "a", "value": "b"}]});
        let message = json!({"topic": "t", "payload_base64": "AP8=", "qos": 2, "expiry_s": 9, "properties": properties});
        let publish = validated(message).unwrap();
        assert_eq!((publish.qos, &publish.payload[..]), (QoS::ExactlyOnce, &[0, 255][..]));
        let MessageProperties { message_expiry, content_type, user, .. } = *publish.properties.unwrap();
        assert_eq!((message_expiry, content_type.as_deref(), user.len()), (Some(9), Some("text/plain"), 1));
    }

    #[test]
    fn a_retained_message_with_a_control_character_can_always_be_deleted() {
        assert!(validated(json!({"topic": "a\r", "retain": true})).is_ok());
        assert!(validated(json!({"topic": "a\r", "retain": true, "payload": "1"})).is_err());
    }

    #[test]
    fn what_a_client_could_not_publish_is_rejected_with_the_cause() {
        for (message, cause) in [
            (json!({"topic": "a/#"}), "invalid topic"),
            (json!({"topic": ""}), "invalid topic"),
            (json!({"topic": "a\u{1b}"}), "invalid message"),
            (json!({"topic": "t", "qos": 3}), "invalid qos"),
            (json!({"topic": "t", "payload": "a", "payload_base64": "YQ=="}), "only one"),
            (json!({"topic": "t", "payload_base64": "!"}), "invalid payload_base64"),
            (json!({"topic": "t", "payload": "x".repeat(100)}), "invalid message"),
            (
                json!({"topic": "t", "payload_base64": "/w==", "properties": {"payload_is_utf8": true}}),
                "not valid UTF-8",
            ),
            (json!({"topic": "t", "properties": {"content_type": "a\u{0}"}}), "invalid message"),
            (json!({"topic": "t", "properties": {"response_topic": "+"}}), "invalid response_topic"),
        ] {
            let problem = validated(message.clone()).unwrap_err();
            assert!(problem.contains(cause), "{message}: {problem}");
        }
    }
}
