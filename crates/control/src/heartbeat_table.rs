//! The control leader's heartbeat table. It determines which leases may be renewed, which leases have
//! expired, and what all nodes that may serve have applied (the route barrier of P4).
//!
//! A new leader gives every node one lease duration to report, because its predecessor's leases may be valid for that
//! long. It grants leases only while a quorum confirms its leadership, and no lease outlasts that confirmation by more
//! than the lease duration. `lease.rs` has the safety argument, and `lease_grantor.rs` makes the proposals.
//!
//! # Why the index that all nodes have applied stays true
//!
//! It is computed from a state of the control group that has itself reached that index, and from the reports of all
//! incarnations that are up in that state. Any other incarnation is either down in that state, so its lease has expired,
//! or comes up in a later entry, and routes nothing before it has applied that entry. The index therefore never has to
//! decrease, and does not depend on who leads.
//!
//! It also leaves out a node that is suspended in that state and whose lease has expired. That node gets its next lease
//! only after it has applied its resumption, which is a later entry.
//!
//! The barrier cannot skip a node that has stopped reporting, even if its connections are refused. That node may be
//! running behind a partition, and acknowledging messages that it routes without the new route, until its lease expires.
//!
//! Start at [`HeartbeatTable::record`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use zwerm_raft::{Group, LeaderConfirmation, NodeId};
use zwerm_sabotage::inject_bug;
use zwerm_state_machine::Control;
use zwerm_state_machine::records::Node;

use crate::lease::LeaseConfig;

/// The maximum age of the leadership confirmation that a grant or a check for silent nodes relies on.
pub(crate) const MAX_CONFIRMATION_AGE: Duration = Duration::from_millis(800);

#[derive(Debug, Clone, Copy)]
struct LastHeartbeat {
    incarnation: u64,
    applied: u64,
    /// When the last heartbeat arrived that could be granted a lease, if any did in this term.
    at: Option<Instant>,
    /// The node is being declared down. It gets no more leases, even if another heartbeat arrives.
    declared_down: bool,
}

/// One period of leadership of the control group.
#[derive(Debug, Clone, Copy)]
struct Leadership {
    /// The Raft term. If it changes, another node may have led in between.
    term: u64,
    since: Instant,
}

/// The latest heartbeat of each node. Empty while this node does not lead.
#[derive(Debug, Default)]
pub struct HeartbeatTable {
    seen: Mutex<Seen>,
    leading: Mutex<Option<Leadership>>,
    /// The index that all nodes have applied. It changes only under the lock of `seen`, and only when it rises.
    applied: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct Seen {
    by_node: BTreeMap<NodeId, LastHeartbeat>,
    /// The suspended nodes whose leases have expired, with their incarnation and the version of that suspension.
    fenced: BTreeMap<NodeId, (u64, u64)>,
    /// The nodes that held back the index that all nodes have applied when it was last computed. It is computed again
    /// only when none of them still does, so a round of reports takes time in proportion to the number of nodes.
    slowest: Vec<NodeId>,
    /// How often the index was computed.
    #[cfg(test)]
    scans: usize,
}

impl Seen {
    /// Returns the last heartbeat of a node's current incarnation.
    fn last(&self, node: &Node) -> Option<&LastHeartbeat> {
        self.by_node.get(&node.id).filter(|seen| seen.incarnation == node.incarnation)
    }

    /// Returns whether every lease that this leader or an earlier one has granted to a node has expired.
    fn has_expired(&self, node: &Node, since: Instant, lease: &LeaseConfig) -> bool {
        self.last(node).and_then(|seen| seen.at).unwrap_or(since) + lease.expiry() <= Instant::now()
    }

    /// Returns whether the barrier waits for a node.
    fn may_serve(&self, control: &Control, node: &Node) -> bool {
        let suspension = control.suspension(node.id).map(|suspension| (node.incarnation, suspension.version));
        node.up && suspension.is_none_or(|suspension| self.fenced.get(&node.id) != Some(&suspension))
    }

    /// Returns the index that a node has reported, or 0.
    fn applied_by(&self, node: &Node) -> u64 {
        inject_bug!(BarrierCoversAllNodes if node.id == 2, return u64::MAX);
        self.last(node).map_or(0, |seen| seen.applied)
    }

    /// Returns the index that all nodes have applied if it has risen above `known`. `control` covers at least `index`.
    fn advance(&mut self, control: &Control, index: u64, known: u64) -> Option<u64> {
        while let Some(id) = self.slowest.last() {
            if control
                .node(*id)
                .is_some_and(|node| self.may_serve(control, node) && self.applied_by(node) <= known)
            {
                return None;
            }
            self.slowest.pop();
        }
        #[cfg(test)]
        {
            self.scans += 1;
        }
        let up = || control.nodes().filter(|node| self.may_serve(control, node));
        let applied = up().map(|node| self.applied_by(node)).min()?.min(index).max(known);
        self.slowest = up().filter(|node| self.applied_by(node) <= applied).map(|node| node.id).collect();
        (applied > known).then_some(applied)
    }
}

impl HeartbeatTable {
    /// Records a heartbeat or a report, and returns the index that all nodes have applied. Returns `None` if the
    /// incarnation is not up, is suspended or is being declared down. `control` returns the current state and an index that it covers.
    pub(crate) fn record(
        &self,
        control: impl Fn() -> (Arc<Control>, u64),
        node: NodeId,
        incarnation: u64,
        applied: u64,
    ) -> Option<u64> {
        let mut seen = self.seen.lock();
        // The state is read under the lock. The node may have been declared down since its heartbeat was checked, and a
        // new term may have cleared the `declared_down` marks.
        let (control, index) = control();
        let current = control.node(node).filter(|node| node.up && node.incarnation == incarnation);
        let is_up = current.is_some_and(|node| seen.last(node).is_none_or(|seen| !seen.declared_down));
        let may_renew = is_up && control.suspension(node).is_none();
        if is_up {
            let previous = current.and_then(|node| seen.last(node)?.at);
            let at = if may_renew { Some(Instant::now()) } else { previous };
            seen.by_node.insert(node, LastHeartbeat { incarnation, applied, at, declared_down: false });
        }
        let applied = self.advance(&mut seen, &control, index);
        may_renew.then_some(applied)
    }

    /// Updates and returns the index that all nodes have applied.
    fn advance(&self, seen: &mut Seen, control: &Control, index: u64) -> u64 {
        let known = *self.applied.borrow();
        let Some(advanced) = seen.advance(control, index, known) else { return known };
        debug_assert!(known < advanced && advanced <= index, "the barrier advances, but not past this node");
        self.applied.send_replace(advanced);
        advanced
    }

    /// Lets the barrier skip the suspended nodes whose leases have expired. `control` covers at least `index`, and must
    /// have been read during the leadership that began at `since`.
    pub(crate) fn fence_suspended(&self, control: &Control, index: u64, since: Instant, lease: &LeaseConfig) {
        let mut seen = self.seen.lock();
        let fenced = control.nodes().filter_map(|node| {
            let suspension = control.suspension(node.id)?;
            let has_expired = seen.has_expired(node, since, lease);
            inject_bug!(SkipOnlyExpired, has_expired = true);
            has_expired.then_some((node.id, (node.incarnation, suspension.version)))
        });
        seen.fenced = fenced.collect();
        self.advance(&mut seen, control, index);
    }

    /// Watches the index that all nodes have applied, which is 0 until it is known. It advances only on the leader.
    pub(crate) fn watch_applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Returns the duration of a lease granted now, measured from its heartbeat. It ends at most `ttl` after a quorum
    /// was asked to confirm this leader. Returns `None` if that confirmation is too old, or is for a term that has not
    /// begun here.
    pub(crate) fn grantable_ttl(
        &self,
        confirmed: Option<LeaderConfirmation>,
        ttl: Duration,
    ) -> Option<Duration> {
        let confirmed = confirmed.filter(|confirmed| self.leads_since(confirmed.term).is_some())?;
        let age = confirmed.sent_at.elapsed();
        ttl.checked_sub(age).filter(|left| age < MAX_CONFIRMATION_AGE && !left.is_zero())
    }

    /// Returns when this node began leading in `term`, or `None` if it has not.
    pub(crate) fn leads_since(&self, term: u64) -> Option<Instant> {
        self.leading.lock().filter(|leading| leading.term == term).map(|leading| leading.since)
    }

    /// Starts leadership in `term` and discards earlier heartbeats, which may belong to an older term.
    pub(crate) fn begin_term(&self, term: u64) -> Instant {
        // Count from now and not from the election, because the predecessor may have granted leases until now.
        let since = Instant::now();
        *self.leading.lock() = Some(Leadership { term, since });
        self.seen.lock().by_node.clear();
        since
    }

    /// Records that this node is not the leader.
    pub(crate) fn resign(&self) {
        let was_leading = self.leading.lock().take().is_some();
        if was_leading {
            self.seen.lock().by_node.clear();
        }
    }

    /// Returns whether a node may be declared down, because its lease has expired. If so, it gets no further lease,
    /// which would outlive the declaration.
    pub(crate) fn retire(&self, node: &Node, since: Instant, lease: &LeaseConfig) -> bool {
        let mut seen = self.seen.lock();
        let has_expired = seen.has_expired(node, since, lease);
        if has_expired {
            let retired =
                LastHeartbeat { incarnation: node.incarnation, applied: 0, at: None, declared_down: true };
            seen.by_node.insert(node.id, retired);
        }
        has_expired
    }

    /// Returns whether a node was [retired](Self::retire) in this term.
    pub(crate) fn is_retired(&self, node: &Node) -> bool {
        self.seen.lock().last(node).is_some_and(|seen| seen.declared_down)
    }

    /// Waits until every node that is up has applied `index` of the control group, rechecking at least every `poll_interval`.
    /// Returns `false` if this node loses leadership, which leaves the result unknown.
    pub(crate) async fn wait_applied(&self, group: &Group, index: u64, poll_interval: Duration) -> bool {
        inject_bug!(RouteBarrier, return group.is_leader());
        let mut applied = self.applied.subscribe();
        let mut role = group.role();
        role.mark_unchanged();
        loop {
            if !group.is_leader() {
                return false;
            }
            if *applied.borrow_and_update() >= index {
                return true;
            }
            tokio::select! {
                changed = role.changed() => if changed.is_err() { return false },
                changed = applied.changed() => if changed.is_err() { return false },
                // Leadership can end without either notification.
                () = tokio::time::sleep(poll_interval) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use zwerm_state_machine::level::NEWEST;
    use zwerm_state_machine::records::{
        Bootstrap, ControlCommand, NodeDown, Resume, Suspend, control_command::Command,
    };

    use super::*;
    use crate::placement::place;

    const LEASE: LeaseConfig = LeaseConfig {
        interval: Duration::from_millis(100),
        ttl: Duration::from_millis(1_000),
        margin: Duration::from_millis(200),
        failure_timeout: Duration::from_secs(10),
    };
    const STEP: Duration = Duration::from_millis(20);

    /// Returns a control state with node 1 up in incarnation 1.
    fn control() -> Control {
        control_of(&[1])
    }

    fn control_of(ids: &[NodeId]) -> Control {
        let node = |id: &NodeId| Node {
            id: *id,
            incarnation: 1,
            name: id.to_string(),
            up: true,
            newest_level: NEWEST,
            ..Node::default()
        };
        let nodes = ids.iter().map(node).collect();
        let placement = place(ids, 1, 3, &[]);
        let form =
            Bootstrap { cluster_id: "c".into(), nodes, shards: 1, placement, level: NEWEST, replicas: 0 };
        let mut control = Control::new();
        control.apply(&ControlCommand { at_ms: 1, ..ControlCommand::from(Command::Bootstrap(form)) });
        control
    }

    /// Returns a leadership confirmation for `term` that was requested just now.
    fn confirmed(term: u64) -> LeaderConfirmation {
        LeaderConfirmation { term, sent_at: Instant::now() }
    }

    /// Returns the expiry of the lease granted for a heartbeat that was sent at `sent` and received now.
    fn grant(leader: &HeartbeatTable, confirmed: LeaderConfirmation, sent: Instant) -> Option<Instant> {
        leader.record(|| (Arc::new(control()), 0), 1, 1, 0)?;
        leader.grantable_ttl(Some(confirmed), LEASE.ttl).map(|ttl| sent + ttl)
    }

    #[test]
    fn waiters_wake_only_when_the_slowest_node_advances() {
        let reports = HeartbeatTable::default();
        let control = Arc::new(control_of(&[1, 2, 3]));
        let mut advanced = reports.watch_applied();
        let mut record = |node, applied| {
            let min_applied_index = reports.record(|| (Arc::clone(&control), 12), node, 1, applied);
            let woken = advanced.has_changed().unwrap();
            advanced.mark_unchanged();
            (min_applied_index.unwrap(), woken)
        };
        assert_eq!(record(1, 7), (0, false), "two nodes have not reported");
        assert_eq!(record(2, 9), (0, false));
        assert_eq!(record(3, 8), (7, true));
        assert_eq!(record(2, 12), (7, false));
        assert_eq!(record(1, 10), (8, true));
        assert_eq!(record(1, 10), (8, false), "only its lease is renewed");
    }

    #[test]
    fn a_round_of_reports_scans_the_nodes_once_in_any_order() {
        let ids: Vec<NodeId> = (1..=100).collect();
        let table = HeartbeatTable::default();
        let control = Arc::new(control_of(&ids));
        for (round, stride) in (1..).zip([1, 99, 37, 1]) {
            for (position, id) in ids.iter().enumerate() {
                let applied = table.record(|| (Arc::clone(&control), round), id * stride % 100 + 1, 1, round);
                assert_eq!(applied, Some(if position == 99 { round } else { round - 1 }));
            }
        }
        assert_eq!(table.seen.lock().scans, 1 + 4);
    }

    #[test]
    fn barrier_waits_for_a_silent_node_until_it_is_down_and_never_passes_the_local_state() {
        let table = HeartbeatTable::default();
        let mut control = control_of(&[1, 2]);
        let record = |control: &Control, index, node, applied| {
            table.record(|| (Arc::new(control.clone()), index), node, 1, applied)
        };
        assert_eq!([record(&control, 5, 2, 5), record(&control, 6, 1, 6)], [Some(0), Some(5)]);
        assert_eq!(record(&control, 7, 1, 7), Some(5));
        control.apply(&ControlCommand::from(Command::NodeDown(NodeDown { id: 2, incarnation: 1 })));
        assert_eq!(record(&control, 8, 1, 9), Some(8), "entry 9 may bring up another node");
        // The leader is itself the node that is down, and has now applied entry 9.
        assert_eq!((record(&control, 9, 2, 9), *table.watch_applied().borrow()), (None, 9));
    }

    #[tokio::test(start_paused = true)]
    async fn barrier_skips_a_suspended_node_from_the_expiry_of_its_lease_until_it_resumes() {
        let table = HeartbeatTable::default();
        let since = table.begin_term(1);
        let mut control = control_of(&[1, 2]);
        let record = |control: &Control, index, node, applied| {
            table.record(|| (Arc::new(control.clone()), index), node, 1, applied)
        };
        let suspend =
            |base| Command::Suspend(Suspend { id: 2, incarnation: 1, base, ..Suspend::default() }).into();
        tokio::time::advance(LEASE.ttl).await;
        record(&control, 5, 2, 5);
        control.apply(&suspend(0));
        tokio::time::advance(LEASE.ttl).await;
        table.fence_suspended(&control, 6, since, &LEASE);
        assert_eq!([record(&control, 6, 1, 6), record(&control, 6, 2, 5)], [Some(5), None]);
        tokio::time::advance(LEASE.margin).await;
        table.fence_suspended(&control, 6, since, &LEASE);
        assert_eq!(*table.watch_applied().borrow(), 6);

        control.apply(&Command::Resume(Resume { id: 2, incarnation: 1, base: 1 }).into());
        assert_eq!([record(&control, 7, 1, 7), record(&control, 7, 2, 7)], [Some(6), Some(7)]);
        control.apply(&suspend(2));
        assert_eq!(record(&control, 8, 1, 8), Some(7), "it has had another lease since its first suspension");
    }

    #[test]
    fn heartbeat_is_ignored_if_the_node_was_declared_down_meanwhile() {
        let mut control = control();
        let down = Command::NodeDown(NodeDown { id: 1, incarnation: 1 });
        control.apply(&ControlCommand { at_ms: 2, ..ControlCommand::from(down) });
        let control = Arc::new(control);
        assert_eq!(HeartbeatTable::default().record(|| (Arc::clone(&control), 0), 1, 1, 0), None);
    }

    #[tokio::test(start_paused = true)]
    async fn node_is_declared_down_only_after_its_lease_expired() {
        let control = control();
        for late in (0..1_500).step_by(60).map(Duration::from_millis) {
            let leader = HeartbeatTable::default();
            let since = leader.begin_term(1);
            let mut until = Instant::now();
            for _ in 0..5 {
                let sent = Instant::now();
                tokio::time::advance(late).await;
                let is_declared_down = leader.retire(control.node(1).unwrap(), since, &LEASE);
                assert!(!is_declared_down || until <= Instant::now(), "while heartbeats come {late:?} late");
                until = until.max(grant(&leader, confirmed(1), sent).unwrap_or(until));
                tokio::time::advance(STEP).await;
            }
            while !leader.retire(control.node(1).unwrap(), since, &LEASE) && late < LEASE.ttl {
                tokio::time::advance(STEP).await;
            }
            assert!(until <= Instant::now(), "heartbeats {late:?} late");
            if late < LEASE.ttl {
                assert_eq!(
                    grant(&leader, confirmed(1), Instant::now()),
                    None,
                    "the node is being declared down"
                );
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn new_leader_waits_for_leases_of_the_old_leader() {
        let control = control();
        let old = HeartbeatTable::default();
        let new = HeartbeatTable::default();
        // The worst case: the new leader is elected right after the old one queried its quorum.
        old.begin_term(1);
        let last = confirmed(1);
        let since = new.begin_term(2);
        let mut until = Instant::now();
        let mut grants = 0;
        while !new.retire(control.node(1).unwrap(), since, &LEASE) {
            // Node 1 and the old leader are partitioned from the rest, and keep renewing for as long as they may.
            if let Some(end) = grant(&old, last, Instant::now()) {
                until = until.max(end);
                grants += 1;
            }
            tokio::time::advance(STEP).await;
        }
        assert!(grants > 10, "the old leader did grant: {grants}");
        assert!(until <= Instant::now());
        assert!(
            since.elapsed() <= LEASE.ttl + LEASE.margin + 2 * STEP,
            "the declaration is not delayed unnecessarily"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn reelected_leader_restarts_the_failure_timeout() {
        let control = control();
        let leader = HeartbeatTable::default();
        leader.begin_term(1);
        leader.record(|| (Arc::new(self::control()), 7), 1, 1, 7);
        tokio::time::advance(LEASE.ttl).await;
        // Another node led in between and may have granted leases just now.
        let since = leader.begin_term(3);
        tokio::time::advance(LEASE.margin + STEP).await;
        assert!(!leader.retire(control.node(1).unwrap(), since, &LEASE));
        tokio::time::advance(LEASE.ttl).await;
        assert!(leader.retire(control.node(1).unwrap(), since, &LEASE));
        assert_eq!(grant(&leader, confirmed(3), Instant::now()), None);
        assert!(leader.is_retired(control.node(1).unwrap()), "a late heartbeat changes nothing");
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_quorum_nothing_is_granted() {
        let leader = HeartbeatTable::default();
        assert_eq!(leader.grantable_ttl(None, LEASE.ttl), None);
        assert_eq!(leader.grantable_ttl(Some(confirmed(1)), LEASE.ttl), None, "its term has not begun");
        leader.begin_term(1);
        let last = Some(confirmed(1));
        tokio::time::advance(MAX_CONFIRMATION_AGE / 2).await;
        assert_eq!(leader.grantable_ttl(last, LEASE.ttl), Some(LEASE.ttl - MAX_CONFIRMATION_AGE / 2));
        assert_eq!(
            leader.grantable_ttl(Some(confirmed(2)), LEASE.ttl),
            None,
            "another node may have led in between"
        );
        tokio::time::advance(MAX_CONFIRMATION_AGE / 2).await;
        assert_eq!(leader.grantable_ttl(last, LEASE.ttl), None);
    }
}
