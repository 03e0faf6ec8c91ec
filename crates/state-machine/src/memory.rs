//! Estimates the memory of a shard in constant time, so that a node can refuse growth before its memory is exhausted.
//!
//! The estimate is derived state, and no command depends on it. `footprint.rs` compares it with real allocations. Start at
//! [`Shard::memory`].

use zwerm_routing::{depth_bytes, filter_bytes};
use zwerm_wire::TopicFilter;

use crate::entry::Entry;
use crate::retained_entry::RetainedEntry;
use crate::shard::Shard;

const CLIENT_BYTES: usize = 352;
const SESSION_BYTES: usize = 320;
const SUBSCRIPTION_BYTES: usize = 384;
const RETAINED_BYTES: usize = 256;
const TIMER_BYTES: usize = 128;
/// The first chunk of a queue.
const QUEUE_BYTES: usize = 320;
const QUEUE_ENTRY_BYTES: usize = 24;
/// A delayed message, an unreleased QoS 2 message or an entry of the outbox.
const PENDING_BYTES: usize = 96;

/// The estimated bytes of a shard by what fills them. Payloads that are stored on disk take none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ShardMemory {
    /// Retained messages.
    pub retained: usize,
    /// Client IDs, persistent sessions and wills.
    pub sessions: usize,
    /// The subscriptions of persistent sessions.
    pub subscriptions: usize,
    /// The entries of queues and streams.
    pub queued: usize,
    /// Delayed and unreleased messages, and the outbox.
    pub pending: usize,
}

/// The sums that the estimate needs and that no collection knows. `recount.rs` checks them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct MemoryTally {
    pub(crate) retained_bytes: usize,
    pub(crate) client_bytes: usize,
    pub(crate) subscription_bytes: usize,
    /// The number of QoS 2 messages that await PUBREL.
    pub(crate) received: usize,
}

/// Adds what the allocator's size classes waste on average.
fn rounded(bytes: usize) -> usize {
    bytes + bytes / 8
}

pub(crate) fn of_retained(topic: &str, entry: &RetainedEntry) -> usize {
    RETAINED_BYTES
        + entry.expires_at_ms().map_or(0, |_| TIMER_BYTES)
        + depth_bytes(topic)
        + rounded(2 * topic.len() + entry.size())
}

pub(crate) fn of_client(client_id: &str, entry: &Entry) -> usize {
    CLIENT_BYTES + rounded(client_id.len() + entry.will_size())
}

pub(crate) fn of_subscription(filter: &TopicFilter) -> usize {
    SUBSCRIPTION_BYTES + filter_bytes(filter)
}

impl Shard {
    /// Estimates the memory of this state.
    #[must_use]
    pub fn memory(&self) -> ShardMemory {
        let queued = self.queued.messages as usize;
        let pending = self.delayed.len() + self.outbox.len() + self.tally.received;
        ShardMemory {
            retained: self.tally.retained_bytes,
            sessions: self.tally.client_bytes + self.sessions.len() * SESSION_BYTES,
            subscriptions: self.tally.subscription_bytes
                + self.exclusives.len() * SUBSCRIPTION_BYTES
                + rounded(self.exclusives.text_bytes()),
            queued: queued.min(self.sessions.len()) * QUEUE_BYTES + queued * QUEUE_ENTRY_BYTES,
            pending: pending * PENDING_BYTES + rounded(self.outbox.author_bytes()),
        }
    }

    /// Estimates the most that one small message can add, which grows with the sessions that have a filter in common.
    #[must_use]
    pub fn memory_per_message(&self) -> usize {
        // While a batch is applied, each new entry also has one in the list of touched clients.
        RETAINED_BYTES + self.interest.repeated().min(self.sessions.len()) * 2 * QUEUE_ENTRY_BYTES
    }
}
