//! Quorum health: counts the shards that are unavailable or at minimum quorum. Start at [`quorum_health`].

use zwerm_state_machine::Control;
use zwerm_state_machine::records::Placement;

/// The numbers of shards that cannot tolerate another node failure.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QuorumHealth {
    /// Shards that have lost their quorum. They acknowledge nothing until a replica returns.
    pub unavailable: u32,
    /// Shards at minimum quorum, which the next failure makes unavailable.
    pub at_minimum_quorum: u32,
}

/// Computes the counts from which nodes are up. A suspended node may still vote, but cannot be relied on.
#[must_use]
pub fn quorum_health(control: &Control) -> QuorumHealth {
    let is_up = |id: &&u64| control.node(**id).is_some_and(|node| node.up);
    let mut margins = QuorumHealth::default();
    for Placement { voters, .. } in control.placement() {
        let up = voters.iter().filter(is_up).count();
        let majority = voters.len() / 2 + 1;
        margins.unavailable += u32::from(up < majority);
        let active = voters.iter().filter(|id| control.is_active(**id)).count();
        margins.at_minimum_quorum += u32::from(up >= majority && active <= majority);
    }
    margins
}

#[cfg(test)]
mod tests {
    use zwerm_state_machine::level::NEWEST;
    use zwerm_state_machine::records::{Bootstrap, ControlCommand, Node, Suspend, control_command::Command};

    use super::*;

    #[test]
    fn counts_shards_at_or_below_minimum_quorum() {
        let node = |id| Node {
            id,
            incarnation: 1,
            name: format!("n{id}"),
            up: id < 4,
            newest_level: NEWEST,
            ..Node::default()
        };
        let sets = [&[1, 2, 3][..], &[1, 2, 4], &[3, 4, 5], &[1], &[4], &[1, 2, 3, 4, 5]];
        let placement = (0..).zip(sets).map(|(shard, voters)| Placement {
            shard,
            voters: voters.into(),
            ..Placement::default()
        });
        let form = Bootstrap {
            cluster_id: "c".into(),
            nodes: (1..=5).map(node).collect(),
            shards: 6,
            level: NEWEST,
            placement: placement.collect(),
            ..Bootstrap::default()
        };
        let mut control = Control::new();
        control.apply(&ControlCommand { at_ms: 1, ..ControlCommand::from(Command::Bootstrap(form)) });
        assert_eq!(quorum_health(&control), QuorumHealth { unavailable: 2, at_minimum_quorum: 3 });
        control.apply(&Command::Suspend(Suspend { id: 3, incarnation: 1, ..Suspend::default() }).into());
        assert_eq!(quorum_health(&control), QuorumHealth { unavailable: 2, at_minimum_quorum: 4 });
    }
}
