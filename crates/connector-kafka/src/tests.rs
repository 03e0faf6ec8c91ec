//! Tests of definitions and records. Those that need a real broker are in `tests/e2e/connectors/kafka.rs`.

mod faults;

use std::path::Path;

use serde_json::{Value, json};
use tokio::net::TcpListener;
use zwerm_connector::{
    Common, Context, FailureKind, Invalid, Message, MessageId, Metadata, Secrets, Sink as _,
};
use zwerm_wire::{MessageProperties, QoS, TopicName};

use crate::record::Outgoing;
use crate::settings::Settings;
use crate::sink::KafkaSink;

fn parse(extra: Value) -> Result<Settings, Invalid> {
    let common: Common =
        serde_json::from_value(json!({"name": "k", "type": "kafka", "from": ["#"]})).unwrap();
    let Value::Object(mut settings) = extra else { panic!("not an object") };
    settings.entry("brokers").or_insert(json!(["kafka.example:9093"]));
    settings.entry("topic").or_insert("mqtt.{topic[2]}".into());
    Settings::parse(&common, settings)
}

fn context() -> Context {
    let secrets = Secrets::new(Path::new("unused"));
    Context { name: "k".to_owned(), worker: 0, cluster_id: String::new(), secrets }
}

fn message(topic: &str, payload: &[u8], user: &[(&str, &str)]) -> Message {
    let user = user.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
    let metadata = Metadata {
        id: MessageId(1),
        topic: TopicName::new(topic).unwrap(),
        qos: QoS::AtLeastOnce,
        retain: false,
        client: "press-4".into(),
        user: None,
        received_ms: 1_700_000_000_123,
        properties: Some(Box::new(MessageProperties { user, ..MessageProperties::default() })),
    };
    Message::new(metadata, payload.to_vec().into())
}

#[test]
fn each_invalid_setting_is_named() {
    for (settings, path) in [
        (json!({"brokers": []}), "brokers"),
        (json!({"brokers": ["a:1", "kafka://a:1"]}), "brokers[1]"),
        (json!({"brokers": ["user:hunter2@a:1"]}), "brokers[0]"),
        (json!({"brokers": ["a"]}), "brokers[0]"),
        (json!({"brokers": ["[::1]:1"]}), "brokers[0]"),
        (json!({"topic": "a/{client}"}), "topic"),
        (json!({"topic": ""}), "topic"),
        (json!({"cert": "client.pem"}), "cert"),
        (json!({"tls": false, "ca": "ca.pem"}), "tls"),
        (json!({"user": "u", "password_file": "p"}), "sasl"),
        (json!({"sasl": "plain", "user": "u"}), "password_file"),
        (json!({"sasl": "SCRAM-SHA-512", "password_file": "p"}), "user"),
        (json!({"compression": "brotli"}), "compression"),
        (json!({"max_record_bytes": 100 << 20}), "max_record_bytes"),
    ] {
        let error = parse(settings).unwrap_err();
        assert!(error.path == path && !error.problem.contains("hunter2"), "{error}");
    }
    assert!(parse(json!({})).unwrap().tls.is_some());
}

#[test]
fn user_properties_cannot_replace_the_headers_of_the_connector() {
    let user = [("zwerm_id", "forged"), ("mqtt_user", "admin"), ("tag", "a"), ("tag", "b")];
    let outgoing = Outgoing::new(&parse(json!({})).unwrap(), &message("a/b", b"", &user)).unwrap();
    let record = outgoing.record;
    let headers: Vec<_> = record
        .headers
        .iter()
        .map(|(name, value)| format!("{name}={}", String::from_utf8_lossy(value.as_ref().unwrap())))
        .collect();
    let expected = [
        "mqtt_client=press-4",
        "mqtt_qos=1",
        "mqtt_retain=false",
        "mqtt_topic=a/b",
        "tag=a,b",
        "user_mqtt_user=admin",
        "user_zwerm_id=forged",
        "zwerm_id=00000000-0000-0000-0000-000000000001",
    ];
    assert_eq!(headers, expected);
    assert_eq!((record.topic.as_str(), record.timestamp.unwrap()), ("mqtt.b", 1_700_000_000_123));
    assert_eq!((record.key, record.value), (Some("press-4".into()), Some("".into())));
}

#[test]
fn a_message_that_kafka_cannot_take_is_rejected() {
    let settings = parse(json!({"key": "", "max_record_bytes": 1_024})).unwrap();
    let convert = |topic: &str, size: usize| Outgoing::new(&settings, &message(topic, &vec![0; size], &[]));
    assert_eq!(convert("a/b", 10).unwrap().record.key, None);
    assert_eq!(convert("a/b", 1_024).unwrap_err().reason, "too_large");
    assert_eq!(convert("a/b c", 10).unwrap_err().reason, "invalid_topic");
    assert_eq!(convert(&format!("a/{}", "b".repeat(245)), 10).unwrap_err().reason, "invalid_topic");
    assert_eq!(convert("a", 10).unwrap_err().reason, "missing_value");
}

#[tokio::test(start_paused = true)]
async fn a_broker_that_never_responds_times_out() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let settings =
        parse(json!({"brokers": [silent.local_addr().unwrap().to_string()], "tls": false})).unwrap();
    let context = context();
    let mut sink = KafkaSink::new(&settings, &context);
    let failure = sink.connect().await.unwrap_err();
    assert!(
        failure.kind == FailureKind::Temporary && failure.message.contains("did not respond"),
        "{failure}"
    );
}
