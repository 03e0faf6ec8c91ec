//! The metrics of streams. The node that runs a stream reports its size, and every node its own readers.

use std::collections::BTreeMap;

use zwerm_admin::Exposition;
use zwerm_api_types::{ConnectorWorker, StreamUsage};
use zwerm_broker::{Broker, Lag};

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
    let mut readers = BTreeMap::<_, Vec<_>>::new();
    for reader in broker.stream_readers() {
        readers.entry(reader.stream).or_default().push(reader.lag);
    }
    let mut gauge = |name, help, of: &dyn Fn(&[Lag]) -> f64| {
        out.gauges(name, help, readers.iter().map(|(name, lags)| ([("stream", name.as_str())], of(lags))));
    };
    let largest = |lags: &[Lag], of: fn(&Lag) -> u64| lags.iter().map(of).max().unwrap_or_default() as f64;
    gauge("stream_readers", "Number of MQTT subscriptions on this node that read a stream", &|lags| {
        lags.len() as f64
    });
    gauge(
        "stream_reader_lag_messages",
        "Largest number of a stream's messages that a reader on this node has yet to pass",
        &|lags| largest(lags, |lag| lag.messages),
    );
    gauge(
        "stream_reader_lag_seconds",
        "Largest age of the message that a reader on this node has reached, or 0 if none lags",
        &|lags| largest(lags, |lag| lag.age_ms) / 1_000.0,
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
