//! The metrics of streams. The node that runs a stream reports its size, and every node its own readers.

use zwerm_admin::Exposition;
use zwerm_api_types::{ConnectorWorker, StreamUsage};
use zwerm_broker::Broker;

pub(super) fn metrics(broker: &Broker, workers: &[ConnectorWorker], out: &mut Exposition) {
    let streams = || workers.iter().filter_map(|worker| Some((worker.connector.as_str(), worker.stream?)));
    let mut gauge = |name, help, of: &dyn Fn(StreamUsage) -> f64| {
        out.gauges(name, help, streams().map(|(name, usage)| ([("stream", name)], of(usage))));
    };
    let now_ms = broker.node().now_ms();
    gauge("stream_messages", "Number of messages in a stream", &|usage| usage.messages as f64);
    gauge("stream_bytes", "Size of the messages in a stream", &|usage| usage.bytes as f64);
    gauge(
        "stream_oldest_age_seconds",
        "Age of the oldest message in a stream, or 0 if it is empty",
        &|usage| usage.oldest_ms.map_or(0.0, |at_ms| now_ms.saturating_sub(at_ms) as f64 / 1_000.0),
    );
    let readers = broker.stream_readers();
    out.gauges(
        "stream_readers",
        "Number of MQTT subscriptions on this node that read a stream",
        readers.iter().map(|(name, count)| ([("stream", name.as_str())], *count as f64)),
    );
    let counters = broker.counters();
    let skipped = [
        ("retention", &counters.stream_overtaken),
        ("expired", &counters.stream_expired),
        ("unencodable", &counters.stream_unencodable),
    ];
    out.counters(
        "stream_skipped_messages",
        "Messages of streams that the MQTT readers on this node have missed, by reason",
        skipped.map(|(reason, counter)| ([("reason", reason)], counter.get())),
    );
}
