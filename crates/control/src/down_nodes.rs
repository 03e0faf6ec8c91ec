//! The re-replication timer: selects the nodes that have been down for so long that their replicas should move
//! elsewhere.
//!
//! While a node is down, its shards are one failure closer to losing quorum. A restarted node returns within minutes
//! with almost all of its data, but after a longer outage it may never return, and no operator may be watching. The
//! node remains a member and is assigned replicas again if it comes back. Start at [`DownNodeTracker::nodes_to_replace`].

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;
use zwerm_raft::NodeId;
use zwerm_state_machine::Control;
use zwerm_state_machine::records::Node;

/// The grace period of a new leader. After a full cluster outage, all nodes have long been down when the first ones
/// return.
const NEW_LEADER_GRACE: Duration = Duration::from_secs(60);

/// The control leader's timer for nodes that are down.
#[derive(Debug)]
pub(crate) struct DownNodeTracker {
    /// The downtime after which a node's replicas are reassigned. Zero disables reassignment.
    replace_after: Duration,
    /// The term in which this node leads, and when that leadership began.
    leading: Option<(u64, Instant)>,
}

impl DownNodeTracker {
    pub(crate) fn new(replace_after: Duration) -> Self {
        Self { replace_after, leading: None }
    }

    /// Records that this node leads the control group in `term`.
    pub(crate) fn record_leadership(&mut self, term: u64, now: Instant) {
        if self.leading.is_none_or(|(known, _)| known != term) {
            self.leading = Some((term, now));
        }
    }

    /// Returns the nodes whose replicas should be reassigned, longest down first. Enough nodes remain for the
    /// replication factor.
    pub(crate) fn nodes_to_replace(&self, control: &Control, now_ms: u64, now: Instant) -> BTreeSet<NodeId> {
        let watched = self.leading.map_or(Duration::ZERO, |(_, since)| now.saturating_duration_since(since));
        if self.replace_after.is_zero() || watched < self.replace_after.min(NEW_LEADER_GRACE) {
            return BTreeSet::new();
        }
        let is_overdue = |node: &&Node| {
            !node.up && Duration::from_millis(now_ms.saturating_sub(node.since_ms)) >= self.replace_after
        };
        let staying = || control.nodes().filter(|node| !node.leaving && node.incarnation > 0);
        let needed = usize::try_from(control.replicas()).unwrap_or(usize::MAX);
        let spare = staying().count().saturating_sub(needed);
        let mut absent: Vec<&Node> = staying().filter(is_overdue).collect();
        absent.sort_by_key(|node| (node.since_ms, node.id));
        absent.into_iter().take(spare).map(|node| node.id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::safe_to_stop::tests::control;

    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn long_down_nodes_are_replaced_if_spare_nodes_exist() {
        let start = Instant::now();
        let mut absence = DownNodeTracker::new(HOUR);
        absence.record_leadership(1, start);
        for (count, down, hours, expected) in [
            (4, &[4][..], 1, &[4][..]),
            (4, &[4], 0, &[]),
            (4, &[], 1, &[]),
            // Three replicas need three nodes.
            (3, &[3], 1, &[]),
            (5, &[2, 3, 4], 1, &[2, 3]),
        ] {
            let found =
                absence.nodes_to_replace(&control(count, down, &[]), 1 + hours * 3_600_000, start + HOUR);
            assert_eq!(found, expected.iter().copied().collect(), "{count} nodes, down {down:?}");
        }
        assert!(
            DownNodeTracker::new(Duration::ZERO)
                .nodes_to_replace(&control(4, &[4], &[]), u64::MAX, start + HOUR)
                .is_empty()
        );
    }

    #[test]
    fn new_leader_waits_for_nodes_that_restart_late() {
        let start = Instant::now();
        let control = control(4, &[4], &[]);
        let long = 10 * 3_600_000;
        let mut absence = DownNodeTracker::new(HOUR);
        assert!(absence.nodes_to_replace(&control, long, start).is_empty(), "not the leader");
        absence.record_leadership(1, start);
        let just_before = NEW_LEADER_GRACE.saturating_sub(Duration::from_millis(1));
        assert!(absence.nodes_to_replace(&control, long, start + just_before).is_empty());
        absence.record_leadership(1, start + just_before);
        assert_eq!(absence.nodes_to_replace(&control, long, start + NEW_LEADER_GRACE), BTreeSet::from([4]));
        absence.record_leadership(2, start + NEW_LEADER_GRACE);
        assert!(
            absence.nodes_to_replace(&control, long, start + NEW_LEADER_GRACE).is_empty(),
            "a new term restarts the grace period"
        );
    }
}
