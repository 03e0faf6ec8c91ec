//! Raft's way to the other nodes. Each call about a shard says by which placement it is made.
//!
//! A node that was down may still hold what was moved away from it meanwhile, and be given the same shard again at once. If it
//! answered as the node that it was, the leader would count entries that the node is about to delete, and what was acknowledged
//! on the strength of them could be lost. So it answers when it knows the placement that the caller goes by
//! ([`Groups::may_call`](crate::Groups::may_call)), and deletes nothing that it was given since. Start at [`RaftCalls`].

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use zwerm_machine::Control;
use zwerm_peers::proto::RaftCall;
use zwerm_peers::{CallError, Peers};
use zwerm_raft::{GroupId, Network, NetworkError, NodeId};

use crate::rollback::RollbackDetector;
use crate::view::ControlView;

/// The network of this node's Raft groups.
#[derive(Debug)]
pub struct RaftCalls {
    peers: Peers,
    control: Arc<ControlView>,
    rollbacks: Arc<RollbackDetector>,
}

impl RaftCalls {
    /// By way of `peers`, as `control` says who holds what.
    #[must_use]
    pub fn new(peers: Peers, control: Arc<ControlView>, rollbacks: Arc<RollbackDetector>) -> Self {
        Self { peers, control, rollbacks }
    }
}

/// The version of the placement of a group's shard; 0: it never moved, or is the control group.
pub(crate) fn version_of(control: &Control, group: GroupId) -> u64 {
    let shard = group.0.checked_sub(1);
    shard.and_then(|shard| control.placement_of(shard)).map_or(0, |placement| placement.version)
}

impl Network for RaftCalls {
    fn call(
        &self,
        target: NodeId,
        group: GroupId,
        request: Bytes,
    ) -> BoxFuture<'_, Result<Bytes, NetworkError>> {
        let placement = version_of(&self.control.state(), group);
        Box::pin(async move {
            let untrusted =
                || NetworkError::Unreachable("the storage of one of the two nodes is not trusted".to_owned());
            if !self.rollbacks.is_trusted() {
                return Err(untrusted());
            }
            let progress = Some(self.rollbacks.progress_for(target));
            let call = RaftCall { id: 0, group: group.0, payload: request, placement, progress };
            let reply = self.peers.raft(target, call).await.map_err(|error| match error {
                CallError::UnknownNode(_) | CallError::BadAddress { .. } => {
                    NetworkError::Unreachable(error.to_string())
                }
                _ => NetworkError::Failed(error.to_string()),
            })?;
            if !self.rollbacks.accept(target, reply.progress) {
                return Err(untrusted());
            }
            if reply.error.is_empty() { Ok(reply.payload) } else { Err(NetworkError::Failed(reply.error)) }
        })
    }
}
