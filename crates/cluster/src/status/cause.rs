//! Explains why this node holds no lease. Start at [`ClusterStatus::missing_lease`].
//!
//! What the node observes comes before the symptom that the control group has stored. It is more recent and more exact,
//! because the leader sees both a pause and a broken link to itself as silence.

use std::time::Duration;

use zwerm_control::CONTROL;
use zwerm_state_machine::records::{Node, Symptom};

use super::ClusterStatus;

/// For this long after its end, a pause explains a missing lease.
const PAUSE_AFTERMATH: Duration = Duration::from_secs(5);

impl ClusterStatus {
    /// Returns the peers that this node cannot reach although they serve clients, as far as it knows.
    pub fn broken_links(&self) -> impl Iterator<Item = &Node> {
        let serves = |node: &&Node| node.up && !self.suspensions.contains_key(&node.id);
        self.nodes.iter().filter(serves).filter(|node| self.unreachable_peers.contains(&node.id))
    }

    /// Returns whether this node lacks a lease because of a fault of its own, in a cluster that has a quorum.
    #[must_use]
    pub fn is_excluded(&self) -> bool {
        let reaches_majority = self.groups.iter().filter(|group| group.id == CONTROL).any(|group| {
            let reachable = group.voters.iter().filter(|id| !self.unreachable_peers.contains(id));
            reachable.count() > group.voters.len() / 2
        });
        self.lease_remaining.is_none() && reaches_majority && self.has_better_server && self.cause().is_some()
    }

    /// Returns the reason for `/readyz` while this node holds no lease.
    pub(super) fn missing_lease(&self) -> String {
        let state = if self.suspensions.contains_key(&self.id) { "is suspended" } else { "holds no lease" };
        let cause =
            self.cause().unwrap_or_else(|| "it cannot reach the leader of the control group".to_owned());
        format!("this node {state}: {cause}")
    }

    fn cause(&self) -> Option<String> {
        if let Some(stall) = self.disk_stall {
            return Some(format!("its disk has not completed a write for {} s", stall.as_secs()));
        }
        let peers: Vec<&str> = self.broken_links().map(|node| node.name.as_str()).collect();
        if !peers.is_empty() {
            return Some(format!("it has no working link to {}", peers.join(" or ")));
        }
        if let Some(pause) = self.pauses.iter().rfind(|pause| pause.ended.elapsed() < PAUSE_AFTERMATH) {
            return Some(format!("its process was paused for {:.1} s", pause.length.as_secs_f64()));
        }
        let suspension = self.suspensions.get(&self.id)?;
        Some(match suspension.symptom() {
            Symptom::Silence => "its heartbeats did not reach the leader of the control group".to_owned(),
            Symptom::Disk => "its disk stalled".to_owned(),
            Symptom::Lag => "it fell behind the control group".to_owned(),
            Symptom::Link => {
                let peer = self.nodes.iter().find(|node| node.id == suspension.peer);
                format!("its link to {} broke", peer.map_or("another node", |node| node.name.as_str()))
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tokio::time::{Instant, advance};
    use zwerm_control::{Pause, QuorumHealth};
    use zwerm_raft::{GroupStatus, Role};
    use zwerm_state_machine::level::{Levels, NEWEST};
    use zwerm_state_machine::records::Suspension;

    use super::super::Formed;
    use super::*;

    /// Returns the status of node 1 of three, which has no lease and does not know why.
    fn without_lease() -> ClusterStatus {
        let control = GroupStatus {
            id: CONTROL,
            leader: Some(2),
            term: 1,
            state: Role::Follower,
            last_log: 1,
            committed: 1,
            applied: 1,
            snapshot: 0,
            purged: 0,
            voters: [1, 2, 3].into(),
            learners: [].into(),
            matched: [].into(),
            running: true,
        };
        ClusterStatus {
            formed: Formed::Yes { cluster_id: "c".into() },
            id: 1,
            incarnation: 1,
            lease_remaining: None,
            has_better_server: true,
            disk_stall: None,
            unreachable_peers: Vec::new(),
            pauses: Vec::new(),
            nodes: (1..=3)
                .map(|id| Node { id, name: format!("n{id}"), up: true, ..Node::default() })
                .collect(),
            suspensions: BTreeMap::new(),
            instabilities: BTreeMap::new(),
            groups: vec![control],
            shards: 1,
            replicas: 3,
            level: NEWEST,
            levels: Levels::up_to(None),
            blocked_by: Vec::new(),
            cluster_mismatch: None,
            quorum_health: QuorumHealth::default(),
            zones: Vec::new(),
            moving: Vec::new(),
            incoming: Vec::new(),
            is_catching_up: false,
            is_verifying: false,
            fault: None,
            rebuild_blocked: None,
            routes: 0,
            route_bytes: 0,
            retained_led: 0,
            clients_led: 0,
            lanes_queued: (0, 0),
            forwarded: 0,
            lane_dropped: 0,
        }
    }

    fn suspension(symptom: Symptom, peer: u64) -> Suspension {
        Suspension { symptom: symptom.into(), peer, ..Suspension::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn readiness_names_the_local_symptom_before_the_stored_one() {
        let mut status = without_lease();
        assert_eq!(
            status.not_ready(),
            ["this node holds no lease: it cannot reach the leader of the control group"]
        );
        status.suspensions.insert(1, suspension(Symptom::Link, 3));
        status.pauses = vec![Pause { ended: Instant::now(), length: Duration::from_millis(3_200) }];
        assert_eq!(status.not_ready(), ["this node is suspended: its process was paused for 3.2 s"]);
        advance(PAUSE_AFTERMATH).await;
        assert_eq!(status.not_ready(), ["this node is suspended: its link to n3 broke"]);
        status.unreachable_peers = vec![2, 3];
        assert_eq!(status.not_ready(), ["this node is suspended: it has no working link to n2 or n3"]);
        status.disk_stall = Some(Duration::from_secs(7));
        assert_eq!(
            status.not_ready(),
            ["this node is suspended: its disk has not completed a write for 7 s"]
        );
    }

    #[test]
    fn older_data_names_the_other_members_and_suggests_a_removal_only_with_a_quorum() {
        let mut status =
            ClusterStatus { level: 6, blocked_by: vec!["n1".into(), "n3".into()], ..without_lease() };
        let waiting = "the cluster must raise its feature level from 6 to 7 before it serves clients, and waits for n3; \
                       start each with this version of zwerm";
        assert_eq!(
            status.not_ready(),
            [format!("{waiting}, or remove it with `zwerm ctl node remove` if it is lost")]
        );
        status.groups[0].leader = None;
        assert_eq!(status.not_ready(), [waiting]);
        status.nodes.clear();
        assert!(status.not_ready()[0].contains("cluster.max_level: n1, n3; either return it"));
    }

    #[test]
    fn a_link_to_a_failed_node_is_not_broken() {
        let mut status = ClusterStatus { unreachable_peers: vec![2, 3], ..without_lease() };
        status.nodes[1].up = false;
        status.suspensions.insert(3, suspension(Symptom::Silence, 0));
        assert_eq!(status.broken_links().count(), 0);
    }

    #[test]
    fn a_node_is_excluded_only_if_the_cluster_evidently_has_a_quorum() {
        assert!(!without_lease().is_excluded(), "the cause is unknown");
        let one_link = ClusterStatus { unreachable_peers: vec![3], ..without_lease() };
        assert!(one_link.is_excluded());
        assert!(!ClusterStatus { has_better_server: false, ..one_link.clone() }.is_excluded());
        assert!(!ClusterStatus { unreachable_peers: vec![2, 3], ..one_link }.is_excluded());
    }
}
