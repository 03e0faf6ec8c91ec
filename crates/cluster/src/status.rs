//! The status of the cluster and this node, for operators and probes. It uses local state only and queries no other
//! node.
//!
//! Start at [`ClusterParts::status`].

mod cause;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use zwerm_control::{
    CONTROL, Pause, QuorumHealth, ZoneLoss, blocking_nodes, describe_outdated, group_of, is_replacing,
    quorum_health, under_replicated_shards, zone_losses,
};
use zwerm_raft::{Fault, GroupStatus, NodeId};
use zwerm_state_machine::Control;
use zwerm_state_machine::level::{Level, Levels, OLDEST};
use zwerm_state_machine::records::{Instability, Node, Placement, Suspension};

use crate::cluster::ClusterParts;

/// Whether this node belongs to a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Formed {
    /// It belongs to a cluster.
    Yes {
        /// The random, permanent cluster ID.
        cluster_id: String,
    },
    /// It has not bootstrapped or joined a cluster yet.
    No {
        /// The human-readable reason.
        reason: String,
    },
}

/// A snapshot of this node's view of the cluster.
#[derive(Debug, Clone)]
pub struct ClusterStatus {
    /// Whether this node belongs to a cluster.
    pub formed: Formed,
    /// This node's ID.
    pub id: NodeId,
    /// This node's incarnation.
    pub incarnation: u64,
    /// The remaining lease time, or `None` without a lease.
    pub lease_remaining: Option<Duration>,
    /// Whether another node may hold a lease while this one has none.
    pub has_better_server: bool,
    /// For how long the oldest write or sync of this node has been running, if its disk has stalled.
    pub disk_stall: Option<Duration>,
    /// The peers that do not answer this node's probes.
    pub unreachable_peers: Vec<NodeId>,
    /// The last two pauses of this process, oldest first.
    pub pauses: Vec<Pause>,
    /// All nodes, sorted by ID.
    pub nodes: Vec<Node>,
    /// The suspensions that are in effect, by node.
    pub suspensions: BTreeMap<NodeId, Suspension>,
    /// The last suspensions of the nodes that have had one.
    pub instabilities: BTreeMap<NodeId, Instability>,
    /// The Raft groups on this node, with the control group first.
    pub groups: Vec<GroupStatus>,
    /// The number of shards.
    pub shards: u32,
    /// The replication factor, or 0 until the cluster is formed.
    pub replicas: u32,
    /// The cluster's feature level, or 0 until it is formed.
    pub level: Level,
    /// The feature levels that this node supports.
    pub levels: Levels,
    /// The names of the nodes that block an upgrade to the newest level in `levels`.
    pub blocked_by: Vec<String>,
    /// A human-readable error if a peer belongs to another cluster.
    pub cluster_mismatch: Option<String>,
    /// The numbers of shards that are unavailable or at minimum quorum.
    pub quorum_health: QuorumHealth,
    /// The zones, with what the loss of each would stop.
    pub zones: Vec<ZoneLoss>,
    /// Shards that are moving to other nodes.
    pub moving: Vec<u32>,
    /// The moving shards in which this node is not a voter yet.
    pub incoming: Vec<u32>,
    /// Whether the cluster still waits for this new node to restore the redundancy of its groups.
    pub is_catching_up: bool,
    /// Whether the startup check of this node's storage is still running.
    pub is_verifying: bool,
    /// The fault of this node's storage, if it has one.
    pub fault: Option<Fault>,
    /// Why the cluster does not rebuild this node although it has a fault.
    pub rebuild_blocked: Option<String>,
    /// The number of routes of all nodes, counted as pairs of node and filter.
    pub routes: usize,
    /// The approximate memory of those routes on this node, in bytes.
    pub route_bytes: usize,
    /// Retained messages in the shards that this node leads.
    pub retained_led: usize,
    /// Client IDs in the shards that this node leads.
    pub clients_led: usize,
    /// The messages and bytes in the forwarding queues to other nodes.
    pub lanes_queued: (usize, usize),
    /// Messages handed to forwarding queues since startup.
    pub forwarded: u64,
    /// QoS 0 messages dropped because a forwarding queue was full.
    pub lane_dropped: u64,
}

impl ClusterStatus {
    /// Returns the reasons why this node is not ready. The list is empty when it is ready.
    #[must_use]
    pub fn not_ready(&self) -> Vec<String> {
        let mut reasons = Vec::new();
        if let Formed::No { reason } = &self.formed {
            reasons.push(reason.clone());
            return reasons;
        }
        if let Some(reason) = self.pending_upgrade() {
            return vec![reason];
        }
        if self.nodes.iter().all(|node| node.id != self.id) {
            reasons.push("this node has not received the cluster membership yet".to_owned());
        }
        if !self.has_control_leader() {
            reasons.push("this node knows of no leader of the control group".to_owned());
        }
        if self.lease_remaining.is_none() {
            reasons.push(self.missing_lease());
            reasons.extend(self.cluster_mismatch.clone());
        }
        if self.nodes.iter().any(|node| node.id == self.id && node.leaving) {
            reasons.push("this node is leaving the cluster".to_owned());
        }
        let is_incoming =
            |group: &GroupStatus| self.incoming.iter().any(|shard| group_of(*shard) == group.id);
        // A new replica can hear of a leader before it receives the first entry. It cannot stand for election until then, so
        // the shard might not survive that leader.
        let has_leader = |group: &GroupStatus| group.leader.is_some() && !group.voters.is_empty();
        let is_leaderless =
            |group: &&GroupStatus| group.id != CONTROL && !has_leader(group) && !is_incoming(group);
        let leaderless = self.groups.iter().filter(is_leaderless).count();
        if leaderless > 0 {
            reasons.push(format!("{leaderless} of the shards on this node have no leader"));
        }
        reasons.extend(self.storage_reasons());
        reasons
    }

    /// Returns what a cluster with older data waits for, until it has raised its feature level.
    #[must_use]
    pub fn pending_upgrade(&self) -> Option<String> {
        if !(1..OLDEST).contains(&self.level) {
            return None;
        }
        if self.nodes.is_empty() && !self.blocked_by.is_empty() {
            return Some(describe_outdated(&self.blocked_by));
        }
        let own = self.nodes.iter().find(|node| node.id == self.id).map(|node| &node.name);
        let others: Vec<&str> =
            self.blocked_by.iter().filter(|name| Some(*name) != own).map(String::as_str).collect();
        let mut reason = format!(
            "the cluster must raise its feature level from {} to {OLDEST} before it serves clients",
            self.level
        );
        if !others.is_empty() {
            reason +=
                &format!(", and waits for {}; start each with this version of zwerm", others.join(", "));
            // A removal needs a quorum.
            if self.has_control_leader() {
                reason += ", or remove it with `zwerm ctl node remove` if it is lost";
            }
        }
        Some(reason)
    }

    fn has_control_leader(&self) -> bool {
        self.groups.iter().any(|group| group.id == CONTROL && group.leader.is_some())
    }

    fn storage_reasons(&self) -> Vec<String> {
        let mut reasons = Vec::new();
        if self.is_verifying {
            reasons.push("this node is verifying its storage".to_owned());
        }
        // A damaged node that cannot be rebuilt keeps serving, because the cluster needs it.
        if let Some(fault) =
            self.fault.as_ref().filter(|fault| fault.is_fatal() || self.rebuild_blocked.is_none())
        {
            reasons.push(format!("this node has a storage fault: {}", fault.cause));
        }
        if self.is_catching_up {
            reasons
                .push("this node is still receiving its replicas; do not stop another node yet".to_owned());
        }
        let unavailable = self.quorum_health.unavailable;
        if unavailable > self.shards / 2 {
            reasons.push(format!("{unavailable} of {} shards have no quorum", self.shards));
        }
        reasons
    }
}

impl ClusterParts {
    /// Returns the current status.
    #[must_use]
    pub fn status(&self) -> ClusterStatus {
        let control = self.control.state();
        let views = self.replicas.all();
        let led = |shard: &u32| self.groups.leads(group_of(*shard));
        let led_states: Vec<_> =
            views.iter().filter(|(shard, _)| led(shard)).map(|(_, view)| view.state()).collect();
        let counters = self.lanes.counters();
        let levels = self.feature_gate.levels();
        // A node that waits for outdated members has not opened the control group.
        let blocked_by = if control.is_bootstrapped() {
            blocking_nodes(&control, levels.newest)
        } else {
            self.bootstrap.outdated_members()
        };
        let moving: Vec<_> =
            control.placement().iter().filter(|placement| !placement.next.is_empty()).collect();
        let is_incoming = |placement: &&&Placement| !placement.voters.contains(&self.own.id);
        let voters = self.groups.get(CONTROL).map(|group| group.status().voters).unwrap_or_default();
        let symptoms = &self.symptoms;
        let ids = || control.nodes().map(|node| node.id);
        ClusterStatus {
            formed: self.formed_status(),
            id: self.own.id,
            incarnation: self.own.incarnation(),
            lease_remaining: self.lease.remaining(),
            has_better_server: self.lease.has_better_server(),
            disk_stall: symptoms.disk_stall(),
            unreachable_peers: symptoms.unreachable_peers(),
            pauses: symptoms.recent_pauses(),
            nodes: control.nodes().cloned().collect(),
            suspensions: ids().filter_map(|id| Some((id, *control.suspension(id)?))).collect(),
            instabilities: ids().filter_map(|id| Some((id, *control.instability(id)?))).collect(),
            groups: self.groups.statuses(),
            shards: control.shards(),
            replicas: if control.is_bootstrapped() { control.replicas() } else { 0 },
            level: self.membership.level(),
            levels,
            blocked_by,
            cluster_mismatch: self.bootstrap.cluster_mismatch(),
            quorum_health: quorum_health(&control),
            zones: zone_losses(&control, &Vec::from_iter(voters)),
            incoming: moving.iter().filter(is_incoming).map(|placement| placement.shard).collect(),
            moving: moving.iter().map(|placement| placement.shard).collect(),
            is_catching_up: self.is_catching_up(&control),
            is_verifying: self.scrub.is_starting(),
            fault: self.health.fault(),
            rebuild_blocked: self.rebuild.blocked(),
            routes: control.routes().len(),
            route_bytes: control.routes().approximate_bytes(),
            retained_led: led_states.iter().map(|state| state.retained_count()).sum(),
            clients_led: led_states.iter().map(|state| state.clients()).sum(),
            lanes_queued: self.lanes.usage(),
            forwarded: counters.received.load(Ordering::Relaxed),
            lane_dropped: counters.dropped_full.load(Ordering::Relaxed),
        }
    }

    fn is_catching_up(&self, control: &Control) -> bool {
        let has_joined = self.membership.formation().is_some_and(|formation| formation.joined);
        if !has_joined || self.has_shards.load(Ordering::Relaxed) {
            return false;
        }
        let own = self.own.id;
        let is_awaited = is_replacing(control, own) || under_replicated_shards(control, own) > 0;
        // The state is recent only once it contains this incarnation.
        let is_recent = control.node(own).is_some_and(|node| node.incarnation == self.own.incarnation());
        if !is_awaited && is_recent {
            self.has_shards.store(true, Ordering::Relaxed);
        }
        is_awaited || !is_recent
    }

    fn formed_status(&self) -> Formed {
        match self.membership.formation() {
            Some(formation) => Formed::Yes { cluster_id: formation.cluster_id.clone() },
            None => Formed::No { reason: self.bootstrap.progress() },
        }
    }
}
