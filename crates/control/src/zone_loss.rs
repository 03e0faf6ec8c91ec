//! Determines what would stop if a whole zone failed. Start at [`zone_losses`].

use std::collections::{BTreeMap, BTreeSet};

use zwerm_raft::NodeId;
use zwerm_state_machine::Control;
use zwerm_state_machine::records::Placement;

use crate::zones::survives;

/// The effect of losing one zone while all other nodes are up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ZoneLoss {
    /// The name of the zone.
    pub zone: String,
    /// The number of its nodes.
    pub nodes: usize,
    /// The number of shards that would lose their quorum, before or after a running move.
    pub shards: usize,
    /// Whether the control group would lose its quorum.
    pub stops_control_group: bool,
}

/// Returns the effect of losing each zone, sorted by name. `control_voters` is empty if they are not known yet.
#[must_use]
pub fn zone_losses(control: &Control, control_voters: &[NodeId]) -> Vec<ZoneLoss> {
    let mut zones: BTreeMap<&str, BTreeSet<NodeId>> = BTreeMap::new();
    for node in control.nodes().filter(|node| !node.zone.is_empty()) {
        zones.entry(&node.zone).or_default().insert(node.id);
    }
    let loss = |(zone, nodes): (&str, BTreeSet<NodeId>)| {
        let stops = |voters: &[NodeId]| {
            let lost = voters.iter().filter(|id| nodes.contains(id)).count();
            lost > 0 && !survives(voters.len(), lost)
        };
        // A running move may have been planned with other zones.
        let depends = |placement: &&Placement| stops(&placement.voters) || stops(&placement.next);
        ZoneLoss {
            zone: zone.to_owned(),
            nodes: nodes.len(),
            shards: control.placement().iter().filter(depends).count(),
            stops_control_group: stops(control_voters),
        }
    };
    zones.into_iter().map(loss).collect()
}

#[cfg(test)]
mod tests {
    use zwerm_state_machine::records::{Bootstrap, ControlCommand, control_command::Command};

    use super::*;
    use crate::zones::tests::nodes;

    #[test]
    fn a_zone_stops_the_groups_that_have_no_majority_without_it() {
        let sets = [&[1, 3, 5][..], &[1, 2, 3], &[1, 2, 6], &[3, 6], &[6]];
        let placement = |(shard, voters): (u32, &[NodeId])| Placement {
            shard,
            voters: voters.into(),
            ..Placement::default()
        };
        let placement = (0..).zip(sets).map(placement).collect();
        let form = Bootstrap {
            cluster_id: "c".into(),
            nodes: nodes("aabbc-"),
            shards: 5,
            placement,
            level: 4,
            replicas: 0,
        };
        let mut control = Control::new();
        control.apply(&ControlCommand::from(Command::Bootstrap(form)));
        let losses = zone_losses(&control, &[3, 4, 5]);
        let found: Vec<_> = losses
            .iter()
            .map(|loss| (&*loss.zone, loss.nodes, loss.shards, loss.stops_control_group))
            .collect();
        assert_eq!(found, [("a", 2, 2, false), ("b", 2, 1, true), ("c", 1, 0, false)]);
        assert!(zone_losses(&control, &[]).iter().all(|loss| !loss.stops_control_group));
    }
}
