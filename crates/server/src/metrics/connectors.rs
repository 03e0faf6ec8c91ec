//! The metrics of the connectors that run on this node.

use std::collections::BTreeMap;

use zwerm_admin::Exposition;
use zwerm_api_types::{ConnectorState, ConnectorWorker};

/// Writes one sample per connector, which covers all its workers on this node. `workers` are sorted by connector.
pub(super) fn metrics(workers: &[ConnectorWorker], out: &mut Exposition) {
    let connectors = || {
        let groups = workers.chunk_by(|one, next| one.connector == next.connector);
        groups.filter_map(|workers| Some((workers.first()?.connector.as_str(), workers)))
    };
    let mut gauge = |name, help, of: fn(&[ConnectorWorker]) -> f64| {
        out.gauges(name, help, connectors().map(|(name, workers)| ([("connector", name)], of(workers))));
    };
    gauge("connector_lag_messages", "Number of messages in the queue of a connector", |workers| {
        workers.iter().map(|worker| worker.lag_messages as f64).sum()
    });
    gauge("connector_queue_usage_ratio", "How full the queue of a connector is, from 0 to 1", |workers| {
        workers.iter().map(|worker| worker.queue_usage).fold(0.0, f64::max)
    });
    gauge(
        "connector_dropped_messages",
        "Number of messages that the queue of a connector has lost to its limits",
        |workers| workers.iter().filter_map(|worker| worker.dropped).sum::<u64>() as f64,
    );
    gauge("connector_failing", "1 if a connector is failing or no node can run it, otherwise 0", |workers| {
        let is_failing = |state| matches!(state, ConnectorState::Failing | ConnectorState::Unplaced);
        f64::from(workers.iter().any(|worker| is_failing(worker.state)))
    });
    gauge(
        "connector_retained_mismatch",
        "1 if a bridge cannot synchronize some retained messages, otherwise 0",
        |workers| f64::from(workers.iter().any(|worker| worker.retained_problem.is_some())),
    );
    let mut counter = |name, label, help, of: fn(&ConnectorWorker) -> Vec<(&str, u64)>| {
        let mut sums: BTreeMap<_, u64> = BTreeMap::new();
        for worker in workers {
            for (value, count) in of(worker) {
                *sums.entry([("connector", worker.connector.as_str()), (label, value)]).or_default() += count;
            }
        }
        out.counters(name, help, sums);
    };
    counter("connector_messages", "result", "Messages that a connector has finished, by result", |worker| {
        let ConnectorWorker { delivered, unconfirmed, filtered, received, skipped, .. } = worker;
        let skipped = skipped.values().sum();
        vec![
            ("delivered", *delivered),
            ("filtered", *filtered),
            ("received", *received),
            ("skipped", skipped),
            ("unconfirmed", *unconfirmed),
        ]
    });
    counter(
        "connector_skipped",
        "reason",
        "Messages that a connector could not deliver, by reason",
        |worker| worker.skipped.iter().map(|(reason, count)| (reason.as_str(), *count)).collect(),
    );
    counter("connector_events", "event", "Other events of a connector, such as detected loops", |worker| {
        worker.events.iter().map(|(event, count)| (event.as_str(), *count)).collect()
    });
}

/// Writes the number of dead letters of each connector whose dead letters this node stores.
pub(super) fn dead_letters(counts: &[(String, u64)], out: &mut Exposition) {
    let samples = counts.iter().map(|(name, count)| ([("connector", name.as_str())], *count as f64));
    out.gauges(
        "connector_dead_letters",
        "Number of undeliverable messages that a connector has kept",
        samples,
    );
}
