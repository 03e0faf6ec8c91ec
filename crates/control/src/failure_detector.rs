//! The control leader's failure detector: decides which nodes to suspend, to resume and to declare down.
//!
//! | Symptom | Test |
//! |---|---|
//! | Silence | No heartbeat has arrived for as long as a lease lasts. |
//! | Disk | Its heartbeat reports a write or sync that has run for that long. |
//! | Lag | It is behind the control log, and has applied nothing for that long. |
//! | Link | It or a peer reports that the other has not answered for that long, although both send heartbeats. |
//!
//! A node with a symptom is suspended, and resumed once it has none. It is declared down when it has been suspended for
//! the failure timeout, or at once if it is silent and all other nodes find that its address refuses connections.
//!
//! If most nodes are silent although they answer the leader's Raft calls, the fault is the leader's own: it can open
//! connections but accepts none, as behind a stateful firewall. It then hands over instead of suspending them all. That is
//! an ordinary leadership transfer, which is safe at any time. `broken_links.rs` chooses which end of a link to suspend,
//! and has the other reason to hand over.
//!
//! All times are on an [`ObservedClock`], which stands still while the leader is paused or has no quorum. No guarantee
//! depends on these decisions being right: `heartbeat_table.rs` checks by the real clock that a lease has expired before
//! anything relies on that. Start at [`FailureDetector::decide`].

mod broken_links;

use std::collections::BTreeMap;
use std::time::Duration;

use zwerm_peers::proto::NodeCondition;
use zwerm_raft::NodeId;
use zwerm_sabotage::inject_bug;
use zwerm_state_machine::Control;
use zwerm_state_machine::level::OLDEST;
use zwerm_state_machine::records::{Node, Resume, Suspend, Symptom};

use crate::lease::LeaseConfig;
use crate::observed_clock::ObservedClock;

/// The maximum lag, in applied control entries, of a node that comes up or resumes. From then on, every SUBSCRIBE in
/// the cluster waits for that node.
pub(crate) const MAX_APPLY_LAG: u64 = 256;

/// What the leader should propose for a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decision {
    Suspend(Suspend),
    Resume(Resume),
    Down { id: NodeId, incarnation: u64 },
}

/// What the leader has observed of one incarnation.
#[derive(Debug)]
struct Observation {
    heard_at: Duration,
    /// Since when its heartbeats have arrived without a gap.
    steady_since: Duration,
    applied: u64,
    /// Since when it has been behind without applying anything.
    stuck_since: Option<Duration>,
    condition: NodeCondition,
    healthy_since: Option<Duration>,
    /// The version at which its suspension began, and when this leader first saw that.
    suspended: Option<(u64, Duration)>,
}

impl Observation {
    fn new(now: Duration) -> Self {
        let (applied, stuck_since, condition, healthy_since, suspended) = Default::default();
        Self { heard_at: now, steady_since: now, applied, stuck_since, condition, healthy_since, suspended }
    }

    fn disk_stall(&self) -> Duration {
        Duration::from_millis(self.condition.disk_stall_ms.into())
    }
}

/// The observations of one term of leadership.
#[derive(Debug)]
pub(crate) struct FailureDetector {
    leader: NodeId,
    timing: LeaseConfig,
    pub(crate) clock: ObservedClock,
    /// By node and incarnation. It has the incarnations that are up, and those that have recently asked to come up.
    observed: BTreeMap<(NodeId, u64), Observation>,
    /// When a follower last reported a node as unreachable, unless that was longer ago than a lease lasts.
    missed_at: BTreeMap<NodeId, Duration>,
}

impl FailureDetector {
    pub(crate) fn new(leader: NodeId, timing: LeaseConfig) -> Self {
        Self {
            leader,
            timing,
            clock: ObservedClock::new(),
            observed: BTreeMap::new(),
            missed_at: BTreeMap::new(),
        }
    }

    /// Records a heartbeat, or a report if it has no `condition`.
    pub(crate) fn record(
        &mut self,
        id: NodeId,
        incarnation: u64,
        applied: u64,
        condition: Option<NodeCondition>,
    ) {
        let now = self.clock.now();
        let seen = self.observed.entry((id, incarnation)).or_insert_with(|| Observation::new(now));
        if now >= seen.heard_at + self.timing.heartbeat_gap() {
            (seen.steady_since, seen.stuck_since) = (now, None);
        }
        seen.heard_at = now;
        if std::mem::replace(&mut seen.applied, applied) != applied {
            seen.stuck_since = None;
        }
        if let Some(condition) = condition {
            if id != self.leader {
                self.missed_at.extend(condition.unreachable.iter().map(|peer| (*peer, now)));
            }
            seen.condition = condition;
        }
    }

    /// Returns whether an incarnation has had no symptom for a while, as of the last decision.
    pub(crate) fn has_recovered(&self, id: NodeId, incarnation: u64) -> bool {
        let since = self.observed.get(&(id, incarnation)).and_then(|seen| seen.healthy_since);
        since.is_some_and(|since| self.clock.now() >= since + self.timing.settling_time())
    }

    /// Returns whether something may soon cross a threshold, so that the next decision should follow shortly.
    pub(crate) fn is_alert(&self, control: &Control) -> bool {
        let now = self.clock.now();
        self.observed.iter().any(|((id, _), seen)| {
            !control.is_active(*id)
                || now >= seen.heard_at + self.timing.settling_time()
                || !seen.disk_stall().is_zero()
                || seen.condition.unreachable.iter().any(|peer| control.is_active(*peer))
        })
    }

    /// Returns what to propose, given the leader's state and the index that it has applied.
    pub(crate) fn decide(&mut self, control: &Control, index: u64) -> Vec<Decision> {
        let now = self.clock.now();
        self.follow(control, index, now);
        let survey = Survey::new(self, control, now);
        let healthy: Vec<bool> = self
            .observed
            .iter()
            .map(|((id, incarnation), seen)| survey.has_no_symptom(*id, *incarnation, seen, index))
            .collect();
        for (seen, is_healthy) in self.observed.values_mut().zip(healthy) {
            seen.healthy_since = is_healthy.then(|| seen.healthy_since.unwrap_or(now));
        }
        Survey::new(self, control, now).decide()
    }

    /// Returns the voter to hand over to, if the fault is in this leader's own links. `responds` tells whether a node
    /// answers its Raft calls.
    pub(crate) fn successor(
        &self,
        control: &Control,
        is_voter: impl Fn(NodeId) -> bool,
        responds: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        // If all disks have stalled, no successor can store a vote.
        if self.observations(self.leader).any(|seen| !seen.disk_stall().is_zero()) {
            return None;
        }
        let survey = Survey::new(self, control, self.clock.now());
        let is_eligible =
            |id: NodeId| id != self.leader && control.is_active(id) && is_voter(id) && responds(id);
        survey
            .successor_of_unreachable_leader(is_eligible, &responds)
            .or_else(|| survey.successor_of_obstacle(is_eligible))
    }

    /// Returns what was observed of all incarnations of a node.
    fn observations(&self, id: NodeId) -> impl Iterator<Item = &Observation> {
        self.observed.range((id, 0)..=(id, u64::MAX)).map(|(_, seen)| seen)
    }

    /// Brings the observations in line with the leader's state.
    fn follow(&mut self, control: &Control, index: u64, now: Duration) {
        let expiry = self.timing.expiry();
        self.missed_at.retain(|_, at| now < *at + expiry);
        self.observed.retain(|(id, incarnation), seen| {
            control.node(*id).is_some_and(|node| {
                let is_joining = *incarnation > node.incarnation && now < seen.heard_at + expiry;
                is_joining || (node.up && node.incarnation == *incarnation)
            })
        });
        for node in control.nodes().filter(|node| node.up) {
            let seen =
                self.observed.entry((node.id, node.incarnation)).or_insert_with(|| Observation::new(now));
            seen.stuck_since = (seen.applied < index).then(|| seen.stuck_since.unwrap_or(now));
            seen.suspended = control.suspension(node.id).map(|suspension| {
                let known = seen.suspended.filter(|(version, _)| *version == suspension.version);
                known.unwrap_or((suspension.version, now))
            });
        }
    }
}

/// The observations of the nodes that are up, at one moment.
struct Survey<'a> {
    detector: &'a FailureDetector,
    timing: LeaseConfig,
    control: &'a Control,
    now: Duration,
    up: BTreeMap<NodeId, (&'a Node, &'a Observation)>,
}

impl<'a> Survey<'a> {
    fn new(detector: &'a FailureDetector, control: &'a Control, now: Duration) -> Self {
        let observation =
            |node: &'a Node| Some((node.id, (node, detector.observed.get(&(node.id, node.incarnation))?)));
        let up = control.nodes().filter(|node| node.up).filter_map(observation).collect();
        Self { detector, timing: detector.timing, control, now, up }
    }

    fn has_expired(&self, since: Duration) -> bool {
        self.now >= since + self.timing.expiry()
    }

    fn is_heard(&self, seen: &Observation) -> bool {
        self.now < seen.heard_at + self.timing.heartbeat_gap()
    }

    /// Returns whether any incarnation of a node is heard. A node that has restarted has a new one.
    fn hears_from(&self, id: NodeId) -> bool {
        self.detector.observations(id).any(|seen| self.is_heard(seen))
    }

    /// Returns whether a node has sent heartbeats for so long that no report about its links is left from an earlier fault.
    fn is_steady(&self, seen: &Observation) -> bool {
        self.is_heard(seen) && self.has_expired(seen.steady_since)
    }

    fn is_silent(&self, id: NodeId, seen: &Observation) -> bool {
        inject_bug!(ObservedSilence, return self.has_expired(seen.heard_at));
        id != self.detector.leader && self.has_expired(seen.heard_at)
    }

    /// Returns the nodes that serve clients and send heartbeats. Only links to them count against a node.
    fn active(&self) -> impl Iterator<Item = (NodeId, &'a Observation)> {
        let all = self.up.iter().map(|(id, (_, seen))| (*id, *seen));
        all.filter(|(id, seen)| self.control.is_active(*id) && self.is_heard(seen))
    }

    fn local_symptom(&self, seen: &Observation) -> Option<Symptom> {
        if seen.disk_stall() >= self.timing.expiry() {
            return Some(Symptom::Disk);
        }
        seen.stuck_since.filter(|since| self.has_expired(*since)).map(|_| Symptom::Lag)
    }

    fn has_no_symptom(&self, id: NodeId, incarnation: u64, seen: &Observation, index: u64) -> bool {
        // A node that serves needs no recovery, and skipping it keeps a round linear in the number of nodes.
        let is_serving = seen.suspended.is_none()
            && self.control.node(id).is_some_and(|node| node.up && node.incarnation == incarnation);
        !is_serving
            && self.is_heard(seen)
            && seen.applied + MAX_APPLY_LAG >= index
            && self.local_symptom(seen).is_none()
            && self.broken_links(id, seen).next().is_none()
            && !self.is_making_way((id, seen))
    }

    fn decide(&self) -> Vec<Decision> {
        let mut decisions: Vec<Decision> =
            self.up.values().filter_map(|(node, seen)| self.decide_for(node, seen)).collect();
        // One at a time, because suspending a node may remove the symptoms of others.
        if decisions.is_empty() {
            let link = || self.end_of_broken_link().or_else(|| self.obstacle_of_two());
            decisions.extend(self.stalled_node().or_else(link));
        }
        decisions
    }

    /// Decides about a node that is silent or suspended.
    fn decide_for(&self, node: &Node, seen: &Observation) -> Option<Decision> {
        let Node { id, incarnation, .. } = *node;
        let down = Decision::Down { id, incarnation };
        let is_silent = self.is_silent(id, seen);
        // A cluster that has yet to raise its level suspends no node, and waits for a lost one to be removed.
        if is_silent && (self.control.level() < OLDEST || self.has_crashed(id)) {
            return Some(down);
        }
        let Some((_, since)) = seen.suspended else {
            return is_silent.then(|| self.suspend(id, Symptom::Silence, 0)).flatten();
        };
        let base = self.control.suspension_version(id);
        if self.detector.has_recovered(id, incarnation) && seen.condition.suspension_version == base {
            return Some(Decision::Resume(Resume { id, incarnation, base }));
        }
        // A node that has just returned gets a moment to reconnect to the others and to catch up.
        let is_returning =
            self.is_heard(seen) && (seen.healthy_since.is_some() || !self.has_expired(seen.steady_since));
        let grace = if is_returning { self.timing.expiry() } else { Duration::ZERO };
        let is_overdue = self.now >= since + self.timing.failure_timeout + grace;
        (is_overdue || self.control.has_too_many_deferred_kicks(id)).then_some(down)
    }

    /// Returns whether every active node finds that nothing listens at a node's address.
    fn has_crashed(&self, id: NodeId) -> bool {
        self.active().next().is_some() && self.active().all(|(_, seen)| seen.condition.refused.contains(&id))
    }

    /// Returns whether a majority of the members stays active without `count` more of them.
    fn can_spare(&self, count: usize) -> bool {
        let members = self.control.nodes().filter(|node| node.up || !node.leaving).count();
        self.active().count().saturating_sub(count) > members / 2
    }

    fn stalled_node(&self) -> Option<Decision> {
        // When shared storage stalls, no node is better than another. The reports do not all arrive at once.
        let stalling =
            self.active().filter(|(_, seen)| seen.disk_stall() >= self.timing.expiry() / 2).count();
        let (id, symptom) = self.active().find_map(|(id, seen)| Some((id, self.local_symptom(seen)?)))?;
        self.suspend(id, symptom, 0).filter(|_| self.can_spare(stalling.max(1)))
    }

    /// Returns the node to hand over to, if most nodes answer the leader but cannot reach it.
    fn successor_of_unreachable_leader(
        &self,
        is_eligible: impl Fn(NodeId) -> bool,
        responds: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        inject_bug!(YieldWhenUnreachable, return None);
        let is_blocked = |id: NodeId| id != self.detector.leader && !self.hears_from(id) && responds(id);
        let (successor, _) = self
            .up
            .iter()
            .find(|(id, (_, seen))| self.is_silent(**id, seen) && is_blocked(**id) && is_eligible(**id))?;
        let blocked = self.control.nodes().filter(|node| is_blocked(node.id)).count();
        (blocked > self.control.nodes().count() / 2).then_some(*successor)
    }

    fn suspend(&self, id: NodeId, symptom: Symptom, peer: NodeId) -> Option<Decision> {
        let incarnation = self.control.node(id)?.incarnation;
        let base = self.control.suspension_version(id);
        Some(Decision::Suspend(Suspend { id, incarnation, base, symptom: symptom.into(), peer }))
    }
}

#[cfg(test)]
mod tests;
