//! Limits on how much one command may add to the replicated state.
//!
//! They protect against a faulty or malicious proposer, and are not configurable. They are part of the state machine,
//! so changing one makes a new version of it, to which all replicas must switch together.

/// The maximum number of nodes in a cluster, including those that are down.
pub const MAX_NODES: usize = 4096;

/// The number of removed node IDs kept, after which the oldest is evicted. An evicted node still cannot return, because
/// only an empty node joins, with a new ID. The list only blocks a repeated join request.
pub const MAX_REMOVED: usize = 1024;

/// The size of the takeovers recorded for one suspended node, in bytes, at which it is declared down instead.
pub const MAX_DEFERRED_KICK_BYTES: usize = 4 << 20;

/// The maximum number of shards in a cluster.
pub const MAX_SHARDS: u32 = 4096;

/// The maximum number of routes in one command.
pub const MAX_ROUTES: usize = 1 << 20;

/// The maximum length of a name, an address or a cluster ID, in bytes.
pub const MAX_TEXT: usize = 1024;

/// The maximum number of API tokens, including expired ones.
pub const MAX_API_TOKENS: usize = 1_000;

/// The maximum length of the name of an API token, in bytes.
pub const MAX_TOKEN_NAME: usize = 64;

/// The maximum number of connectors.
pub const MAX_CONNECTORS: usize = 256;

/// The maximum size of a connector's definition, in bytes of JSON.
pub const MAX_CONNECTOR_BYTES: usize = 16 << 10;

/// The maximum number of workers of one connector.
pub const MAX_CONNECTOR_WORKERS: u32 = 16;

/// The maximum number of problems that a node reports for one connector.
pub const MAX_CONNECTOR_PROBLEMS: usize = 4;

/// The maximum length of such a problem, and of the reason why a connector is paused, in bytes.
pub const MAX_CONNECTOR_TEXT: usize = 512;

/// The maximum number of dashboard sessions, after which the caller that has the most loses its oldest one.
pub const MAX_DASHBOARD_SESSIONS: usize = 1_024;

/// The maximum length of a client ID in bytes (MQTT 5.0 section 1.5.4).
pub const MAX_CLIENT_ID: usize = 65_535;

/// The maximum size of a message record in bytes, which is the largest MQTT packet (MQTT 5.0 section 1.5.5).
pub const MAX_MESSAGE: usize = 268_435_455;

/// The maximum size of a will record in bytes. Its payload is at most 65,535 (section 3.1.3.4), and the rest is for
/// properties.
pub const MAX_WILL: usize = 1 << 20;

/// The maximum size of the details in a claim that produces presence events, in bytes. Most of it is for the user name.
pub const MAX_PRESENCE: usize = 1 << 17;

/// The maximum length of an encoded client ID in the topic of a presence event, in bytes.
pub const MAX_TOPIC_CLIENT_ID: usize = 65_535 - "$events/disconnected/".len();

/// The number of messages at which the outbox is full, and claims with a will or a presence event are rejected. The wills
/// and events of existing connections are still added.
pub const MAX_OUTBOX: usize = 1 << 16;

/// The number of bytes at which the outbox is full.
pub const MAX_OUTBOX_BYTES: usize = 64 << 20;

/// The maximum number of delayed messages in a shard.
pub const MAX_DELAYED: usize = 1 << 20;

/// The maximum number of filters in a shard that have, or had, an exclusive subscriber.
pub const MAX_EXCLUSIVE: usize = 1 << 20;

/// The maximum number of users in one command that releases client IDs.
pub const MAX_DISOWNED: usize = 1 << 14;

/// The maximum number of timers that one tick handles. The next tick continues.
pub const MAX_DUE: usize = 10_000;

/// The maximum number of subscriptions, shared subscriptions or subscription identifiers in one command.
pub const MAX_FILTERS: usize = 1 << 16;

/// The maximum number of subscriptions of one session.
pub const MAX_SUBSCRIPTIONS: usize = 1 << 20;

/// The maximum number of positions in flight to a client, which is the number of packet IDs (MQTT 5.0 section 2.2.1).
pub const MAX_WINDOW: u32 = 65_535;

/// The maximum number of messages dropped to make room for one message.
pub const MAX_DROPPED: usize = 1024;

/// The maximum number of messages of ended sessions that one command releases. The next tick continues.
pub const MAX_RECLAIMED: usize = 10_000;

/// The maximum number of messages that one `Trim` or `TrimStream` command drops.
pub const MAX_TRIMMED: u64 = 10_000;

/// The maximum number of messages that one `Reassign` command moves.
pub const MAX_REASSIGNED: u64 = 1_024;

/// The number of bytes at which a `Reassign` command stops moving messages.
pub const MAX_REASSIGNED_BYTES: u64 = 4 << 20;

/// The maximum number of members of a shared subscription that are compared for one message.
pub const MAX_COMPARED: usize = 64;

/// The maximum number of topics that a session tracks during a retained replay.
pub const MAX_REPLAY_TOPICS: usize = 1 << 16;

/// The maximum total size of those topics, in bytes.
pub const MAX_REPLAY_BYTES: usize = 4 << 20;

/// The maximum number of records of superseded retained messages in a shard, one per topic and publisher.
pub const MAX_SUPERSEDED: usize = 1 << 16;

/// The maximum total size of their topics and client IDs, in bytes.
pub const MAX_SUPERSEDED_BYTES: usize = 4 << 20;

/// By how much the clocks of two nodes may differ. CONNECTs that are closer together are not ordered.
pub const CLAIM_TOLERANCE_MS: u64 = 100;

/// The age above which a claim is late, and is compared with the other connections of its client.
/// `docs/internals/connection-order.md` explains how the limits on claims work together.
pub const LATE_CLAIM_MS: u64 = 500;
const _: () = assert!(
    CLAIM_TOLERANCE_MS < LATE_CLAIM_MS,
    "a difference between clocks alone could make a prompt claim late"
);

/// For how long after its CONNECT a shard remembers an ended connection, in order to refuse stale claims.
pub const CLAIM_HISTORY_MS: u64 = 60_000;

/// The maximum number of ended connections that a shard remembers in order to refuse stale claims.
pub const MAX_ENDED_CONNECTIONS: usize = 4_096;

/// The outbox window. Destinations deduplicate this far back, and take any older entry for a duplicate. A leader publishes
/// no entry this far beyond one that it has not sent to all destinations.
pub const OUTBOX_WINDOW: u64 = 1024;

/// The maximum number of queue positions that one command lists or removes.
pub const MAX_LISTED: usize = 256;

/// The maximum number of subscriptions of a session whose details are listed.
pub const MAX_LISTED_SUBSCRIPTIONS: usize = 4_096;
