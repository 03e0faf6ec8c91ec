//! The sharded client state: client ID ownership, the subscriptions and queues of persistent sessions, retained
//! messages, and the outbox of messages that a shard publishes itself.
//!
//! Each shard is a Raft group on a subset of the nodes. Connections belong to the broker, which this crate calls
//! through [`Connections`]. Start at [`Shards`] for commands, and at [`Replicas`] for the local replicas.

mod audit;
mod batches;
mod commands;
mod completeness;
mod cycle;
mod exclusive;
mod expiry_limit;
mod large_window;
mod leader_tasks;
mod losses;
mod maintenance;
mod opening;
mod outbox;
mod overflows;
mod pending_claims;
mod pin;
mod proposal_queue;
mod queue;
mod read_index;
mod reconcile;
mod replica;
mod replicas;
mod retained;
mod senders;
mod shard_routes;
mod shared_payloads;
mod space_limit;
mod stale_target;
mod takeover;

pub use audit::Auditor;
pub use batches::Batches;
pub use commands::{MIN_OUT_OF_LINE_BYTES, Shards};
pub use completeness::{AuditPage, audit_page};
pub use exclusive::Exclusives;
pub use leader_tasks::LeaderTasks;
pub use opening::ReplicaOpener;
pub use outbox::{OUTBOX_LEAD, OutboxMessage, OutboxTarget};
pub use overflows::{Overflow, Overflows};
pub use pending_claims::ClaimGuard;
pub use pin::Pin;
pub use proposal_queue::{ShardClient, ShardCounters, ShardError};
pub use queue::{Fence, MessageStore, QueueReader, QueueServer, QueuedMessage, Queues, RemoteQueues};
pub use read_index::{CaughtUp, ReadIndex, ReadIndexClient, ReadQueue};
pub use reconcile::ReplicaReconciler;
pub use replica::ShardView;
pub use replicas::Replicas;
pub use retained::{Found, LocalRetained, LookupServer, Retained, RetainedMessages};
pub use shard_routes::RoutedShards;
pub use space_limit::{SpaceLimit, SpaceVerdict};
pub use takeover::{Connections, HANDOVER_TIMEOUT, TakeoverResult, Takeovers};
