//! Handles Raft RPCs from peers. The client side is [`crate::peer`].
//!
//! The transport does not report that a caller has given up, and handles only a limited number of calls at once. Every
//! wait for the group therefore ends at about the time when its caller's does. Otherwise, the calls that pile up behind a
//! stalled disk would shut out the heartbeats. This is safe because it amounts to a lost reply.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{Fatal, RaftError};
use openraft::metrics::WaitError;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};
use prost::Message;
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use zwerm_sabotage::inject_bug;

use crate::consensus::{LeaderId, LogId, SnapshotMeta, Types, Vote};
use crate::divergence::contradicts;
use crate::log::admission::Priority;
use crate::log::writer::Writer;
use crate::proto::{
    self, Malformed, append_reply, record_reply, reply, request, snapshot_reply, transfer_reply,
};
use crate::records::{self, StorePageError};
use crate::replica::Raft;
use crate::send_window::MAX_SMALL_BYTES;
use crate::snapshot::{Received, Snapshot, SnapshotReceiver};
use crate::ticker::TickState;
use crate::{Config, FaultKind, GroupId, HandleError, Health, transfer_time};

impl From<Malformed> for HandleError {
    fn from(error: Malformed) -> Self {
        Self::Malformed(error.0)
    }
}

impl From<Fatal<Types>> for HandleError {
    fn from(_: Fatal<Types>) -> Self {
        Self::Closed
    }
}

impl From<RaftError<Types>> for HandleError {
    fn from(_: RaftError<Types>) -> Self {
        Self::Closed
    }
}

impl From<Elapsed> for HandleError {
    fn from(_: Elapsed) -> Self {
        Self::Timeout
    }
}

impl From<StorePageError> for HandleError {
    fn from(error: StorePageError) -> Self {
        match error {
            StorePageError::Malformed(error) => error.into(),
            // The engine has failed, so the log writer has failed too or will on its next append.
            StorePageError::Store(_) => Self::Closed,
        }
    }
}

/// The receiving side of one group.
pub(crate) struct Server {
    raft: Raft,
    group: GroupId,
    health: Health,
    writer: Arc<Writer>,
    priority: Priority,
    /// The timeout for a step of a snapshot transfer.
    snapshot_timeout: Duration,
    /// The timeout of a request that waits for a sync.
    sync_timeout: Duration,
    /// The timeout of any other request.
    brief_timeout: Duration,
    tick_state: TickState,
    /// Held while a page of records or a piece of a snapshot is written, and while a snapshot is installed.
    incoming: tokio::sync::Mutex<SnapshotTransfer>,
}

/// The state of an incoming snapshot transfer.
struct SnapshotTransfer {
    snapshot: SnapshotReceiver,
    /// The receiver for the state machine's records, if it has any.
    records: Option<records::RecordReceiver>,
}

impl Server {
    pub(crate) fn new(
        raft: Raft,
        group: GroupId,
        config: &Config,
        writer: Arc<Writer>,
        snapshot: SnapshotReceiver,
        records: Option<records::RecordReceiver>,
    ) -> Self {
        let incoming = tokio::sync::Mutex::new(SnapshotTransfer { snapshot, records });
        let tick_state = TickState::new(raft.runtime_config().is_elect_enabled());
        Self {
            raft,
            group,
            health: config.health.clone(),
            writer,
            priority: config.priority(group),
            snapshot_timeout: config.snapshot_chunk_timeout,
            sync_timeout: config.sync_call_timeout,
            brief_timeout: config.election_max,
            tick_state,
            incoming,
        }
    }

    /// Returns the log writer of the host.
    pub(crate) fn writer(&self) -> &Writer {
        &self.writer
    }

    /// Returns the shared timer's state for this group.
    pub(crate) fn tick_state(&self) -> &TickState {
        &self.tick_state
    }

    /// Answers one request.
    pub(crate) async fn handle(&self, request: Bytes) -> Result<Bytes, HandleError> {
        let sync_timeout = self.sync_timeout + transfer_time(request.len());
        let is_large = request.len() > MAX_SMALL_BYTES;
        let request = proto::Request::decode(request).map_err(Malformed::from)?;
        let reply = match proto::required(request.request, "request")? {
            request::Request::Append(append) => {
                if is_large && self.priority == Priority::Data {
                    Box::pin(self.wait_applied(sync_timeout)).await?;
                }
                reply::Reply::Append(self.append(append, sync_timeout).await?)
            }
            request::Request::Vote(vote) => {
                let reply = timeout(sync_timeout, self.raft.vote(self.parse_vote_request(vote)?)).await??;
                reply::Reply::Vote(vote_reply(&reply))
            }
            request::Request::PreVote(vote) => {
                let reply =
                    timeout(self.brief_timeout, self.raft.pre_vote(self.parse_vote_request(vote)?)).await??;
                reply::Reply::Vote(vote_reply(&reply))
            }
            request::Request::Snapshot(chunk) => reply::Reply::Snapshot(self.snapshot(chunk).await?),
            request::Request::Records(page) => reply::Reply::Records(self.records(page).await?),
            request::Request::Transfer(transfer) => reply::Reply::Transfer(self.transfer(transfer).await?),
        };
        Ok(proto::Reply { reply: Some(reply) }.encode_to_vec().into())
    }

    /// Waits until what is committed here is applied. openraft loads all such entries at once, so they must not pile up.
    async fn wait_applied(&self, within: Duration) -> Result<(), HandleError> {
        let committed = self.raft.metrics().borrow_watched().local_committed.map(|id| id.index);
        match self
            .raft
            .wait(Some(within))
            .applied_index_at_least(committed, "earlier entries are applied")
            .await
        {
            Ok(_) => Ok(()),
            Err(WaitError::Timeout(..)) => Err(HandleError::Timeout),
            Err(WaitError::ShuttingDown) => Err(HandleError::Closed),
        }
    }

    async fn append(
        &self,
        append: proto::AppendRequest,
        sync_timeout: Duration,
    ) -> Result<proto::AppendReply, HandleError> {
        let request = AppendEntriesRequest {
            vote: proto::required(append.vote, "vote")?.into(),
            prev_log_id: proto::parse_log_id(append.prev),
            entries: proto::parse_entries(append.entries)?,
            leader_commit: proto::parse_log_id(append.committed),
        };
        check_consecutive(&request)?;
        let ids = request.prev_log_id.into_iter().chain(request.entries.iter().map(|entry| entry.log_id));
        self.check_history(request.vote, ids)?;
        let result = if self.is_heartbeat(&request) {
            inject_bug!(HeartbeatsBypassDisk if self.writer.is_hung(), return Err(HandleError::Timeout));
            timeout(self.brief_timeout, self.raft.append_entries(request)).await??
        } else {
            timeout(sync_timeout, self.append_when_admitted(request)).await??
        };
        if !matches!(result, Err(AppendError::HigherVote(_))) {
            self.tick_state.record_contact();
        }
        let result = match result {
            // openraft accepts a request as a whole.
            Ok(_) => append_reply::Result::Success(proto::Empty {}),
            Err(AppendError::Conflict { .. }) => append_reply::Result::Conflict(proto::Empty {}),
            Err(AppendError::HigherVote(vote)) => append_reply::Result::HigherVote(vote.into()),
        };
        Ok(proto::AppendReply { result: Some(result) })
    }

    /// Returns whether the reply acknowledges only entries that are already flushed. openraft then answers without waiting
    /// for the disk, so that leaders stay confirmed, and nodes keep their leases, while most disks are stalled.
    fn is_heartbeat(&self, request: &AppendEntriesRequest<Types>) -> bool {
        request.entries.is_empty()
            && self
                .raft
                .watch_log_progress()
                .get()
                .is_some_and(|flushed| request.prev_log_id <= flushed.last_log_id)
    }

    fn parse_vote_request(&self, request: proto::VoteRequest) -> Result<VoteRequest<Types>, Malformed> {
        let vote: Vote = proto::required(request.vote, "vote")?.into();
        // The request does not name the leader that asked for the transfer, but its target stands in the next term. A
        // delayed request therefore cannot override the lease of a leader of a later term.
        let followed = self.raft.metrics().borrow_watched().vote;
        let is_transfer = request.leadership_transfer
            && followed.leader_id.term.checked_add(1) == Some(vote.leader_id.term);
        Ok(VoteRequest {
            vote,
            last_log_id: proto::parse_log_id(request.last),
            leadership_transfer_from: is_transfer.then_some(followed),
        })
    }

    async fn append_when_admitted(
        &self,
        request: AppendEntriesRequest<Types>,
    ) -> Result<AppendResult<Types>, RaftError<Types>> {
        self.writer.admit(self.priority).await;
        self.raft.append_entries(request).await
    }

    /// Stops this node if the log of the sender, which contains `ids`, lacks what is committed here.
    fn check_history(&self, vote: Vote, mut ids: impl Iterator<Item = LogId>) -> Result<(), HandleError> {
        let (committed, known) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            // The vote in the metrics changes only once it is on disk, which can be after the commit index has changed.
            let current =
                LeaderId { term: metrics.current_term, node_id: metrics.current_leader.unwrap_or(0) };
            (metrics.local_committed, metrics.vote.leader_id.max(current))
        };
        let Some(committed) = committed else { return Ok(()) };
        let Some(id) = ids.find(|id| contradicts(committed, known, vote.leader_id, *id)) else {
            return Ok(());
        };
        let cause = format!(
            "group {} has committed entry {} of term {} on this node, but its leader {:016x} has entry {} of term {}",
            self.group,
            committed.index,
            committed.leader_id.term,
            vote.leader_id.node_id,
            id.index,
            id.leader_id.term
        );
        self.health.report(FaultKind::Diverged, cause);
        Err(HandleError::Closed)
    }

    async fn snapshot(&self, mut chunk: proto::SnapshotChunk) -> Result<proto::SnapshotReply, HandleError> {
        let vote: Vote = proto::required(chunk.vote, "vote")?.into();
        let meta: SnapshotMeta = proto::required(chunk.meta.take(), "snapshot meta")?.try_into()?;
        let mut incoming = timeout(self.snapshot_timeout, self.incoming.lock()).await?;
        let received = incoming.snapshot.receive(vote, &meta, chunk).await;
        // A failure of the engine has already been reported as a storage fault.
        let result = match received.map_err(|_| HandleError::Closed)? {
            Received::Partial(held) => snapshot_reply::Result::Held(held),
            Received::Complete(snapshot) => self.install(vote, Snapshot { meta, snapshot }).await?,
        };
        Ok(proto::SnapshotReply { result: Some(result) })
    }

    /// Installs a snapshot and returns once it is durable. If an abandoned call is still installing the same snapshot,
    /// openraft returns immediately, so this also waits for the applied index.
    async fn install(&self, vote: Vote, snapshot: Snapshot) -> Result<snapshot_reply::Result, HandleError> {
        self.check_history(vote, snapshot.meta.last_log_id.into_iter())?;
        let last = snapshot.meta.last_log_id.map(|id| id.index);
        let installed = self.raft.install_full_snapshot(vote, snapshot).await?;
        if installed.vote > vote {
            return Ok(snapshot_reply::Result::Vote(installed.vote.into()));
        }
        let wait = self.raft.wait(Some(self.snapshot_timeout));
        Ok(match wait.applied_index_at_least(last, "the snapshot is installed").await {
            Ok(_) => snapshot_reply::Result::Vote(installed.vote.into()),
            Err(WaitError::Timeout(..)) => snapshot_reply::Result::Held(0),
            Err(WaitError::ShuttingDown) => return Err(HandleError::Closed),
        })
    }

    async fn records(&self, page: proto::RecordPage) -> Result<proto::RecordReply, HandleError> {
        let vote: Vote = proto::required(page.vote, "vote")?.into();
        let mut incoming = timeout(self.snapshot_timeout, self.incoming.lock()).await?;
        let known = self.raft.metrics().borrow_watched().vote;
        let result = if vote < known {
            record_reply::Result::HigherVote(known.into())
        } else {
            let records = incoming.records.as_mut();
            let records = records.ok_or_else(|| Malformed("this state machine has no records".into()))?;
            record_reply::Result::Next(records.store_page(page).await?)
        };
        Ok(proto::RecordReply { result: Some(result) })
    }

    async fn transfer(&self, transfer: proto::TransferRequest) -> Result<proto::TransferReply, HandleError> {
        let from = proto::required(transfer.from, "vote")?.into();
        let request = TransferLeaderRequest::new(from, transfer.to, proto::parse_log_id(transfer.last));
        let result = match timeout(self.brief_timeout, self.raft.handle_transfer_leader(request)).await?? {
            Ok(()) => transfer_reply::Result::Accepted(proto::Empty {}),
            Err(TransferLeaderError::VoteChanged { expected, actual }) => {
                let expected = Some(expected.into());
                let actual = Some(actual.into());
                transfer_reply::Result::VoteChanged(proto::VoteChanged { expected, actual })
            }
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
                let expected = proto::log_id(expected);
                let actual = proto::log_id(actual);
                transfer_reply::Result::LogNotFlushed(proto::LogNotFlushed { expected, actual })
            }
        };
        Ok(proto::TransferReply { result: Some(result) })
    }
}

/// Checks that the entries are consecutive and follow `prev_log_id`, which openraft assumes.
fn check_consecutive(request: &AppendEntriesRequest<Types>) -> Result<(), Malformed> {
    let first = request.prev_log_id.map_or(0, |id| id.index.saturating_add(1));
    for (expected, entry) in (first..).zip(&request.entries) {
        if entry.log_id.index != expected {
            return Err(Malformed(format!("got entry {}, expected {expected}", entry.log_id.index)));
        }
    }
    Ok(())
}

fn vote_reply(reply: &VoteResponse<Types>) -> proto::VoteReply {
    proto::VoteReply {
        vote: Some(reply.vote.into()),
        granted: reply.vote_granted,
        last: proto::log_id(reply.last_log_id),
    }
}
