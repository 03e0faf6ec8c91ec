//! Decides when a node with damaged storage may discard it, and which members its successor replaces.
//!
//! The rule is part of the state machine, so two nodes that find damage at the same time are evaluated one after the
//! other, and the second does not rely on the first one's replicas.

use zwerm_sabotage::inject_bug;

use crate::control::Control;
use crate::records::{Node, Refusal};

impl Control {
    /// Retires the members that `successor` replaces: the one with its name, and `predecessor`, if that is another one.
    pub(crate) fn retire_for_rebuild(&mut self, successor: &Node, predecessor: u64) -> Result<(), Refusal> {
        let replaced = self.node_by_name(&successor.name).into_iter().chain(self.node(predecessor));
        let replaced: Vec<&Node> = replaced.collect();
        for node in &replaced {
            if node.up && !self.is_permanently_down(node.id) {
                self.check_running(node, predecessor)?;
            }
        }
        let ids: Vec<u64> = replaced.iter().map(|node| node.id).collect();
        let groups = self.placement().iter().flat_map(|placement| [&placement.voters, &placement.next]);
        let affected: Vec<_> = groups.filter(|voters| voters.iter().any(|id| ids.contains(id))).collect();
        if !affected.iter().all(|voters| self.is_healthy_without(voters, &ids)) {
            return Err(Refusal::NoHealthyMajority);
        }
        for id in ids {
            let member = self.member_mut(id)?;
            member.node.damaged = true;
            member.mark_permanently_down();
        }
        Ok(())
    }

    /// A running node still counts as a replica, so it waits until no other node is being replaced.
    fn check_running(&self, node: &Node, predecessor: u64) -> Result<(), Refusal> {
        if node.id != predecessor || !node.damaged {
            return Err(Refusal::NodeUp);
        }
        if self.nodes().any(|other| self.is_permanently_down(other.id) && self.hosts_replicas(other.id)) {
            return Err(Refusal::Rebuilding);
        }
        Ok(())
    }

    /// Whether a majority of these voters is up without the excluded ones, and one of those has no known damage.
    #[must_use]
    pub fn is_healthy_without(&self, voters: &[u64], excluded: &[u64]) -> bool {
        inject_bug!(RebuildNeedsMajority, return true);
        let others = voters.iter().filter(|id| !excluded.contains(id) && !self.is_permanently_down(**id));
        let up: Vec<&Node> = others.filter_map(|id| self.node(*id)).filter(|node| node.up).collect();
        up.len() > voters.len() / 2 && up.iter().any(|node| !node.damaged)
    }

    /// Returns the member that has taken the name of a retired one.
    #[must_use]
    pub fn successor_of(&self, id: u64) -> Option<&Node> {
        self.node_by_name(&self.node(id).filter(|_| self.is_permanently_down(id))?.name)
    }

    /// Whether a retired member has a successor that is not up yet. The groups of the retired one should wait for it rather
    /// than shrink.
    #[must_use]
    pub fn awaits_successor(&self) -> bool {
        self.nodes()
            .filter_map(|node| self.successor_of(node.id))
            .any(|successor| !successor.up && !successor.leaving)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::control_command::Command;
    use crate::records::control_reply::Reply;
    use crate::records::{Bootstrap, ControlCommand, Join, Placement};

    fn node(id: u64) -> Node {
        Node { id, incarnation: 1, name: format!("n{}", id % 10), up: true, ..Node::default() }
    }

    /// Creates a cluster with one shard, replicated on all nodes.
    fn cluster(size: u64, down: &[u64], damaged: &[u64]) -> Control {
        let member = |id| Node { up: !down.contains(&id), damaged: damaged.contains(&id), ..node(id) };
        let placement = vec![Placement { voters: (1..=size).collect(), ..Placement::default() }];
        let nodes = (1..=size).map(member).collect();
        let mut control = Control::new();
        let form = Bootstrap { cluster_id: "c".into(), nodes, shards: 1, placement, ..Bootstrap::default() };
        control.apply(&ControlCommand::from(Command::Bootstrap(form)));
        control
    }

    /// Requests a rebuild of node `id` as `id + 10`.
    fn rebuild(control: &mut Control, id: u64) -> Result<(), Refusal> {
        let join = Join { node: Some(node(id + 10)), rebuild: true, predecessor: id };
        match control.apply(&ControlCommand::from(Command::Join(join))).reply.unwrap() {
            Reply::Applied(_) => Ok(()),
            Reply::Ignored(ignored) => Err(ignored.reason()),
        }
    }

    #[test]
    fn a_rebuild_needs_a_healthy_majority_without_the_node() {
        for (size, down, damaged, expected) in [
            (3, &[1][..], &[][..], Ok(())),
            (3, &[], &[1], Ok(())),
            (3, &[1], &[2], Ok(())),
            (5, &[1, 2], &[], Ok(())),
            (3, &[], &[], Err(Refusal::NodeUp)),
            (3, &[1, 2], &[], Err(Refusal::NoHealthyMajority)),
            (3, &[2], &[1], Err(Refusal::NoHealthyMajority)),
            (3, &[], &[1, 2, 3], Err(Refusal::NoHealthyMajority)),
            (2, &[1], &[], Err(Refusal::NoHealthyMajority)),
            (1, &[], &[1], Err(Refusal::NoHealthyMajority)),
        ] {
            let mut control = cluster(size, down, damaged);
            let before = control.digest();
            assert_eq!(
                rebuild(&mut control, 1),
                expected,
                "{size} nodes, down {down:?}, damaged {damaged:?}"
            );
            assert_eq!(control.is_permanently_down(1), expected.is_ok());
            assert_eq!(control.digest() == before, expected.is_err());
        }
    }

    #[test]
    fn only_one_running_damaged_node_is_rebuilt_at_a_time() {
        for size in [3, 5] {
            let mut control = cluster(size, &[], &[1, 2]);
            assert_eq!(rebuild(&mut control, 1), Ok(()));
            assert_eq!(rebuild(&mut control, 1), Ok(()), "a repeated request is granted again");
            assert_eq!(rebuild(&mut control, 2), Err(Refusal::Rebuilding));
            assert_eq!(control.successor_of(1).map(|node| node.id), Some(11));
            assert!(control.awaits_successor());
        }
    }
}
