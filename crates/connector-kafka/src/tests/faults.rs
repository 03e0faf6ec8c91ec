//! Responses that a real broker does not give on demand, from the client library's simulated broker.

use std::sync::Arc;
use std::time::Duration;

use krafka::error::ErrorCode;
use krafka::testing::{ApiKey, Control, FakeBroker};
use serde_json::json;
use zwerm_connector::{Context, FailureKind, SendError, Sink as _};

use super::{context, message, parse};
use crate::record::Outgoing;
use crate::settings::Settings;
use crate::sink::KafkaSink;

/// A broker with the topic `mqtt.a`.
struct Fixture {
    broker: FakeBroker,
    settings: Settings,
    context: Context,
}

impl Fixture {
    async fn start() -> Self {
        let broker = FakeBroker::start().await.unwrap();
        broker.create_topic("mqtt.a", 1);
        let settings = parse(json!({"brokers": [broker.bootstrap_servers()], "tls": false})).unwrap();
        Self { broker, settings, context: context() }
    }

    async fn sink(&self) -> KafkaSink<'_> {
        let mut sink = KafkaSink::new(&self.settings, &self.context);
        sink.connect().await.unwrap();
        sink
    }

    /// Returns one record for each character.
    fn batch(&self, values: &str) -> Vec<Arc<Outgoing>> {
        let record = |value| Outgoing::new(&self.settings, &message("x/a", &[value], &[])).unwrap();
        values.bytes().map(record).map(Arc::new).collect()
    }

    fn stored(&self) -> String {
        let records = self.broker.all_records("mqtt.a").unwrap();
        records.into_iter().map(|record| char::from(record.value.unwrap()[0])).collect()
    }
}

#[tokio::test]
async fn records_in_flight_are_stored_once_although_the_batch_is_retried_in_halves() {
    let fixture = Fixture::start().await;
    let mut sink = fixture.sink().await;
    let batch = fixture.batch("abcdefgh");
    fixture.broker.on(ApiKey::Produce, |_| Control::ApplyThen(Box::new(Control::Disconnect)));
    assert!(!sink.send(&batch).await.unwrap_err().is_rejection());
    fixture.broker.clear_hooks();
    for part in batch.chunks(2) {
        while sink.connect().await.is_err() || sink.send(part).await.is_err() {}
    }
    assert_eq!(fixture.stored(), "abcdefgh");
}

#[tokio::test]
async fn a_policy_violation_is_temporary() {
    let fixture = Fixture::start().await;
    fixture.broker.on(ApiKey::Produce, |_| Control::Error(ErrorCode::PolicyViolation));
    let error = fixture.sink().await.send(&fixture.batch("a")).await.unwrap_err();
    assert!(
        matches!(&error, SendError::Failed(failure) if failure.kind == FailureKind::Temporary),
        "{error:?}"
    );
}

#[tokio::test]
async fn a_user_who_is_denied_a_producer_id_can_write() {
    let fixture = Fixture::start().await;
    fixture.broker.on(ApiKey::InitProducerId, |_| Control::Error(ErrorCode::ClusterAuthorizationFailed));
    let mut sink = fixture.sink().await;
    for value in ["a", "b", "c", "d"] {
        sink.send(&fixture.batch(value)).await.unwrap();
    }
    assert_eq!(fixture.stored(), "abcd");
    assert_eq!(fixture.broker.request_count(ApiKey::InitProducerId), 2);
}

#[tokio::test]
async fn the_producer_becomes_idempotent_when_the_user_may_write_again() {
    let fixture = Fixture::start().await;
    fixture.broker.on_once(ApiKey::InitProducerId, |_| Control::Error(ErrorCode::ClusterAuthorizationFailed));
    let mut sink = fixture.sink().await;
    for is_idempotent in [false, true] {
        sink.send(&fixture.batch("a")).await.unwrap();
        assert_eq!(sink.is_idempotent(), is_idempotent);
    }
}

#[tokio::test]
async fn a_broker_that_refuses_idempotent_records_receives_plain_ones() {
    let fixture = Fixture::start().await;
    fixture.broker.on_once(ApiKey::Produce, |_| Control::Error(ErrorCode::UnsupportedForMessageFormat));
    let mut sink = fixture.sink().await;
    sink.send(&fixture.batch("ab")).await.unwrap();
    assert!(!sink.is_idempotent());
    assert_eq!(fixture.stored(), "ab");
}

#[tokio::test]
async fn a_record_that_is_too_large_does_not_reorder_the_others() {
    let fixture = Fixture::start().await;
    // These are the responses to the batch, its first half and its first quarter.
    fixture.broker.on_times(ApiKey::Produce, 3, |_| Control::Error(ErrorCode::MessageTooLarge));
    let mut sink = fixture.sink().await;
    let batch = fixture.batch("Xabcdefg");
    assert!(sink.send(&batch).await.unwrap_err().is_rejection());
    sink.send(&batch[1..]).await.unwrap();
    assert_eq!(fixture.stored(), "abcdefg");
}

#[tokio::test]
async fn the_first_of_several_rejections_is_reported() {
    let fixture = Fixture::start().await;
    fixture.broker.create_topic("mqtt.b", 1);
    fixture.broker.on(ApiKey::Produce, |_| Control::Error(ErrorCode::InvalidRecord));
    let mut sink = fixture.sink().await;
    let batch = ["x/a", "x/b"].map(|topic| sink.prepare(&message(topic, b"", &[])).unwrap().0);
    let error = sink.send(&batch).await.unwrap_err();
    assert!(
        matches!(&error, SendError::Rejected(rejection) if rejection.detail.contains("mqtt.a")),
        "{error:?}"
    );
}

#[tokio::test]
async fn a_deleted_topic_ends_the_wait_for_its_records() {
    let fixture = Fixture::start().await;
    let mut sink = fixture.sink().await;
    sink.send(&fixture.batch("a")).await.unwrap();
    fixture.broker.delete_topic("mqtt.a");
    let error = sink.send(&fixture.batch("a")).await.unwrap_err();
    assert!(
        matches!(&error, SendError::Denied(rejection) if rejection.reason == "unknown_topic"),
        "{error:?}"
    );
}

#[tokio::test]
async fn dropping_the_sink_ends_its_retries() {
    let fixture = Fixture::start().await;
    fixture.broker.on(ApiKey::Produce, |_| Control::Error(ErrorCode::NotEnoughReplicas));
    let error = fixture.sink().await.send(&fixture.batch("a")).await.unwrap_err();
    assert!(format!("{error:?}").contains("1 of 1 replicas in sync"), "{error:?}");
    while fixture.broker.open_connections() > 0 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
