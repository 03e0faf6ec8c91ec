//! The stages of a recovery, for progress reports.

/// What a recovery is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// It is scanning the files.
    Scanning {
        /// The bytes that have been scanned in all directories.
        bytes: u64,
    },
    /// It is replaying the log of a shard and verifying its messages.
    Verifying {
        /// The shard, counted from 0.
        shard: u32,
        /// The number of shards.
        shards: u32,
    },
    /// It is writing the backup.
    Writing {
        /// The messages that have been written.
        written: u64,
        /// The messages in the whole backup.
        total: u64,
    },
}
