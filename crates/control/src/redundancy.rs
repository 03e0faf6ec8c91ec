//! Whether the shards are still waiting for a new node. Readiness depends on this, so that replacing the nodes one by one and
//! waiting for `/readyz` in between never takes a second replica away. Pure.

use zwerm_machine::Control;
use zwerm_raft::NodeId;

/// Whether the member that this node replaces still has a place in any group. It is removed when it has none.
#[must_use]
pub fn is_replacing(control: &Control, own: NodeId) -> bool {
    control.nodes().any(|node| control.successor_of(node.id).is_some_and(|successor| successor.id == own))
}

/// The number of shards that have fewer replicas than they should, and none on this node.
#[must_use]
pub fn shards_short_of(control: &Control, own: NodeId) -> usize {
    let members = control.nodes().filter(|node| !node.leaving && (node.up || control.holds(node.id))).count();
    let wanted = members.min(usize::try_from(control.replicas()).unwrap_or(usize::MAX));
    let elsewhere = control.placement().iter().filter(|placement| !placement.voters.contains(&own));
    elsewhere
        .filter(|placement| placement.voters.iter().filter(|id| !control.is_given_up(**id)).count() < wanted)
        .count()
}
