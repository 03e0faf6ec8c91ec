//! The openraft type configuration, and aliases that spare other modules from naming openraft's type parameters.

use std::fmt;

use bytes::Bytes;
use openraft::impls::leader_id_adv;

use crate::NodeId;

/// The opaque command of a log entry.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Command(pub(crate) Bytes);

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

openraft::declare_raft_types!(
    /// Commands and replies are opaque bytes. Nodes are plain IDs, because the cluster layer manages addresses.
    pub(crate) Types:
        D = Command,
        R = Bytes,
        NodeId = u64,
        Node = (),
);

/// A term and its leader. Leader IDs are totally ordered, so the greater node ID wins a split vote.
pub(crate) type LeaderId = leader_id_adv::LeaderId<u64, NodeId>;
pub(crate) type LogId = openraft::LogId<LeaderId>;
pub(crate) type Vote = openraft::Vote<LeaderId>;
pub(crate) type Membership = openraft::Membership<NodeId, ()>;
pub(crate) type StoredMembership = openraft::StoredMembership<LeaderId, Membership>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<LeaderId, Membership>;
pub(crate) type Payload = openraft::EntryPayload<Command, Membership>;
pub(crate) type Entry = openraft::Entry<LeaderId, Payload>;

/// Returns the voters, some of them twice during a change of members. Unlike openraft's method, it does not allocate.
pub(crate) fn voter_ids(membership: &Membership) -> impl Iterator<Item = NodeId> {
    membership.get_joint_config().iter().flatten().copied()
}
