//! How a node with damaged storage gets permission to discard it, and to come back empty under a new ID.
//!
//! The request is a join of the successor, which the control group commits only while every group of the damaged node has a
//! healthy majority without it (`Control::join` in `zwerm-state-machine`). The old ID is retired in the same command. Until then
//! the node changes nothing on its disk.
//!
//! * A node that only cannot read some values keeps voting and serving, and asks from inside the cluster
//!   ([`Rebuild::run`]). Stopping it first would turn latent damage, which is typically found while another node is being
//!   rebuilt from it, into a lost quorum.
//! * A node that cannot trust its storage does not start its groups, and asks from outside ([`request_rebuild`]).

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use zwerm_peers::Peers;
use zwerm_peers::proto::{JoinRequest, NodeInfo};
use zwerm_raft::{Health, NodeId};
use zwerm_state_machine::Control;

use crate::admission::Admission;
use crate::context::NodeContext;
use crate::joining::PROTOCOL_VERSION;
use crate::levels::is_outdated;
use crate::node_info::NodeInfoSource;

/// The interval between two requests.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The number of rejections after which the rebuild is reported as blocked. The first few only mean that the damage
/// report has not reached the control group yet.
const REJECTIONS_BEFORE_BLOCKED: u32 = 6;

/// Why a node that could not be rebuilt is still waiting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RebuildError {
    /// There are no peers to send the request to.
    #[error("this node has no peers that it could be rebuilt from")]
    NoPeers,
    /// The request was not granted, but a retry may succeed.
    #[error("{0}")]
    NotYet(String),
}

/// A damaged node that is not running, and the node that it wants to become.
#[derive(Debug, Clone)]
pub struct RebuildRequest {
    /// The new ID, with the node's name, addresses and feature levels.
    pub successor: NodeInfo,
    /// The old ID, if it can still be read.
    pub predecessor: Option<NodeId>,
    /// The cluster of the node, if that can still be read.
    pub cluster_id: Option<String>,
    /// The addresses of the nodes to ask.
    pub peers: Vec<String>,
}

/// Asks the peers once whether a node that is not running may be rebuilt. Returns the ID of the cluster that has admitted the
/// successor.
///
/// # Errors
/// See [`RebuildError`].
pub async fn request_rebuild(peers: &Peers, request: &RebuildRequest) -> Result<String, RebuildError> {
    let RebuildRequest { successor, predecessor, cluster_id, peers: addresses } = request;
    let others: Vec<&String> =
        addresses.iter().filter(|address| **address != successor.cluster_addr).collect();
    if others.is_empty() {
        return Err(RebuildError::NoPeers);
    }
    // The greeting has no ID, so that this node is not mistaken for an empty node that is ready to bootstrap.
    let greeting = NodeInfo { name: successor.name.clone(), ..NodeInfo::default() };
    let mut answers: futures::stream::FuturesUnordered<_> =
        others.into_iter().map(|address| peers.hello(address, greeting.clone())).collect();
    let mut reason = "no other node of its cluster is responding; start the other nodes".to_owned();
    while let Some(answer) = futures::StreamExt::next(&mut answers).await {
        let is_ours = |member: &NodeInfo| {
            !member.cluster_id.is_empty() && cluster_id.as_ref().is_none_or(|own| *own == member.cluster_id)
        };
        let Some(member) = answer.ok().filter(is_ours) else { continue };
        // It may not know rebuilds, and would replace this node without checking that the data has other copies.
        if is_outdated(&member) {
            reason = format!("node {} runs an older version of zwerm; upgrade it first", member.name);
            continue;
        }
        peers.learn(member.id, member.incarnation, &member.cluster_addr);
        match peers.join(member.id, join_request(successor.clone(), predecessor.unwrap_or_default())).await {
            Ok(reply) if reply.bootstrap.is_some() => return Ok(member.cluster_id),
            Ok(reply) => reason = reply.refused,
            Err(error) => reason = format!("node {} did not respond: {error}", member.name),
        }
    }
    Err(RebuildError::NotYet(reason))
}

fn join_request(successor: NodeInfo, predecessor: NodeId) -> JoinRequest {
    JoinRequest {
        node: Some(successor),
        version: PROTOCOL_VERSION,
        forwarded: false,
        rebuild: true,
        predecessor,
    }
}

/// The rebuild of this node while it is running.
#[derive(Debug)]
pub struct Rebuild {
    ctx: NodeContext,
    node_info: Arc<NodeInfoSource>,
    admission: Arc<Admission>,
    health: Health,
    blocked: Mutex<Option<String>>,
}

impl Rebuild {
    /// Creates a rebuild that acts on the faults reported to `health`.
    #[must_use]
    pub fn new(
        ctx: NodeContext,
        node_info: Arc<NodeInfoSource>,
        admission: Arc<Admission>,
        health: Health,
    ) -> Self {
        Self { ctx, node_info, admission, health, blocked: Mutex::default() }
    }

    /// Returns why the cluster keeps rejecting the rebuild, if it does.
    #[must_use]
    pub fn blocked(&self) -> Option<String> {
        self.blocked.lock().clone()
    }

    /// Waits for unreadable data, and then asks for a rebuild until it is granted.
    pub async fn run(&self) {
        self.health.wait_for(|fault| !fault.is_fatal()).await;
        self.ctx.own.set_damaged();
        tracing::warn!(
            "this node is transferring leadership, reading from other replicas, and requesting a rebuild"
        );
        let id = rand::random::<NodeId>().max(1);
        for rejections in 0_u32.. {
            let Err(reason) = self.send_request(id).await else { return };
            if rejections >= REJECTIONS_BEFORE_BLOCKED
                && self.blocked.lock().replace(reason.clone()).as_ref() != Some(&reason)
            {
                tracing::error!(
                    reason,
                    "this node cannot be rebuilt yet; it keeps its data, continues serving and retries"
                );
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn send_request(&self, id: NodeId) -> Result<(), String> {
        let own = self.node_info.node_info();
        let successor = NodeInfo { id, incarnation: 0, draining: false, damaged: false, ..own };
        let reply = self.admission.join(join_request(successor, self.ctx.own.id)).await;
        reply.bootstrap.map(drop).ok_or(reply.refused)
    }

    /// Waits until the control group has admitted a successor for this node, and returns its ID. This reads the
    /// replicated state, so it works even if the reply was lost or the node has restarted since its request.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn admitted(&self) -> NodeId {
        let mut changes = self.ctx.control.watch_topology();
        loop {
            if let Some(successor) = admitted_successor(&self.ctx.control.state(), self.ctx.own.id) {
                return successor;
            }
            // The sender is part of `self`, so the channel stays open.
            changes.changed().await.unwrap_or_default();
        }
    }
}

/// Returns the new ID under which a damaged node is to continue, if one was admitted.
pub(crate) fn admitted_successor(control: &Control, id: NodeId) -> Option<NodeId> {
    let successor = control.successor_of(id).filter(|successor| successor.incarnation == 0)?;
    control.node(id).is_some_and(|node| node.damaged).then_some(successor.id)
}
