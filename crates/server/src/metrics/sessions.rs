//! The metrics of persistent sessions and their queues.

use std::sync::Arc;

use zwerm_admin::Exposition;
use zwerm_cluster::{Cluster, ClusterStatus, Role};
use zwerm_state_machine::Shard;

/// Writes the persistent session metrics for the shards that this node leads, so that only one node reports each
/// shard.
pub(super) fn metrics(cluster: &Cluster, status: &ClusterStatus, out: &mut Exposition) {
    let led: Vec<(String, Arc<Shard>)> = status
        .groups
        .iter()
        .filter(|group| group.state == Role::Leader)
        .filter_map(|group| {
            let shard = group.id.0.checked_sub(1)?;
            Some((shard.to_string(), cluster.replicas.get(shard)?.state()))
        })
        .collect();
    let mut family = |name: &str, help: &str, of: &dyn Fn(&Shard) -> u64| {
        let samples = led.iter().map(|(shard, state)| ([("shard", shard.as_str())], of(state) as f64));
        out.gauges(name, help, samples);
    };
    family("durable_sessions", "Number of persistent sessions, online or offline", &|shard| {
        shard.sessions() as u64
    });
    family(
        "session_queue_messages",
        "Number of unacknowledged QoS 1 and 2 messages queued for persistent sessions",
        &|shard| shard.backlog().messages,
    );
    family("delayed_messages", "Number of delayed messages waiting to be published", &|shard| {
        shard.delayed_messages() as u64
    });
    family(
        "session_queue_bytes",
        "Size of the topics, payloads and properties queued for persistent sessions, in bytes",
        &|shard| shard.backlog().bytes,
    );
    family("durable_sessions_offline", "Number of persistent sessions whose client is offline", &offline);
}

/// Counts the persistent sessions whose client is offline.
pub(super) fn offline(shard: &Shard) -> u64 {
    shard.entries().filter(|(_, entry)| entry.is_durable() && !entry.owner.connected).count() as u64
}
