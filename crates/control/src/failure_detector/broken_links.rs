//! Which end of a broken link the failure detector suspends.
//!
//! The active nodes must all reach each other, and should be as many as possible. Of two active nodes with a broken link,
//! one is therefore suspended. Links do not all break at once, so that choice may turn out wrong: an active node is an
//! **obstacle** to one that is suspended or down if nothing but the link between them keeps that one from serving.
//!
//! An obstacle to two nodes is suspended in their place. They may be the majority of a shard, which it could not use
//! although it is ready (P15). It stays suspended while they return, so the exchange adds an active node and does not
//! repeat. The leader is never suspended for a link, and hands over first. Start at [`Survey::end_of_broken_link`].

use zwerm_raft::NodeId;
use zwerm_sabotage::inject_bug;
use zwerm_state_machine::records::{Node, Symptom};

use super::{Decision, Observation, Survey};
use crate::view::can_take_over;

type Observed<'a> = (NodeId, &'a Observation);

/// Returns whether the link between two nodes is broken. The report of either end is enough.
fn is_broken((one, seen): Observed<'_>, (other, other_seen): Observed<'_>) -> bool {
    seen.condition.unreachable.contains(&other) || other_seen.condition.unreachable.contains(&one)
}

impl<'a> Survey<'a> {
    /// Returns the active nodes with which a node has a broken link.
    pub(super) fn broken_links(&self, id: NodeId, seen: &Observation) -> impl Iterator<Item = Observed<'a>> {
        self.active().filter(move |peer| is_broken((id, seen), *peer))
    }

    /// Chooses the node with the most broken links, and then the one with the higher ID, but never the leader.
    pub(super) fn end_of_broken_link(&self) -> Option<Decision> {
        inject_bug!(SuspendBrokenLink, return None);
        let is_reported = |peer: &NodeId| self.control.is_active(*peer);
        if !self.active().any(|(_, seen)| seen.condition.unreachable.iter().any(is_reported)) {
            return None;
        }
        let is_steady = |(_, seen): &Observed<'_>| self.is_steady(seen);
        let candidates = self.active().filter(is_steady).filter(|(id, _)| *id != self.detector.leader);
        let ranked = candidates.filter_map(|(id, seen)| {
            let mut peers = self.broken_links(id, seen).filter(is_steady);
            let (peer, _) = peers.next()?;
            Some((peers.count(), id, peer))
        });
        let (_, id, peer) = ranked.max()?;
        let has_substitute = || {
            self.can_spare(0)
                && self.waiting().any(|node| node.1.suspended.is_some() && self.obstacle(node) == Some(id))
        };
        self.suspend(id, Symptom::Link, peer).filter(|_| self.can_spare(1) || has_substitute())
    }

    /// Chooses a follower that is the obstacle to two nodes which reach each other.
    pub(super) fn obstacle_of_two(&self) -> Option<Decision> {
        inject_bug!(SuspendObstacle, return None);
        let blocked: Vec<_> =
            self.blocked().filter(|(_, obstacle)| *obstacle != self.detector.leader).collect();
        let ((peer, _), obstacle) = blocked.iter().find(|(one, obstacle)| {
            blocked.iter().any(|(other, its)| its == obstacle && other.0 != one.0 && !is_broken(*one, *other))
        })?;
        self.suspend(*obstacle, Symptom::Link, *peer).filter(|_| self.can_spare(0))
    }

    /// Returns whether a suspended node must let two others go first, which have waited longer and cannot reach it.
    pub(super) fn is_making_way(&self, node @ (_, seen): Observed<'_>) -> bool {
        let Some((_, since)) = seen.suspended else { return false };
        let mut earlier = self.waiting().filter(|peer @ (id, other)| {
            other.suspended.is_none_or(|(_, its)| its < since)
                && is_broken(node, *peer)
                && self.local_symptom(other).is_none()
                && self.broken_links(*id, other).next().is_none()
        });
        earlier.nth(1).is_some()
    }

    /// Returns the node to hand over to, if the leader is the obstacle to two nodes.
    ///
    /// Each new leader restarts the failure timeouts, so handovers must not repeat. The successor is therefore a node that
    /// both can reach and that has no reason to yield, and all other decisions come first.
    pub(super) fn successor_of_obstacle(&self, is_eligible: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        inject_bug!(YieldAsObstacle, return None);
        let leader = self.detector.leader;
        let (_, own) = self.up.get(&leader).filter(|(_, own)| self.is_steady(own))?;
        let followers_reach = |id: &NodeId| !self.detector.missed_at.contains_key(id);
        let heard =
            self.blocked().filter(|((id, _), obstacle)| *obstacle == leader && followers_reach(id)).count();
        // Without heartbeats, only its probes tell a node that cannot reach the leader from one that has failed.
        let is_cut_off = |id: &&NodeId| {
            followers_reach(id) && !self.hears_from(**id) && !own.condition.inactive_probers.contains(id)
        };
        let keeps_leading = |node: &Node| can_take_over(self.control, node) && !node.damaged && !node.full;
        let (successor, _) = self.active().find(|(id, witness)| {
            heard + witness.condition.inactive_probers.iter().filter(is_cut_off).count() >= 2
                && is_eligible(*id)
                && self.control.node(*id).is_some_and(keeps_leading)
        })?;
        (self.can_spare(0) && self.decide().is_empty()).then_some(successor)
    }

    /// Returns the nodes that send heartbeats while they wait to resume or to come up.
    fn waiting(&self) -> impl Iterator<Item = Observed<'a>> {
        let all = self.detector.observed.iter().map(|((id, _), seen)| (*id, seen));
        all.filter(|(id, seen)| !self.control.is_active(*id) && self.is_heard(seen))
    }

    /// Returns the waiting nodes that have an obstacle, and that obstacle. It omits those that have only just returned.
    fn blocked(&self) -> impl Iterator<Item = (Observed<'a>, NodeId)> {
        self.waiting()
            .filter(|(_, seen)| self.is_steady(seen))
            .filter_map(|node| Some((node, self.obstacle(node)?)))
    }

    /// Returns the obstacle to a waiting node, if it has one.
    fn obstacle(&self, (id, seen): Observed<'_>) -> Option<NodeId> {
        let mut peers = self.broken_links(id, seen);
        let (peer, _) = peers.next()?;
        // The control log does not cross a broken link to the leader.
        let is_explained = |symptom| symptom == Symptom::Lag && peer == self.detector.leader;
        (self.local_symptom(seen).is_none_or(is_explained) && peers.next().is_none()).then_some(peer)
    }
}
