//! This node's part in the cluster: the handle that the broker and the program have of it.
//!
//! What is behind it is in crates of its own, each of which knows only those before it: `peers` (bytes to other nodes),
//! `control` (who belongs to the cluster, and what all nodes know), `lanes` (messages on their way to another node) and
//! `shards` (what is kept for clients). Here they are put together. Start at [`Cluster`].

mod backup;
mod cluster;
mod config;
mod error;
mod relays;
mod service;
mod start;
mod status;

pub use backup::recover;
pub use backup::{ArchiveError, Backup, BackupError, Draft, Seed, Summary, inspect, restore};
pub use cluster::{Cluster, Local, Parts};
pub use config::{Config, RaftConfig};
pub use error::StartError;
pub use relays::{Relayed, Relays};
pub use status::{ClusterStatus, Formed};

pub use zwerm_control::{
    AccessError, ChangeAccess, ControlView, Failure, Here, Lease, LeaseConfig, LeaveError, LevelError,
    LevelTooLow, ReplicasError, RouteClient, RoutePermit, Routed, Tasks, WallClock, log_may_move,
};
pub use zwerm_lanes::{self as forward, Lanes, receipt};
pub use zwerm_machine::Access;
pub use zwerm_machine::level;
pub use zwerm_machine::records::{AccessChanged, Node};
pub use zwerm_peers::proto::{
    MovedConnection, MovedSocket, RelayOutcome, RelayPiece, RelayRequest, SocketEntry, TokenGrant,
    relay_request, token_grant,
};
pub use zwerm_peers::{
    CallError, Dial, Incoming, Io, MemoryDial, MemoryNet, Own, PeerName, PeerStream, PeerTls, Plain, Proof,
    TcpDial, TlsDial, TlsError, TlsProblem, tcp_incoming, tls_incoming,
};
pub use zwerm_raft::{GroupId, GroupStatus, NodeId, Role};
pub use zwerm_shards::{
    CaughtUp, Connections, OutboxMessage, OutboxTarget, QueueReader, QueuedMessage, Queues, RetainedMessages,
    ShardCounters, ShardError, ShardView, Succession,
};
