//! Finds replicas that lag and shards without a leader, by comparing the Raft groups with their earlier states.
//!
//! Lag is measured in time, because any number of entries is normal at some load.

use std::collections::{BTreeSet, VecDeque};

use zwerm_cluster::{GroupId, GroupStatus, NodeId};

/// The number of states that are kept. The oldest is then 10 to 15 seconds old.
const KEPT_STATES: usize = 3;

/// The states of this node's groups at the last samples, oldest first.
#[derive(Debug, Default)]
pub(super) struct Replication(VecDeque<Vec<GroupStatus>>);

impl Replication {
    pub(super) fn push(&mut self, groups: Vec<GroupStatus>) {
        if self.0.len() == KEPT_STATES {
            self.0.pop_front();
        }
        self.0.push_back(groups);
    }

    /// Returns the kept states of a group, oldest first, if it is in all of them.
    fn states(&self, id: GroupId) -> Option<[&GroupStatus; KEPT_STATES]> {
        let states = self.0.iter().filter_map(|groups| groups.iter().find(|group| group.id == id));
        states.collect::<Vec<_>>().try_into().ok()
    }

    /// Returns the voters that still lack entries which were committed ten seconds ago, in the groups that this node leads.
    pub(super) fn lagging(&self, groups: &[GroupStatus]) -> BTreeSet<NodeId> {
        let mut lagging = BTreeSet::new();
        for group in groups.iter().filter(|group| !group.matched.is_empty()) {
            // A new leader does not know yet how far its followers are.
            let Some([old, ..]) = self.states(group.id).filter(|[old, ..]| old.term == group.term) else {
                continue;
            };
            let is_behind =
                |node: &&NodeId| group.matched.get(node).is_some_and(|index| *index < old.committed);
            lagging.extend(group.voters.iter().filter(is_behind));
        }
        lagging
    }

    /// Counts the shards in which `own` votes, and which have had no leader for ten seconds.
    pub(super) fn leaderless(&self, groups: &[GroupStatus], own: NodeId) -> u32 {
        let is_leaderless = |group: &GroupStatus| group.leader.is_none() && group.voters.contains(&own);
        let shards = groups.iter().filter(|group| group.id != GroupId(0) && is_leaderless(group));
        let stuck = shards
            .filter_map(|group| self.states(group.id))
            .filter(|all| all.iter().copied().all(is_leaderless));
        u32::try_from(stuck.count()).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use zwerm_cluster::Role;

    use super::*;

    /// Returns a shard that node 1 leads, in which node 3 has confirmed the entries up to `matched`.
    fn led(term: u64, committed: u64, matched: u64) -> GroupStatus {
        GroupStatus {
            id: GroupId(1),
            leader: Some(1),
            term,
            state: Role::Leader,
            last_log: committed,
            committed,
            applied: committed,
            snapshot: 0,
            purged: 0,
            voters: [1, 2, 3].into(),
            learners: [4].into(),
            matched: [(1, committed), (2, committed), (3, matched), (4, 0)].into(),
            running: true,
        }
    }

    #[test]
    fn a_voter_lags_if_it_lacks_what_was_committed_three_samples_ago() {
        let mut replication = Replication::default();
        for committed in [1_000, 2_000, 3_000] {
            assert!(replication.lagging(&[led(1, committed, 0)]).is_empty());
            replication.push(vec![led(1, committed, 0)]);
        }
        assert_eq!(replication.lagging(&[led(1, 9_000, 999)]), [3].into());
        assert!(replication.lagging(&[led(1, 9_000, 1_000)]).is_empty());
        assert!(replication.lagging(&[led(2, 9_000, 0)]).is_empty(), "the term has just begun");
    }

    #[test]
    fn an_election_does_not_count_as_leaderless() {
        let mut replication = Replication::default();
        let electing = [GroupStatus { leader: None, ..led(1, 1, 1) }];
        replication.push(vec![led(1, 1, 1)]);
        for expected in [0, 0, 1] {
            replication.push(electing.to_vec());
            assert_eq!(replication.leaderless(&electing, 1), expected);
        }
        assert_eq!(replication.leaderless(&[led(2, 1, 1)], 1), 0);
    }
}
