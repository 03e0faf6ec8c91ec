//! Tests of the assembler and of the spans that it produces, with a clock that the tests control.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use prost::Message as _;
use zwerm_broker::Message;
use zwerm_wire::{MessageProperties, Publish, QoS, TopicName};

use super::*;
use crate::span::{MAX_EVENTS, MAX_TEXT, text};

const SAMPLED: (&str, &str) = ("traceparent", "00-01010101010101010101010101010101-0202020202020202-01");

fn message_with(topic: &str, payload: &str, user: &[(&str, &str)]) -> Arc<Message> {
    let user = user.iter().map(|&(name, value)| (name.into(), value.into())).collect();
    let publish = Publish {
        dup: false,
        qos: QoS::AtLeastOnce,
        retain: false,
        packet_id: None,
        topic: Some(TopicName::new(topic).unwrap()),
        topic_alias: None,
        subscription_ids: Vec::new(),
        properties: Some(Box::new(MessageProperties { user, ..MessageProperties::default() })),
        payload: payload.to_owned().into(),
    };
    Arc::new(Message::from_publish(publish, "pump".into(), tokio::time::Instant::now()).unwrap())
}

fn message(payload: impl std::fmt::Display) -> Arc<Message> {
    message_with("plant/4", &format!("{payload}"), &[SAMPLED])
}

/// An assembler whose times are given in milliseconds since the start of the test.
struct Fixture {
    assembler: Assembler,
    start: Instant,
}

impl Fixture {
    fn new() -> Self {
        let start = Instant::now();
        Self { assembler: Assembler::new(start), start }
    }

    fn add(&mut self, ms: u64, step: Step, message: &Arc<Message>) -> Outcome {
        let elapsed = Duration::from_millis(ms);
        let record = Record {
            at: UNIX_EPOCH + elapsed,
            step,
            client: Some("display".into()),
            detail: Some(format!("at {ms}")),
            packet_id: None,
            message: Some(Arc::clone(message)),
            size: message.payload().len(),
            fingerprint: BuildHasherDefault::<DefaultHasher>::new()
                .hash_one((&**message.topic(), message.payload())),
            weight: 1,
        };
        self.assembler.add(&record, self.start + elapsed, || NonZeroU64::MIN)
    }

    fn close_due(&mut self, ms: u64) -> Vec<Span> {
        self.assembler.close_due(self.start + Duration::from_millis(ms))
    }
}

fn events(span: &Span) -> Vec<&str> {
    span.events.iter().map(|event| event.name.as_str()).collect()
}

fn span_of(message: &Arc<Message>) -> Option<Span> {
    let mut fixture = Fixture::new();
    fixture.add(0, Step::Published, message);
    fixture.assembler.close_all().pop()
}

#[test]
fn a_span_closes_after_the_quiet_period_and_ends_with_its_last_event() {
    let mut fixture = Fixture::new();
    // A message that is read from a shard is another copy with the same content.
    for (ms, step) in [(5, Step::Published), (9, Step::Sent), (7, Step::Stored), (1_500, Step::Acknowledged)]
    {
        fixture.add(ms, step, &message("a secret"));
    }
    assert!(fixture.close_due(3_499).is_empty());
    let [span] = &fixture.close_due(3_500)[..] else { panic!("expected one span") };
    assert_eq!(events(span), ["published", "stored", "sent", "acknowledged"]);
    assert_eq!((span.start_time_unix_nano, span.end_time_unix_nano), (5_000_000, 1_500_000_000));
    assert_eq!((&span.trace_id[..], &span.parent_span_id[..]), (&[1; 16][..], &[2; 8][..]));
    assert_eq!((span.name.as_str(), &span.status), ("route", &None));
    assert!(!String::from_utf8_lossy(&span.encode_to_vec()).contains("secret"));
}

#[test]
fn messages_with_the_same_parent_get_separate_spans() {
    let mut fixture = Fixture::new();
    let messages = [message(1), message(2), message_with("plant/5", "1", &[SAMPLED])];
    for step in [Step::Arrived, Step::Sent] {
        assert!(messages.iter().all(|message| fixture.add(0, step, message).closed.is_none()));
    }
    let repeated = fixture.add(1, Step::Arrived, &messages[0]).closed.unwrap();
    assert_eq!((repeated.name.as_str(), events(&repeated)), ("deliver", vec!["arrived", "sent"]));
    assert_eq!(fixture.assembler.close_all().len(), 3);
}

#[test]
fn a_drop_is_an_error_even_if_its_event_does_not_fit() {
    let mut fixture = Fixture::new();
    let message = message(1);
    for _ in 0..MAX_EVENTS {
        fixture.add(0, Step::Queued, &message);
    }
    fixture.add(8, Step::Dropped, &message);
    fixture.add(9, Step::Dropped, &message);
    let span = fixture.assembler.close_all().remove(0);
    assert_eq!((span.events.len(), span.dropped_events_count), (MAX_EVENTS, 2));
    assert_eq!(span.end_time_unix_nano, 9_000_000);
    assert!(span.attributes.contains(&text("error.type", "dropped")));
    let status = span.status.unwrap();
    assert_eq!((status.code(), status.message.as_str()), (StatusCode::Error, "at 8"));
}

#[test]
fn a_message_above_the_rate_limit_is_counted_once_and_leaves_no_partial_span() {
    let mut fixture = Fixture::new();
    assert!((0..MAX_RATE).all(|number| fixture.add(0, Step::Published, &message(number)).dropped.is_none()));
    let excess = message("excess");
    assert_eq!(fixture.add(999, Step::Published, &excess).dropped, Some(DropReason::RateLimit));
    assert_eq!(fixture.add(999, Step::Sent, &excess).dropped, None);
    assert_eq!(fixture.add(1_000, Step::Acknowledged, &excess).dropped, None);
    assert_eq!(fixture.add(1_000, Step::Published, &message("next")).dropped, None);
    assert_eq!(fixture.close_due(3_000).len(), MAX_RATE as usize + 1);
    assert!(fixture.assembler.suppressed.is_empty());
}

#[test]
fn both_tables_are_bounded_and_every_excess_message_is_counted() {
    let mut fixture = Fixture::new();
    let mut dropped = 0;
    for number in 0..MAX_OPEN + MAX_SUPPRESSED + 10 {
        for step in [Step::Published, Step::Sent] {
            let reason = fixture.add(2 * number as u64, step, &message(number)).dropped;
            dropped += usize::from(reason == Some(DropReason::QueueFull));
        }
    }
    assert_eq!(
        (fixture.assembler.open.len(), fixture.assembler.suppressed.len()),
        (MAX_OPEN, MAX_SUPPRESSED)
    );
    assert_eq!(dropped, MAX_SUPPRESSED + 10);
}

#[test]
fn a_span_that_is_never_quiet_closes_at_its_maximum_age() {
    let mut fixture = Fixture::new();
    for second in 0..10 {
        fixture.add(second * 1_000, Step::Sent, &message(1));
        assert!(fixture.close_due(second * 1_000 + 999).is_empty());
    }
    assert_eq!(fixture.close_due(10_000).len(), 1);
}

#[test]
fn only_sampled_messages_get_a_span() {
    let unsampled = ("traceparent", "00-01010101010101010101010101010101-0202020202020202-00");
    for user in [&[][..], &[unsampled], &[("traceparent", "01")]] {
        assert_eq!(span_of(&message_with("t", "", user)), None);
    }
}

#[test]
fn trace_state_is_passed_on_only_if_it_is_printable() {
    let state =
        |value| span_of(&message_with("t", "", &[("tracestate", value), SAMPLED])).unwrap().trace_state;
    assert_eq!([state("a=1, b=2"), state("a=\n"), state("a=é")], ["a=1, b=2", "", ""]);
}

#[test]
fn a_long_topic_is_cut_between_characters() {
    let span = span_of(&message_with(&"€".repeat(1_000), "", &[SAMPLED])).unwrap();
    let expected = text("messaging.destination.name", &"€".repeat(MAX_TEXT / 3));
    assert!(span.attributes.contains(&expected));
    assert!(span.encoded_len() < 1_000);
}
