//! The replicated state machines of the control group and the shards: `apply(command) -> reply`.
//!
//! They are deterministic: the same commands produce the same state, replies and snapshot bytes on every node. They do
//! not depend on Raft, the network or a clock. Cloning is O(1), so the cluster publishes a clone to its readers after
//! each batch.
//!
//! Start at [`Control::apply`] and [`Shard::apply`]. The wire and disk formats are in `proto/records.proto`.

mod access;
mod audit;
mod bans;
mod connectors;
mod control;
mod control_snapshot;
mod credentials;
mod delay;
mod drop_counts;
mod effects;
mod enqueue;
mod entry;
mod exchange;
mod exclusive;
mod expiry_limit;
#[cfg(test)]
mod footprint;
mod group;
mod holds;
mod interest;
pub mod level;
pub mod limits;
mod listing;
mod membership;
mod memory;
pub mod message;
mod message_ids;
mod messages;
mod outbox;
mod outbox_dedup;
mod outcome;
pub mod payloads;
mod peers;
pub mod presence;
mod queue_edits;
mod reassign;
mod rebuild;
mod recent_ids;
mod recount;
mod registry;
mod reseed;
pub mod reshard;
mod retain;
mod retained_entry;
mod route_batch;
mod route_changes;
mod routes;
mod session;
mod sessions;
mod shard;
mod shard_snapshot;
mod snapshot;
mod stale_claims;
mod stream;
mod stream_start;
mod superseded;
mod suspension;
mod timers;
mod trim;

pub use access::Access;
pub use connectors::Connectors;
pub use control::{Control, RouteProgress};
pub use credentials::{Credentials, TokenNameError, check_token_name};
pub use effects::Effects;
pub use entry::Entry;
pub use membership::is_hosted_by;
pub use memory::ShardMemory;
pub use message_ids::{MessageId, QueueIds, message_id_prefix};
pub use outbox::{OutboxEntry, PickLocation, Picked, Target};
pub use reseed::DroppedMessages;
pub use retained_entry::RetainedEntry;
pub use routes::{RouteDifference, Routes, ShardRoute};
pub use session::{Options, QueueUsage, Queued, Session};
pub use shard::Shard;
pub use snapshot::SnapshotError;
pub use stream_start::{InvalidStart, StreamStart, format_time};
pub use zwerm_access::CONNECTOR_PREFIX;

/// The messages of `proto/records.proto`, as prost generates them.
#[allow(missing_docs, unreachable_pub, clippy::all, reason = "generated code; its comments are in the proto")]
pub mod records {
    include!("generated/zwerm.records.v1.rs");
}
