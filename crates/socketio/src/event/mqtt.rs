//! The events of the `/mqtt` namespace, in which a Socket.IO client publishes and subscribes to MQTT topics.
//!
//! Start at [`MqttCommand::parse`].

use bytes::Bytes;
use serde::Deserialize;
use serde_json::Value;

use super::arguments::Arguments;
use super::command::CommandError;
use crate::json;

/// The maximum number of filters in one event.
const MAX_FILTERS: usize = 32;

/// The optional last argument of `subscribe` and `publish`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MqttOptions {
    /// The QoS, 0 or 1.
    pub qos: u8,
    /// For `publish`: whether to retain the message.
    pub retain: bool,
    /// For `subscribe`: the format in which payloads are delivered.
    #[serde(rename = "as")]
    pub kind: PayloadFormat,
}

/// The format in which payloads are delivered to a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PayloadFormat {
    /// Detected from the payload: JSON, text or binary.
    #[default]
    Value,
    /// Always text.
    Text,
}

/// An operation requested by a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MqttCommand {
    /// Subscribe to these filters.
    Subscribe(Vec<String>, MqttOptions),
    /// Unsubscribe from these filters.
    Unsubscribe(Vec<String>),
    /// Publish a payload to a topic.
    Publish(String, Bytes, MqttOptions),
}

fn filters(value: Option<Value>) -> Result<Vec<String>, CommandError> {
    let filters = match value {
        Some(Value::String(filter)) => vec![filter],
        Some(Value::Array(filters)) => filters
            .into_iter()
            .map(|filter| match filter {
                Value::String(filter) => Ok(filter),
                _ => Err(CommandError("invalid topic filter: expected a string")),
            })
            .collect::<Result<_, _>>()?,
        _ => return Err(CommandError("expected a topic filter or a list of topic filters")),
    };
    let is_valid = (1..=MAX_FILTERS).contains(&filters.len());
    is_valid.then_some(filters).ok_or(CommandError("expected 1 to 32 topic filters"))
}

fn options(value: Option<Value>) -> Result<MqttOptions, CommandError> {
    let options: MqttOptions = match value {
        None | Some(Value::Null) => MqttOptions::default(),
        Some(value) => serde_json::from_value(value).map_err(|_| {
            CommandError("invalid options: expected {qos: 0 or 1, retain: true, as: \"text\"}")
        })?,
    };
    if options.qos > 1 { Err(CommandError("invalid qos: expected 0 or 1")) } else { Ok(options) }
}

impl MqttCommand {
    /// Parses an event.
    ///
    /// # Errors
    /// Fails if the event name is unknown or the arguments are invalid.
    pub fn parse(name: &str, arguments: &Arguments) -> Result<Self, CommandError> {
        let each = arguments.each();
        let at = |index: usize| each.get(index).and_then(|text| json::parse(text));
        match name {
            "subscribe" => Ok(Self::Subscribe(filters(at(0))?, options(at(1))?)),
            "unsubscribe" => filters(at(0)).map(Self::Unsubscribe),
            "publish" => {
                let Some(Value::String(topic)) = at(0) else { return Err(CommandError("missing topic")) };
                let payload = match (at(1), arguments.attachments()) {
                    (_, [bytes]) => bytes.clone(),
                    (Some(Value::String(text)), _) => text.into(),
                    (_, []) => each.get(1).map(|json| json.as_bytes().clone()).unwrap_or_default(),
                    _ => return Err(CommandError("invalid payload: expected a single value")),
                };
                Ok(Self::Publish(topic, payload, options(at(2))?))
            }
            _ => Err(CommandError("unknown event: expected subscribe, unsubscribe or publish")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(event: &'static str, attachments: &[&'static [u8]]) -> Result<MqttCommand, CommandError> {
        let attachments = attachments.iter().map(|bytes| Bytes::from_static(bytes)).collect();
        let (name, arguments) = Arguments::parse_named(&event.into(), attachments).unwrap();
        MqttCommand::parse(&name, &arguments)
    }

    #[test]
    fn events_parse_as_mqtt_commands() {
        let none = MqttOptions::default();
        let text = MqttOptions { qos: 1, kind: PayloadFormat::Text, retain: false };
        let retained = MqttOptions { retain: true, ..none };
        let publish =
            |payload: &'static str, options| MqttCommand::Publish("a".into(), payload.into(), options);
        for (event, expected) in [
            ("[\"subscribe\",\"a/#\"]", MqttCommand::Subscribe(vec!["a/#".into()], none)),
            (
                "[\"subscribe\",[\"a\",\"b\"],{\"qos\":1,\"as\":\"text\"}]",
                MqttCommand::Subscribe(vec!["a".into(), "b".into()], text),
            ),
            ("[\"unsubscribe\",\"a\"]", MqttCommand::Unsubscribe(vec!["a".into()])),
            ("[\"publish\",\"a\",\"on\"]", publish("on", none)),
            ("[\"publish\",\"a\",21.50,{\"retain\":true}]", publish("21.50", retained)),
            ("[\"publish\",\"a\",{\"b\":[1]}]", publish("{\"b\":[1]}", none)),
            ("[\"publish\",\"a\"]", publish("", none)),
        ] {
            assert_eq!(parse(event, &[]), Ok(expected), "{event}");
        }
        let binary = "[\"publish\",\"a\",{\"_placeholder\":true,\"num\":0}]";
        assert_eq!(
            parse(binary, &[b"\xff"]),
            Ok(MqttCommand::Publish("a".into(), Bytes::from_static(b"\xff"), none))
        );
        for wrong in [
            "[\"hello\"]",
            "[\"subscribe\"]",
            "[\"subscribe\",[]]",
            "[\"subscribe\",[1]]",
            "[\"subscribe\",\"a\",{\"qos\":2}]",
            "[\"subscribe\",\"a\",{\"quos\":1}]",
            "[\"publish\"]",
            "[\"publish\",1,2]",
        ] {
            assert!(parse(wrong, &[]).is_err(), "{wrong}");
        }
    }
}
