//! Durable bytes on one machine behind one [`Engine`] trait.
//!
//! Knows keys, values, batches and `fdatasync`. Does not know Raft, MQTT, tokio or what a value means:
//! the layout of values belongs to the crates that write them; only the *names* of the key spaces are
//! kept here ([`keyspace`]), because two owners of one prefix would destroy each other's data.
//!
//! Start at [`Engine`]. A node has [`Stores`]: a [`SledEngine`] for its state, and a [`Journal`] for the logs of Raft and
//! large messages.
//! [`MemoryEngine`] and [`MemoryDisk`] are what they have in tests and in the simulation. Another engine is one more file
//! that passes the same conformance suite.

mod ballast;
mod batch;
mod by_size;
mod cuts;
mod engine;
mod error;
mod folder;
pub mod format;
mod fuse;
mod journal;
pub mod keyspace;
mod memory;
mod message_log;
mod sled_engine;
mod sled_guard;
mod stores;
mod sync_counter;
mod watermark;

pub use ballast::{Ballast, is_out_of_space};
pub use batch::{Batch, Write};
pub use cuts::{PART, Parts, no_parts, parts_in, places, values};
pub use engine::{Engine, SyncMode, SyncPosition};
pub use error::StoreError;
pub use folder::{DATABASE_FOLDER, NodeStorage, WATERMARK_FILE};
pub use fuse::Fuse;
pub use journal::salvage;
pub use journal::{Journal, JournalConfig, MemoryDisk, SegmentDisk, SegmentFile, SegmentFolder};
pub use memory::MemoryEngine;
pub use message_log::{MessageLog, MessageReader};
pub use sled_engine::SledEngine;
pub use stores::{Files, Stores};
pub use watermark::{Owner, WatermarkFile};

#[cfg(test)]
mod conformance;
