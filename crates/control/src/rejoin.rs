//! Rejoining after fencing: a node that was declared down returns as a new incarnation, without its former clients.
//! Start at [`rejoin_when_fenced`].

use zwerm_raft::{FaultKind, Health};
use zwerm_sabotage::inject_bug;

use crate::context::NodeContext;

/// Starts a new incarnation whenever the current one is declared down, until shutdown. It calls `fenced` each time,
/// because other nodes may already own this node's clients.
pub async fn rejoin_when_fenced(ctx: &NodeContext, health: &Health, fenced: impl Fn()) {
    let mut applied = ctx.control.watch_topology();
    loop {
        check_incarnation(ctx, health);
        rejoin_if_declared_down(ctx, &fenced);
        if applied.changed().await.is_err() {
            return;
        }
    }
}

/// Incarnations only grow, so a later one in the control group means that this node's data directory was rolled back.
fn check_incarnation(ctx: &NodeContext, health: &Health) {
    inject_bug!(LaterIncarnation, return);
    let known = ctx.control.state().node(ctx.own.id).map_or(0, |node| node.incarnation);
    let own = ctx.own.incarnation();
    if known > own {
        let cause = format!(
            "the data directory was rolled back: this is incarnation {own} of the node, but the cluster knows incarnation {known}"
        );
        health.report(FaultKind::Untrusted, cause);
    }
}

fn rejoin_if_declared_down(ctx: &NodeContext, fenced: &impl Fn()) {
    let incarnation = ctx.own.incarnation();
    let control = ctx.control.state();
    let declared_down =
        control.node(ctx.own.id).is_some_and(|node| node.incarnation == incarnation && !node.up);
    if declared_down {
        tracing::warn!(incarnation, "this node was declared down; disconnecting all clients and rejoining");
        // Its lease was revoked when that state was applied.
        ctx.own.next_incarnation(incarnation);
        fenced();
    }
}
