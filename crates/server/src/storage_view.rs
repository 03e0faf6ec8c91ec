//! The storage part of a node's status and metrics: size, free space, damage and scrub progress.

use std::path::PathBuf;

use tokio::sync::watch;
use zwerm_admin::Exposition;
use zwerm_api_types::{Rebuilt, Scrub, SpaceState, Storage, StorageDamage};
use zwerm_cluster::{Cluster, ClusterStatus, FaultKind, ScrubProgress};
use zwerm_config::{Config, SyncMode};
use zwerm_store::{Stores, SyncTimers};

use crate::damage::{Damage, damaged_copy};
use crate::space::{Reading, describe, space_status};

/// The storage of one node.
#[derive(Debug)]
pub(crate) struct StorageView {
    sync: SyncMode,
    stores: Stores,
    syncs: SyncTimers,
    cluster: Cluster,
    readings: watch::Receiver<Option<Reading>>,
    /// The damage after which this process was rebuilt, if it was.
    rebuilt_after: Option<String>,
    damaged_copy: PathBuf,
}

impl StorageView {
    /// Reads the damage record, so it must be called before a rebuilt node deletes that.
    pub(crate) fn new(
        config: &Config,
        stores: Stores,
        syncs: SyncTimers,
        cluster: Cluster,
        readings: watch::Receiver<Option<Reading>>,
    ) -> Self {
        let dir = &config.node.data_dir;
        let rebuilt_after = Damage::read(dir).map(|damage| damage.cause);
        Self {
            sync: config.storage.sync,
            stores,
            syncs,
            cluster,
            readings,
            rebuilt_after,
            damaged_copy: damaged_copy(dir),
        }
    }

    /// Returns the stores and the timers of their syncs.
    pub(crate) fn disk(&self) -> (Stores, SyncTimers) {
        (self.stores.clone(), self.syncs.clone())
    }

    pub(crate) fn syncs(&self) -> &SyncTimers {
        &self.syncs
    }

    /// Returns the status. The size comes from the sampler, because measuring it waits for the disk.
    pub(crate) fn status(
        &self,
        status: &ClusterStatus,
        size_bytes: Option<u64>,
        sync_p99_ms: Option<f64>,
    ) -> Storage {
        // The progress is read before the damage, so a pass is never shown as complete without what it found.
        let ScrubProgress { started, completed, completed_at_ms, bytes, messages, messages_total } =
            self.cluster.scrub.progress();
        let rebuild_blocked = status.rebuild_blocked.clone();
        let damaged_copy = || self.damaged_copy.exists().then(|| self.damaged_copy.display().to_string());
        let reading = *self.readings.borrow();
        Storage {
            sync: self.sync.as_str().to_owned(),
            survives_power_loss: self.sync == SyncMode::Fsync,
            size_bytes,
            space: reading.map(|reading| space_status(&reading, &self.cluster)),
            damage: self.damage().map(|cause| StorageDamage { cause, rebuild_blocked }),
            rebuilt: self.rebuilt_after.clone().map(|cause| Rebuilt { cause, damaged_copy: damaged_copy() }),
            catching_up: status.is_catching_up,
            scrub: Scrub { started, completed, completed_at_ms, bytes, messages, messages_total },
            sync_p99_ms,
        }
    }

    /// Returns the cause of the damage, if there is any. A failed write does not count, because it leaves the stored
    /// data intact.
    fn damage(&self) -> Option<String> {
        let fault = self.cluster.health.fault()?;
        (!matches!(fault.kind, FaultKind::OutOfSpace | FaultKind::WriteFailed)).then_some(fault.cause)
    }

    pub(crate) fn metrics(&self, status: &ClusterStatus, out: &mut Exposition) {
        out.gauges(
            "store_sync_info",
            "Sync mode for commits; the weaker mode os can lose data on power loss or an OS crash",
            [([("mode", self.sync.as_str())], 1.0)],
        );
        let reading = *self.readings.borrow();
        reading.iter().for_each(|reading| space_metrics(reading, out));
        let scrub = self.cluster.scrub.progress();
        out.counter(
            "scrub_passes",
            "Total completed scrub passes (integrity checks of all stored data)",
            scrub.completed,
        );
        let gauges = [
            (
                "shards_full",
                "Number of shards that reject new data for lack of disk space",
                self.cluster.shards.space.full_shards() as f64,
            ),
            (
                "storage_damaged",
                "1 if this node has detected damage in its storage, otherwise 0",
                f64::from(self.damage().is_some()),
            ),
            (
                "storage_rebuild_blocked",
                "1 if this node is damaged and cannot be rebuilt, otherwise 0",
                f64::from(status.rebuild_blocked.is_some()),
            ),
            (
                "storage_catching_up",
                "1 if this node is new and still receiving its replicas, otherwise 0",
                f64::from(status.is_catching_up),
            ),
            (
                "scrub_read_bytes",
                "Number of bytes read by the current or last scrub pass",
                scrub.bytes as f64,
            ),
            (
                "scrub_last_completed_timestamp_seconds",
                "Unix time at which the last scrub pass completed, in seconds, or 0 if none has",
                scrub.completed_at_ms as f64 / 1e3,
            ),
        ];
        gauges.into_iter().for_each(|(name, help, value)| out.gauge(name, help, value));
    }
}

fn space_metrics(reading: &Reading, out: &mut Exposition) {
    let gauges = [
        ("storage_total_bytes", "Size of the data directory's volume, in bytes", reading.total),
        ("storage_free_bytes", "Free space on the data directory's volume, in bytes", reading.free),
        ("storage_warn_free_bytes", "Free space below which the node warns, in bytes", reading.warning),
        ("storage_min_free_bytes", "Free space below which the node counts as full, in bytes", reading.limit),
        (
            "storage_ballast_bytes",
            "Size of the ballast file in bytes, or 0 after it was released",
            reading.ballast,
        ),
        (
            "storage_low",
            "1 if free space is below the warning threshold, otherwise 0",
            u64::from(reading.state >= SpaceState::Low),
        ),
        (
            "storage_full",
            "1 if free space is below the minimum, otherwise 0",
            u64::from(reading.state == SpaceState::Full),
        ),
    ];
    gauges.into_iter().for_each(|(name, help, value)| out.gauge(name, help, value as f64));
}

/// Describes the storage problems that need an operator's attention.
pub(crate) fn problems(storage: &Storage) -> impl Iterator<Item = String> + use<> {
    let damage =
        storage.damage.as_ref().map(|StorageDamage { cause, rebuild_blocked }| match rebuild_blocked {
            Some(reason) => format!("storage is damaged: {cause}; the node cannot be rebuilt yet: {reason}"),
            None => format!(
                "storage is damaged: {cause}; the node is about to be rebuilt from the other replicas"
            ),
        });
    damage.into_iter().chain(storage.space.as_ref().and_then(describe))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_is_a_problem_that_says_why_the_rebuild_is_blocked() {
        assert_eq!(problems(&Storage::default()).count(), 0);
        let damage =
            StorageDamage { cause: "a bad checksum".into(), rebuild_blocked: Some("node-2 is down".into()) };
        let found: Vec<_> = problems(&Storage { damage: Some(damage), ..Storage::default() }).collect();
        assert_eq!(
            found,
            ["storage is damaged: a bad checksum; the node cannot be rebuilt yet: node-2 is down"]
        );
    }
}
