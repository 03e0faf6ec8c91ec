//! The error types, grouped by what the caller can do.

use zwerm_store::StoreError;

use crate::NodeId;

/// A proposal or a linearizable read that did not complete.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// The command was not appended. Retry on the leader.
    #[error("not the leader of the group (the leader is {leader:?})")]
    NotLeader {
        /// The current leader, if this node knows it.
        leader: Option<NodeId>,
    },
    /// Retry later. The command may or may not take effect: only an idempotent command may be repeated.
    #[error("the group is unavailable: {reason}")]
    Unavailable {
        /// The cause, for logging.
        reason: String,
    },
    /// The group has stopped on this node, because of a shutdown or a disk failure.
    #[error("the group is closed on this node")]
    Closed,
}

/// A membership change that failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MembershipError {
    /// The change failed for one of the reasons that a proposal can.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// Another change is in progress, or this one is invalid for the current members.
    #[error("membership change rejected: {0}")]
    Rejected(String),
}

/// A failure to start a host or to open a group.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HostError {
    /// The configuration is inconsistent.
    #[error("invalid Raft configuration: {0}")]
    Config(String),
    /// The stored Raft state cannot be read.
    #[error("failed to read the Raft state of this node")]
    Store(#[from] StoreError),
    /// The group is already open, or the host is shutting down.
    #[error("group {0} cannot be opened: {1}")]
    Group(u32, String),
}

/// A failure to handle a peer's request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HandleError {
    /// The group is not open on this node, or not yet. The peer retries.
    #[error("no group {0} on this node")]
    UnknownGroup(u32),
    /// The request cannot be decoded by this version.
    #[error("malformed Raft request: {0}")]
    Malformed(String),
    /// The group did not answer before the peer gave up, usually because the disk is stalled. The peer retries.
    #[error("the group timed out on this node")]
    Timeout,
    /// The group has stopped.
    #[error("the group is closed on this node")]
    Closed,
}
