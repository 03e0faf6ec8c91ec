//! What the leader of the control group does: grants leases, and declares nodes up and down.
//!
//! Runs on every node and does nothing where the control group is led elsewhere. Raft's own heartbeats confirm that this
//! node still leads; a quorum is asked for it only when a term begins, or when they stay out. What may be granted, and who is
//! silent, `reports.rs` says. Start at [`Overseer::oversee`].

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use zwerm_machine::level::{ONE_TIME, said, said_replicas, unsaid, unsaid_replicas};
use zwerm_machine::records::{Form, Node, NodeDown, NodeUp, control_command::Command};
use zwerm_peers::proto::{Beat, Grant};
use zwerm_raft::{Confirmed, Group, NodeId, Role};

use crate::card::node_of;
use crate::groups::{CONTROL, Groups};
use crate::here::Here;
use crate::lease::LeaseConfig;
use crate::membership::Membership;
use crate::placement::place;
use crate::reports::{CONFIRMED_WITHIN, Reports};

/// For the confirmation that is asked for when a term begins, or when the last one is too old.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(600);
/// How far behind what this node has applied of the control group another one may be that is declared up: from then on
/// everybody's SUBSCRIBE waits for it.
const NEARLY_APPLIED: u64 = 256;

/// The leader of the control group, while that is this node.
#[derive(Debug)]
pub struct Overseer {
    here: Here,
    membership: Arc<Membership>,
    groups: Arc<Groups>,
    reports: Arc<Reports>,
    lease: LeaseConfig,
}

impl Overseer {
    /// Of leases with this timing.
    #[must_use]
    pub fn new(
        here: Here,
        membership: Arc<Membership>,
        groups: Arc<Groups>,
        reports: Arc<Reports>,
        lease: LeaseConfig,
    ) -> Self {
        Self { here, membership, groups, reports, lease }
    }

    /// Between two heartbeats.
    pub(crate) fn interval(&self) -> Duration {
        self.lease.interval
    }

    /// Oversees until the node stops.
    pub async fn oversee(&self) {
        let control = self.groups.control().await;
        let mut tick = tokio::time::interval(self.lease.interval / 2);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut role = control.role();
        loop {
            tick.tick().await;
            role.borrow_and_update();
            // An error means that the group is closed: the node is stopping.
            let stopped = if control.is_leader() {
                let again = self.lead(&control).await;
                tokio::select! {
                    changed = role.changed() => changed.is_err(),
                    () = tokio::time::sleep_until(again) => false,
                }
            } else {
                self.reports.resign();
                role.wait_for(|role| *role == Some(Role::Leader)).await.is_err()
            };
            if stopped {
                return;
            }
        }
    }

    /// One round as leader; when the next one is due.
    async fn lead(&self, control: &Group) -> Instant {
        let Some(since) = self.leads_since(control).await else { return Instant::now() };
        if !self.here.control.state().is_formed() {
            self.form().await;
        }
        self.declare_down(since).await;
        self.reports.next_silence(&self.here.control.state(), since, &self.lease)
    }

    /// Since when this node leads, if a quorum confirms that it still does. A term begins when the state here has all that
    /// was committed in earlier ones.
    async fn leads_since(&self, control: &Group) -> Option<Instant> {
        let begun = |confirmed: Confirmed| self.reports.leads_since(confirmed.term);
        let recent = |confirmed: &Confirmed| confirmed.asked.elapsed() < CONFIRMED_WITHIN;
        if let Some(since) = control.confirmed().filter(recent).and_then(begun) {
            return Some(since);
        }
        tokio::time::timeout(CONFIRM_TIMEOUT, control.linearize()).await.ok()?.ok()?;
        let confirmed = control.confirmed()?;
        Some(begun(confirmed).unwrap_or_else(|| self.reports.begin(confirmed.term)))
    }

    /// The first command of a cluster: its members and the placement of its shards.
    async fn form(&self) {
        let Some(formation) = self.membership.formation() else { return };
        let members: Vec<NodeId> = formation.members.iter().map(|member| member.id).collect();
        let replicas = said_replicas(formation.replicas);
        let form = Form {
            cluster_id: formation.cluster_id.clone(),
            // Up until found silent: down would mean that these incarnations are dead for ever.
            nodes: formation.members.iter().map(|member| Node { up: true, ..node_of(member) }).collect(),
            shards: formation.shards,
            placement: place(&members, formation.shards, replicas, &[]),
            // Absent where programs from before there were levels may be among the founders.
            replicas: unsaid_replicas(replicas),
            level: unsaid(formation.level),
        };
        self.groups.decide(Command::Form(form)).await;
    }

    /// Declares nodes down that were silent for longer than any lease lasts.
    async fn declare_down(&self, leading_since: Instant) {
        let control = self.here.control.state();
        let silent = self.reports.give_up_silent(&control, leading_since, &self.lease);
        for (id, incarnation) in silent {
            tracing::warn!(
                node = format_args!("{id:016x}"),
                incarnation,
                "a node is silent: declaring it down"
            );
            self.groups.decide(Command::NodeDown(NodeDown { id, incarnation })).await;
        }
    }

    /// Answers a heartbeat: a grant, or `None` when this node cannot grant one now.
    pub async fn beat(&self, beat: Beat) -> Option<Grant> {
        let introduction = beat.node?;
        let (id, incarnation) = (introduction.id, introduction.incarnation);
        let group = self.groups.get(CONTROL)?;
        if !group.is_leader() {
            return None;
        }
        let control = self.here.control.state();
        // A retired node never comes up again, but one that is about to be rebuilt keeps its lease while it drains.
        let is_retired = control.is_given_up(id);
        let known = control.node(id).filter(|node| !is_retired || node.up).cloned()?;
        if said(introduction.newest_level) < control.level() {
            return None;
        }
        let fresh = Node { up: true, leaving: known.leaving, ..node_of(&introduction) };
        let is_current = Node { since_ms: 0, ..known.clone() } == fresh;
        if !is_current && !is_retired {
            // An incarnation that was declared down stays down: the node will rise as a newer one.
            if known.incarnation == incarnation && !known.up {
                return None;
            }
            if beat.applied + NEARLY_APPLIED < *self.here.control.applied().borrow() {
                return None;
            }
            self.groups.decide(Command::NodeUp(NodeUp { node: Some(fresh) })).await;
        }
        let everywhere = self.reports.note(|| self.here.control.state(), (id, incarnation), beat.applied)?;
        let ttl = self.reports.may_grant(group.confirmed(), self.lease.ttl)?;
        let ttl_ms = u32::try_from(ttl.as_millis()).unwrap_or(u32::MAX);
        let now_ms = if control.level() >= ONE_TIME { self.here.now_ms() } else { 0 };
        Some(Grant { sequence: beat.sequence, ttl_ms, everywhere, now_ms })
    }
}
