//! The lease grantor and failure detector: the leader of the control group grants leases and declares nodes up and
//! down.
//!
//! It runs on every node and is idle on followers. Raft's own heartbeats confirm that this node still leads, so it
//! queries a quorum explicitly only at the start of a term or when those confirmations stop. `heartbeat_table.rs` determines
//! what may be granted and which nodes are silent. Start at [`LeaseGrantor::run`].

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use zwerm_peers::proto::{Grant, Heartbeat};
use zwerm_raft::{Group, LeaderConfirmation, NodeId, Role};
use zwerm_state_machine::level::{
    CLUSTER_TIME, level_from_wire, level_to_wire, replicas_from_wire, replicas_to_wire,
};
use zwerm_state_machine::records::{Bootstrap, Node, NodeDown, NodeUp, control_command::Command};

use crate::context::NodeContext;
use crate::groups::{CONTROL, Groups};
use crate::heartbeat_table::{HeartbeatTable, MAX_CONFIRMATION_AGE};
use crate::lease::LeaseConfig;
use crate::membership::Membership;
use crate::node_info::to_node_record;
use crate::placement::place_in_zones;
use crate::zones::Zones;

/// The timeout for confirming leadership explicitly, at the start of a term or when the last confirmation is too old.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(600);
/// The maximum lag, in applied control entries, of a node that is declared up. From then on, every SUBSCRIBE in the
/// cluster waits for that node.
const MAX_APPLY_LAG: u64 = 256;

/// Grants leases and detects failures while this node leads the control group.
#[derive(Debug)]
pub struct LeaseGrantor {
    ctx: NodeContext,
    membership: Arc<Membership>,
    groups: Arc<Groups>,
    heartbeats: Arc<HeartbeatTable>,
    lease: LeaseConfig,
}

impl LeaseGrantor {
    /// Creates a grantor for leases with the timing `lease`.
    #[must_use]
    pub fn new(
        ctx: NodeContext,
        membership: Arc<Membership>,
        groups: Arc<Groups>,
        heartbeats: Arc<HeartbeatTable>,
        lease: LeaseConfig,
    ) -> Self {
        Self { ctx, membership, groups, heartbeats, lease }
    }

    /// Returns the interval between heartbeats.
    pub(crate) fn interval(&self) -> Duration {
        self.lease.interval
    }

    /// Watches the index that all nodes have applied.
    pub(crate) fn watch_applied(&self) -> watch::Receiver<u64> {
        self.heartbeats.watch_applied()
    }

    /// Runs the failure detector until the node shuts down.
    pub async fn run(&self) {
        let control = self.groups.control().await;
        let mut tick = tokio::time::interval(self.lease.interval / 2);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut role = control.role();
        loop {
            tick.tick().await;
            role.borrow_and_update();
            // An error means that the group is closed because the node is shutting down.
            let stopped = if control.is_leader() {
                let next_round = self.run_round(&control).await;
                tokio::select! {
                    changed = role.changed() => changed.is_err(),
                    () = tokio::time::sleep_until(next_round) => false,
                }
            } else {
                self.heartbeats.resign();
                role.wait_for(|role| *role == Some(Role::Leader)).await.is_err()
            };
            if stopped {
                return;
            }
        }
    }

    /// Runs one round as the leader, and returns when the next one is due.
    async fn run_round(&self, control: &Group) -> Instant {
        let Some(since) = self.leads_since(control).await else { return Instant::now() };
        if !self.ctx.control.state().is_bootstrapped() {
            self.propose_bootstrap().await;
        }
        self.declare_down(since).await;
        self.heartbeats.next_deadline(&self.ctx.control.state(), since, &self.lease)
    }

    /// Returns when this node's leadership began, if a quorum confirms that it still leads. Leadership begins once the
    /// local state contains everything committed in earlier terms.
    async fn leads_since(&self, control: &Group) -> Option<Instant> {
        let begun = |confirmed: LeaderConfirmation| self.heartbeats.leads_since(confirmed.term);
        let recent = |confirmed: &LeaderConfirmation| confirmed.sent_at.elapsed() < MAX_CONFIRMATION_AGE;
        if let Some(since) = control.confirmed().filter(recent).and_then(begun) {
            return Some(since);
        }
        tokio::time::timeout(CONFIRM_TIMEOUT, control.linearize()).await.ok()?.ok()?;
        let confirmed = control.confirmed()?;
        Some(begun(confirmed).unwrap_or_else(|| self.heartbeats.begin_term(confirmed.term)))
    }

    /// Proposes the first command of a cluster, with its members and shard placement.
    async fn propose_bootstrap(&self) {
        let Some(formation) = self.membership.formation() else { return };
        // Members start as up, because down would retire these incarnations permanently.
        let record = |member| Node { up: true, ..to_node_record(member, formation.level) };
        let nodes: Vec<Node> = formation.members.iter().map(record).collect();
        let replicas = replicas_from_wire(formation.replicas);
        let form = Bootstrap {
            cluster_id: formation.cluster_id.clone(),
            shards: formation.shards,
            placement: place_in_zones(&Zones::of(&nodes), formation.shards, replicas, &[]),
            nodes,
            // Defaults are left unset, because some initial members may predate feature levels.
            replicas: replicas_to_wire(replicas),
            level: level_to_wire(formation.level),
        };
        self.groups.propose_control(Command::Bootstrap(form)).await;
    }

    /// Declares nodes down that were silent for longer than any lease lasts.
    async fn declare_down(&self, leading_since: Instant) {
        let control = self.ctx.control.state();
        let silent = self.heartbeats.mark_silent(&control, leading_since, &self.lease);
        for (id, incarnation) in silent {
            tracing::warn!(
                node = format_args!("{id:016x}"),
                incarnation,
                "node missed its heartbeats; declaring it down"
            );
            self.groups.propose_control(Command::NodeDown(NodeDown { id, incarnation })).await;
        }
    }

    /// Handles a report of an incarnation that was granted a lease before.
    pub(crate) fn handle_report(&self, node: NodeId, incarnation: u64, applied: u64) {
        if self.groups.leads(CONTROL) {
            self.record(node, incarnation, applied);
        }
    }

    fn record(&self, node: NodeId, incarnation: u64, applied: u64) -> Option<u64> {
        let control = || {
            // The index changes after the state, so reading it first gives one that the state covers.
            let index = *self.ctx.control.applied().borrow();
            (self.ctx.control.state(), index)
        };
        self.heartbeats.record(control, node, incarnation, applied)
    }

    /// Handles a heartbeat. Returns a grant, or `None` if this node cannot grant a lease now.
    pub(crate) async fn handle_heartbeat(&self, beat: Heartbeat) -> Option<Grant> {
        let info = beat.node?;
        let id = info.id;
        let incarnation = info.incarnation;
        let group = self.groups.get(CONTROL)?;
        if !group.is_leader() {
            return None;
        }
        let control = self.ctx.control.state();
        // A retired node never comes up again, but one that is about to be rebuilt keeps its lease while it drains.
        let is_retired = control.is_permanently_down(id);
        let known = control.node(id).filter(|node| !is_retired || node.up).cloned()?;
        if level_from_wire(info.newest_level) < control.level() {
            return None;
        }
        let fresh = Node { up: true, leaving: known.leaving, ..to_node_record(&info, control.level()) };
        let is_current = Node { since_ms: 0, ..known.clone() } == fresh;
        if !is_current && !is_retired {
            // An incarnation that was declared down stays down. The node will rejoin as a new one.
            if known.incarnation == incarnation && !known.up {
                return None;
            }
            if beat.applied + MAX_APPLY_LAG < *self.ctx.control.applied().borrow() {
                return None;
            }
            self.groups.propose_control(Command::NodeUp(NodeUp { node: Some(fresh) })).await;
        }
        let min_applied_index = self.record(id, incarnation, beat.applied)?;
        let ttl = self.heartbeats.grantable_ttl(group.confirmed(), self.lease.ttl)?;
        let ttl_ms = u32::try_from(ttl.as_millis()).unwrap_or(u32::MAX);
        let now_ms = if control.level() >= CLUSTER_TIME { self.ctx.now_ms() } else { 0 };
        Some(Grant { sequence: beat.sequence, ttl_ms, min_applied_index, now_ms })
    }
}
