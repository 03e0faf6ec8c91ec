//! Lease renewal: sends heartbeats to the leader of the control group, which may be this node.
//!
//! The same stream tells the leader what this node has applied and what it waits for (P4); `lease_stream.rs` describes
//! the messages. Start at [`LeaseRenewer::run`].

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use zwerm_peers::proto::{Grant, Heartbeat};
use zwerm_peers::{CallError, Peers};
use zwerm_raft::NodeId;
use zwerm_state_machine::records::MemoryState;

use crate::barrier::Barrier;
use crate::clock::{Clock, until_next};
use crate::context::NodeContext;
use crate::groups::Groups;
use crate::lease::{HEARTBEAT_OFFSET, Lease};
use crate::lease_grantor::LeaseGrantor;
use crate::lease_stream::serve_lease_stream;
use crate::node_info::NodeInfoSource;
use crate::route_watermarks::RouteWatermarks;
use crate::symptoms::{Findings, Symptoms};

/// The maximum number of unwritten heartbeats. Beyond it, the stream is considered stuck and is reopened.
const MAX_QUEUED_HEARTBEATS: usize = 32;

/// Under load, a report also renews the lease this many times per regular interval, because grants may then be late.
const BUSY_RENEWALS: u32 = 4;

/// The state that lease grants update.
#[derive(Debug, Clone)]
pub struct GrantTargets {
    /// This node's lease.
    pub lease: Arc<Lease>,
    /// The routes that all nodes have applied.
    pub watermarks: Arc<RouteWatermarks>,
    /// The callers that wait until all nodes have applied an entry.
    pub barrier: Barrier,
}

/// Renews this node's lease.
#[derive(Debug)]
pub struct LeaseRenewer {
    ctx: NodeContext,
    node_info: Arc<NodeInfoSource>,
    symptoms: Arc<Symptoms>,
    groups: Arc<Groups>,
    peers: Peers,
    /// The local lease grantor, used while this node leads.
    grantor: Arc<LeaseGrantor>,
    targets: GrantTargets,
}

impl LeaseRenewer {
    /// Creates the renewer. Every heartbeat carries the metadata from `node_info`, and the `symptoms`.
    #[must_use]
    pub fn new(
        ctx: NodeContext,
        node_info: Arc<NodeInfoSource>,
        symptoms: Arc<Symptoms>,
        groups: Arc<Groups>,
        peers: Peers,
        grantor: Arc<LeaseGrantor>,
        targets: GrantTargets,
    ) -> Self {
        Self { ctx, node_info, symptoms, groups, peers, grantor, targets }
    }

    /// Renews the lease until the node shuts down.
    pub async fn run(&self) {
        let control = self.groups.control().await;
        let mut status = control.watch();
        loop {
            let leader = status.borrow_and_update().leader;
            let renewal = async {
                match leader {
                    Some(node) => self.renew_with(node).await,
                    None => std::future::pending().await,
                }
            };
            // Both branches are cancel safe, because a dropped stream is reopened.
            tokio::select! {
                result = renewal => {
                    if let Err(error) = result {
                        tracing::debug!(%error, "lease stream failed");
                    }
                    tokio::time::sleep(self.grantor.interval() / 2).await;
                }
                closed = async { status.wait_for(|status| status.leader != leader).await.is_err() } => {
                    if closed {
                        return;
                    }
                }
            }
        }
    }

    /// Sends heartbeats to a leader, which may be this node, until the stream breaks.
    async fn renew_with(&self, leader: NodeId) -> Result<(), CallError> {
        let (beats, receiver) = mpsc::channel(MAX_QUEUED_HEARTBEATS);
        let receiver = ReceiverStream::new(receiver);
        if leader == self.ctx.own.id {
            return self
                .exchange(&beats, serve_lease_stream(Arc::clone(&self.grantor), receiver).map(Ok))
                .await;
        }
        let grants = self.peers.lease(leader, receiver).await?;
        self.exchange(&beats, grants.map(|grant| Ok(grant?))).await
    }

    async fn exchange(
        &self,
        beats: &mpsc::Sender<Heartbeat>,
        mut grants: impl Stream<Item = Result<Grant, CallError>> + Unpin,
    ) -> Result<(), CallError> {
        let mut schedule = HeartbeatSchedule::new(self);
        let mut sent = PendingHeartbeats::default();
        loop {
            // Both branches are cancel safe.
            tokio::select! {
                biased;
                grant = grants.next() => {
                    let Some(grant) = grant.transpose()? else { return Ok(()) };
                    self.targets.watermarks.record_applied(grant.min_applied_index);
                    self.targets.barrier.record_applied(grant.min_applied_index);
                    // An announcement answers no heartbeat. Without a lease, a node with older data serves nobody.
                    if grant.sequence != 0 && self.ctx.control.is_upgraded() {
                        schedule.is_granted = true;
                        sent.apply_grant(&grant, &self.targets.lease, &self.ctx.clock);
                    }
                }
                beat = schedule.next() => {
                    sent.record(&beat);
                    beats.try_send(beat).map_err(|_| CallError::Timeout)?;
                }
            }
        }
    }
}

/// The unanswered heartbeats of one stream: sequence number, incarnation, and an instant just before sending.
#[derive(Debug, Default)]
struct PendingHeartbeats(VecDeque<(u64, u64, Instant)>);

impl PendingHeartbeats {
    /// Records a heartbeat that is about to be sent, unless it is only a report.
    fn record(&mut self, beat: &Heartbeat) {
        let Some(incarnation) = beat.node.as_ref().map(|node| node.incarnation) else { return };
        self.0.push_back((beat.sequence, incarnation, Instant::now()));
        // Discard old heartbeats that were never granted.
        self.0.drain(..self.0.len().saturating_sub(2 * MAX_QUEUED_HEARTBEATS));
    }

    /// Applies a grant, correcting the clock before it extends the lease. Grants arrive in the order of their
    /// heartbeats.
    fn apply_grant(&mut self, grant: &Grant, lease: &Lease, clock: &Clock) {
        while let Some((sequence, incarnation, at)) = self.0.pop_front() {
            if sequence == grant.sequence {
                clock.sync_with_leader(grant.now_ms, at.elapsed());
                return lease.extend(incarnation, at + Duration::from_millis(u64::from(grant.ttl_ms)));
            }
        }
    }
}

/// Schedules heartbeats: immediately, and then once per interval just after Raft's heartbeats. In between, it reports
/// whenever the applied index of the control group advances, because the route barrier waits for that, and whenever this
/// node begins to wait itself. Route rounds bound the rate of both.
struct HeartbeatSchedule<'a> {
    renewer: &'a LeaseRenewer,
    interval: tokio::time::Interval,
    applied: watch::Receiver<u64>,
    awaited: watch::Receiver<u64>,
    /// Triggers an extra heartbeat, because a small volume can fill up between two regular ones.
    full: watch::Receiver<bool>,
    memory: watch::Receiver<MemoryState>,
    findings: watch::Receiver<Findings>,
    sequence: u64,
    /// Whether a lease was granted on this stream, so that the leader knows whose reports it carries.
    is_granted: bool,
    /// When the last heartbeat was sent that was not only a report.
    renewed_at: Instant,
    /// The applied and awaited indices that the leader was last told.
    sent_applied: u64,
    sent_awaited: u64,
}

impl<'a> HeartbeatSchedule<'a> {
    fn new(renewer: &'a LeaseRenewer) -> Self {
        let every = renewer.grantor.interval();
        let mut interval =
            interval_at(Instant::now() + until_next(every, renewer.ctx.now_ms()) + HEARTBEAT_OFFSET, every);
        interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut applied = renewer.ctx.control.applied();
        applied.mark_changed();
        Self {
            renewer,
            interval,
            applied,
            awaited: renewer.targets.barrier.watch_awaited(),
            full: renewer.ctx.own.watch_full(),
            memory: renewer.ctx.own.watch_memory(),
            findings: renewer.symptoms.watch_findings(),
            sequence: 0,
            is_granted: false,
            renewed_at: Instant::now(),
            sent_applied: 0,
            sent_awaited: 0,
        }
    }

    /// Waits for the next heartbeat or report, and returns it. Cancel safe.
    async fn next(&mut self) -> Heartbeat {
        let sent_awaited = self.sent_awaited;
        // The senders live as long as `renewer`.
        let must_renew = tokio::select! {
            biased;
            _ = self.interval.tick() => true,
            _ = self.full.changed() => true,
            _ = self.memory.changed() => true,
            _ = self.findings.changed() => true,
            _ = self.applied.changed() => false,
            () = async { drop(self.awaited.wait_for(|awaited| *awaited > sent_awaited).await) } => false,
        };
        let applied = *self.applied.borrow_and_update();
        let waited_for = *self.awaited.borrow();
        // A node that waited for the last entry probably waits for this one too. Saying so now saves a second report.
        let is_waiting = waited_for > 0 && waited_for >= self.sent_applied;
        let awaited = sent_awaited.max(waited_for).max(if is_waiting { applied } else { 0 });
        (self.sent_applied, self.sent_awaited) = (applied, awaited);
        if !must_renew && self.may_report() {
            return Heartbeat { node: None, sequence: 0, applied, awaited, condition: None };
        }
        self.sequence += 1;
        self.renewed_at = Instant::now();
        let LeaseRenewer { node_info, symptoms, targets, .. } = self.renewer;
        let condition = symptoms.condition(targets.lease.suspension_version());
        Heartbeat { node: Some(node_info.node_info()), sequence: self.sequence, applied, awaited, condition }
    }

    /// Returns whether a report is enough, because the lease was renewed a moment ago.
    fn may_report(&self) -> bool {
        let LeaseRenewer { grantor, targets, .. } = self.renewer;
        self.is_granted
            && self.renewed_at.elapsed() < grantor.interval() / BUSY_RENEWALS
            && targets.lease.is_valid()
    }
}

#[cfg(test)]
mod tests {
    use zwerm_peers::LocalNode;
    use zwerm_peers::proto::NodeInfo;
    use zwerm_state_machine::Control;
    use zwerm_state_machine::level::NEWEST;
    use zwerm_state_machine::records::{
        Bootstrap, ControlCommand, DeferKick, DeferredKick, Node, NodeDown, NodeUp, Resume, Suspend,
        control_command::Command,
    };

    use super::*;

    const TTL: Duration = Duration::from_secs(1);

    fn beat(sequence: u64, incarnation: u64) -> Heartbeat {
        let node = NodeInfo { id: 1, incarnation, ..NodeInfo::default() };
        Heartbeat { node: Some(node), sequence, ..Heartbeat::default() }
    }

    fn clock() -> Clock {
        Clock::new(Arc::new(|| 1))
    }

    fn grant(sequence: u64) -> Grant {
        Grant { sequence, ttl_ms: u32::try_from(TTL.as_millis()).unwrap(), now_ms: 1, ..Grant::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn lease_is_measured_from_before_the_heartbeat_was_sent() {
        let lease = Lease::default();
        let mut sent = PendingHeartbeats::default();
        for sequence in 1..=3 {
            sent.record(&beat(sequence, 1));
            tokio::time::advance(TTL / 4).await;
        }
        sent.apply_grant(&grant(2), &lease, &clock());
        assert_eq!(lease.remaining(), Some(TTL / 2), "the second heartbeat was sent half a lease ago");
        tokio::time::advance(TTL).await;
        // As after a SIGSTOP, the grant for the third heartbeat was delayed in the socket.
        sent.apply_grant(&grant(3), &lease, &clock());
        assert!(!lease.is_valid());
        sent.apply_grant(&grant(2), &lease, &clock());
        assert!(!lease.is_valid(), "no grant counts twice");
    }

    /// Returns a control state that contains node 1 in incarnation 1, and that node's identity.
    fn one_node() -> (Control, LocalNode) {
        let own = LocalNode::new(1, "n1".to_owned(), 1);
        let node =
            Node { id: 1, incarnation: own.incarnation(), up: true, newest_level: NEWEST, ..Node::default() };
        let placement =
            vec![zwerm_state_machine::records::Placement { shard: 0, voters: vec![1], ..Default::default() }];
        let form = Bootstrap {
            cluster_id: "c".into(),
            nodes: vec![node],
            shards: 1,
            placement,
            level: NEWEST,
            ..Bootstrap::default()
        };
        let mut control = Control::new();
        apply(&mut control, Command::Bootstrap(form));
        (control, own)
    }

    fn apply(control: &mut Control, command: Command) {
        control.apply(&ControlCommand { at_ms: 1, ..ControlCommand::from(command) });
    }

    #[tokio::test(start_paused = true)]
    async fn an_incarnation_that_was_declared_down_never_has_a_lease_again() {
        let (mut control, own) = one_node();
        let lease = Lease::default();
        let mut sent = PendingHeartbeats::default();
        let incarnation = own.incarnation();
        lease.follow(&control, &own, |_| ());
        sent.record(&beat(1, incarnation));
        sent.apply_grant(&grant(1), &lease, &clock());
        sent.record(&beat(2, incarnation));
        assert!(lease.is_valid() && lease.routing() == Some(incarnation));

        apply(&mut control, Command::NodeDown(NodeDown { id: 1, incarnation }));
        lease.follow(&control, &own, |_| ());
        assert!(!lease.is_valid() && lease.routing().is_none(), "the lease is revoked immediately");
        sent.apply_grant(&grant(2), &lease, &clock());
        own.next_incarnation(incarnation);
        lease.follow(&control, &own, |_| ());
        assert!(!lease.is_valid() && lease.routing().is_none(), "a grant in flight has no effect");

        let node = Node { id: 1, incarnation: own.incarnation(), newest_level: NEWEST, ..Node::default() };
        apply(&mut control, Command::NodeUp(NodeUp { node: Some(node) }));
        lease.follow(&control, &own, |_| ());
        assert!(!lease.is_valid(), "routing resumes, but no lease was granted yet");
        assert_eq!(lease.routing(), Some(own.incarnation()));
        sent.record(&beat(3, own.incarnation()));
        sent.apply_grant(&grant(3), &lease, &clock());
        assert!(lease.is_valid());
    }

    #[tokio::test(start_paused = true)]
    async fn suspended_node_closes_superseded_connections_once_and_has_no_lease_until_it_resumes() {
        let (mut control, own) = one_node();
        let lease = Lease::default();
        let incarnation = own.incarnation();
        let kick = |epoch| {
            let kick = Some(DeferredKick { client_id: "c".to_owned(), epoch });
            Command::DeferKick(DeferKick { id: 1, incarnation, kick })
        };
        let mut kicked = Vec::new();
        lease.extend(incarnation, Instant::now() + TTL);
        for command in
            [Command::Suspend(Suspend { id: 1, incarnation, ..Suspend::default() }), kick(7), kick(8)]
        {
            apply(&mut control, command);
            lease.follow(&control, &own, |kick| kicked.push(kick.epoch));
            lease.extend(incarnation, Instant::now() + TTL);
            assert!(!lease.is_valid());
        }
        assert_eq!((kicked, lease.suspension_version()), (vec![7, 8], 3));
        apply(&mut control, Command::Resume(Resume { id: 1, incarnation, base: 3 }));
        lease.follow(&control, &own, |_| unreachable!());
        assert!(!lease.is_valid());
        lease.extend(incarnation, Instant::now() + TTL);
        assert!(lease.is_valid());
    }
}
