//! One node's part of a trace: it runs the broker's tracer, and converts its records.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures::stream::{self, BoxStream, StreamExt as _};
use serde::{Deserialize, Serialize};
use tokio::time::{Interval, interval, sleep};
use zwerm_api_types::{TraceItem, TraceRecord, TraceStep, TracedMessage};
use zwerm_broker::{Excess, Record, Selection, Step};
use zwerm_wire::TopicFilter;

use crate::local::Local;
use crate::payload;
use crate::query::StreamQuery;

/// How long a node's part outlasts the trace. The serving node normally ends it, and reports an earlier end as a failure.
const GRACE: Duration = Duration::from_secs(5);
/// How much a node sends of payloads that exceed the default excerpt.
const LONG_PAYLOAD_BYTES_PER_SECOND: usize = 1024 * 1024;

/// Asks a node for its records.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct NodeTrace {
    pub(super) client: Option<String>,
    pub(super) topic: Option<String>,
    pub(super) network: Option<String>,
    pub(super) seconds: u32,
    pub(super) with_payload: bool,
    pub(super) long_payloads: bool,
    pub(super) published_only: bool,
    pub(super) with_rejected: bool,
    pub(super) max_rate: u32,
}

impl StreamQuery for NodeTrace {
    const NAME: &'static str = "trace";
    type Item = TraceItem;

    fn open(self, local: &Arc<Local>) -> Option<BoxStream<'static, TraceItem>> {
        let selection = Selection {
            client_id: self.client,
            filter: self.topic.map(TopicFilter::new).transpose().ok()?,
            network: self.network.map(|network| network.parse()).transpose().ok()?,
            published_only: self.published_only,
            with_rejected: self.with_rejected,
            sampled_only: false,
        };
        let max_rate = self.max_rate.into();
        let running = Running {
            trace: local.broker.tracer().start(selection, max_rate, Excess::Skip)?,
            seconds: interval(Duration::from_secs(1)),
            node: local.name().to_owned(),
            max_rate,
            with_payload: self.with_payload,
            long_payloads: self.with_payload && self.long_payloads,
        };
        running.renew_allowances();
        let items = stream::unfold(running, async |mut running| Some((running.next().await?, running)));
        Some(items.take_until(sleep(Duration::from_secs(self.seconds.into()) + GRACE)).boxed())
    }
}

struct Running {
    trace: zwerm_broker::Trace,
    seconds: Interval,
    node: String,
    max_rate: u64,
    with_payload: bool,
    long_payloads: bool,
}

impl Running {
    fn renew_allowances(&self) {
        if self.long_payloads {
            self.trace.allow_long_payloads(LONG_PAYLOAD_BYTES_PER_SECOND);
        }
        self.trace.allow(self.max_rate, self.max_rate);
    }

    async fn next(&mut self) -> Option<TraceItem> {
        loop {
            tokio::select! {
                biased;
                _ = self.seconds.tick() => self.renew_allowances(),
                record = self.trace.next() => return Some(TraceItem::Record(Box::new(self.convert(record?)))),
            }
            if let count @ 1.. = self.trace.take_skipped() {
                return Some(TraceItem::Skipped { node: self.node.clone(), count });
            }
        }
    }

    fn convert(&self, record: Record) -> TraceRecord {
        let Record { at, client, detail, packet_id, message, size, fingerprint, .. } = record;
        let message = message.map(|message| TracedMessage {
            id: format!("{fingerprint:016x}"),
            publisher: message.publisher().to_string(),
            topic: message.topic().to_string(),
            qos: message.qos() as u8,
            retain: message.retain(),
            size: size as u64,
            payload: self.with_payload.then(|| payload::describe(message.payload(), size, usize::MAX)),
        });
        TraceRecord {
            at_us: at
                .duration_since(UNIX_EPOCH)
                .map_or(0, |at| u64::try_from(at.as_micros()).unwrap_or(u64::MAX)),
            node: self.node.clone(),
            step: step(record.step),
            client: client.filter(|id| !id.is_empty()).map(|id| id.to_string()),
            detail,
            packet_id,
            message,
        }
    }
}

fn step(step: Step) -> TraceStep {
    match step {
        Step::Published => TraceStep::Published,
        Step::Rejected => TraceStep::Rejected,
        Step::Stored => TraceStep::Stored,
        Step::Forwarded => TraceStep::Forwarded,
        Step::Arrived => TraceStep::Arrived,
        Step::Queued => TraceStep::Queued,
        Step::Sent => TraceStep::Sent,
        Step::Acknowledged => TraceStep::Acknowledged,
        Step::Dropped => TraceStep::Dropped,
        Step::Connected => TraceStep::Connected,
        Step::Disconnected => TraceStep::Disconnected,
    }
}
