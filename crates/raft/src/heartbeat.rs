//! Answers a leader's heartbeats without waiting for this node's disk.
//!
//! openraft 0.10.0-alpha.37 answers a heartbeat only when all earlier appends are flushed. If most disks stalled, no
//! leader would be confirmed and every node's lease would expire. A heartbeat that openraft leaves unanswered is therefore
//! presented to it again, as a request to vote for the leader that it already follows. That renews the leader's lease and
//! the election timer in the same way, but waits only for the vote to be on disk.
//!
//! # Why this is safe
//!
//! A successful reply makes two claims:
//!
//! * *The follower has seen no later vote.* The group's task compares the votes after the heartbeat has arrived, exactly
//!   as it does for an append. The request cannot change the vote, because the same vote is already on disk.
//! * *Its log is durable up to the request's last entry.* The shortcut is taken only if the request has no entries, and
//!   the log is flushed, under the same leader, at least up to the entry that it names.
//!
//! Start at [`Heartbeat::recognize`].

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest};

use crate::consensus::{LogId, Types, Vote};
use crate::replica::Raft;

/// How long a heartbeat waits for the ordinary reply. A healthy disk is faster, so its group does no extra work.
const FLUSH_WAIT: Duration = Duration::from_millis(20);

type Reply = Result<AppendEntriesResponse<Types>, RaftError<Types>>;

/// An append whose reply acknowledges no entry that is not yet flushed here.
pub(crate) struct Heartbeat {
    /// Whether the sender's vote is the one on disk.
    is_vote_saved: bool,
}

impl Heartbeat {
    /// Returns `Some` if `request` is a heartbeat.
    pub(crate) fn recognize(raft: &Raft, request: &AppendEntriesRequest<Types>) -> Option<Self> {
        if !request.entries.is_empty() {
            return None;
        }
        let flushed = raft.watch_log_progress().get()?;
        let is_vote_saved = request.vote.committed && flushed.vote == request.vote;
        (request.prev_log_id <= flushed.last_log_id).then_some(Self { is_vote_saved })
    }

    /// Answers the request that was recognized.
    pub(crate) async fn answer(
        self,
        raft: &Raft,
        request: AppendEntriesRequest<Types>,
        is_disk_hung: bool,
    ) -> Reply {
        #[cfg(feature = "sabotage")]
        if zwerm_sabotage::is_broken(zwerm_sabotage::Rule::HeartbeatsBypassDisk) {
            return raft.append_entries(request).await;
        }
        let vote = request.vote;
        if !self.is_vote_saved {
            return raft.append_entries(request).await;
        }
        // openraft keeps every unanswered request until the disk returns, so it gets only those that it has a use for.
        if (!is_disk_hung || commits_entries(raft, &request))
            && let Ok(reply) = tokio::time::timeout(FLUSH_WAIT, raft.append_entries(request)).await
        {
            return reply;
        }
        confirm(raft, vote).await
    }
}

/// Returns whether the request lets this node apply more of its log.
fn commits_entries(raft: &Raft, request: &AppendEntriesRequest<Types>) -> bool {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let index = |id: Option<LogId>| id.map(|id| id.index);
    index(request.leader_commit).min(metrics.last_log_index) > index(metrics.local_committed)
}

/// Renews the lease of the leader whose vote is on disk, unless this node has seen a later vote.
async fn confirm(raft: &Raft, vote: Vote) -> Reply {
    // These values skip the checks of the lease and of the log, which apply only to a candidate.
    let last_log_id = Some(LogId { leader_id: vote.leader_id, index: u64::MAX });
    let reply = raft.vote(VoteRequest { vote, last_log_id, leadership_transfer: true }).await?;
    Ok(if reply.vote_granted {
        AppendEntriesResponse::Success
    } else {
        AppendEntriesResponse::HigherVote(reply.vote)
    })
}
