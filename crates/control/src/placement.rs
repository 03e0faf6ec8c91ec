//! Sharding and replica placement: maps names to shards and shards to nodes.
//!
//! These are pure functions, and their results must be the same on every node and in every version. Versions without
//! zones place shards identically, because no zone is replicated while such a version is a member. Start at
//! [`shard_of`], [`place_in_zones`] and [`step`].

use std::collections::{BTreeMap, VecDeque};

use xxhash_rust::xxh3::xxh3_64;
use zwerm_raft::NodeId;
use zwerm_state_machine::records::Placement;

use crate::replica_balance::balance;
use crate::zones::Zones;

/// Returns the shard of a client ID or topic name.
#[must_use]
pub fn shard_of(name: &str, shards: u32) -> u32 {
    let spread = xxh3_64(name.as_bytes()) % u64::from(shards.max(1));
    // The remainder is less than `shards`, so it fits in a `u32`.
    u32::try_from(spread).unwrap_or_default()
}

/// Computes the replicas and the preferred leader of each shard. A shard gets `replicas` nodes, or all nodes if there
/// are fewer.
///
/// Rendezvous hashing assigns each shard to the nodes that score highest for it. Adding or removing a node therefore
/// moves only the shards that it gains or loses, plus the few needed to balance the leader counts to within one. The
/// first voter is the preferred leader, and is kept from `current` as far as balance allows.
///
/// If the zones rule out some replica sets, a shard skips the nodes of a zone that already has its share, and the replica
/// counts are then evened out. The sets never depend on `current`, or the placement might not converge.
#[must_use]
pub(crate) fn place_in_zones(
    zones: &Zones,
    shards: u32,
    replicas: u32,
    current: &[Placement],
) -> Vec<Placement> {
    let nodes = &zones.nodes();
    let replicas = usize::try_from(replicas).unwrap_or(usize::MAX);
    let limit = zones.limit(replicas);
    let choose = |shard| zones.choose(&by_score(nodes, shard), replicas, limit);
    let mut sets: Vec<Vec<NodeId>> = (0..shards).map(choose).collect();
    if zones.restricts(replicas) {
        balance(&mut sets, zones, limit, |shard, node| score(u32::try_from(shard).unwrap_or_default(), node));
    } else {
        make_room_for_leaders(nodes, &mut sets);
    }
    let leading = current.iter().map(|placement| placement.voters.first().copied());
    let lead = LeaderAssignment::new(nodes, &sets, leading).lead;
    let placement = |(shard, (mut voters, lead)): (u32, (Vec<NodeId>, NodeId))| {
        let at = voters.iter().position(|node| *node == lead).unwrap_or_default();
        voters.rotate_left(at);
        Placement { shard, voters, ..Placement::default() }
    };
    (0..shards).zip(sets.into_iter().zip(lead)).map(placement).collect()
}

/// Computes the placement for nodes without zones.
#[cfg(test)]
pub(crate) fn place(nodes: &[NodeId], shards: u32, replicas: u32, current: &[Placement]) -> Vec<Placement> {
    use zwerm_state_machine::records::Node;
    let nodes: Vec<Node> = nodes.iter().map(|&id| Node { id, ..Node::default() }).collect();
    place_in_zones(&Zones::of(&nodes), shards, replicas, current)
}

/// Replaces replicas until the leader counts can be balanced to within one.
fn make_room_for_leaders(nodes: &[NodeId], sets: &mut [Vec<NodeId>]) {
    while let Some((shard, node)) = LeaderAssignment::new(nodes, sets, std::iter::empty()).find_imbalance() {
        if let Some(set) = sets.get_mut(shard) {
            set.pop();
            set.push(node);
        }
    }
}

/// Returns the nodes in the order of their scores for a shard, best first.
fn by_score(nodes: &[NodeId], shard: u32) -> Vec<NodeId> {
    let mut nodes: Vec<NodeId> = nodes.to_vec();
    nodes.sort_by_cached_key(|&node| std::cmp::Reverse((score(shard, node), node)));
    nodes
}

/// An assignment of leaders to shards that is as balanced as the voter sets allow.
struct LeaderAssignment<'a> {
    sets: &'a [Vec<NodeId>],
    /// The leader of each shard.
    lead: Vec<NodeId>,
    /// The number of shards that each node leads.
    load: BTreeMap<NodeId, usize>,
}

impl<'a> LeaderAssignment<'a> {
    /// Computes the assignment. `wanted` yields the preferred leader of each shard.
    fn new(nodes: &[NodeId], sets: &'a [Vec<NodeId>], wanted: impl Iterator<Item = Option<NodeId>>) -> Self {
        let load = nodes.iter().map(|node| (*node, 0)).collect();
        let mut spread = Self { sets, lead: Vec::with_capacity(sets.len()), load };
        let max_load = sets.len().div_ceil(nodes.len().max(1));
        for (set, wanted) in sets.iter().zip(wanted.chain(std::iter::repeat(None))) {
            let load = |node: &NodeId| spread.load.get(node).copied().unwrap_or_default();
            let wanted = wanted.filter(|node| set.contains(node) && load(node) < max_load);
            let least_loaded = || set.iter().min_by_key(|node| load(node)).copied().unwrap_or_default();
            let lead = wanted.unwrap_or_else(least_loaded);
            spread.lead.push(lead);
            *spread.load.entry(lead).or_default() += 1;
        }
        while let Some(path) = spread.find_augmenting_path() {
            for (shard, node) in path {
                spread.transfer(shard, node);
            }
        }
        spread
    }

    fn transfer(&mut self, shard: usize, to: NodeId) {
        if let Some(lead) = self.lead.get_mut(shard) {
            *self.load.entry(*lead).or_default() -= 1;
            *self.load.entry(to).or_default() += 1;
            *lead = to;
        }
    }

    fn load(&self, node: NodeId) -> usize {
        self.load.get(&node).copied().unwrap_or_default()
    }

    /// Finds an augmenting path: a chain of leadership transfers between voters that moves one leadership from a node
    /// to another that leads at least two fewer shards. Returns `None` if the balance is optimal.
    fn find_augmenting_path(&self) -> Option<Vec<(usize, NodeId)>> {
        let mut from: Vec<NodeId> = self.load.keys().copied().collect();
        from.sort_by_key(|node| std::cmp::Reverse(self.load(*node)));
        from.into_iter().find_map(|node| self.path_from(node))
    }

    fn path_from(&self, start: NodeId) -> Option<Vec<(usize, NodeId)>> {
        // For each visited node, the shard and the predecessor through which it was reached.
        let mut reached: BTreeMap<NodeId, (usize, NodeId)> = BTreeMap::new();
        let mut queue = VecDeque::from([start]);
        while let Some(node) = queue.pop_front() {
            if self.load(node) + 2 <= self.load(start) {
                let mut path = Vec::new();
                let mut at = node;
                while let Some(&(shard, before)) = reached.get(&at).filter(|_| at != start) {
                    path.push((shard, at));
                    at = before;
                }
                return Some(path);
            }
            let led = self.lead.iter().zip(self.sets).enumerate().filter(|(_, (lead, _))| **lead == node);
            for (shard, (_, set)) in led {
                for &voter in set {
                    if voter != start && !reached.contains_key(&voter) {
                        reached.insert(voter, (shard, node));
                        queue.push_back(voter);
                    }
                }
            }
        }
        None
    }

    /// Returns a shard led by the most loaded node, and the least loaded node, which should get a replica of it.
    /// Returns `None` if the leader counts differ by at most one.
    fn find_imbalance(&self) -> Option<(usize, NodeId)> {
        let busiest = self.load.iter().max_by_key(|(node, load)| (**load, **node))?;
        let idlest = self.load.iter().min_by_key(|(node, load)| (**load, **node))?;
        if busiest.1 - idlest.1 <= 1 {
            return None;
        }
        let led_by_busiest = |shard: &usize| self.lead.get(*shard) == Some(busiest.0);
        let without = |shard: &usize| self.sets.get(*shard).is_some_and(|set| !set.contains(idlest.0));
        (0..self.lead.len()).filter(led_by_busiest).find(without).map(|shard| (shard, *idlest.0))
    }
}

/// Returns the next replica set on the way from `voters` to `target`: one replica added, removed or replaced, or a
/// different order. All its nodes are up, because all must take part. Returns `None` if no step is needed or currently
/// possible.
///
/// It prefers to remove a node that is down, and then the step that leaves the fewest replicas in one zone. Replacing a
/// replica thus never makes the shard depend on a zone that neither end of the way depends on.
#[must_use]
pub(crate) fn step(
    voters: &[NodeId],
    target: &[NodeId],
    zones: &Zones,
    is_up: impl Fn(NodeId) -> bool,
) -> Option<Vec<NodeId>> {
    let missing: Vec<NodeId> = target.iter().copied().filter(|node| !voters.contains(node)).collect();
    let mut additions: Vec<Option<NodeId>> =
        missing.iter().copied().filter(|node| is_up(*node)).map(Some).collect();
    let mut removals: Vec<Option<NodeId>> =
        voters.iter().copied().filter(|node| !target.contains(node)).map(Some).collect();
    if missing.is_empty() {
        if removals.is_empty() && voters.first() == target.first() {
            return None;
        }
        additions = vec![None];
    }
    // A replica with the full log must remain, because a new replica does not campaign yet.
    let is_full = voters.len() > 1 && voters.len() >= target.len();
    if removals.is_empty() || !is_full {
        removals = vec![None];
    }
    let candidate = |added: Option<NodeId>, removed: Option<NodeId>| {
        let next: Vec<NodeId> =
            voters.iter().copied().filter(|node| Some(*node) != removed).chain(added).collect();
        ((removed.is_some_and(&is_up), zones.crowding(&next)), next)
    };
    let candidates =
        additions.iter().flat_map(|added| removals.iter().map(|removed| candidate(*added, *removed)));
    let (_, mut next) = candidates.min_by_key(|(rank, _)| *rank)?;
    // Remove all dead surplus voters together, or each would block the replacement of the others.
    if voters.iter().filter(|node| is_up(**node)).count() > voters.len() / 2 {
        next.retain(|node| is_up(*node) || target.contains(node));
    }
    if let Some(at) = target.first().and_then(|first| next.iter().position(|node| node == first)) {
        next.swap(0, at);
    }
    next.iter().all(|node| is_up(*node)).then_some(next)
}

fn score(shard: u32, node: NodeId) -> u64 {
    let mut bytes = [0; 12];
    let (front, back) = bytes.split_at_mut(4);
    front.copy_from_slice(&shard.to_be_bytes());
    back.copy_from_slice(&node.to_be_bytes());
    xxh3_64(&bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placement_is_stable() {
        let shards: Vec<u32> = ["", "a", "sensors/1/temp", "client-1"].map(|name| shard_of(name, 16)).into();
        assert_eq!(shards, [2, 15, 2, 14]);
    }

    #[test]
    fn voter_count_is_the_replication_factor_or_all_nodes() {
        for (nodes, replicas, voters) in [
            (&[1][..], 3, 1),
            (&[1, 2], 3, 2),
            (&[1, 2, 3], 3, 3),
            (&[1, 2, 3, 4, 5], 3, 3),
            (&[1, 2, 3, 4, 5], 1, 1),
            (&[1, 2, 3, 4, 5], 5, 5),
            (&[1, 2, 3, 4, 5], 7, 5),
        ] {
            let placement = place(nodes, 16, replicas, &[]);
            assert!(
                placement.iter().all(|placement| placement.voters.len() == voters),
                "{nodes:?} {replicas}"
            );
        }
    }

    #[test]
    fn leaders_are_spread_evenly() {
        let placement = place(&[0x9f3c, 0x21d7, 0x70aa], 16, 3, &[]);
        let first_of = |node| placement.iter().filter(|shard| shard.voters.first() == Some(&node)).count();
        for node in [0x9f3c, 0x21d7, 0x70aa] {
            assert!((5..=6).contains(&first_of(node)), "{placement:?}");
        }
    }

    #[test]
    fn new_node_moves_only_the_shards_it_gains() {
        let before = place(&[1, 2, 3, 4], 64, 3, &[]);
        let after = place(&[1, 2, 3, 4, 5], 64, 3, &[]);
        for (old, new) in before.iter().zip(&after) {
            let stayed = new.voters.iter().filter(|node| old.voters.contains(node)).count();
            assert!(stayed == 3 || (stayed == 2 && new.voters.contains(&5)), "{old:?} {new:?}");
        }
    }

    /// Returns the number of shards that each node leads.
    fn loads(nodes: &[NodeId], placement: &[Placement]) -> Vec<usize> {
        let led = |node: &NodeId| placement.iter().filter(|shard| shard.voters.first() == Some(node)).count();
        nodes.iter().map(led).collect()
    }

    #[test]
    fn leaders_stay_balanced_and_placement_converges_under_churn() {
        for seed in 0..60_u64 {
            let id = |number: u64| xxh3_64(&[seed.to_be_bytes(), number.to_be_bytes()].concat());
            let mut current = Vec::new();
            for count in [1, 3, 5, 4, 7, 2, 9, 3] {
                for (shards, replicas) in [(1, 3), (4, 5), (16, 3), (17, 1), (64, 3), (16, 7)] {
                    let nodes: Vec<NodeId> = (seed % 3..seed % 3 + count).map(id).collect();
                    let from = if current.len() == shards as usize { current } else { Vec::new() };
                    let placement = place(&nodes, shards, replicas, &from);
                    let loads = loads(&nodes, &placement);
                    let max_load = loads.iter().max().unwrap();
                    let min_load = loads.iter().min().unwrap();
                    assert!(max_load - min_load <= 1, "{seed} {count} {shards}: {loads:?}");
                    let voters = nodes.len().min(replicas as usize);
                    let distinct = |shard: &Placement| {
                        let set: std::collections::BTreeSet<_> = shard.voters.iter().collect();
                        set.len() == voters && shard.voters.len() == voters
                    };
                    assert!(placement.iter().all(distinct), "{placement:?}");
                    assert_eq!(place(&nodes, shards, replicas, &placement), placement, "placement converges");
                    current = placement;
                }
            }
        }
    }

    #[test]
    fn one_replica_at_a_time_and_only_among_nodes_that_are_up() {
        type Case<'a> = (&'a [u64], &'a [u64], &'a [u64], Option<&'a [u64]>);
        let cases: &[Case<'_>] = &[
            // Voters, target, down, next.
            (&[1], &[2, 1, 3], &[], Some(&[2, 1])),
            (&[2, 1], &[2, 1, 3], &[], Some(&[2, 1, 3])),
            (&[1, 2, 3], &[4, 2, 5], &[], Some(&[4, 3, 2])),
            (&[1, 2, 3], &[4, 2, 1], &[3], Some(&[4, 2, 1])),
            (&[1, 2, 3], &[4, 5, 6], &[2], Some(&[4, 3, 1])),
            (&[1, 2, 3], &[1, 2], &[3], Some(&[1, 2])),
            (&[1, 2, 3], &[3, 2, 1], &[], Some(&[3, 2, 1])),
            (&[1, 2, 3], &[1, 3, 2], &[], None),
            (&[1, 2, 3], &[4, 2, 1], &[4], None),
            (&[1, 2, 3], &[4, 5, 1], &[4], Some(&[1, 3, 5])),
            (&[1, 2, 3], &[4, 2, 1], &[2], None),
            (&[1], &[2], &[], Some(&[2, 1])),
        ];
        for (voters, target, down, next) in cases {
            let mut found = step(voters, target, &Zones::default(), |node| !down.contains(&node));
            let expected = next.map(<[u64]>::to_vec);
            assert_eq!(
                found.as_ref().and_then(|found| found.first()),
                expected.as_ref().and_then(|next| next.first())
            );
            found.iter_mut().for_each(|found| found.sort_unstable());
            let sorted = expected.map(|mut next| {
                next.sort_unstable();
                next
            });
            assert_eq!(found, sorted, "{voters:?} -> {target:?} without {down:?}");
        }
    }
}
