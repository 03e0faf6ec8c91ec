//! Cluster membership and shard placement: the rules for joining, leaving and moving shards.
//!
//! The control group's leader makes the decisions. Each command names the state that it is based on, so one of two
//! concurrent decisions is ignored. Start at [`Control::join`] and [`Control::begin_move`].

use std::collections::BTreeSet;
use std::sync::Arc;

use zwerm_routing::Destination;

use crate::control::{Cluster, Control, Member, check_node, check_voters};
use crate::level::RESILIENT_MOVES;
use crate::limits::{MAX_NODES, MAX_REMOVED};
use crate::records::{Join, Leave, Move, Moved, Node, Placement, Refusal, Removed};

impl Control {
    /// Adds an empty node as a member. It replaces a node with the same name that is down.
    pub(crate) fn join(&mut self, join: &Join, now_ms: u64) -> Result<(), Refusal> {
        let node = join.node.as_ref().ok_or(Refusal::Invalid)?;
        check_node(node)?;
        if self.is_removed(node.id) {
            return Err(Refusal::Removed);
        }
        if node.id == 0 {
            return Err(Refusal::Invalid);
        }
        self.check_level(node)?;
        if self.nodes.contains_key(&node.id) {
            return Ok(());
        }
        if self.nodes.len() >= MAX_NODES {
            return Err(Refusal::Limit);
        }
        if join.rebuild {
            self.retire_for_rebuild(node, join.predecessor)?;
        } else if let Some(replaced) = self.node_by_name(&node.name) {
            if replaced.up {
                return Err(Refusal::NameTaken);
            }
            let id = replaced.id;
            self.member_mut(id)?.mark_permanently_down();
        }
        let node = Node { incarnation: 0, up: false, since_ms: now_ms, leaving: false, ..node.clone() };
        self.nodes.insert(node.id, Arc::new(Member::new(node)));
        Ok(())
    }

    /// Starts decommissioning a member.
    pub(crate) fn leave(&mut self, leave: &Leave) -> Result<(), Refusal> {
        let member = self.nodes.get(&leave.id).ok_or_else(|| self.non_member_error(leave.id))?;
        if leave.dead && member.node.up {
            return Err(Refusal::NodeUp);
        }
        if !self.nodes().any(|node| node.id != leave.id && !node.leaving) {
            return Err(Refusal::LastNode);
        }
        let member = self.member_mut(leave.id)?;
        if leave.dead {
            member.mark_permanently_down();
        } else {
            member.node.leaving = true;
        }
        Ok(())
    }

    /// Removes a leaving member that is down and hosts no replicas.
    pub(crate) fn remove(&mut self, removed: &Removed) -> Result<(), Refusal> {
        let id = removed.id;
        let Some(member) = self.nodes.get(&id) else {
            return if self.is_removed(id) { Ok(()) } else { Err(Refusal::UnknownNode) };
        };
        if member.node.up {
            return Err(Refusal::NodeUp);
        }
        if !member.node.leaving || self.hosts_replicas(id) {
            return Err(Refusal::Holds);
        }
        self.nodes.remove(&id);
        self.routes.remove(Destination::Node(id));
        self.removed.push_back(id);
        if self.removed.len() > MAX_REMOVED {
            self.removed.pop_front();
        }
        Ok(())
    }

    /// Starts moving a shard to other nodes, or reorders its current ones.
    pub(crate) fn begin_move(&mut self, to: &Move) -> Result<(), Refusal> {
        let ids: BTreeSet<u64> = self.nodes.keys().copied().collect();
        if !check_voters(&to.next, &ids) {
            return Err(Refusal::Invalid);
        }
        let keeps_incoming = self.level() >= RESILIENT_MOVES;
        let is_new_replica = |placement: &Placement, id: &u64| {
            if keeps_incoming { !is_hosted_by(placement, *id) } else { !placement.voters.contains(id) }
        };
        let is_leaving = |id: &u64| self.node(*id).is_some_and(|node| node.leaving);
        let placement = self.placement_of(to.shard).ok_or(Refusal::Invalid)?;
        if to.next.iter().any(|id| is_new_replica(placement, id) && is_leaving(id)) {
            return Err(Refusal::Leaving);
        }
        let placement = self.change_placement(to.shard, to.base)?;
        if placement.next.is_empty() && same_nodes(&placement.voters, &to.next) {
            placement.voters.clone_from(&to.next);
        } else {
            placement.next.clone_from(&to.next);
        }
        Ok(())
    }

    /// Completes a move, making its target nodes the shard's voters.
    pub(crate) fn end_move(&mut self, moved: &Moved) -> Result<(), Refusal> {
        if self.placement_of(moved.shard).is_none_or(|placement| placement.next.is_empty()) {
            return Err(Refusal::StaleVersion);
        }
        let placement = self.change_placement(moved.shard, moved.base)?;
        let next = std::mem::take(&mut placement.next);
        placement.moved |= !same_nodes(&placement.voters, &next);
        placement.voters = next;
        placement.voters_index = moved.voters_index;
        Ok(())
    }

    /// Returns a shard's placement for modification and increments its version, if that is still `base`.
    fn change_placement(&mut self, shard: u32, base: u64) -> Result<&mut Placement, Refusal> {
        let cluster: &mut Cluster = self.cluster.as_mut().map(Arc::make_mut).ok_or(Refusal::NotFormed)?;
        let at = usize::try_from(shard).map_err(|_| Refusal::Invalid)?;
        let placement = cluster.placement.get_mut(at).ok_or(Refusal::Invalid)?;
        if placement.version != base {
            return Err(Refusal::StaleVersion);
        }
        placement.version += 1;
        Ok(placement)
    }

    pub(crate) fn member_mut(&mut self, id: u64) -> Result<&mut Member, Refusal> {
        self.nodes.get_mut(&id).map(Arc::make_mut).ok_or(Refusal::UnknownNode)
    }

    /// Returns the error for a node that is not a member.
    pub(crate) fn non_member_error(&self, id: u64) -> Refusal {
        if self.is_removed(id) { Refusal::Removed } else { Refusal::UnknownNode }
    }

    /// Returns the member with this name. Permanently down nodes and empty names never match.
    #[must_use]
    pub fn node_by_name(&self, name: &str) -> Option<&Node> {
        let has_name = |member: &&Arc<Member>| member.node.name == name && !member.removing;
        self.nodes.values().filter(|_| !name.is_empty()).find(has_name).map(|member| &member.node)
    }

    /// Returns whether a node is in the bounded list of removed nodes.
    #[must_use]
    pub fn is_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }

    /// Returns the most recently removed nodes, oldest first.
    pub fn removed(&self) -> impl Iterator<Item = u64> {
        self.removed.iter().copied()
    }

    /// Returns whether a member is permanently down and is being removed.
    #[must_use]
    pub fn is_permanently_down(&self, id: u64) -> bool {
        self.nodes.get(&id).is_some_and(|member| member.removing)
    }

    /// Returns the placement of a shard, or `None` if there is no such shard.
    #[must_use]
    pub fn placement_of(&self, shard: u32) -> Option<&Placement> {
        self.placement().get(usize::try_from(shard).ok()?)
    }

    /// Returns whether a node hosts a replica of any shard, or is the target of a move.
    #[must_use]
    pub fn hosts_replicas(&self, id: u64) -> bool {
        self.placement().iter().any(|placement| is_hosted_by(placement, id))
    }
}

impl Member {
    /// Marks the member as leaving and permanently down.
    pub(crate) fn mark_permanently_down(&mut self) {
        self.node.leaving = true;
        self.removing = true;
    }
}

/// Returns whether a node hosts a replica of this shard, or is the target of its move.
#[must_use]
pub fn is_hosted_by(placement: &Placement, id: u64) -> bool {
    placement.voters.contains(&id) || placement.next.contains(&id)
}

/// Compares two lists as sets. Neither may contain duplicates.
fn same_nodes(one: &[u64], other: &[u64]) -> bool {
    one.len() == other.len() && one.iter().all(|id| other.contains(id))
}
