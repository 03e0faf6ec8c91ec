//! The cluster layer of a node, and the handle through which the broker and the binary use it.
//!
//! This crate wires together four others, each of which depends only on earlier ones: `peers` (transport between
//! nodes), `control` (membership and cluster-wide state), `lanes` (message forwarding) and `shards` (replicated client
//! state). Start at [`Cluster`].

mod backup;
mod cluster;
mod config;
mod data;
mod error;
mod failure;
mod inspections;
mod queue_cleanup;
mod relays;
mod scrub;
mod service;
mod start;
mod status;
mod stream;

pub use backup::recover;
pub use backup::{
    ArchiveError, Backup, BackupError, Draft, Seed, Summary, inspect, restore, restore_with_shards,
};
pub use cluster::{BrokerCallbacks, Cluster, ClusterParts};
pub use config::{Config, RaftConfig};
pub use data::ClusterData;
pub use error::StartError;
pub use failure::{Failure, RebuildClient};
pub use inspections::{InspectCall, InspectReplies, Inspections};
pub use queue_cleanup::{DeletedSession, QueueSize};
pub use relays::{RelayedRequest, Relays};
pub use scrub::{Scrub, ScrubConfig, ScrubProgress};
pub use status::{ClusterStatus, Formed};
pub use stream::{StreamCursor, StreamEntry, StreamError};

pub use zwerm_control::{
    AccessError, ChangeAccess, ConnectorRefusal, ControlView, CredentialsError, Lease, LeaseConfig,
    LeaveError, LevelError, NodeContext, Pause, RebuildError, ReplicasError, RouteClient, RoutePermit,
    Routed, Symptoms, WallClock, ZoneLoss, load as load_formation,
};
pub use zwerm_lanes::{self as forward, Lanes, ack};
pub use zwerm_peers::proto::{
    CommandProgress, InspectReply, InspectRequest, MovedConnection, MovedSocket, RelayOutcome, RelayPiece,
    RelayRequest, SocketEntry, TokenGrant, inspect_reply, relay_request, token_grant,
};
pub use zwerm_peers::{
    CallError, Dial, Incoming, Io, KindTraffic, LocalNode, PeerCredentials, PeerName, PeerStream, PeerTls,
    PlaintextPolicy, TcpDial, TlsDial, TlsError, TlsProblem, Traffic, TrafficSnapshot, tcp_incoming,
    tls_incoming,
};
pub use zwerm_raft::{Fault, FaultKind, GroupId, GroupStatus, HEARTBEAT, Health, NodeId, Role};
pub use zwerm_shards::{
    CaughtUp, Connections, Fence, Found, HANDOVER_TIMEOUT, MIN_OUT_OF_LINE_BYTES, OUTBOX_LEAD, OutboxMessage,
    OutboxTarget, QueueReader, QueuedMessage, Queues, RetainedMessages, ShardCounters, ShardError, ShardView,
    SpaceLimit, SpaceVerdict, TakeoverResult,
};
pub use zwerm_state_machine::Access;
pub use zwerm_state_machine::level;
pub use zwerm_state_machine::limits::{CLAIM_HISTORY_MS, LATE_CLAIM_MS};
pub use zwerm_state_machine::records::{AccessChanged, MemoryState, Node};
