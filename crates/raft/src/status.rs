//! What a group shows of itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{RaftMetrics, ServerState};
use tokio::sync::watch;

use crate::consensus::{LogId, Raft, Types};
use crate::weight::Weight;
use crate::{GroupId, NodeId};

/// How old the indices of a status may be. They change several times for each entry, and each task that is woken meanwhile
/// keeps an acknowledgement waiting. Leader, term and members are shown at once.
const PAUSE: Duration = Duration::from_millis(10);

/// What this node is in a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Role {
    /// Takes proposals.
    Leader,
    /// Votes and follows.
    Follower,
    /// Stands for election.
    Candidate,
    /// Follows without a vote, or is not (yet) a member.
    Learner,
}

/// One group as this node sees it. Indices are 0 when there is none (Raft's first entry is 0 in openraft and
/// always the membership, so no command has it).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupStatus {
    /// Which group.
    pub id: GroupId,
    /// Who leads, as far as this node knows.
    pub leader: Option<NodeId>,
    /// Raft term.
    pub term: u64,
    /// What this node is in the group.
    pub state: Role,
    /// Index of the last log entry here.
    pub last_log: u64,
    /// Last index known to be committed.
    pub committed: u64,
    /// Last index applied to the state machine here.
    pub applied: u64,
    /// Last index covered by the snapshot here.
    pub snapshot: u64,
    /// Last index no longer in the log here.
    pub purged: u64,
    /// Members with a vote.
    pub voters: BTreeSet<NodeId>,
    /// Members without a vote.
    pub learners: BTreeSet<NodeId>,
    /// How far each member's log is known to match (on the leader only).
    pub matched: BTreeMap<NodeId, u64>,
    /// Whether the group still works on this node.
    pub running: bool,
}

/// A group's status from openraft's metrics.
pub(crate) fn of(id: GroupId, metrics: &RaftMetrics<Types>) -> GroupStatus {
    let membership = metrics.membership_config.membership();
    let matched = metrics.replication.iter().flatten();
    let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
    GroupStatus {
        id,
        leader: metrics.current_leader,
        term: metrics.current_term,
        state: match metrics.state {
            ServerState::Leader => Role::Leader,
            ServerState::Candidate => Role::Candidate,
            ServerState::Follower => Role::Follower,
            ServerState::Learner | ServerState::Shutdown => Role::Learner,
        },
        last_log: metrics.last_log_index.unwrap_or(0),
        committed: index(metrics.local_committed),
        applied: index(metrics.last_applied),
        snapshot: index(metrics.snapshot),
        purged: index(metrics.purged),
        voters: membership.voter_ids().collect(),
        learners: membership.learner_ids().collect(),
        matched: matched.map(|(node, matching)| (*node, index(*matching))).collect(),
        running: metrics.running_state.is_ok(),
    }
}

/// The task that keeps a group's status up to date, begins a snapshot when enough bytes were applied, and has entries deleted
/// that are too many behind it.
pub(crate) struct Reporter {
    pub(crate) id: GroupId,
    pub(crate) raft: Raft,
    pub(crate) status: watch::Sender<GroupStatus>,
    pub(crate) role: watch::Sender<Option<Role>>,
    pub(crate) weight: Arc<Weight>,
}

impl Reporter {
    /// Runs until the group has stopped.
    pub(crate) async fn run(self) {
        let (mut metrics, mut server) = (self.raft.metrics(), self.raft.server_metrics());
        let mut aged = self.weight.aged();
        // As far as was asked for: it may be done later, when no follower is sent what is to go.
        let mut asked = 0;
        loop {
            let status = of(self.id, &metrics.borrow_and_update());
            let (running, purged, snapshot) = (status.running, status.purged, status.snapshot);
            let replicated = status.matched.values().copied().min().unwrap_or(status.last_log);
            let has_grown = status.last_log != self.status.borrow().last_log;
            let role = running.then_some(status.state);
            self.role.send_if_modified(|shown| std::mem::replace(shown, role) != role);
            self.status.send_if_modified(|shown| {
                let changed = *shown != status;
                *shown = status;
                changed
            });
            if !running {
                return;
            }
            if self.weight.is_snapshot_due() {
                self.begin_snapshot().await;
            }
            let too_old = self.weight.purge_upto(replicated, snapshot, purged);
            if too_old > asked.max(purged) {
                asked = too_old;
                self.purge(too_old).await;
            }
            if has_grown {
                let _either = tokio::time::timeout(PAUSE, server.changed()).await;
            }
            // Cancel safe.
            tokio::select! {
                biased;
                changed = metrics.changed() => if changed.is_err() { break },
                Ok(()) = aged.changed() => {}
            }
        }
        self.role.send_replace(None);
        self.status.send_modify(|shown| shown.running = false);
    }

    async fn purge(&self, index: u64) {
        if let Err(error) = self.raft.trigger().purge_log(index).await {
            tracing::debug!(group = self.id.0, %error, "nothing is deleted: the group is closed");
        }
    }

    async fn begin_snapshot(&self) {
        self.weight.begin_snapshot();
        if let Err(error) = self.raft.trigger().snapshot().await {
            tracing::debug!(group = self.id.0, %error, "no snapshot: the group is closed");
        }
    }
}
