//! What this node observes about itself: a stalled disk, peers that do not answer, and pauses of its own process.
//!
//! Heartbeats carry the first two to the failure detector (`failure_detector.rs`), and alarms name all three. A peer is
//! probed only while an answer from it is overdue, or while this node has no lease or is about to lose it. A
//! healthy cluster therefore sends almost no probes. Start at [`SymptomMonitor::run`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use zwerm_peers::proto::NodeCondition;
use zwerm_peers::{Peers, Reachability};
use zwerm_raft::{Host, NodeId};
use zwerm_sabotage::inject_bug;
use zwerm_state_machine::Control;

use crate::context::NodeContext;
use crate::lease::{Lease, LeaseConfig};
use crate::observed_clock::ObservedClock;

/// The shortest pause of this process that is recorded.
const MIN_PAUSE: Duration = Duration::from_secs(1);

/// A time in which this process did not run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pause {
    /// When the process ran again.
    pub ended: Instant,
    /// How long it lasted.
    pub length: Duration,
}

/// The observations that the leader should learn without delay.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Findings {
    is_disk_stalled: bool,
    unreachable: Vec<NodeId>,
    refused: Vec<NodeId>,
    inactive_probers: Vec<NodeId>,
}

/// The current observations of this node.
pub struct Symptoms {
    host: Host,
    timing: LeaseConfig,
    findings: watch::Sender<Findings>,
    pauses: Mutex<Vec<Pause>>,
    /// When each peer last probed this node, if that was a moment ago.
    probed_by: Mutex<BTreeMap<NodeId, Instant>>,
    /// While this node should lead no group, the peers whose last probe reported a lease.
    lease_holders: watch::Sender<BTreeSet<NodeId>>,
}

impl std::fmt::Debug for Symptoms {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Symptoms").field("findings", &*self.findings.borrow()).finish_non_exhaustive()
    }
}

impl Symptoms {
    /// Creates an empty record for a [`SymptomMonitor`] to fill.
    #[must_use]
    pub fn new(host: Host, timing: LeaseConfig) -> Self {
        let (findings, pauses, probed_by, lease_holders) = Default::default();
        Self { host, timing, findings, pauses, probed_by, lease_holders }
    }

    /// Returns for how long a write or sync has been running, if that is long enough to suspend this node.
    #[must_use]
    pub fn disk_stall(&self) -> Option<Duration> {
        Some(self.host.disk_stall()).filter(|stall| *stall >= self.timing.expiry())
    }

    /// Returns the members that have not answered for as long as a lease lasts, including those that are down.
    #[must_use]
    pub fn unreachable_peers(&self) -> Vec<NodeId> {
        self.findings.borrow().unreachable.clone()
    }

    /// Returns the last two pauses of this process that lasted a second or more, oldest first.
    #[must_use]
    pub fn recent_pauses(&self) -> Vec<Pause> {
        self.pauses.lock().clone()
    }

    /// Records a probe from a peer. Its process is then alive even if its address refuses connections, so it is behind a
    /// firewall and gets the whole failure timeout. Declaring a node down later is always safe.
    pub fn record_probe(&self, from: NodeId) {
        inject_bug!(ProbeProvesLife, return);
        self.probed_by.lock().insert(from, Instant::now());
    }

    /// Returns whether the lease has expired, or has missed several renewals and is about to.
    pub(crate) fn is_losing(&self, lease: &Lease) -> bool {
        lease.remaining().is_none_or(|left| left < self.timing.settling_time())
    }

    fn recent_probers(&self) -> Vec<NodeId> {
        let mut probed_by = self.probed_by.lock();
        probed_by.retain(|_, at| at.elapsed() < self.timing.heartbeat_gap());
        probed_by.keys().copied().collect()
    }

    pub(crate) fn watch_findings(&self) -> watch::Receiver<Findings> {
        self.findings.subscribe()
    }

    pub(crate) fn watch_lease_holders(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.lease_holders.subscribe()
    }

    /// Returns what a heartbeat reports, or `None` if there is nothing to say.
    pub(crate) fn condition(&self, suspension_version: u64) -> Option<NodeCondition> {
        let Findings { unreachable, refused, inactive_probers, .. } = self.findings.borrow().clone();
        let stall = Some(self.host.disk_stall()).filter(|stall| *stall >= self.timing.interval);
        let disk_stall_ms = stall.map_or(0, |stall| u32::try_from(stall.as_millis()).unwrap_or(u32::MAX));
        Some(NodeCondition { suspension_version, disk_stall_ms, unreachable, refused, inactive_probers })
            .filter(|condition| *condition != NodeCondition::default())
    }

    fn record_wake_up(&self, due: Instant) {
        let length = due.elapsed();
        if length >= MIN_PAUSE {
            tracing::warn!(
                milliseconds = length.as_millis(),
                "this process was paused or starved of CPU time"
            );
            let mut pauses = self.pauses.lock();
            pauses.push(Pause { ended: Instant::now(), length });
            if pauses.len() > 2 {
                pauses.remove(0);
            }
        }
    }
}

/// What is known about the link to one peer. Times are on the observed clock.
#[derive(Debug, Default)]
struct Link {
    unanswered_since: Option<Duration>,
    is_refused: bool,
    is_probing: bool,
    next_probe: Duration,
    /// The answer to the last probe since this node lost its lease.
    has_lease: Option<bool>,
    /// Whether the last answer said that this node is suspended. A node that the log cannot reach learns it no other way.
    reports_suspension: bool,
}

/// Keeps [`Symptoms`] current.
#[derive(Debug)]
pub struct SymptomMonitor {
    ctx: NodeContext,
    peers: Peers,
    lease: Arc<Lease>,
    symptoms: Arc<Symptoms>,
    clock: ObservedClock,
    sampled_at: Duration,
    links: BTreeMap<NodeId, Link>,
    without_lease_since: Option<Duration>,
}

impl SymptomMonitor {
    /// Creates the monitor of this node.
    #[must_use]
    pub fn new(ctx: NodeContext, peers: Peers, lease: Arc<Lease>, symptoms: Arc<Symptoms>) -> Self {
        let (sampled_at, links, without_lease_since) = Default::default();
        Self {
            ctx,
            peers,
            lease,
            symptoms,
            clock: ObservedClock::new(),
            sampled_at,
            links,
            without_lease_since,
        }
    }

    /// Observes until the node shuts down.
    pub async fn run(mut self) {
        let timing = self.symptoms.timing;
        let peers = self.peers.clone();
        // At most one for each member.
        let mut probes = FuturesUnordered::new();
        loop {
            let control = self.ctx.control.state();
            for node in self.sample(&control) {
                probes.push(peers.probe(node, timing.ttl).map(move |reply| (node, reply.ok())));
            }
            self.publish(&control);
            let step = timing.next_check(self.is_alert(&control), self.ctx.now_ms());
            drop(control);
            self.clock.allow(step + timing.tick());
            let due = Instant::now() + step;
            // Both branches are cancel safe.
            while let Some((node, reply)) = tokio::select! {
                biased;
                () = sleep_until(due) => None,
                Some(probed) = probes.next() => Some(probed),
            } {
                let link = self.links.entry(node).or_default();
                link.is_probing = false;
                link.has_lease = reply.map(|reply| reply.has_lease);
                link.reports_suspension = reply.is_some_and(|reply| reply.is_caller_suspended);
            }
            self.symptoms.record_wake_up(due);
        }
    }

    /// Updates the links, and returns the peers to probe now.
    fn sample(&mut self, control: &Control) -> Vec<NodeId> {
        let now = self.clock.now();
        let previous = std::mem::replace(&mut self.sampled_at, now);
        self.without_lease_since = (!self.lease.is_valid()).then(|| self.without_lease_since.unwrap_or(now));
        let timing = self.symptoms.timing;
        let seeks_leases = self.seeks_leases(control);
        let own = self.ctx.own.id;
        self.links.retain(|node, _| control.node(*node).is_some());
        // The peers must know that this node is alive before its silence has lasted for a whole lease.
        let is_losing_lease = self.symptoms.is_losing(&self.lease);
        let probers = self.symptoms.recent_probers();
        let mut due = Vec::new();
        for node in control.nodes().map(|node| node.id).filter(|node| *node != own) {
            let link = self.links.entry(node).or_default();
            let reachability = self.peers.sample_reachability(node);
            link.is_refused = reachability == Reachability::Refused && !probers.contains(&node);
            link.unanswered_since =
                (reachability != Reachability::Answering).then(|| link.unanswered_since.unwrap_or(previous));
            link.reports_suspension &= is_losing_lease;
            inject_bug!(LearnSuspensionFromProbes, link.reports_suspension = false);
            link.has_lease = link.has_lease.filter(|_| seeks_leases || link.reports_suspension);
            let is_overdue = link.unanswered_since.is_some_and(|since| now >= since + timing.settling_time());
            if (is_overdue || is_losing_lease) && !link.is_probing && now >= link.next_probe {
                (link.is_probing, link.next_probe) = (true, now + timing.interval / 2);
                due.push(node);
            }
        }
        due
    }

    /// Returns whether this node is suspended, or has been without a lease for longer than a change of leader explains.
    fn seeks_leases(&self, control: &Control) -> bool {
        let settled = |since: Duration| self.sampled_at >= since + self.symptoms.timing.settling_time();
        control.suspension(self.ctx.own.id).is_some() || self.without_lease_since.is_some_and(settled)
    }

    /// Returns whether something may soon cross a threshold. A peer that is down can stay unreachable for days.
    fn is_alert(&self, control: &Control) -> bool {
        let is_up = |node: NodeId| control.node(node).is_some_and(|node| node.up);
        self.symptoms.is_losing(&self.lease)
            || self.symptoms.host.disk_stall() >= self.symptoms.timing.interval
            || self.links.iter().any(|(node, link)| link.unanswered_since.is_some() && is_up(*node))
    }

    fn publish(&self, control: &Control) {
        let peers_with = |test: &dyn Fn(&Link) -> bool| -> Vec<NodeId> {
            self.links.iter().filter(|(_, link)| test(link)).map(|(node, _)| *node).collect()
        };
        let has_expired = |since: Duration| self.sampled_at >= since + self.symptoms.timing.expiry();
        let mut inactive_probers = self.symptoms.recent_probers();
        inactive_probers.retain(|node| !control.is_active(*node));
        let findings = Findings {
            is_disk_stalled: self.symptoms.disk_stall().is_some(),
            unreachable: peers_with(&|link| link.unanswered_since.is_some_and(has_expired)),
            refused: peers_with(&|link| link.is_refused),
            inactive_probers,
        };
        let unreachable = findings.unreachable.iter();
        inject_bug!(StopCallsToUnreachable, unreachable = Default::default());
        unreachable.for_each(|node| self.peers.mark_unreachable(*node));
        replace_if_changed(&self.symptoms.findings, findings);
        let holders = peers_with(&|link| link.has_lease == Some(true));
        let members = control.nodes().count();
        let without_lease = 1 + peers_with(&|link| link.has_lease == Some(false)).len();
        self.lease.set_has_better_server(without_lease <= members / 2);
        replace_if_changed(&self.symptoms.lease_holders, holders.into_iter().collect());
    }
}

fn replace_if_changed<T: PartialEq>(watched: &watch::Sender<T>, value: T) {
    watched.send_if_modified(|known| {
        let has_changed = *known != value;
        *known = value;
        has_changed
    });
}
