//! Multi-Raft: hosts many openraft groups on one store and one network.
//!
//! Commands are opaque bytes that a [`Machine`] interprets, and requests reach other nodes through a [`Network`]. The
//! crate does not depend on MQTT or gRPC.
//!
//! Start at [`Host`], which opens one [`Group`] per state machine. A `Group` proposes commands and reports its
//! [`GroupStatus`]. All groups of a host share one log writer thread, so that concurrent appends share one `fdatasync`.
//! They also share one timer (`ticker.rs`), so that idle groups are cheap.

mod commit_notify;
mod config;
mod consensus;
mod disk;
mod divergence;
mod election;
mod erase;
mod error;
mod group;
mod group_id;
mod health;
mod host;
mod log;
mod log_size;
mod machine;
mod network;
mod pacing;
mod peer;
mod pipeline;
mod proto;
mod record;
mod records;
mod replica;
mod rounds;
pub mod salvage;
mod seed;
mod send_window;
mod serve;
mod snapshot;
mod stall;
mod status;
mod ticker;

pub use config::{Config, HEARTBEAT};
pub use disk::{DiskDelay, DiskWork};
pub use error::{HandleError, HostError, MembershipError, ProposeError};
pub use group::{Group, LeaderConfirmation, Proposed};
pub use group_id::GroupId;
pub use health::{Fault, FaultKind, Health};
pub use host::{FlushStats, Host};
pub use machine::{CommandReader, CompletenessCheck, Machine, RecordFilter, Records, SnapshotEncoder};
#[cfg(any(test, feature = "test-doubles"))]
pub use network::MemoryNetwork;
pub use network::{Network, NetworkError, transfer_time};
pub use pacing::Pace;
pub use seed::seed;
pub use status::{GroupStatus, Role};

/// The random ID of a node. It is never reused after the node's volume is lost.
pub type NodeId = u64;

#[cfg(test)]
mod tests;
