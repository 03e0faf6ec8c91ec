//! The state of a node's storage in `/api/v1/status`: free space, damage and the scrub.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How much space is left on a volume.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum SpaceState {
    /// There is enough.
    #[default]
    Ok,
    /// It is below the warning level.
    Low,
    /// It fell below the limit, and has not recovered yet.
    Full,
}

/// The volume of the data directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Space {
    /// The free space relative to the thresholds.
    pub state: SpaceState,
    /// The size of the volume.
    pub total_bytes: u64,
    /// The bytes that this node can still write.
    pub free_bytes: u64,
    /// The warning level.
    pub warn_free_bytes: u64,
    /// The limit.
    pub min_free_bytes: u64,
    /// The size of the ballast file, or 0 if there is none.
    pub ballast_bytes: u64,
    /// The shards of the cluster that accept no new data.
    pub full_shards: u64,
    /// The largest queues on this node. It is empty while the state is `ok`.
    pub largest_queues: Vec<QueueRow>,
}

/// The size of a client's queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QueueRow {
    /// The client ID, which may contain control characters.
    pub client_id: String,
    /// The number of queued messages.
    pub messages: u64,
    /// The bytes of their topics, payloads and properties.
    pub bytes: u64,
}

/// Damage that a node has found in its storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StorageDamage {
    /// What was found.
    pub cause: String,
    /// Why the cluster does not rebuild the node, if it does not.
    pub rebuild_blocked: Option<String>,
}

/// The rebuild with which the current process of a node began.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Rebuilt {
    /// The damage that was found.
    pub cause: String,
    /// The directory with the damaged data, while it exists.
    pub damaged_copy: Option<String>,
}

/// The progress of the scrub. Passes are numbered from 1 since the node started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Scrub {
    /// The passes that were started. One is running if that is more than `completed`.
    pub started: u64,
    /// The passes that were completed.
    pub completed: u64,
    /// When the last one was completed, in milliseconds since 1970, or 0.
    pub completed_at_ms: u64,
    /// The bytes that the current or last pass has read.
    pub bytes: u64,
    /// The messages that it has checked.
    pub messages: u64,
    /// The messages that were stored when it began.
    pub messages_total: u64,
}
