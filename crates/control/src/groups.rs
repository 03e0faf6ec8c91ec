//! The Raft groups that are open on this node: leader lookup and the leader's side of proposing.
//!
//! Only a group's leader proposes to it. The leader stamps each command with the time and the feature level that it
//! requires, and does not interpret it otherwise. Start at [`Groups::propose`]; `proposal_router.rs` routes proposals to the
//! leader from any node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use thiserror::Error;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock, watch};
use zwerm_peers::proto::propose_reply::Outcome;
use zwerm_peers::proto::{ProposeReply, ProposeRequest};
use zwerm_raft::{Group, GroupId, GroupStatus, Host, NodeId, Pace, ProposeError, Proposed};
use zwerm_state_machine::is_hosted_by;
use zwerm_state_machine::level::Level;
use zwerm_state_machine::records::control_command::Command;
use zwerm_state_machine::records::control_reply::Reply;
use zwerm_state_machine::records::{ControlCommand, ControlReply, Ignored, Refusal, ShardBatch};

use crate::context::NodeContext;
use crate::heartbeat_table::HeartbeatTable;
use crate::raft_calls::placement_version;
use crate::route_rounds::{RoundQueue, RouteRounds, run_rounds};

/// The control group.
pub const CONTROL: GroupId = GroupId(0);

/// Returns the Raft group of a shard.
#[must_use]
pub fn group_of(shard: u32) -> GroupId {
    GroupId(shard + 1)
}

/// Returns the shard of a Raft group other than the control group.
#[must_use]
pub fn shard_of_group(group: GroupId) -> u32 {
    group.0.saturating_sub(1)
}

/// A failed attempt to propose a command. It can be retried.
#[derive(Debug, Error)]
#[error("{0}")]
pub struct ProposalError(pub(crate) String);

/// Builds a proposal for the control group.
#[must_use]
pub fn control_request(command: Command, barrier: bool) -> ProposeRequest {
    let command = ControlCommand::from(command).encode_to_vec().into();
    ProposeRequest { group: CONTROL.0, command, barrier }
}

/// How long a Raft call may wait for this node to apply the placement that the caller has already seen.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(1);

/// Pauses proposals to one group: proposers take the read lock, and the write lock blocks them.
type Gate = Arc<RwLock<()>>;

/// A command that is ready for the log.
enum Stamped {
    /// It is committed in a round (`route_rounds.rs`).
    RouteChange(Bytes),
    /// It deals with a faulty node, which may be this one, so it must not wait for this node's disk.
    Urgent(Bytes),
    Other(Bytes),
}

/// The Raft groups on this node.
pub struct Groups {
    ctx: NodeContext,
    /// The Raft host that runs the groups.
    pub host: Host,
    /// The newest feature level that this binary supports.
    newest: Level,
    heartbeats: Arc<HeartbeatTable>,
    /// The interval for rechecking whether all nodes have applied an entry.
    poll_interval: Duration,
    gates: Mutex<BTreeMap<GroupId, Gate>>,
    control: watch::Sender<Option<Group>>,
    rounds: RouteRounds,
}

impl std::fmt::Debug for Groups {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Groups").field("known", &self.host.known_groups()).finish_non_exhaustive()
    }
}

impl Groups {
    /// Creates the registry for a node that supports feature levels up to `newest`, and the queue for
    /// [`run_route_rounds`](Self::run_route_rounds).
    #[must_use]
    pub fn new(
        ctx: NodeContext,
        host: Host,
        newest: Level,
        heartbeats: Arc<HeartbeatTable>,
        poll_interval: Duration,
    ) -> (Self, RoundQueue) {
        let (rounds, queue) = RouteRounds::new();
        let gates = Mutex::default();
        let control = watch::Sender::default();
        (Self { ctx, host, newest, heartbeats, poll_interval, gates, control, rounds }, queue)
    }

    /// Commits the route changes that are proposed on this node, until it shuts down.
    pub async fn run_route_rounds(&self, queue: RoundQueue) {
        run_rounds(queue, &self.ctx, &self.control().await, &self.heartbeats).await;
    }

    /// Returns the newest feature level that this binary supports.
    pub(crate) fn newest(&self) -> Level {
        self.newest
    }

    /// Returns the group if it is open on this node.
    #[must_use]
    pub fn get(&self, group: GroupId) -> Option<Group> {
        self.host.group(group)
    }

    /// Waits until the control group is open on this node, and returns it.
    pub async fn control(&self) -> Group {
        let mut control = self.control.subscribe();
        let opened = control.wait_for(Option::is_some).await.ok().and_then(|group| group.clone());
        match opened {
            Some(group) => group,
            // Unreachable, because `self` owns the sender.
            None => std::future::pending().await,
        }
    }

    /// Publishes the control group once it is open.
    pub(crate) fn set_control(&self, group: Group) {
        self.control.send_replace(Some(group));
    }

    /// Returns all groups that are open on this node.
    #[must_use]
    pub fn open(&self) -> Vec<Group> {
        self.host.known_groups().into_iter().filter_map(|id| self.host.group(id)).collect()
    }

    /// Returns the status of each open group.
    #[must_use]
    pub fn statuses(&self) -> Vec<GroupStatus> {
        self.open().iter().map(Group::status).collect()
    }

    /// Returns whether this node leads the group.
    #[must_use]
    pub fn leads(&self, group: GroupId) -> bool {
        self.get(group).is_some_and(|group| group.is_leader())
    }

    /// Returns the group's leader according to the local replica, if there is one.
    #[must_use]
    pub fn leader_of(&self, group: GroupId) -> Option<NodeId> {
        self.get(group)?.leader()
    }

    /// Returns whether this node's replica of the shard is running.
    #[must_use]
    pub fn is_running(&self, shard: u32) -> bool {
        self.get(group_of(shard)).is_some_and(|group| group.watch().borrow().running)
    }

    /// Returns whether `node` may send Raft calls to `group`: it hosts the shard, or is about to, according to the
    /// local control state. Waits briefly until the caller's `placement` version has been applied here.
    ///
    /// A replica that was removed while partitioned still considers itself a voter. Without this check, it could be
    /// elected by a node that was removed and added back in the meantime, and whose log is empty.
    pub async fn may_call(&self, node: NodeId, group: GroupId, placement: u64) -> bool {
        let mut control = self.ctx.control.state();
        if placement_version(&control, group) < placement {
            let mut arranged = self.ctx.control.watch_topology();
            let known =
                arranged.wait_for(|_| placement_version(&self.ctx.control.state(), group) >= placement);
            if !matches!(tokio::time::timeout(PLACEMENT_TIMEOUT, known).await, Ok(Ok(_))) {
                return false;
            }
            control = self.ctx.control.state();
        }
        match group.0.checked_sub(1) {
            Some(shard) => control.placement_of(shard).is_some_and(|placement| is_hosted_by(placement, node)),
            None => !control.is_removed(node),
        }
    }

    /// Waits for proposals in flight, then blocks this node's proposals to the group until the guard is dropped.
    pub async fn quiesce(&self, group: GroupId) -> OwnedRwLockWriteGuard<()> {
        self.gate(group).write_owned().await
    }

    fn gate(&self, group: GroupId) -> Gate {
        Arc::clone(self.gates.lock().entry(group).or_default())
    }

    /// Proposes a command as the leader of the control group. The caller observes the outcome in the replicated state.
    pub(crate) async fn propose_control(&self, command: Command) {
        if let Err(error) = self.propose(control_request(command, false)).await {
            tracing::debug!(%error, "failed to propose a control command; retrying");
        }
    }

    /// Proposes to a group that this node leads. An empty command only establishes a point in the log after everything
    /// that is committed.
    ///
    /// # Errors
    /// Fails if the command cannot be proposed now, or if its outcome is unknown.
    pub async fn propose(&self, request: ProposeRequest) -> Result<ProposeReply, ProposalError> {
        self.submit(request, 0, false).await
    }

    /// Like [`propose`](Self::propose). If `pace_ms` is not 0, every node may be proposing at this interval, and the
    /// command waits briefly for theirs ([`Pace`]).
    ///
    /// # Errors
    /// The same as `propose`.
    pub fn propose_paced(
        &self,
        request: ProposeRequest,
        pace_ms: u32,
    ) -> impl Future<Output = Result<ProposeReply, ProposalError>> {
        self.submit(request, pace_ms, false)
    }

    /// Proposes a command, which is stamped first unless it has just passed [`stamp_batch`](Self::stamp_batch).
    pub(crate) async fn submit(
        &self,
        request: ProposeRequest,
        pace_ms: u32,
        is_stamped: bool,
    ) -> Result<ProposeReply, ProposalError> {
        let id = GroupId(request.group);
        let not_leader = |leader: Option<NodeId>| ProposeReply {
            outcome: Outcome::NotLeader.into(),
            leader: leader.unwrap_or_default(),
            reply: Bytes::new(),
        };
        let Some(group) = self.get(id) else { return Ok(not_leader(None)) };
        let _guard = self.gate(id).read_owned().await;
        let mut is_current = false;
        let proposed = loop {
            if request.command.is_empty() {
                break group.linearize().await.map(|index| Proposed { index, reply: Bytes::new() });
            }
            let command = request.command.clone();
            let stamped = if is_stamped { Ok(Stamped::Other(command)) } else { self.stamp(id, command)? };
            match stamped {
                Ok(Stamped::RouteChange(command)) => break self.rounds.propose(command).await,
                Ok(Stamped::Urgent(command)) => break group.propose_urgent(command).await,
                Ok(Stamped::Other(command)) if pace_ms == 0 => break group.propose(command).await,
                Ok(Stamped::Other(command)) => {
                    let pace = Pace::new(Duration::from_millis(pace_ms.into()));
                    break group.propose_paced(command, pace).await;
                }
                // A rejection is final, and the proposer may have applied a feature level increase before this node, so
                // catch up first.
                Err(_) if !is_current => match group.linearize().await {
                    Ok(_) => is_current = true,
                    Err(error) => break Err(error),
                },
                Err(reply) => {
                    let outcome = Outcome::Refused.into();
                    return Ok(ProposeReply { outcome, leader: self.ctx.own.id, reply });
                }
            }
        };
        let proposed = match proposed {
            Ok(proposed) => proposed,
            Err(ProposeError::NotLeader { leader }) => return Ok(not_leader(leader)),
            Err(error) => return Err(ProposalError(error.to_string())),
        };
        if request.barrier && !self.is_applied_everywhere(proposed.index).await {
            return Err(ProposalError(
                "the leader changed before all nodes had applied the command".to_owned(),
            ));
        }
        let outcome = Outcome::Committed.into();
        let leader = self.ctx.own.id;
        Ok(ProposeReply { outcome, leader, reply: proposed.reply })
    }

    /// Waits until every node that is up has applied `index` of the control group. Returns `false` if this node loses
    /// leadership, which leaves the result unknown.
    async fn is_applied_everywhere(&self, index: u64) -> bool {
        let Some(group) = self.get(CONTROL) else { return false };
        self.heartbeats.wait_applied(&group, index, self.poll_interval).await
    }

    /// Stamps a command with the current time and its required feature level. Time enters the replicated state only
    /// here and in [`stamp_batch`](Self::stamp_batch).
    ///
    /// No command passes that this binary or any other node does not support. For a control command above the feature
    /// level, the inner error is the encoded rejection.
    fn stamp(&self, group: GroupId, command: Bytes) -> Result<Result<Stamped, Bytes>, ProposalError> {
        let malformed = |error: prost::DecodeError| ProposalError(format!("malformed command: {error}"));
        if group == CONTROL {
            let known = self.ctx.control.level();
            let command = ControlCommand::decode(command).map_err(malformed)?;
            let needs = command.required_level().ok_or_else(unknown_command)?;
            // These two commands set the feature level themselves.
            let sets_level = matches!(command.command, Some(Command::Bootstrap(_) | Command::RaiseLevel(_)));
            if needs > (if sets_level { self.newest } else { known }) {
                let reply = Reply::Ignored(Ignored { reason: Refusal::Level.into() });
                return Ok(Err(ControlReply { reply: Some(reply) }.encode_to_vec().into()));
            }
            let command = ControlCommand { at_ms: self.ctx.now_ms(), level: needs, ..command };
            let kind = match command.command {
                Some(Command::Suspend(_) | Command::Resume(_) | Command::NodeDown(_)) => Stamped::Urgent,
                _ if command.is_route_change() => Stamped::RouteChange,
                _ => Stamped::Other,
            };
            return Ok(Ok(kind(command.encode_to_vec().into())));
        }
        let mut batch = ShardBatch::decode_presized(command).map_err(malformed)?;
        self.stamp_batch(&mut batch)?;
        Ok(Ok(Stamped::Other(batch.encode_to_vec().into())))
    }

    /// Stamps a decoded batch, replacing any earlier stamp.
    pub(crate) fn stamp_batch(&self, batch: &mut ShardBatch) -> Result<(), ProposalError> {
        let known = self.ctx.control.level();
        batch.set_time(self.ctx.now_ms());
        let needs = batch.required_level().ok_or_else(unknown_command)?;
        if needs > known {
            // The proposer has already seen the cluster reach that feature level, and this node soon will.
            return Err(ProposalError(format!("this node has not applied feature level {needs} yet")));
        }
        batch.level = needs;
        Ok(())
    }
}

fn unknown_command() -> ProposalError {
    ProposalError("this version of zwerm does not support the command".to_owned())
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Barrier;

    use tokio::task::block_in_place;
    use tokio_util::sync::CancellationToken;
    use zwerm_peers::LocalNode;
    use zwerm_raft::{Config, MemoryNetwork};
    use zwerm_state_machine::Control;
    use zwerm_state_machine::level::{Levels, NEWEST};
    use zwerm_state_machine::records::{Bootstrap, Node, Placement, SetReplicas};
    use zwerm_store::{MemoryEngine, Stores};

    use super::*;
    use crate::clock::Clock;
    use crate::levels::FeatureGate;
    use crate::view::{ControlReplica, OnControl};

    /// Returns the groups of node 1, which has opened the control group and does not lead it. For `before`, see
    /// [`ControlReplica::new`].
    async fn opened(before: OnControl) -> Groups {
        let own = LocalNode::new(1, "n1".to_owned(), 1);
        let clock = Clock::new(Arc::new(|| 1));
        let ctx = NodeContext { own: Arc::new(own), control: Arc::default(), clock: Arc::new(clock) };
        let ceiling = FeatureGate::new(Levels { oldest: 1, newest: NEWEST }, CancellationToken::new());
        let replica = ControlReplica::new(ceiling, Arc::clone(&ctx.control), before, Box::new(|_, _| ()));
        let stores = Stores::single(Arc::new(MemoryEngine::new()));
        let host = Host::start(1, Config::default(), stores, MemoryNetwork::new().socket(1)).await.unwrap();
        host.open(CONTROL, Box::new(replica)).await.unwrap();
        Groups::new(ctx, host, NEWEST, Arc::default(), Duration::from_secs(1)).0
    }

    async fn form_at_level_1(groups: &Groups) {
        let group = groups.get(CONTROL).unwrap();
        group.initialize([1].into()).await.unwrap();
        group.watch().wait_for(|status| status.leader == Some(1)).await.unwrap();
        let name = "n1".to_owned();
        let cluster_addr = "n1:1".to_owned();
        let nodes = vec![Node { id: 1, name, cluster_addr, newest_level: NEWEST, ..Node::default() }];
        let placement = vec![Placement { voters: vec![1], ..Placement::default() }];
        let form =
            Bootstrap { cluster_id: "c".to_owned(), nodes, shards: 1, placement, ..Bootstrap::default() };
        groups.propose_control(Command::Bootstrap(form)).await;
    }

    async fn propose_above_level_1(groups: &Groups) -> Outcome {
        let request = control_request(Command::SetReplicas(SetReplicas { replicas: 1 }), false);
        groups.propose(request).await.unwrap().outcome()
    }

    #[tokio::test]
    async fn follower_does_not_reject_commands_by_feature_level() {
        let groups = opened(Box::new(|_, _| ())).await;
        assert_eq!(propose_above_level_1(&groups).await, Outcome::NotLeader);
        groups.host.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn committed_feature_level_counts_before_it_is_applied() {
        // The barrier is met once when the increase is committed, and again to let it be applied.
        let meeting = Arc::new(Barrier::new(2));
        let once = Mutex::new(Some(Arc::clone(&meeting)));
        let hold_back = move |control: &Control, _| {
            if let Some(meeting) = once.lock().take_if(|_| control.level() > 1) {
                block_in_place(|| (meeting.wait(), meeting.wait()));
            }
        };
        let groups = opened(Box::new(hold_back)).await;
        form_at_level_1(&groups).await;
        assert_eq!(propose_above_level_1(&groups).await, Outcome::Refused);

        let raise = groups.ctx.control.state().next_level(NEWEST).unwrap();
        let mut rise = pin!(groups.propose_control(Command::RaiseLevel(raise)));
        assert!(futures::poll!(&mut rise).is_pending());
        meeting.wait();
        let (outcome, _, ()) = futures::join!(propose_above_level_1(&groups), async { meeting.wait() }, rise);
        assert_eq!(outcome, Outcome::Committed);
        groups.host.shutdown().await;
    }
}
