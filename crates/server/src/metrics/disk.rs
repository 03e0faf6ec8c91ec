//! The metrics of the disk's speed, and of the space that the stores take.

use zwerm_admin::Exposition;
use zwerm_store::SyncTimers;

use super::latency::buckets;

pub(super) fn metrics(syncs: &SyncTimers, size_bytes: Option<u64>, out: &mut Exposition) {
    if let Some(bytes) = size_bytes {
        out.gauge("store_size_bytes", "Size of the database on disk, in bytes", bytes as f64);
    }
    out.histograms(
        "disk_sync_seconds",
        "Duration of disk syncs, in seconds, by store",
        syncs.completed().map(|(store, completed)| (("store", store), buckets(&completed))),
    );
    out.gauge(
        "disk_sync_pending_seconds",
        "Age of the oldest disk write or sync that has not completed, in seconds, or 0",
        syncs.pending().as_secs_f64(),
    );
}
