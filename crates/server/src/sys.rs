//! Computes the values of the `$SYS` topics every `mqtt.sys_interval` seconds. These are mosquitto's topics, where they
//! apply to zwerm, and a few for the cluster.
//!
//! `zwerm_broker::SysPublisher` delivers them to subscribers. Start at [`publish_sys`].

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;
use zwerm_admin::NodeView as _;
use zwerm_api_types::{ConnectorWorker, NodeStatus};
use zwerm_broker::{Broker, SysPublisher, SysScope};
use zwerm_cluster::ShardCounters;
use zwerm_gateway::Counters;
use zwerm_wire::TopicName;

use crate::metrics::View;
use crate::process;

/// The windows of the load averages, in minutes.
const LOAD_WINDOW_MINUTES: [u32; 3] = [1, 5, 15];

/// Publishes the `$SYS` values periodically until `stop` is cancelled.
pub(crate) async fn publish_sys(
    broker: Broker,
    shards: Arc<ShardCounters>,
    view: Arc<View>,
    gateway: Arc<Counters>,
    period: Duration,
    stop: CancellationToken,
) {
    let mut publisher = SysPublisher::new(&broker);
    let mut loads = Loads::default();
    let mut maximum = 0;
    let mut heap_maximum = 0;
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last = Instant::now();
    while stop.run_until_cancelled(ticks.tick()).await.is_some() {
        let status = view.status();
        let now = Instant::now();
        loads.add(&totals(&status, &gateway), now.saturating_duration_since(last));
        last = now;
        maximum = maximum.max(status.sessions.connected);
        let mut values = values(&status, &broker, &shards, &gateway, maximum);
        if let Some(heap) = process::memory() {
            heap_maximum = heap.max(heap_maximum);
            values.extend([number("heap/current", heap), number("heap/maximum", heap_maximum)]);
        }
        values.extend(loads.values());
        values.extend(connector_states(&view.connectors.local_workers()));
        let name = status.node.name.clone();
        publisher.publish(values.iter().flat_map(|(topic, value)| {
            let here = TopicName::new(format!("$SYS/broker/{topic}")).ok();
            let everywhere = TopicName::new(format!("$SYS/brokers/{name}/{topic}")).ok();
            let here = here.map(|topic| (topic, SysScope::Node, value.clone()));
            let everywhere = everywhere.map(|topic| (topic, SysScope::Cluster, value.clone()));
            here.into_iter().chain(everywhere)
        }));
    }
}

fn number(topic: &str, value: u64) -> (String, String) {
    (topic.to_owned(), value.to_string())
}

/// Returns the current values, each with its topic relative to `$SYS/broker/`.
fn values(
    status: &NodeStatus,
    broker: &Broker,
    shards: &ShardCounters,
    gateway: &Counters,
    maximum: u64,
) -> Vec<(String, String)> {
    let sum = |of: fn(&zwerm_api_types::GroupRow) -> Option<u64>| -> u64 {
        status.groups.iter().filter_map(of).sum()
    };
    let sessions = &status.sessions;
    let totals = &status.totals;
    let offline = sum(|group| group.offline);
    let stored = sum(|group| group.queued_messages);
    let up = status.nodes.iter().filter(|node| node.state == zwerm_api_types::NodeState::Up).count();
    let ready = u64::from(status.readiness.ready);
    let expired = shards.sessions_expired.load(Ordering::Relaxed);
    vec![
        ("version".to_owned(), format!("zwerm version {}", status.version)),
        ("uptime".to_owned(), format!("{} seconds", status.node.uptime_s)),
        number("clients/connected", sessions.connected),
        number("clients/active", sessions.connected),
        number("clients/disconnected", offline),
        number("clients/inactive", offline),
        number("clients/total", sessions.connected + offline),
        number("clients/maximum", maximum),
        number("clients/expired", expired),
        number("connections/socket/count", gateway.connections_total.get()),
        number("subscriptions/count", sessions.subscriptions),
        number("shared_subscriptions/count", broker.shared_subscriptions() as u64),
        number("retained messages/count", sum(|group| group.retained)),
        number("messages/received", gateway.packets_received_total.get()),
        number("messages/sent", gateway.packets_sent_total.get()),
        number("messages/stored", stored),
        number("store/messages/count", stored),
        number("store/messages/bytes", sum(|group| group.queued_bytes)),
        number("publish/messages/received", totals.messages_in),
        number("publish/messages/sent", totals.messages_out),
        number("publish/messages/dropped", totals.messages_dropped),
        number("publish/bytes/received", gateway.payload_bytes_received_total.get()),
        number("publish/bytes/sent", gateway.payload_bytes_sent_total.get()),
        number("bytes/received", totals.bytes_in),
        number("bytes/sent", totals.bytes_out),
        number("cluster/nodes/total", status.nodes.len() as u64),
        number("cluster/nodes/up", up as u64),
        number("cluster/routes", sessions.routes),
        number("cluster/ready", ready),
    ]
}

/// Returns the state of each connector that has workers on this node. `workers` are sorted by connector.
fn connector_states(workers: &[ConnectorWorker]) -> impl Iterator<Item = (String, String)> {
    workers.chunk_by(|one, next| one.connector == next.connector).filter_map(|workers| {
        let worst = workers.iter().max_by_key(|worker| worker.state)?;
        let state = serde_json::to_value(worst.state).ok()?.as_str()?.to_owned();
        Some((format!("connectors/{}/state", worst.connector), state))
    })
}

/// Returns the counters that have load averages, each with the name of its load topic.
fn totals(status: &NodeStatus, gateway: &Counters) -> [(&'static str, u64); 9] {
    [
        ("sockets", gateway.connections_total.get()),
        ("connections", status.totals.connects),
        ("messages/received", gateway.packets_received_total.get()),
        ("messages/sent", gateway.packets_sent_total.get()),
        ("publish/received", status.totals.messages_in),
        ("publish/sent", status.totals.messages_out),
        ("publish/dropped", status.totals.messages_dropped),
        ("bytes/received", status.totals.bytes_in),
        ("bytes/sent", status.totals.bytes_out),
    ]
}

/// Exponential moving averages of per-minute rates, as in mosquitto's `$SYS/broker/load/...`.
#[derive(Debug, Default)]
struct Loads(Vec<(&'static str, u64, [f64; LOAD_WINDOW_MINUTES.len()])>);

impl Loads {
    /// Updates the averages from counters that were sampled `elapsed` after the previous call. The first call only sets
    /// the baseline.
    fn add(&mut self, totals: &[(&'static str, u64)], elapsed: Duration) {
        if self.0.is_empty() {
            self.0 = totals
                .iter()
                .map(|(name, total)| (*name, *total, [0.0; LOAD_WINDOW_MINUTES.len()]))
                .collect();
            return;
        }
        let seconds = elapsed.as_secs_f64().max(f64::EPSILON);
        for ((_, before, averages), (_, total)) in self.0.iter_mut().zip(totals) {
            let per_minute = total.saturating_sub(*before) as f64 * 60.0 / seconds;
            *before = *total;
            for (average, minutes) in averages.iter_mut().zip(LOAD_WINDOW_MINUTES) {
                let weight = 1.0 - (-seconds / (60.0 * f64::from(minutes))).exp();
                *average += (per_minute - *average) * weight;
            }
        }
    }

    fn values(&self) -> impl Iterator<Item = (String, String)> {
        self.0.iter().flat_map(|(name, _, averages)| {
            let averages = averages.iter().zip(LOAD_WINDOW_MINUTES);
            averages
                .map(move |(average, minutes)| (format!("load/{name}/{minutes}min"), format!("{average:.2}")))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_averages_converge_shortest_window_first() {
        let mut loads = Loads::default();
        for step in 0..=60 {
            // Five messages per second, sampled every 10 seconds.
            loads.add(&[("publish/received", step * 50)], Duration::from_secs(10));
        }
        let values: Vec<f64> = loads.values().map(|(_, value)| value.parse().unwrap()).collect();
        assert!((299.0..300.1).contains(&values[0]), "{values:?}");
        assert!((255.0..265.0).contains(&values[1]), "{values:?}");
        assert!((140.0..150.0).contains(&values[2]), "{values:?}");
        loads.add(&[("publish/received", 60 * 50)], Duration::from_secs(600));
        let values: Vec<(String, String)> = loads.values().collect();
        assert_eq!(values[0], ("load/publish/received/1min".into(), "0.01".into()));
    }
}
