//! The lease grantor: the leader of the control group grants leases, and proposes what its failure detector decides.
//!
//! It runs on every node and is idle on followers. Raft's own heartbeats confirm that this node still leads, so it
//! queries a quorum explicitly only at the start of a term or when those confirmations stop. `heartbeat_table.rs`
//! determines what may be granted and which leases have expired, and `failure_detector.rs` which nodes are faulty. Start
//! at [`LeaseGrantor::run`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use zwerm_peers::proto::{Grant, Heartbeat};
use zwerm_peers::start_count;
use zwerm_raft::{Group, NodeId, Role};
use zwerm_state_machine::Control;
use zwerm_state_machine::level::{level_from_wire, replicas_from_wire, replicas_to_wire};
use zwerm_state_machine::records::{Bootstrap, Node, NodeDown, NodeUp, Symptom, control_command::Command};

use crate::context::NodeContext;
use crate::failure_detector::{Decision, FailureDetector, MAX_APPLY_LAG};
use crate::groups::{CONTROL, Groups};
use crate::heartbeat_table::{HeartbeatTable, MAX_CONFIRMATION_AGE};
use crate::lease::LeaseConfig;
use crate::membership::Membership;
use crate::node_info::to_node_record;
use crate::placement::place_in_zones;
use crate::zones::Zones;

/// The timeout for confirming leadership explicitly, at the start of a term or when the last confirmation is too old.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(600);

/// Grants leases and detects failures while this node leads the control group.
#[derive(Debug)]
pub struct LeaseGrantor {
    ctx: NodeContext,
    membership: Arc<Membership>,
    groups: Arc<Groups>,
    heartbeats: Arc<HeartbeatTable>,
    lease: LeaseConfig,
    detector: Mutex<FailureDetector>,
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
        let detector = Mutex::new(FailureDetector::new(ctx.own.id, lease));
        Self { ctx, membership, groups, heartbeats, lease, detector }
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
        let mut role = control.role();
        // The detector does not wait for its proposals, which take long while disks are slow. Each node has at most one.
        let mut proposals = FuturesUnordered::new();
        let mut undecided = BTreeSet::new();
        loop {
            let mut due = Instant::now() + self.lease.tick();
            if control.is_leader() {
                let (commands, step) = self.run_round(&control).await;
                due = Instant::now() + step;
                for (node, command) in commands {
                    if undecided.insert(node) {
                        proposals.push(self.groups.propose_control(command).map(move |()| node));
                    }
                }
            } else {
                self.heartbeats.resign();
                proposals.clear();
                undecided.clear();
                // An error means that the group is closed because the node is shutting down.
                if role.wait_for(|role| *role == Some(Role::Leader)).await.is_err() {
                    return;
                }
            }
            // Both branches are cancel safe.
            while let Some(node) = tokio::select! {
                biased;
                Some(node) = proposals.next() => Some(node),
                () = sleep_until(due) => None,
            } {
                undecided.remove(&node);
            }
        }
    }

    /// Runs one round as the leader. Returns what to propose for which node, and the time until the next round.
    async fn run_round(&self, group: &Group) -> (BTreeMap<NodeId, Command>, Duration) {
        let unconfirmed = || (BTreeMap::new(), self.lease.tick());
        let Some(since) = self.leads_since(group).await else { return unconfirmed() };
        if !self.ctx.control.state().is_bootstrapped() {
            self.propose_bootstrap().await;
        }
        let (control, index) = self.applied_state();
        // The state must not contain the entries of a later leader, whose grants this one does not know.
        if self.confirmed_since(group) != Some(since) {
            return unconfirmed();
        }
        self.heartbeats.fence_suspended(&control, index, since, &self.lease);
        if self.yield_if_unreachable(group, &control).await {
            return unconfirmed();
        }
        let mut detector = self.detector.lock();
        let decisions = detector.decide(&control, index);
        let step = self.lease.next_check(detector.is_alert(&control), self.ctx.now_ms());
        detector.clock.allow(step + self.lease.tick());
        drop(detector);
        (self.commands_for(group, &decisions, &control, since), step)
    }

    /// Transfers the leadership if this node's links are at fault. Returns whether it has tried.
    async fn yield_if_unreachable(&self, group: &Group, control: &Control) -> bool {
        let is_voter = |node| group.watch().borrow().voters.contains(&node);
        let responds = |node| group.has_responded(node, self.lease.heartbeat_gap());
        let Some(successor) = self.detector.lock().successor(control, is_voter, responds) else {
            return false;
        };
        tracing::warn!(
            "several nodes are running but have a broken link to this one, so it gives up leading the control group; check its network, and that its cluster port accepts connections"
        );
        if let Err(error) = group.transfer_leader(successor).await {
            tracing::debug!(%error, "leadership transfer failed");
        }
        true
    }

    /// Turns decisions into commands, with at most one for each node.
    fn commands_for(
        &self,
        group: &Group,
        decisions: &[Decision],
        control: &Control,
        since: Instant,
    ) -> BTreeMap<NodeId, Command> {
        let mut commands = BTreeMap::new();
        for decision in decisions {
            match *decision {
                Decision::Suspend(mut suspend) => {
                    // A node that the log cannot reach lags before its link has been broken for long enough to be reported.
                    if suspend.symptom() == Symptom::Lag
                        && !group.has_responded(suspend.id, self.lease.ttl)
                        && suspend.id != self.ctx.own.id
                    {
                        suspend.set_symptom(Symptom::Link);
                        suspend.peer = self.ctx.own.id;
                    }
                    commands.insert(suspend.id, Command::Suspend(suspend));
                }
                Decision::Resume(resume) => drop(commands.insert(resume.id, Command::Resume(resume))),
                Decision::Down { id, .. } => {
                    if let Some(node) = control.node(id) {
                        self.heartbeats.retire(node, since, &self.lease);
                    }
                }
            }
        }
        // A retired node gets no lease and blocks the barrier, so it must go down even if it has recovered meanwhile.
        for node in control.nodes().filter(|node| node.up && self.heartbeats.is_retired(node)) {
            commands
                .insert(node.id, Command::NodeDown(NodeDown { id: node.id, incarnation: node.incarnation }));
        }
        commands
    }

    /// Returns when this node's leadership began, if a quorum has recently confirmed it.
    fn confirmed_since(&self, control: &Group) -> Option<Instant> {
        let confirmed =
            control.confirmed().filter(|confirmed| confirmed.sent_at.elapsed() < MAX_CONFIRMATION_AGE)?;
        self.heartbeats.leads_since(confirmed.term)
    }

    /// Returns when this node's leadership began, if a quorum confirms that it still leads. Leadership begins once the
    /// local state contains everything committed in earlier terms.
    async fn leads_since(&self, control: &Group) -> Option<Instant> {
        if let Some(since) = self.confirmed_since(control) {
            return Some(since);
        }
        self.detector.lock().clock.allow(Duration::ZERO);
        tokio::time::timeout(CONFIRM_TIMEOUT, control.linearize()).await.ok()?.ok()?;
        let term = control.confirmed()?.term;
        Some(self.heartbeats.leads_since(term).unwrap_or_else(|| {
            *self.detector.lock() = FailureDetector::new(self.ctx.own.id, self.lease);
            self.heartbeats.begin_term(term)
        }))
    }

    /// Proposes the first command of a cluster, with its members and shard placement.
    async fn propose_bootstrap(&self) {
        let Some(formation) = self.membership.formation() else { return };
        // Members start as up, because down would retire these incarnations permanently.
        let record = |member| Node { up: true, ..to_node_record(member) };
        let nodes: Vec<Node> = formation.members.iter().map(record).collect();
        let replicas = replicas_from_wire(formation.replicas);
        let form = Bootstrap {
            cluster_id: formation.cluster_id.clone(),
            shards: formation.shards,
            placement: place_in_zones(&Zones::of(&nodes), formation.shards, replicas, &[]),
            nodes,
            replicas: replicas_to_wire(replicas),
            level: formation.level,
        };
        self.groups.propose_control(Command::Bootstrap(form)).await;
    }

    /// Handles a report of an incarnation that was granted a lease before.
    pub(crate) fn handle_report(&self, node: NodeId, incarnation: u64, applied: u64) {
        if self.groups.leads(CONTROL) {
            self.detector.lock().record(node, incarnation, applied, None);
            self.record(node, incarnation, applied);
        }
    }

    fn record(&self, node: NodeId, incarnation: u64, applied: u64) -> Option<u64> {
        self.heartbeats.record(|| self.applied_state(), node, incarnation, applied)
    }

    /// Returns the current state, and an index that it covers.
    fn applied_state(&self) -> (Arc<Control>, u64) {
        // The index changes after the state, so it must be read first.
        let index = *self.ctx.control.applied().borrow();
        (self.ctx.control.state(), index)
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
        self.detector.lock().record(id, incarnation, beat.applied, Some(beat.condition.unwrap_or_default()));
        let fresh = Node { up: true, leaving: known.leaving, ..to_node_record(&info) };
        let is_current = Node { since_ms: 0, ..known.clone() } == fresh;
        if !is_current && !is_retired {
            // An incarnation that was declared down stays down. The node will rejoin as a new one.
            if known.incarnation == incarnation && !known.up {
                return None;
            }
            if beat.applied + MAX_APPLY_LAG < *self.ctx.control.applied().borrow() {
                return None;
            }
            // A process that was declared down would otherwise rejoin at once with the same fault.
            let is_rejoining = !known.up && start_count(known.incarnation) == start_count(incarnation);
            if is_rejoining && !self.detector.lock().has_recovered(id, incarnation) {
                return None;
            }
            self.groups.propose_control(Command::NodeUp(NodeUp { node: Some(fresh) })).await;
        }
        let min_applied_index = self.record(id, incarnation, beat.applied)?;
        let ttl = self.heartbeats.grantable_ttl(group.confirmed(), self.lease.ttl)?;
        let ttl_ms = u32::try_from(ttl.as_millis()).unwrap_or(u32::MAX);
        Some(Grant { sequence: beat.sequence, ttl_ms, min_applied_index, now_ms: self.ctx.now_ms() })
    }
}
