//! Decommissioning. A live node hands off its replicas and then exits, and a dead node is replaced by the others.
//!
//! This module validates and proposes the request; `members.rs` and `moving.rs` carry it out. Start at [`decommission`].

use thiserror::Error;
use zwerm_raft::NodeId;
use zwerm_state_machine::Control;
use zwerm_state_machine::records::{Leave, Node, Refusal};
use zwerm_state_machine::records::{control_command::Command, control_reply::Reply};

use crate::context::NodeContext;
use crate::groups::Groups;
use crate::proposal_router::ProposalRouter;
use crate::rebuilding::admitted_successor;
use crate::view::ControlView;

/// Why a node cannot be decommissioned.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum LeaveError {
    /// The node is not, or no longer, a member.
    #[error("no member of the cluster has ID {0:016x}")]
    UnknownNode(NodeId),
    /// No other node would remain.
    #[error("cannot remove the last node; to shut down the cluster, stop the node")]
    LastNode,
    /// The node is up, and only a dead node can be removed.
    #[error("the node is up; use `zwerm ctl node leave`, or stop it first")]
    NodeUp,
    /// Too few of the remaining nodes are up to take over its replicas.
    #[error(
        "only {up} of the {stay} remaining nodes are up, but a majority is required; start the others, or remove \
         them first if they are dead"
    )]
    TooFewUp {
        /// Nodes that would stay and are up.
        up: usize,
        /// Nodes that would stay.
        stay: usize,
    },
    /// The control group does not respond: this node is partitioned, or a majority is down.
    #[error(
        "the control group is not responding; a majority of its voters must be up and reachable from this node"
    )]
    Unavailable,
}

/// Starts decommissioning a node. A live node hands off its replicas and then exits. With `dead`, the node must be
/// down, the others replace it, and its ID is retired permanently.
///
/// Returns when the request is committed. The node stops being a member later, when the work is done. The call is
/// idempotent and can be made on any node.
///
/// # Errors
/// See [`LeaveError`].
pub async fn decommission(
    control: &ControlView,
    proposals: &ProposalRouter,
    id: NodeId,
    dead: bool,
) -> Result<(), LeaveError> {
    let state = control.state();
    if state.node(id).is_none() {
        return Err(LeaveError::UnknownNode(id));
    }
    check_remaining_nodes(&state, id)?;
    match proposals.propose_control(Command::Leave(Leave { id, dead })).await {
        Some(Reply::Applied(_)) => Ok(()),
        Some(Reply::Ignored(ignored)) => Err(match ignored.reason() {
            Refusal::LastNode => LeaveError::LastNode,
            Refusal::NodeUp => LeaveError::NodeUp,
            Refusal::UnknownNode | Refusal::Removed => LeaveError::UnknownNode(id),
            _ => LeaveError::Unavailable,
        }),
        None => Err(LeaveError::Unavailable),
    }
}

/// Checks that the remaining nodes can take over.
fn check_remaining_nodes(control: &Control, id: NodeId) -> Result<(), LeaveError> {
    let stays = |node: &&Node| node.id != id && !node.leaving;
    let (stay, up) =
        control.nodes().filter(stays).fold((0, 0), |(stay, up), node| (stay + 1, up + usize::from(node.up)));
    match stay {
        0 => Err(LeaveError::LastNode),
        _ if up <= stay / 2 => Err(LeaveError::TooFewUp { up, stay }),
        _ => Ok(()),
    }
}

/// Waits until this node is leaving and has handed off everything, or has been removed. Returns `false` if it shuts
/// down first.
pub async fn await_departure(ctx: &NodeContext, groups: &Groups) -> bool {
    let group = groups.control().await;
    let mut applied = ctx.control.applied();
    let mut status = group.watch();
    loop {
        let control = ctx.control.state();
        let own = ctx.own.id;
        // A node that is being rebuilt also leaves, but its process keeps running.
        let leaves =
            control.node(own).is_some_and(|node| node.leaving) && admitted_successor(&control, own).is_none();
        let holds = control.hosts_replicas(own) || status.borrow_and_update().voters.contains(&own);
        if control.is_removed(own) || (leaves && !holds) {
            tracing::info!("this node has left the cluster and hosts no replicas; shutting down");
            return true;
        }
        // Both branches are cancel safe. A closed watch means that the node is shutting down.
        tokio::select! {
            changed = applied.changed() => if changed.is_err() { return false },
            changed = status.changed() => if changed.is_err() { return false },
        }
    }
}
