//! [`Group`]: the handle of one Raft group on this node.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use openraft::async_runtime::{Instant as _, WatchReceiver};
use openraft::errors::{
    ClientWriteError, Fatal, ForwardReason, ForwardToLeader, InitializeError, LinearizableReadError,
    RaftError,
};
use openraft::metrics::WaitError;
use openraft::raft::WriteOption;
use openraft::{ChangeMembers, LinearizerOption, ReadPolicy, ServerState};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::commit_notify::CommitNotifications;
use crate::consensus::{Command, Types, voter_ids};
use crate::log::admission::Priority;
use crate::pacing::{Pace, Pacing};
use crate::replica::Raft;
use crate::rounds::Rounds;
use crate::serve::Server;
use crate::{
    Config, GroupId, GroupStatus, HandleError, MembershipError, NodeId, ProposeError, Role, status,
    transfer_time,
};

/// How long a local read under load waits for an append before it sends heartbeats.
const APPEND_WAIT: Duration = Duration::from_millis(10);
/// The timeout of one confirmation for local reads. A reader waits for at most two, which must take less than the calls
/// that depend on them.
const LOCAL_READ_TIMEOUT: Duration = Duration::from_millis(900);

/// A command that was committed, and applied on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposed {
    /// Log index of the command.
    pub index: u64,
    /// The state machine's reply.
    pub reply: Bytes,
}

/// A quorum's confirmation that this node is the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderConfirmation {
    /// The term of the confirmation. Between two different terms, another node may have been the leader.
    pub term: u64,
    /// A time before the confirmed request was sent. No leader of a later term was elected before it.
    pub sent_at: Instant,
}

/// A handle to one Raft group on this node. Clones share the group.
#[derive(Clone)]
pub struct Group {
    inner: Arc<Inner>,
}

struct Inner {
    id: GroupId,
    node: NodeId,
    raft: Raft,
    server: Server,
    status: watch::Receiver<GroupStatus>,
    role: watch::Receiver<Option<Role>>,
    timeout: Duration,
    priority: Priority,
    pacing: Pacing,
    notifications: Arc<CommitNotifications>,
    writes: Rounds<Bytes, Written>,
    reads: Rounds<(), Result<u64, ProposeError>>,
    /// Each item says whether its reader can wait for an append.
    local_reads: Rounds<bool, Result<u64, ProposeError>>,
}

/// The outcome of each of the commands that were proposed together.
type Written = Result<Arc<[Result<Proposed, ProposeError>]>, ProposeError>;

impl std::fmt::Debug for Group {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Group").field("id", &self.inner.id).finish_non_exhaustive()
    }
}

impl Group {
    pub(crate) fn new(
        id: GroupId,
        node: NodeId,
        raft: Raft,
        status: watch::Receiver<GroupStatus>,
        role: watch::Receiver<Option<Role>>,
        config: &Config,
        server: Server,
        pacing: Pacing,
        notifications: Arc<CommitNotifications>,
    ) -> Self {
        let timeout = config.propose_timeout;
        let writes = Rounds::default();
        let reads = Rounds::default();
        let local_reads = Rounds::sequential();
        let inner = Inner {
            id,
            node,
            raft,
            server,
            status,
            role,
            timeout,
            priority: config.priority(id),
            pacing,
            notifications,
            writes,
            reads,
            local_reads,
        };
        Self { inner: Arc::new(inner) }
    }

    /// Returns the group's ID.
    pub fn id(&self) -> GroupId {
        self.inner.id
    }

    /// Initializes the group with these voters, and does nothing if it already has members. Every voter may call it
    /// with the same set.
    ///
    /// # Errors
    /// Fails if the set does not contain this node, or if the group is closed.
    pub async fn initialize(&self, voters: BTreeSet<NodeId>) -> Result<(), MembershipError> {
        let members: BTreeMap<NodeId, ()> = voters.into_iter().map(|node| (node, ())).collect();
        match self.inner.raft.initialize(members).await {
            // `NotAllowed` means that this node already has a vote or an entry, because another voter was first.
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(error)) => Err(MembershipError::Rejected(error.to_string())),
            Err(RaftError::Fatal(_)) => Err(ProposeError::Closed.into()),
        }
    }

    /// Returns `true` if the group has members according to this node's log.
    pub async fn is_initialized(&self) -> bool {
        self.inner.raft.is_initialized().await.unwrap_or(false)
    }

    /// Commits a command and applies it here; returns the state machine's reply. Concurrent proposals share
    /// log writes and requests.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn propose(&self, command: Bytes) -> Result<Proposed, ProposeError> {
        if self.inner.writes.is_open() {
            // The paced commands leave now, so that this one neither waits nor overtakes them.
            self.propose_together(command, Instant::now(), 1).await
        } else {
            self.write(command, self.inner.priority).await
        }
    }

    /// Like [`propose`](Self::propose), but overtakes the proposals that wait because this node's disk is stalled. The
    /// followers can commit it without that disk. It is meant for the few commands that deal with such a fault.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn propose_urgent(&self, command: Bytes) -> Result<Proposed, ProposeError> {
        self.write(command, Priority::Urgent).await
    }

    async fn write(&self, command: Bytes, priority: Priority) -> Result<Proposed, ProposeError> {
        let timeout = self.inner.timeout + transfer_time(command.len());
        let write = async {
            self.admit(priority).await?;
            let written = self.inner.raft.client_write(Command(command)).await;
            let done = written.map_err(|error| self.write_error(error))?;
            Ok(Proposed { index: done.log_id.index, reply: done.data })
        };
        with_timeout(timeout, write).await?
    }

    /// Waits until the log writer has room. Only a leader makes its proposer wait.
    async fn admit(&self, priority: Priority) -> Result<(), ProposeError> {
        let writer = self.inner.server.writer();
        if !writer.is_admitting(priority) && !self.is_leader() {
            return Err(ProposeError::NotLeader { leader: self.leader() });
        }
        writer.admit(priority).await;
        Ok(())
    }

    /// Like [`propose`](Self::propose), but first waits briefly for the commands of other proposers.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn propose_paced(&self, command: Bytes, pace: Pace) -> Result<Proposed, ProposeError> {
        self.propose_together(command, self.inner.pacing.gather(pace), usize::MAX).await
    }

    async fn propose_together(
        &self,
        command: Bytes,
        deadline: Instant,
        enough: usize,
    ) -> Result<Proposed, ProposeError> {
        let group = self.clone();
        let (position, written) =
            self.inner.writes.join(command, deadline, enough, |commands| group.write_all(commands).boxed());
        // The results end early only if the group has stopped.
        written.await?.get(position).cloned().unwrap_or(Err(ProposeError::Closed))
    }

    async fn write_all(self, commands: Vec<Bytes>) -> Written {
        let timeout = self.inner.timeout + transfer_time(commands.iter().map(Bytes::len).sum());
        let write = async {
            self.admit(self.inner.priority).await?;
            let commands = commands.into_iter().map(Command);
            let results = self.inner.raft.client_write_many(commands, WriteOption::default()).await;
            let results = results.map_err(|error| closed(&error))?.map(|result| {
                let done = result.map_err(|error| closed(&error))?;
                let done = done.map_err(|error| self.write_error(RaftError::APIError(error)))?;
                Ok(Proposed { index: done.log_id.index, reply: done.response })
            });
            Ok(results.collect::<Vec<_>>().await.into())
        };
        with_timeout(timeout, write).await?
    }

    /// Waits until the local state is recent enough for a linearizable read, and returns the read index. A quorum
    /// confirms this node's leadership during the call.
    ///
    /// # Errors
    /// See [`ProposeError`]. It fails on any node but the leader.
    pub async fn linearize(&self) -> Result<u64, ProposeError> {
        let index = match self.inner.pacing.next_confirmation() {
            Some(at) => {
                let group = self.clone();
                let read = |_| async move { group.read_index(ReadPolicy::ReadIndex.into()).await }.boxed();
                self.inner.reads.join((), at, usize::MAX, read).1.await?
            }
            None => self.read_index(ReadPolicy::ReadIndex.into()).await?,
        };
        // The reader may be a follower, which now waits until it has applied the index.
        self.inner.notifications.announce(index, |_| true);
        Ok(index)
    }

    /// Like [`linearize`](Self::linearize), for a read of this node's own state, so that followers need not learn the
    /// index. Readers that arrive during a confirmation share the next one. None joins a confirmation that has begun,
    /// because its index may be older than a write that was acknowledged before the reader arrived.
    ///
    /// The replies to any append that is sent after the call confirm the leadership as well as heartbeats do. With
    /// `may_wait`, it waits briefly for them before it sends heartbeats, and one interval more in a paced group.
    ///
    /// # Errors
    /// See [`ProposeError`]. It fails on any node but the leader.
    pub async fn linearize_locally(&self, may_wait: bool) -> Result<u64, ProposeError> {
        let group = self.clone();
        let confirm = |readers: Vec<bool>| {
            async move { with_timeout(LOCAL_READ_TIMEOUT, group.confirm_locally(readers.contains(&true))).await? }.boxed()
        };
        self.inner.local_reads.join(may_wait, Instant::now(), 1, confirm).1.await
    }

    async fn confirm_locally(&self, may_wait: bool) -> Result<u64, ProposeError> {
        if may_wait {
            // An age of zero rejects every confirmation that was requested before the read.
            let passive = LinearizerOption::new(Some(Duration::ZERO), false);
            let wait = APPEND_WAIT + self.inner.pacing.interval().unwrap_or_default();
            if let Ok(index) = self.read_index(passive.with_wait_timeout(wait)).await {
                return Ok(index);
            }
        }
        self.read_index(ReadPolicy::ReadIndex.into()).await
    }

    /// Returns a read index without involving the group's task, if this node is the only member and has applied an entry
    /// of its own term.
    ///
    /// No other node can commit, and this one acknowledges a write only after applying it. The metrics cannot be stale
    /// in a way that matters: a node must be committed as a learner before it can become a voter, and openraft publishes
    /// its metrics between the two steps.
    pub fn read_index_if_alone(&self) -> Option<u64> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_alone =
            metrics.membership_config.membership().nodes().all(|(node, ())| *node == self.inner.node);
        let applied =
            metrics.last_applied.filter(|applied| applied.leader_id.term == metrics.current_term)?;
        (is_alone && metrics.state == ServerState::Leader).then_some(applied.index)
    }

    async fn read_index(&self, option: LinearizerOption) -> Result<u64, ProposeError> {
        match self.with_propose_timeout(self.inner.raft.ensure_linearizable(option)).await? {
            Ok(read) => Ok(read.index()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(self.forward_error(&forward))
            }
            Err(RaftError::APIError(error @ LinearizableReadError::QuorumNotEnough(_))) => {
                Err(ProposeError::Unavailable { reason: error.to_string() })
            }
            Err(RaftError::Fatal(error)) => Err(closed(&error)),
        }
    }

    /// Enables elections for a group that was opened [as a learner](crate::Host::open_as_learner). The local log must
    /// already contain the entry that makes this node a voter.
    pub fn enable_elections(&self) {
        self.inner.server.tick_state().set_electable(true);
    }

    /// Returns the current leader, if this node knows it.
    pub fn leader(&self) -> Option<NodeId> {
        self.inner.raft.metrics().borrow_watched().current_leader
    }

    /// Returns `true` if this node considers itself the leader.
    pub fn is_leader(&self) -> bool {
        self.inner.raft.metrics().borrow_watched().state == ServerState::Leader
    }

    /// Returns the most recent confirmation of this node's leadership, derived from replies to heartbeats and appends.
    /// It makes no RPC. Returns `None` if this node is not the leader or has not been confirmed in this term.
    pub fn confirmed(&self) -> Option<LeaderConfirmation> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.state != ServerState::Leader {
            return None;
        }
        let membership = metrics.membership_config.membership();
        let now = Instant::now();
        // A sole voter is its own quorum.
        let is_alone = voter_ids(membership).all(|voter| voter == self.inner.node);
        let age = if is_alone { Duration::ZERO } else { metrics.last_quorum_acked?.elapsed() };
        now.checked_sub(age).map(|sent_at| LeaderConfirmation { term: metrics.current_term, sent_at })
    }

    /// Returns a watch of this node's role, which is `None` once the group has stopped. Unlike the
    /// [status](Self::watch), it does not change with each log entry.
    pub fn role(&self) -> watch::Receiver<Option<Role>> {
        self.inner.role.clone()
    }

    /// Returns the current status.
    pub fn status(&self) -> GroupStatus {
        let running = self.inner.status.borrow().running;
        GroupStatus {
            running,
            ..status::from_metrics(self.inner.id, &self.inner.raft.metrics().borrow_watched())
        }
    }

    /// Returns a watch of the status. Its indices may lag by 50 ms.
    pub fn watch(&self) -> watch::Receiver<GroupStatus> {
        self.inner.status.clone()
    }

    /// Returns `true` if this node is the leader and has had a reply from `node` within the given time.
    pub fn has_responded(&self, node: NodeId, max_age: Duration) -> bool {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let responded_at = metrics.heartbeat.as_ref().and_then(|heartbeats| *heartbeats.get(&node)?);
        responded_at.is_some_and(|at| at.elapsed() <= max_age)
    }

    /// Transfers leadership to `to`, and returns once this node has stepped down. If `to` does not take over within an
    /// election timeout, the transfer is abandoned and the group elects a leader.
    ///
    /// # Errors
    /// Returns [`ProposeError::NotLeader`], or [`ProposeError::Unavailable`] if this node is still the leader after the
    /// proposal timeout.
    pub async fn transfer_leader(&self, to: NodeId) -> Result<(), ProposeError> {
        if !self.is_leader() {
            return Err(ProposeError::NotLeader { leader: self.leader() });
        }
        if to == self.inner.node {
            return Ok(());
        }
        let raft = &self.inner.raft;
        raft.trigger().transfer_leader(to).await.map_err(|error| closed(&error))?;
        let stopped = raft.wait(Some(self.inner.timeout));
        let stopped = stopped.metrics(|metrics| metrics.state != ServerState::Leader, "transfer leadership");
        stopped.await.map(drop).map_err(|error| match error {
            WaitError::Timeout(..) => {
                ProposeError::Unavailable { reason: "the leadership transfer timed out".into() }
            }
            WaitError::ShuttingDown => ProposeError::Closed,
        })
    }

    /// Adds a learner. Returns when the change is committed, without waiting for the learner to catch up.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub async fn add_learner(&self, node: NodeId) -> Result<(), MembershipError> {
        let added = self.with_propose_timeout(self.inner.raft.add_learner(node, (), false)).await?;
        added.map(drop).map_err(|error| self.membership_error(error))
    }

    /// Replaces the voters by joint consensus. Each new voter must already be a member. Removed voters become learners
    /// if `keep_removed` is set, and otherwise leave the group. Returns the index of the final membership entry.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub async fn change_voters(
        &self,
        voters: BTreeSet<NodeId>,
        keep_removed: bool,
    ) -> Result<u64, MembershipError> {
        let change = self.inner.raft.change_membership(ChangeMembers::ReplaceAllVoters(voters), keep_removed);
        let changed = self.with_propose_timeout(change).await?;
        changed.map(|done| done.log_id.index).map_err(|error| self.membership_error(error))
    }

    /// Removes learners.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub async fn remove_learners(&self, nodes: BTreeSet<NodeId>) -> Result<(), MembershipError> {
        let change = self.inner.raft.change_membership(ChangeMembers::RemoveNodes(nodes), false);
        let changed = self.with_propose_timeout(change).await?;
        changed.map(drop).map_err(|error| self.membership_error(error))
    }

    /// Starts a snapshot unless one is being built. The log is purged afterward.
    ///
    /// # Errors
    /// Returns [`ProposeError::Closed`] if the group has stopped.
    pub async fn snapshot(&self) -> Result<(), ProposeError> {
        self.inner.raft.trigger().snapshot().await.map_err(|error| closed(&error))
    }

    #[cfg(test)]
    pub(crate) fn disable_elections(&self) {
        self.inner.server.tick_state().set_electable(false);
    }

    #[cfg(test)]
    pub(crate) fn raft(&self) -> &Raft {
        &self.inner.raft
    }

    /// Runs one tick of the host's shared timer.
    pub(crate) async fn tick(&self) {
        self.inner.server.tick_state().tick(&self.inner.raft).await;
    }

    pub(crate) async fn handle(&self, request: Bytes) -> Result<Bytes, HandleError> {
        self.inner.server.handle(request).await
    }

    pub(crate) async fn shutdown(&self) {
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::error!(group = self.inner.id.0, %error, "the task of a Raft group failed during shutdown");
        }
    }

    fn with_propose_timeout<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> impl Future<Output = Result<T, ProposeError>> {
        with_timeout(self.inner.timeout, work)
    }

    fn write_error(&self, error: RaftError<Types, ClientWriteError<Types>>) -> ProposeError {
        match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => self.forward_error(&forward),
            RaftError::APIError(other) => ProposeError::Unavailable { reason: other.to_string() },
            RaftError::Fatal(error) => closed(&error),
        }
    }

    fn membership_error(&self, error: RaftError<Types, ClientWriteError<Types>>) -> MembershipError {
        match error {
            RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => {
                MembershipError::Rejected(error.to_string())
            }
            other => self.write_error(other).into(),
        }
    }

    /// Converts openraft's redirect. A leader without a fresh lease rejects writes, as it does right after its
    /// election. The caller should then retry here instead of looking for another leader.
    fn forward_error(&self, forward: &ForwardToLeader<Types>) -> ProposeError {
        let is_self = forward.leader_id == Some(self.inner.node);
        if forward.reason == ForwardReason::LeaseExpired || is_self {
            return ProposeError::Unavailable {
                reason: "the leader is waiting for confirmation from a quorum".into(),
            };
        }
        ProposeError::NotLeader { leader: forward.leader_id }
    }
}

/// The time starts at the call. An `async fn` would store `work` twice, and those futures are large.
fn with_timeout<T>(
    timeout: Duration,
    work: impl Future<Output = T>,
) -> impl Future<Output = Result<T, ProposeError>> {
    tokio::time::timeout(timeout, work).map_err(|_| ProposeError::Unavailable { reason: "timed out".into() })
}

fn closed(error: &Fatal<Types>) -> ProposeError {
    tracing::debug!(%error, "the group is closed");
    ProposeError::Closed
}
