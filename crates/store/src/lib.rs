//! Durable key-value storage on one node, behind the [`Engine`] trait.
//!
//! The crate deals in keys, values, batches and `fdatasync`, and does not depend on Raft, MQTT or Tokio. The crates
//! that write values define their layout. Only the key spaces are declared here ([`keyspace`]), because two users of
//! one prefix would destroy each other's data.
//!
//! Start at [`Engine`]. A node has [`Stores`]: a [`SledEngine`] for its state, and a [`Journal`] for Raft logs and
//! large messages. Tests and the simulation use `MemoryEngine` and `MemoryDisk` instead, which need the feature
//! `test-doubles`. A new engine must pass the same conformance suite.

mod ballast;
mod batch;
mod chunking;
#[cfg(any(test, feature = "test-doubles"))]
mod crash_point;
mod directory;
mod engine;
mod error;
pub mod format;
mod journal;
pub mod keyspace;
#[cfg(any(test, feature = "test-doubles"))]
mod memory;
mod message_log;
mod sled_engine;
mod sled_guard;
mod split_engine;
mod stores;
mod sync_counter;
mod sync_timer;
mod watermark;

pub use ballast::{Ballast, is_out_of_space};
pub use batch::{Batch, Write};
pub use chunking::{MIN_PART_BYTES, PartFinder, no_parts, part_finder_for, part_ranges, split_values};
#[cfg(any(test, feature = "test-doubles"))]
pub use crash_point::CrashPoint;
pub use directory::{DATABASE_DIR, NodeStorage, WATERMARK_FILE};
pub use engine::{Engine, SyncMode, SyncPosition};
pub use error::StoreError;
#[cfg(any(test, feature = "test-doubles"))]
pub use journal::MemoryDisk;
pub use journal::salvage;
pub use journal::{Journal, JournalConfig, SegmentDir, SegmentDisk, SegmentFile};
#[cfg(any(test, feature = "test-doubles"))]
pub use memory::MemoryEngine;
pub use message_log::{MessageLog, MessageReader};
pub use sled_engine::SledEngine;
pub use stores::{Files, Stores};
pub use sync_timer::SyncTimers;
pub use watermark::{Owner, WatermarkFile};

#[cfg(test)]
mod conformance;
