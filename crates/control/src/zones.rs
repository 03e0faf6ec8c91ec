//! Zones as failure domains: how many members of a Raft group may share one.
//!
//! A node without a zone is assumed to fail alone, so it forms a domain of its own. Zones only influence which nodes
//! are chosen, and never the rules by which a group changes its members, so a wrong zone cannot harm consistency.
//! Start at [`Zones::limit`].

use std::collections::BTreeMap;

use zwerm_raft::NodeId;
use zwerm_state_machine::records::Node;

/// A set of nodes that may fail together. It is identified by the node that was listed first.
pub(crate) type Domain = NodeId;

/// A set of nodes with their failure domains.
#[derive(Debug, Clone, Default)]
pub(crate) struct Zones(BTreeMap<NodeId, Domain>);

impl Zones {
    pub(crate) fn of<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Self {
        let mut named: BTreeMap<&str, Domain> = BTreeMap::new();
        let domain = |node: &'a Node| match node.zone.as_str() {
            "" => (node.id, node.id),
            zone => (node.id, *named.entry(zone).or_insert(node.id)),
        };
        Self(nodes.into_iter().map(domain).collect())
    }

    /// Returns the nodes, sorted by ID.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.0.keys().copied().collect()
    }

    pub(crate) fn domain(&self, node: NodeId) -> Domain {
        self.0.get(&node).copied().unwrap_or(node)
    }

    /// Returns the smallest number of nodes per domain that suffices to choose `count` nodes, or all if there are fewer.
    pub(crate) fn limit(&self, count: usize) -> usize {
        let sizes = self.sizes();
        let count = count.min(self.0.len());
        let suffices = |limit: &usize| sizes.values().map(|size| size.min(limit)).sum::<usize>() >= count;
        (1..count).find(suffices).unwrap_or(count)
    }

    /// Returns whether the limit rules out some choices of `count` nodes. It does not if no two nodes share a zone, or
    /// if all do.
    pub(crate) fn restricts(&self, count: usize) -> bool {
        let limit = self.limit(count);
        limit < count && self.sizes().values().any(|size| *size > limit)
    }

    /// Returns the first `count` nodes of `preferred` that respect the limit. `preferred` must list every node.
    pub(crate) fn choose(&self, preferred: &[NodeId], count: usize, limit: usize) -> Vec<NodeId> {
        let mut chosen = Vec::new();
        for &node in preferred {
            if chosen.len() == count {
                break;
            }
            if self.neighbors(&chosen, node) < limit {
                chosen.push(node);
            }
        }
        chosen
    }

    /// Returns the largest number of these nodes that share a domain.
    pub(crate) fn crowding(&self, nodes: &[NodeId]) -> usize {
        nodes.iter().map(|node| self.neighbors(nodes, *node)).max().unwrap_or_default()
    }

    /// Returns how many of `nodes` are in the domain of `node`.
    fn neighbors(&self, nodes: &[NodeId], node: NodeId) -> usize {
        let domain = self.domain(node);
        nodes.iter().filter(|other| self.domain(**other) == domain).count()
    }

    fn sizes(&self) -> BTreeMap<Domain, usize> {
        let mut sizes = BTreeMap::new();
        self.0.values().for_each(|domain| *sizes.entry(*domain).or_default() += 1);
        sizes
    }
}

/// Returns whether a group of `voters` members keeps its quorum without `lost` of them.
pub(crate) fn survives(voters: usize, lost: usize) -> bool {
    voters.saturating_sub(lost) > voters / 2
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns nodes that are up, with IDs from 1. Each letter is the zone of one node, and `-` means none.
    pub(crate) fn nodes(layout: &str) -> Vec<Node> {
        let node = |(id, zone): (NodeId, char)| Node {
            id,
            incarnation: 1,
            name: format!("n{id}"),
            up: true,
            newest_level: zwerm_state_machine::level::NEWEST,
            zone: zone.to_string().replace('-', ""),
            ..Node::default()
        };
        (1..).zip(layout.chars()).map(node).collect()
    }

    #[test]
    fn the_limit_is_as_low_as_the_zones_allow() {
        for (layout, count, limit, restricts) in [
            ("aabbcc", 3, 1, true),
            ("aabbcc", 5, 2, false),
            ("aaabbb", 3, 2, true),
            ("aaaaab", 5, 4, true),
            ("aaaa", 3, 3, false),
            ("abcd", 3, 1, false),
            ("----", 3, 1, false),
            ("aa--", 3, 1, true),
            ("aabb", 1, 1, false),
            ("aa", 3, 2, false),
        ] {
            let zones = Zones::of(&nodes(layout));
            assert_eq!((zones.limit(count), zones.restricts(count)), (limit, restricts), "{layout} {count}");
        }
    }
}
