//! Detects that a read should move to another node, without waiting for its call to time out (P15).
//!
//! A node that is paused or behind a broken link does not answer at all. Abandoning a read is always safe, because it
//! changes nothing and only an answer counts as progress. Start at [`until_unavailable`] and [`until_leader_changes`].

use std::time::Duration;

use tokio::time::sleep;
use zwerm_control::ControlView;
use zwerm_raft::NodeId;

/// How long a node may take to answer if it was already suspended or down when it was asked. It may still be the leader.
const LAST_RESORT_TIMEOUT: Duration = Duration::from_millis(500);
/// The interval at which a waiting read checks the known leaders.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Returns whether a node is up and not suspended, as far as this node knows.
pub(crate) fn is_available(control: &ControlView, node: NodeId) -> bool {
    let state = control.state();
    state.node(node).is_some_and(|node| node.up) && state.suspension(node).is_none()
}

/// Resolves when a node is suspended or down. Cancel safe.
pub(crate) async fn until_unavailable(control: &ControlView, node: NodeId) {
    let mut topology = control.watch_topology();
    if !is_available(control, node) {
        sleep(LAST_RESORT_TIMEOUT).await;
    }
    while is_available(control, node) {
        if topology.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Resolves when one of `shards` gets a new leader other than `node`. Cancel safe.
pub(crate) async fn until_leader_changes(
    node: NodeId,
    shards: &[u32],
    leader_of: impl Fn(u32) -> Option<NodeId>,
) {
    let before: Vec<_> = shards.iter().map(|shard| leader_of(*shard)).collect();
    let has_moved = |(shard, before): (&u32, &Option<NodeId>)| {
        leader_of(*shard).is_some_and(|leader| leader != node && Some(leader) != *before)
    };
    loop {
        sleep(LEADER_CHECK_INTERVAL).await;
        if shards.iter().zip(&before).any(has_moved) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_new_leader_other_than_the_target_ends_a_read() {
        let leader = Cell::new(Some(2));
        let mut changed = pin!(until_leader_changes(1, &[0], |_| leader.get()));
        for known in [Some(2), None, Some(1)] {
            leader.set(known);
            assert!(timeout(Duration::from_secs(5), &mut changed).await.is_err(), "{known:?}");
        }
        leader.set(Some(3));
        assert!(timeout(2 * LEADER_CHECK_INTERVAL, changed).await.is_ok());
    }
}
