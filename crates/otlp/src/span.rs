//! The content of a message's span, after OpenTelemetry's semantic conventions for messaging. It never includes the payload.
//!
//! Start at [`MessageSpan::new`].

use std::num::NonZeroU64;
use std::time::{SystemTime, UNIX_EPOCH};

use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue};
use opentelemetry_proto::tonic::trace::v1::span::{Event, SpanKind};
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use opentelemetry_proto::tonic::trace::v1::{Span, SpanFlags, Status};
use zwerm_broker::{Message, Record, Step, TraceParent};

/// The maximum number of events in a span. The span reports how many more there were.
pub(crate) const MAX_EVENTS: usize = 64;

/// The length in bytes to which topics, client IDs and details are cut.
pub(crate) const MAX_TEXT: usize = 256;

/// The sampled flag of W3C Trace Context, and the flags that say that the parent is in another process.
const FLAGS: u32 = 1 | SpanFlags::ContextHasIsRemoteMask as u32 | SpanFlags::ContextIsRemoteMask as u32;

/// The span of one message on this node, while it still receives events.
#[derive(Debug)]
pub(crate) struct MessageSpan {
    span: Span,
    /// Whether the message was published through this node.
    is_origin: bool,
    /// The name of the first event that reported a failure, and its detail.
    failure: Option<(&'static str, String)>,
}

impl MessageSpan {
    /// Starts a span without events as a child of the publisher's span. `size` is that of the whole payload.
    pub(crate) fn new(message: &Message, size: usize, parent: &TraceParent, id: NonZeroU64) -> Self {
        let size = i64::try_from(size).unwrap_or(i64::MAX);
        let span = Span {
            trace_id: parent.trace_id.to_vec(),
            span_id: id.get().to_be_bytes().to_vec(),
            parent_span_id: parent.parent_id.to_vec(),
            trace_state: trace_state(message),
            flags: FLAGS,
            kind: SpanKind::Consumer.into(),
            start_time_unix_nano: u64::MAX,
            attributes: vec![
                text("messaging.system", "mqtt"),
                text("messaging.operation.type", "process"),
                text("messaging.destination.name", message.topic()),
                text("messaging.client.id", message.publisher()),
                attribute("messaging.message.body.size", Value::IntValue(size)),
                attribute("messaging.mqtt.qos", Value::IntValue(message.qos() as i64)),
                attribute("messaging.mqtt.retain", Value::BoolValue(message.retain())),
            ],
            ..Span::default()
        };
        Self { span, is_origin: false, failure: None }
    }

    /// Adds a step. One that exceeds [`MAX_EVENTS`] still affects the span's times and status.
    pub(crate) fn add(&mut self, record: &Record) {
        let Some(name) = event_name(record.step) else { return };
        let span = &mut self.span;
        let time = unix_nanos(record.at);
        // Different threads record the steps, and the wall clock can go backwards.
        span.start_time_unix_nano = span.start_time_unix_nano.min(time);
        span.end_time_unix_nano = span.end_time_unix_nano.max(time);
        self.is_origin |= matches!(record.step, Step::Published | Step::Rejected);
        if matches!(record.step, Step::Rejected | Step::Dropped) && self.failure.is_none() {
            self.failure = Some((name, truncated(record.detail.as_deref().unwrap_or(name)).to_owned()));
        }
        if span.events.len() >= MAX_EVENTS {
            span.dropped_events_count = span.dropped_events_count.saturating_add(1);
            return;
        }
        let attributes = [
            record.client.as_ref().map(|client| text("messaging.client.id", client)),
            record.packet_id.map(|id| attribute("messaging.mqtt.packet_id", Value::IntValue(id.into()))),
            record.detail.as_ref().map(|detail| text("zwerm.detail", detail)),
        ];
        span.events.push(Event {
            time_unix_nano: time,
            name: name.to_owned(),
            attributes: attributes.into_iter().flatten().collect(),
            ..Event::default()
        });
    }

    /// Completes the span. It lasts from its first event to its last.
    pub(crate) fn finish(self) -> Span {
        let Self { mut span, is_origin, failure } = self;
        // The name omits the topic, because topics often contain device IDs and back ends index spans by name.
        span.name = if is_origin { "route" } else { "deliver" }.to_owned();
        span.attributes.push(text("messaging.operation.name", &span.name));
        span.events.sort_by_key(|event| event.time_unix_nano);
        if let Some((kind, message)) = failure {
            span.attributes.push(text("error.type", kind));
            span.status = Some(Status { message, code: StatusCode::Error.into() });
        }
        span
    }
}

/// Returns the name of a step's event, or `None` if the step does not concern a message.
pub(crate) fn event_name(step: Step) -> Option<&'static str> {
    Some(match step {
        Step::Published => "published",
        Step::Rejected => "rejected",
        Step::Stored => "stored",
        Step::Forwarded => "forwarded",
        Step::Arrived => "arrived",
        Step::Queued => "queued",
        Step::Sent => "sent",
        Step::Acknowledged => "acknowledged",
        Step::Dropped => "dropped",
        _ => return None,
    })
}

/// Returns the `tracestate` property, or an empty string unless it is printable ASCII. The broker has bounded its length.
fn trace_state(message: &Message) -> String {
    let mut properties = message.properties().into_iter().flat_map(|properties| &properties.user);
    let state = properties.find(|(name, _)| name == "tracestate").map_or("", |(_, value)| value);
    if state.bytes().all(|byte| matches!(byte, b' '..=b'~')) { state.to_owned() } else { String::new() }
}

/// Creates a string attribute whose value is cut to [`MAX_TEXT`].
pub(crate) fn text(key: &str, value: &str) -> KeyValue {
    attribute(key, Value::StringValue(truncated(value).to_owned()))
}

fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(value) }), ..KeyValue::default() }
}

/// Cuts text to [`MAX_TEXT`].
pub(crate) fn truncated(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_TEXT)]
}

fn unix_nanos(time: SystemTime) -> u64 {
    u64::try_from(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos()).unwrap_or(u64::MAX)
}
