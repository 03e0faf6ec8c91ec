//! Scales defaults, logs and queues down to their shares of the memory limit. Start at [`fit_cluster`].

use zwerm_config::Config;
use zwerm_runtime::{MemoryBudget, MemoryShare};

use super::cgroup;

/// The smallest limit within which a node with default settings survives overload (P8).
const MIN_SUPPORTED_BYTES: u64 = 256 << 20;
/// The lowest valid `storage.cache_size`.
const MIN_PAGE_CACHE_BYTES: u64 = 8 << 20;
/// The memory of a log entry in the index of its journal.
const INDEX_ENTRY_BYTES: usize = 96;
/// The memory for each concurrent read of stored messages, whose size is not known in advance.
const BYTES_PER_LOAD: usize = 128 << 20;
/// More threads would use up a CPU quota that heartbeats need.
const LOADS_PER_CORE: usize = 2;
/// The lower bound for the scaled number of entries between two snapshots.
const MIN_LOG_ENTRIES: u64 = 500;

/// Creates the budget of this process, which is unlimited if its limit is unknown.
pub(crate) fn budget(limit: Option<u64>) -> MemoryBudget {
    let limit = limit.map_or(usize::MAX, |limit| limit as usize);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let loads = (limit / BYTES_PER_LOAD).clamp(LOADS_PER_CORE, cores * LOADS_PER_CORE);
    MemoryBudget::new(limit, loads, &zwerm_allocator::ALLOCATED)
}

fn fitting_packet(limit: u64) -> u64 {
    MemoryShare::Packet.of(limit as usize) as u64
}

fn fitting_cache(limit: u64) -> u64 {
    (MemoryShare::PageCache.of(limit as usize) as u64).max(MIN_PAGE_CACHE_BYTES)
}

/// Returns how many log entries between two snapshots fit into this share for the index of all logs.
fn fitting_entries(index_bytes: usize, shards: u32) -> u64 {
    ((index_bytes / (shards as usize + 1) / INDEX_ENTRY_BYTES) as u64).max(MIN_LOG_ENTRIES)
}

/// Lowers the defaults that exceed their share of the memory limit. A key that is set keeps its value.
pub fn fit_defaults_to_memory(config: &mut Config, is_set: &dyn Fn(&str) -> bool) {
    let Some(limit) = cgroup::limit(config.limits.memory.0) else { return };
    if !is_set("mqtt.max_packet_size") {
        config.mqtt.max_packet_size.0 = config.mqtt.max_packet_size.0.min(fitting_packet(limit));
    }
    if !is_set("storage.cache_size") {
        config.storage.cache_size.0 = config.storage.cache_size.0.min(fitting_cache(limit));
    }
    if !is_set("cluster.snapshot_entries") {
        let fitting = fitting_entries(MemoryShare::LogIndex.of(limit as usize), config.cluster.shards);
        config.cluster.snapshot_entries = config.cluster.snapshot_entries.min(fitting);
    }
}

/// Describes the settings that do not fit into the memory limit.
pub(crate) fn warnings(config: &Config) -> Vec<String> {
    let Some(limit) = cgroup::limit(config.limits.memory.0) else { return Vec::new() };
    let size =
        |key, value: u64, fitting: u64| (value > fitting).then(|| (key, format!("{}KiB", fitting >> 10)));
    let entries = fitting_entries(MemoryShare::LogIndex.of(limit as usize), config.cluster.shards);
    let settings = [
        size("mqtt.max_packet_size", config.mqtt.max_packet_size.0, fitting_packet(limit)),
        size("socketio.max_payload", config.socketio.max_payload.0, fitting_packet(limit)),
        size("storage.cache_size", config.storage.cache_size.0, fitting_cache(limit)),
        (config.cluster.snapshot_entries > entries)
            .then(|| ("cluster.snapshot_entries", entries.to_string())),
    ];
    let shown = format!("{} MiB", limit >> 20);
    let too_large = settings.into_iter().flatten().map(|(key, fitting)| {
        format!(
            "{key} does not fit into the memory limit of {shown}; lower it to {fitting}, or raise the limit"
        )
    });
    let too_small = (limit < MIN_SUPPORTED_BYTES)
        .then(|| format!("the memory limit of {shown} is too low to survive overload; raise it to 256 MiB"));
    let unavailable = cgroup::limit(0).filter(|available| *available < limit).map(|available| {
        format!(
            "limits.memory exceeds the {} MiB that this process can use; lower it, or set it to 0",
            available >> 20
        )
    });
    too_large.chain(too_small).chain(unavailable).collect()
}

/// Makes the cluster layer subject to a budget, and scales its logs and lanes.
pub(crate) fn fit_cluster(mut config: zwerm_cluster::Config, memory: &MemoryBudget) -> zwerm_cluster::Config {
    let groups = config.shards as usize + 1;
    let raft = &mut config.raft;
    raft.log_cache_bytes = raft.log_cache_bytes.min(memory.share(MemoryShare::LogCaches) / groups);
    raft.max_request_bytes = raft.max_request_bytes.min(memory.share(MemoryShare::RaftRequest));
    raft.snapshot_after_bytes = raft.snapshot_after_bytes.min(memory.share(MemoryShare::LogReplay) as u64);
    let index = memory.share(MemoryShare::LogIndex);
    // Only an operator's low number of entries is exact. With a lowered default, a large state is not rewritten that often.
    if raft.snapshot_after_entries == fitting_entries(index, config.shards) {
        raft.max_deferred_bytes = zwerm_cluster::RaftConfig::default().max_deferred_bytes;
    }
    // The index takes about a quarter of the size of a log of small entries.
    raft.max_deferred_bytes = raft.max_deferred_bytes.min(4 * (index / groups) as u64);
    config.lanes.bytes = config.lanes.bytes.min(memory.share(MemoryShare::Lane));
    zwerm_cluster::Config { memory: memory.clone(), ..config }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_default_is_lowered_but_an_explicit_value_only_causes_a_warning() {
        let mut config = Config::default();
        config.limits.memory.0 = 256 << 20;
        fit_defaults_to_memory(&mut config, &|key| key == "mqtt.max_packet_size");
        assert_eq!((config.mqtt.max_packet_size.0, config.storage.cache_size.0), (16 << 20, 8 << 20));
        assert!(matches!(&warnings(&config)[..], [only] if only.starts_with("mqtt.max_packet_size")));
        fit_defaults_to_memory(&mut config, &|_| false);
        assert!(warnings(&config).is_empty());
    }

    #[test]
    fn snapshot_entries_are_lowered_only_if_they_are_not_set() {
        let fitted = |is_set: bool| {
            let mut config = Config::default();
            config.limits.memory.0 = 256 << 20;
            fit_defaults_to_memory(&mut config, &|key| is_set && key == "cluster.snapshot_entries");
            let cluster = crate::settings::cluster(&config, 1, 1);
            let raft = fit_cluster(cluster, &budget(Some(config.limits.memory.0))).raft;
            (raft.snapshot_after_entries, raft.max_deferred_bytes > 0, warnings(&config).len())
        };
        assert_eq!(fitted(false), (2_570, true, 0));
        assert_eq!(fitted(true), (10_000, true, 1));
    }
}
