//! The status of a Raft group, and the task that publishes it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::{RaftMetrics, ServerState};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::consensus::{LogId, Types, voter_ids};
use crate::log_size::LogSizeTracker;
use crate::replica::Raft;
use crate::{GroupId, NodeId};

/// The maximum staleness of the indices in a status. They change several times per entry, and every task woken for that
/// delays an acknowledgment. Changes of leader, term and members are published immediately.
const MAX_STALENESS: Duration = Duration::from_millis(50);

/// The number of entries that stay in memory although all known readers have them, for the followers of a new leader.
const SPARE_ENTRIES: u64 = 8;

/// This node's role in a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Role {
    /// Accepts proposals.
    Leader,
    /// Votes and follows.
    Follower,
    /// Stands for election.
    Candidate,
    /// Replicates without voting, or is not a member yet.
    Learner,
}

/// The state of one group as seen by this node. An index of 0 means none; in openraft, entry 0 is always the initial
/// membership and never a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupStatus {
    /// The group's ID.
    pub id: GroupId,
    /// The current leader, if this node knows it.
    pub leader: Option<NodeId>,
    /// Raft term.
    pub term: u64,
    /// This node's role.
    pub state: Role,
    /// The index of the last entry in the local log.
    pub last_log: u64,
    /// Last index known to be committed.
    pub committed: u64,
    /// The last index applied to the local state machine.
    pub applied: u64,
    /// The last index covered by the local snapshot.
    pub snapshot: u64,
    /// The last index purged from the local log.
    pub purged: u64,
    /// Members with a vote.
    pub voters: BTreeSet<NodeId>,
    /// Members without a vote.
    pub learners: BTreeSet<NodeId>,
    /// The match index of each member. Set only on the leader.
    pub matched: BTreeMap<NodeId, u64>,
    /// Whether the group is still running on this node.
    pub running: bool,
}

/// Builds a group's status from openraft's metrics.
pub(crate) fn from_metrics(id: GroupId, metrics: &RaftMetrics<Types>) -> GroupStatus {
    let membership = metrics.membership_config.membership();
    let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
    // Unlike `collect`, `extend` needs no temporary vector.
    let mut voters: BTreeSet<NodeId> = BTreeSet::new();
    voters.extend(voter_ids(membership));
    let mut matched: BTreeMap<NodeId, u64> = BTreeMap::new();
    matched.extend(metrics.replication.iter().flatten().map(|(node, matching)| (*node, index(*matching))));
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
        voters,
        learners: membership.non_write_voter_ids().collect(),
        matched,
        running: metrics.running_state.is_ok(),
    }
}

/// Returns the metrics whose changes are published immediately. A follower's last contact changes with every append.
fn without_contact(server: &RaftServerMetrics<Types>) -> RaftServerMetrics<Types> {
    RaftServerMetrics { last_leader_contact: None, ..server.clone() }
}

/// The task that publishes a group's status, and triggers snapshots and log purges.
pub(crate) struct StatusReporter {
    pub(crate) id: GroupId,
    pub(crate) raft: Raft,
    pub(crate) status: watch::Sender<GroupStatus>,
    pub(crate) role: watch::Sender<Option<Role>>,
    pub(crate) log_size: Arc<LogSizeTracker>,
    /// Frees the cached log entries up to an index.
    pub(crate) release: Box<dyn Fn(u64) + Send + Sync>,
    /// Busy groups refresh their status at multiples of [`MAX_STALENESS`] after this time, so that they share a wake-up.
    pub(crate) phase: Instant,
}

impl StatusReporter {
    /// Runs until the group has stopped.
    pub(crate) async fn run(self) {
        let mut metrics = self.raft.metrics();
        let mut server = self.raft.server_metrics();
        let mut known = without_contact(&server.borrow_watched());
        let mut aged = self.log_size.watch_total();
        // The highest purge index requested. openraft may defer a purge while it replicates those entries.
        let mut requested = 0;
        // The position at which a snapshot was last requested. It stays due until the replica begins it, and openraft
        // ignores the request until it has learned that the previous one is complete.
        let mut requested_at = None;
        loop {
            let status = from_metrics(self.id, &metrics.borrow_and_update());
            let running = status.running;
            let purged = status.purged;
            let snapshot = status.snapshot;
            let replicated = status.matched.values().copied().min().unwrap_or(status.last_log);
            (self.release)(replicated.min(status.applied).saturating_sub(SPARE_ENTRIES));
            let position = Some((snapshot, status.applied));
            let has_grown = status.last_log != self.status.borrow().last_log;
            let role = running.then_some(status.state);
            self.role.send_if_modified(|published| std::mem::replace(published, role) != role);
            self.status.send_if_modified(|published| {
                let changed = *published != status;
                *published = status;
                changed
            });
            if !running {
                return;
            }
            if requested_at != position && self.log_size.is_snapshot_due() {
                requested_at = position;
                self.begin_snapshot().await;
            }
            let purge_index = self.log_size.purge_upto(replicated, snapshot, purged);
            debug_assert!(purge_index <= snapshot, "only entries that a snapshot covers are purged");
            if purge_index > requested.max(purged) {
                requested = purge_index;
                self.purge(purge_index).await;
            }
            if has_grown {
                let urgent_change = async {
                    while server.changed().await.is_ok() {
                        let latest = without_contact(&server.borrow_watched());
                        if latest != known {
                            known = latest;
                            break;
                        }
                    }
                };
                // All branches are cancel safe.
                tokio::select! {
                    biased;
                    () = urgent_change => {}
                    Ok(()) = aged.changed() => continue,
                    () = sleep_until(self.next_refresh()) => {}
                }
            }
            // Both branches are cancel safe.
            tokio::select! {
                biased;
                changed = metrics.changed() => if changed.is_err() { break },
                Ok(()) = aged.changed() => {}
            }
        }
        self.role.send_replace(None);
        self.status.send_modify(|published| published.running = false);
    }

    fn next_refresh(&self) -> Instant {
        let now = Instant::now();
        let passed = (now - self.phase).as_nanos() % MAX_STALENESS.as_nanos();
        now + MAX_STALENESS - Duration::from_nanos(u64::try_from(passed).unwrap_or_default())
    }

    async fn purge(&self, index: u64) {
        if let Err(error) = self.raft.trigger().purge_log(index).await {
            tracing::debug!(group = self.id.0, %error, "purge skipped: the group is closed");
        }
    }

    async fn begin_snapshot(&self) {
        if let Err(error) = self.raft.trigger().snapshot().await {
            tracing::debug!(group = self.id.0, %error, "snapshot skipped: the group is closed");
        }
    }
}
