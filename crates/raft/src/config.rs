//! The settings that all Raft groups of a host share.

use std::time::Duration;

use zwerm_runtime::Watchdog;

use crate::log::admission::Priority;
use crate::{DiskWork, GroupId, Health, HostError};

/// The interval between heartbeats in every node. Only tests use another.
pub const HEARTBEAT: Duration = Duration::from_millis(400);

/// Timing and sizes of every Raft group of a [`Host`](crate::Host). The defaults elect a new leader within
/// about two seconds of a leader's death and tolerate a busy two-core machine.
#[derive(Debug, Clone)]
pub struct Config {
    /// The interval between the leader's heartbeats, which are most of an idle node's cost. An append also counts as a
    /// heartbeat.
    pub heartbeat: Duration,
    /// The delay before the first heartbeat, which sets the phase of all later ones. Nodes whose heartbeats are in
    /// phase need fewer wake-ups.
    pub first_heartbeat: Duration,
    /// The minimum election timeout.
    pub election_min: Duration,
    /// The maximum election timeout, which is also the duration of the leader's lease.
    pub election_max: Duration,
    /// A group snapshots after this many log entries since its last snapshot, once that log is also as large as the
    /// snapshot.
    pub snapshot_after_entries: u64,
    /// A group also snapshots after applying this many bytes of commands, on the same condition. A group with a small
    /// state does so earlier, once all groups together have applied half as many.
    pub snapshot_after_bytes: u64,
    /// A log of this many bytes counts as being as large as any snapshot. It bounds the disk space and the replay at a
    /// restart of a group with a large state. With 0, only the two thresholds above count.
    pub max_deferred_bytes: u64,
    /// The number of log entries kept after a snapshot, for followers that lag slightly.
    pub keep_entries: u64,
    /// The approximate limit on those entries in bytes. A follower that lags further gets a snapshot. Kept entries are
    /// read at every startup.
    pub keep_bytes: u64,
    /// The most bytes of written log entries that each group keeps in memory for its state machine and followers.
    pub log_cache_bytes: usize,
    /// The approximate maximum size of a request in bytes. Appends and snapshots are split at this size.
    pub max_request_bytes: usize,
    /// The group on which all others depend. Its appends are pipelined, its followers learn of every commit at once, and
    /// its entries are still accepted while those of other groups wait for a stalled disk.
    pub control_group: GroupId,
    /// The timeout of an append or a vote, which the peer answers only after a sync.
    pub sync_call_timeout: Duration,
    /// The timeout for a peer to accept a snapshot chunk, and to install the snapshot after the last one.
    pub snapshot_chunk_timeout: Duration,
    /// The timeout for a proposal, a linearizable read, a leadership transfer or a membership change.
    pub propose_timeout: Duration,
    /// Where blocking disk I/O runs.
    pub disk_work: DiskWork,
    /// Where the host reports storage faults.
    pub health: Health,
    /// Where the host reports a task that has panicked.
    pub watchdog: Watchdog,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            heartbeat: HEARTBEAT,
            first_heartbeat: Duration::ZERO,
            election_min: Duration::from_millis(500),
            election_max: Duration::from_millis(1_000),
            snapshot_after_entries: 10_000,
            snapshot_after_bytes: 64 << 20,
            max_deferred_bytes: 1 << 30,
            keep_entries: 1_000,
            keep_bytes: 16 << 20,
            log_cache_bytes: 4 << 20,
            max_request_bytes: 1 << 20,
            control_group: GroupId(0),
            sync_call_timeout: Duration::from_secs(5),
            snapshot_chunk_timeout: Duration::from_secs(10),
            propose_timeout: Duration::from_secs(8),
            disk_work: DiskWork::Threads,
            health: Health::default(),
            watchdog: Watchdog::default(),
        }
    }
}

impl Config {
    /// Returns the priority of a group's entries.
    pub(crate) fn priority(&self, group: GroupId) -> Priority {
        if group == self.control_group { Priority::Control } else { Priority::Data }
    }

    /// Converts the settings to openraft's configuration.
    ///
    /// # Errors
    /// Returns [`HostError::Config`] if the timings are inconsistent.
    pub(crate) fn to_openraft(&self) -> Result<openraft::Config, HostError> {
        let config = openraft::Config {
            cluster_name: "zwerm".into(),
            heartbeat_interval: millis(self.heartbeat),
            election_timeout_min: millis(self.election_min),
            election_timeout_max: millis(self.election_max),
            // This covers the whole transfer. Each chunk has its own timeout.
            install_snapshot_timeout: millis(self.snapshot_chunk_timeout.saturating_mul(60)),
            // Only `LogSizeTracker::is_snapshot_due` decides when a snapshot is taken.
            snapshot_policy: openraft::SnapshotPolicy::Never,
            // Only `LogSizeTracker::purge_upto` decides what is purged. openraft's own policy would move a pending purge backward.
            max_in_snapshot_log_to_keep: u64::MAX,
            // The host's shared timer sends the heartbeats (`ticker.rs`).
            enable_tick: false,
            // Requests are limited in bytes by the log reader.
            max_payload_entries: 4_096,
            // A node that restarts or was partitioned must not depose a healthy leader.
            enable_pre_vote: Some(true),
            // A leader that restarts would otherwise stand for election without a pre-vote, and disturb its successor.
            enable_leader_restore: Some(false),
            // openraft preallocates this capacity for every group. Callers wait in the proposal queue of each shard, so
            // no more requests than this are ever in flight.
            api_channel_size: Some(4_096),
            api_batch_capacity: Some(256),
            // A peer that recovers is retried within half a second.
            backoff: Some("50ms 100ms 200ms ...500ms".into()),
            ..openraft::Config::default()
        };
        config.validate().map_err(|error| HostError::Config(error.to_string()))
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
