//! Reads the cumulative counters from which rates and percentiles are computed.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use tokio::time::Instant;
use zwerm_api_types::Totals;
use zwerm_broker::Broker;
use zwerm_cluster::Cluster;
use zwerm_gateway::Counters;
use zwerm_runtime::{Histogram, HistogramSnapshot};
use zwerm_store::SyncTimers;

/// The counters of a node at one time.
#[derive(Debug, Clone)]
pub(super) struct Counts {
    pub(super) at: Instant,
    pub(super) messages_in: u64,
    pub(super) messages_out: u64,
    pub(super) drops: BTreeMap<&'static str, u64>,
    pub(super) publish_acks: HistogramSnapshot,
    pub(super) syncs: HistogramSnapshot,
}

impl Counts {
    pub(super) fn read(broker: &Broker, cluster: &Cluster, gateway: &Counters, syncs: &SyncTimers) -> Self {
        Self {
            at: Instant::now(),
            messages_in: gateway.messages_received_total.get(),
            messages_out: gateway.messages_sent_total.get(),
            drops: drops(broker, cluster, gateway).into_iter().filter(|(_, count)| *count > 0).collect(),
            publish_acks: broker.counters().publish_ack.iter().map(Histogram::snapshot).sum(),
            syncs: syncs.completed().into_iter().map(|(_, completed)| completed).sum(),
        }
    }

    /// Returns the drops since `earlier`, by reason. Reasons without drops are omitted.
    pub(super) fn drops_since(&self, earlier: &Self) -> impl Iterator<Item = (&'static str, u64)> {
        let before = |reason: &str| earlier.drops.get(reason).copied().unwrap_or(0);
        let added =
            self.drops.iter().map(move |(reason, count)| (*reason, count.saturating_sub(before(reason))));
        added.filter(|(_, count)| *count > 0)
    }

    /// Returns the drops per second since `earlier`, by reason.
    pub(super) fn drop_rates(&self, earlier: &Self) -> BTreeMap<String, f64> {
        self.drops_since(earlier)
            .map(|(reason, count)| (reason.to_owned(), self.rate(count, earlier)))
            .collect()
    }

    /// Divides a count by the seconds since `earlier`.
    pub(super) fn rate(&self, count: u64, earlier: &Self) -> f64 {
        let seconds = self.at.saturating_duration_since(earlier.at).as_secs_f64();
        if seconds > 0.0 { count as f64 / seconds } else { 0.0 }
    }
}

/// Returns the message copies that were dropped since the node started, by reason.
pub(crate) fn drops(broker: &Broker, cluster: &Cluster, gateway: &Counters) -> [(&'static str, u64); 12] {
    let counters = broker.counters();
    let shards = &cluster.shards.counters;
    [
        ("queue_full", counters.dropped_queue_full.get()),
        ("session_ended", counters.dropped_with_session.get()),
        ("lane_full", cluster.lanes.counters().dropped_full.load(Ordering::Relaxed)),
        ("session_queue_full", shards.dropped_full.load(Ordering::Relaxed)),
        ("trimmed", shards.trimmed.load(Ordering::Relaxed)),
        ("expired", counters.dropped_expired.get() + gateway.messages_dropped_expired_total.get()),
        ("too_large", gateway.messages_dropped_too_large_total.get()),
        ("unencodable", gateway.messages_dropped_unencodable_total.get()),
        ("no_member", counters.dropped_no_member.get()),
        ("shard_busy", counters.dropped_shard_busy.get()),
        ("event_queue_full", counters.dropped_events.get()),
        ("in_doubt", cluster.in_doubt.counts().1),
    ]
}

pub(super) fn totals(broker: &Broker, cluster: &Cluster, gateway: &Counters) -> Totals {
    Totals {
        connects: broker.counters().attached.get(),
        messages_in: gateway.messages_received_total.get(),
        messages_out: gateway.messages_sent_total.get(),
        messages_dropped: drops(broker, cluster, gateway).into_iter().map(|(_, count)| count).sum(),
        bytes_in: gateway.bytes_received_total.get(),
        bytes_out: gateway.bytes_sent_total.get(),
    }
}
