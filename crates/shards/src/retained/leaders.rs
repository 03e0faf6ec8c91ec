//! Guesses the leaders of shards for reads, including those of which this node has no replica.
//!
//! A wrong guess only costs a call, because every node confirms its leadership before it answers. Start at
//! [`Leaders::group`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use zwerm_control::{ControlView, ProposalRouter, group_of};
use zwerm_peers::CallError;
use zwerm_raft::NodeId;
use zwerm_state_machine::limits::MAX_SHARDS;

use crate::stale_target::{is_available, until_leader_changes, until_unavailable};

/// Suspended nodes are asked only in every this many attempts. They keep their groups if no other voter has a lease.
const ATTEMPTS_PER_LAST_RESORT: usize = 5;

/// Returns the error of a call that was abandoned after [`Leaders::until_stale`].
pub(super) fn abandoned() -> CallError {
    CallError::Failed("the node is suspended or down, or no longer leads the shard".to_owned())
}

/// The presumed leaders of all shards.
#[derive(Debug)]
pub(super) struct Leaders {
    control: Arc<ControlView>,
    router: Arc<ProposalRouter>,
    /// For each shard, the node to ask according to the last failed attempt, or 0.
    hints: Vec<AtomicU64>,
}

impl Leaders {
    pub(super) fn new(control: Arc<ControlView>, router: Arc<ProposalRouter>) -> Self {
        Self { control, router, hints: (0..MAX_SHARDS).map(|_| AtomicU64::default()).collect() }
    }

    /// Groups shards by the node to ask. Shards without any known replica are listed under `None`.
    pub(super) fn group(
        &self,
        shards: impl Iterator<Item = u32>,
        attempt: usize,
    ) -> BTreeMap<Option<NodeId>, Vec<u32>> {
        let control = self.control.state();
        let is_last_resort = (attempt + 1).is_multiple_of(ATTEMPTS_PER_LAST_RESORT);
        let is_eligible = |node: &NodeId| is_last_resort || control.suspension(*node).is_none();
        let is_up = |node: &NodeId| control.node(*node).is_some_and(|node| node.up);
        let mut leaders: BTreeMap<Option<NodeId>, Vec<u32>> = BTreeMap::new();
        for shard in shards {
            let known = || self.router.leader_of(group_of(shard)).filter(is_eligible);
            let hint = || {
                let hint = self.hints.get(shard as usize).map(|hint| hint.load(Ordering::Relaxed));
                hint.filter(is_up).filter(is_eligible)
            };
            let any = || {
                let mut members = self.router.members_of(group_of(shard));
                if !is_last_resort && members.iter().any(|node| is_available(&self.control, *node)) {
                    members.retain(|node| is_available(&self.control, *node));
                }
                members.get(attempt.checked_rem(members.len())?).copied()
            };
            // Either source may be stale, so they take turns.
            let leader =
                if attempt.is_multiple_of(2) { known().or_else(hint) } else { hint().or_else(known) };
            leaders.entry(leader.or_else(any)).or_default().push(shard);
        }
        leaders
    }

    /// Resolves when a call to `node` for these shards should be abandoned. Cancel safe.
    pub(super) async fn until_stale(&self, node: NodeId, shards: &[u32]) {
        tokio::select! {
            biased;
            () = until_unavailable(&self.control, node) => {}
            () = until_leader_changes(node, shards, |shard| self.router.leader_of(group_of(shard))) => {}
        }
    }

    /// Records that `node` did not answer for a shard. `leader` is the node that it named instead, if any.
    pub(super) fn redirect(&self, shard: u32, node: NodeId, leader: Option<NodeId>) {
        let next_member = || {
            let members = self.router.members_of(group_of(shard));
            members.iter().skip_while(|member| **member != node).nth(1).or(members.first()).copied()
        };
        if let Some(hint) = self.hints.get(shard as usize) {
            hint.store(leader.or_else(next_member).unwrap_or_default(), Ordering::Relaxed);
        }
    }
}
