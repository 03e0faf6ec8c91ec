//! Broker settings. The `node` crate reads them from files and flags.

use std::time::Duration;

use zwerm_runtime::MemoryBudget;

/// The limits and options of a broker. They should be the same on all nodes.
#[derive(Debug, Clone)]
pub struct Config {
    /// The limits of each client's in-memory queue.
    pub queue: QueueLimits,
    /// The limits of each persistent session's on-disk queue.
    pub session_queue: SessionQueue,
    /// How a message is delivered to a client with several matching subscriptions.
    pub overlapping: Overlapping,
    /// Reject messages whose payload is declared as UTF-8 but is not (section 3.3.2.3.2).
    pub validate_payload_format: bool,
    /// Whether persistent sessions also queue QoS 0 messages, for their subscriptions with QoS 1 or 2.
    pub queue_qos0: bool,
    /// Admit a client whose will is not authorized, and discard the will.
    pub ignore_unauthorized_will: bool,
    /// Grant subscriptions that are not authorized. They deliver only the messages that the client may read.
    pub grant_unauthorized_subscriptions: bool,
    /// Whether the rules of logins, ACL rows and the authorization service see topics with the mount point.
    pub include_mount_point: bool,
    /// How the receiving member of a shared subscription is chosen.
    pub shared_strategy: SharedStrategy,
    /// The maximum number of subscriptions that read streams on this node.
    pub stream_readers: usize,
    /// How long a CONNECT waits for ownership of its client ID to be decided.
    pub attach_timeout: Duration,
    /// How long this node may be without a lease before it sends its clients elsewhere. It exceeds the failure timeout
    /// by 2 s, and does not run while this node is paused or no other node could serve them.
    pub partition_timeout: Duration,
    /// The memory budget of the node.
    pub memory: MemoryBudget,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            queue: QueueLimits::default(),
            session_queue: SessionQueue::default(),
            overlapping: Overlapping::Each,
            validate_payload_format: false,
            queue_qos0: false,
            ignore_unauthorized_will: false,
            grant_unauthorized_subscriptions: false,
            include_mount_point: false,
            shared_strategy: SharedStrategy::Local,
            stream_readers: 256,
            attach_timeout: Duration::from_secs(10),
            partition_timeout: Duration::from_secs(12),
            memory: MemoryBudget::default(),
        }
    }
}

/// The limits of one client's in-memory queue. Above them, QoS 0 messages are dropped, and a QoS 1 or 2 publish is
/// accepted only when the client takes it. A client that takes nothing for `stall_timeout` is disconnected (0x97).
#[derive(Debug, Clone, Copy)]
pub struct QueueLimits {
    /// The maximum number of messages.
    pub messages: usize,
    /// The maximum total size of payloads, topics and properties, in bytes.
    pub bytes: usize,
    /// How long a client may take nothing while its queue is over the limits.
    pub stall_timeout: Duration,
}

impl Default for QueueLimits {
    fn default() -> Self {
        Self { messages: 10_000, bytes: 16 * 1024 * 1024, stall_timeout: Duration::from_secs(10) }
    }
}

/// The limits of a persistent session's queue, which is stored on the replicas of its shard.
#[derive(Debug, Clone, Copy)]
pub struct SessionQueue {
    /// The maximum number of messages, or 0 for no limit.
    pub messages: u64,
    /// The maximum total size of payloads, topics and properties in bytes, or 0 for no limit.
    pub bytes: u64,
    /// What is dropped when the queue is full.
    pub full: QueueFull,
}

impl Default for SessionQueue {
    fn default() -> Self {
        Self { messages: 1_000_000, bytes: 1 << 30, full: QueueFull::DropOldest }
    }
}

/// The overflow policy of a persistent queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueueFull {
    /// Drop the oldest messages.
    DropOldest,
    /// Drop the incoming message.
    DropNewest,
}

/// How a message is delivered to a client with several matching subscriptions (MQTT 5.0 section 3.3.4).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overlapping {
    /// A copy per matching subscription.
    Each,
    /// One copy with the highest QoS and all subscription identifiers.
    Merged,
}

/// How the member of a shared subscription that gets a message is chosen (section 4.8.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SharedStrategy {
    /// A random member.
    Random,
    /// Each member in turn, tracked per publisher.
    RoundRobin,
    /// The same member for a given publisher, as long as that member stays subscribed.
    Sticky,
    /// A member on the publisher's node while one of them can take the message.
    Local,
    /// A member chosen by the hash of the publisher's client ID.
    HashClient,
    /// A member chosen by the hash of the topic.
    HashTopic,
}

impl SharedStrategy {
    /// Whether related messages go to the same member, even if it is busy.
    pub(crate) fn has_affinity(self) -> bool {
        matches!(self, Self::Sticky | Self::HashClient | Self::HashTopic)
    }
}
