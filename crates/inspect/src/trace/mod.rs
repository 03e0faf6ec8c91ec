//! Cluster-wide traces: every node streams its records to the node that serves the request, which merges them.
//!
//! Records are passed on as they arrive, so those of different nodes can be slightly out of order. Start at [`trace`].

mod node;

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream, SelectAll, StreamExt as _};
use tokio::time::{Instant, timeout_at};
use zwerm_admin::{ControlError, Trace};
use zwerm_api_types::{Missing, MissingReason, NodeRef, TraceItem, TraceQuery};
use zwerm_wire::TopicFilter;

pub(crate) use self::node::NodeTrace;
use crate::local::Local;
use crate::query::open_all;
use crate::topics::parse_network;

const DEFAULT_SECONDS: u32 = 300;
const DEFAULT_RATE: u32 = 1_000;
/// How long the stream may be silent. It is well below the idle timeouts of proxies.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// Starts a trace on all nodes. It ends when the stream is dropped, or at its time limit.
pub(crate) async fn trace(local: &Arc<Local>, query: TraceQuery) -> Result<Trace, ControlError> {
    let request = validate(query)?;
    let duration = Duration::from_secs(request.seconds.into());
    let max_rate = request.max_rate;
    let ends_at = Instant::now() + duration;
    let gathered = open_all(local, request).await;
    if gathered.replies.is_empty() {
        let causes: Vec<_> = gathered.missing.into_iter().map(|missing| missing.message).collect();
        return Err(ControlError::Unavailable(format!(
            "no node can start the trace; each runs at most 8 at once, so stop another one. {}",
            causes.join(" ")
        )));
    }
    let nodes = gathered.replies.iter().map(|(node, _)| node.name.clone()).collect();
    let started = TraceItem::Started { nodes, missing: gathered.missing, ends_ms: local.time_of(ends_at) };
    let nodes =
        gathered.replies.into_iter().map(|(node, items)| items.chain(stream::iter([lost(node)])).boxed());
    let merged = Merged::new(nodes.collect(), local.name().to_owned(), max_rate, ends_at);
    Ok(stream::iter([started]).chain(merged.into_stream()).boxed())
}

fn validate(query: TraceQuery) -> Result<NodeTrace, ControlError> {
    let TraceQuery {
        client,
        topic,
        address,
        seconds,
        payload,
        long_payloads,
        published_only,
        with_rejected,
        max_rate,
    } = query;
    if client.is_none() && topic.is_none() && address.is_none() {
        let hint = "nothing to trace: set client, topic or address; topic=%23 (#) traces all topics";
        return Err(ControlError::Invalid(hint.to_owned()));
    }
    if let Some(Err(error)) = topic.clone().map(TopicFilter::new) {
        return Err(ControlError::Invalid(format!("invalid topic filter: {error}")));
    }
    Ok(NodeTrace {
        client,
        topic,
        network: address.as_deref().map(parse_network).transpose()?.map(|network| network.to_string()),
        seconds: seconds.unwrap_or(DEFAULT_SECONDS),
        with_payload: payload.unwrap_or(true),
        long_payloads: long_payloads.unwrap_or_default(),
        published_only: published_only.unwrap_or_default(),
        with_rejected: with_rejected.unwrap_or_default(),
        max_rate: max_rate.unwrap_or(DEFAULT_RATE),
    })
}

fn lost(NodeRef { id, name }: NodeRef) -> TraceItem {
    let message = format!("{name} stopped responding, so its records are missing from now on.");
    TraceItem::Lost(Missing { name, node: Some(id), reason: MissingReason::Unreachable, message })
}

/// The streams of all nodes, limited to a common rate.
struct Merged {
    nodes: SelectAll<BoxStream<'static, TraceItem>>,
    /// The name of this node, under which records over the common limit are reported.
    name: String,
    max_rate: u32,
    ends_at: Instant,
    /// The end of the current second, and the number of records in it.
    second: (Instant, u32),
    skipped: u64,
}

impl Merged {
    fn new(
        nodes: SelectAll<BoxStream<'static, TraceItem>>,
        name: String,
        max_rate: u32,
        ends_at: Instant,
    ) -> Self {
        Self { nodes, name, max_rate, ends_at, second: (Instant::now(), 0), skipped: 0 }
    }

    fn into_stream(self) -> BoxStream<'static, TraceItem> {
        let step = async |merged: Option<Self>| {
            let mut merged = merged?;
            let item = merged.next().await;
            let rest = (item != TraceItem::Ended).then_some(merged);
            Some((item, rest))
        };
        stream::unfold(Some(self), step).boxed()
    }

    async fn next(&mut self) -> TraceItem {
        let idle_at = Instant::now() + IDLE_INTERVAL;
        loop {
            let now = Instant::now();
            let is_over = now >= self.ends_at || self.nodes.is_empty();
            if self.skipped > 0 && (is_over || now >= self.second.0) {
                return TraceItem::Skipped {
                    node: self.name.clone(),
                    count: std::mem::take(&mut self.skipped),
                };
            } else if is_over {
                return TraceItem::Ended;
            } else if now >= idle_at {
                return TraceItem::Idle;
            }
            let wake_at = if self.skipped > 0 { self.second.0 } else { idle_at }.min(self.ends_at);
            match timeout_at(wake_at, self.nodes.next()).await {
                Ok(Some(TraceItem::Record(_))) if !self.admit() => self.skipped += 1,
                Ok(Some(item)) => return item,
                Ok(None) | Err(_) => {}
            }
        }
    }

    /// Counts a record, and returns whether it is within the rate.
    fn admit(&mut self) -> bool {
        let now = Instant::now();
        if now >= self.second.0 {
            self.second = (now + Duration::from_secs(1), 0);
        }
        self.second.1 += 1;
        self.second.1 <= self.max_rate
    }
}

#[cfg(test)]
mod tests {
    use zwerm_api_types::{TraceRecord, TraceStep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn records_over_the_rate_are_counted_and_the_stream_ends_on_time() {
        let record = TraceItem::Record(Box::new(TraceRecord {
            at_us: 1,
            node: "node-2".into(),
            step: TraceStep::Published,
            client: None,
            detail: None,
            packet_id: None,
            message: None,
        }));
        let node = || stream::iter(vec![record.clone(); 3]).chain(stream::pending()).boxed();
        let ends_at = Instant::now() + Duration::from_secs(8);
        let merged = Merged::new([node(), node()].into_iter().collect(), "node-1".into(), 2, ends_at);
        let items: Vec<_> = merged.into_stream().collect().await;
        let skipped = TraceItem::Skipped { node: "node-1".into(), count: 4 };
        assert_eq!(items, [record.clone(), record, skipped, TraceItem::Idle, TraceItem::Ended]);
        assert_eq!(Instant::now(), ends_at);
    }

    #[test]
    fn a_trace_needs_a_valid_condition() {
        let query = |topic: Option<&str>, address: Option<&str>| TraceQuery {
            topic: topic.map(str::to_owned),
            address: address.map(str::to_owned),
            ..TraceQuery::default()
        };
        for invalid in [query(None, None), query(Some("a/#/b"), None), query(None, Some("plant-4"))] {
            assert!(matches!(validate(invalid), Err(ControlError::Invalid(_))));
        }
        assert_eq!(validate(query(None, Some("::ffff:10.0.0.1"))).unwrap().network.unwrap(), "10.0.0.1/32");
    }
}
