//! Scales logs and buffers down for a small volume. From 6 GiB on, everything has its usual size, except that the log
//! of a large state waits for a snapshot only until it takes a 32nd of the volume.

use std::path::Path;

use zwerm_store::JournalConfig;

use super::volume::Volume;

/// The smallest segment of a journal.
const MIN_SEGMENT_BYTES: u64 = 256 << 10;
/// The volume's bytes for each log entry between two snapshots of a group. An entry takes about 250 bytes, in each of 17 groups.
const BYTES_PER_LOG_ENTRY: u64 = 48 << 10;
/// The lower bound for the scaled number of entries between two snapshots.
const MIN_LOG_ENTRIES: u64 = 500;

/// The sizes that suit a volume.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sizing {
    total: u64,
}

impl Sizing {
    /// Returns the sizes for the volume that contains `dir`. A volume of unknown size counts as large.
    pub(crate) fn for_dir(dir: &Path) -> Self {
        Self { total: Volume::measure(dir).map_or(u64::MAX, |volume| volume.total) }
    }

    /// Scales the journals.
    pub(crate) fn journals(self, config: JournalConfig) -> JournalConfig {
        let segment_bytes = 1 << (self.total / 128).max(MIN_SEGMENT_BYTES).ilog2();
        JournalConfig { segment_bytes: config.segment_bytes.min(segment_bytes), ..config }
    }

    /// Scales the Raft logs, and the messages that are applied but not written yet.
    pub(crate) fn cluster(self, mut config: zwerm_cluster::Config) -> zwerm_cluster::Config {
        let raft = &mut config.raft;
        raft.snapshot_after_bytes = raft.snapshot_after_bytes.min(self.total / 32);
        raft.max_deferred_bytes = raft.max_deferred_bytes.min(self.total / 32);
        raft.keep_bytes = raft.keep_bytes.min(self.total / 64);
        let entries = (self.total / BYTES_PER_LOG_ENTRY).max(MIN_LOG_ENTRIES);
        raft.snapshot_after_entries = raft.snapshot_after_entries.min(entries);
        raft.keep_entries = raft.keep_entries.min(entries / 10);
        config.max_unwritten_bytes = config.max_unwritten_bytes.min(self.part(1_024));
        config
    }

    /// Returns the limit on the bytes of admitted messages waiting for all shards together.
    pub(crate) fn message_bytes(self) -> usize {
        self.part(48)
    }

    fn part(self, divisor: u64) -> usize {
        usize::try_from(self.total / divisor).unwrap_or(usize::MAX)
    }
}

#[cfg(test)]
mod tests {
    use zwerm_store::SyncMode;

    use super::*;

    #[test]
    fn journals_shrink_on_small_volumes_only() {
        let usual = JournalConfig::new(1, SyncMode::Fsync);
        let scaled = |total| Sizing { total }.journals(usual).segment_bytes;
        assert_eq!([96 << 20, 1 << 30, u64::MAX].map(scaled), [512 << 10, 8 << 20, usual.segment_bytes]);
    }
}
