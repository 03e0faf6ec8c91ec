//! [`Peer`]: openraft's network client for a group on another node.
//!
//! It converts openraft's requests to the messages of `proto/raft.proto`, applies timeouts, and sends snapshots in
//! chunks, preceded by the state machine's records. The server side is [`crate::serve`].

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, Stream, StreamExt as _};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use prost::Message;
use zwerm_runtime::PanicGuard;
use zwerm_sabotage::inject_bug;

use crate::commit_notify::CommitNotifications;
use crate::consensus::{SnapshotMeta, Types, Vote};
use crate::disk::Disk;
use crate::log::store::LogStore;
use crate::pipeline::pipeline;
use crate::proto::{self, append_reply, record_reply, reply, request, snapshot_reply, transfer_reply};
use crate::records::RecordSender;
use crate::send_window::SendWindows;
use crate::snapshot::{Snapshot, SnapshotData};
use crate::{Config, GroupId, Network, NodeId, transfer_time};

/// The factory for one group's clients.
pub(crate) struct PeerFactory {
    pub(crate) node: NodeId,
    pub(crate) group: GroupId,
    pub(crate) network: Arc<dyn Network>,
    pub(crate) config: Arc<Config>,
    /// The store of the snapshots.
    pub(crate) disk: Disk,
    /// The state machine's records, if it has any.
    pub(crate) records: Option<RecordSender>,
    pub(crate) notifications: Arc<CommitNotifications>,
    pub(crate) log: LogStore,
    pub(crate) windows: Arc<SendWindows>,
}

/// Client of one group on one other node.
pub(crate) struct Peer {
    node: NodeId,
    target: NodeId,
    group: GroupId,
    network: Arc<dyn Network>,
    config: Arc<Config>,
    disk: Disk,
    records: Option<RecordSender>,
    notifications: Arc<CommitNotifications>,
    log: LogStore,
    windows: Arc<SendWindows>,
    /// openraft suggests the heartbeat interval for every append. That is shorter than a sync on a slow disk, so the same
    /// entries would be resent forever.
    append_timeout: Duration,
    /// openraft does not notice a panic in the task that owns this client, and the peer would fall behind forever.
    _guard: PanicGuard,
}

impl RaftNetworkFactory<Types> for PeerFactory {
    type Network = Peer;

    async fn new_client(&mut self, target: NodeId, (): &()) -> Peer {
        self.notifications.add(target);
        Peer {
            node: self.node,
            target,
            group: self.group,
            network: Arc::clone(&self.network),
            config: Arc::clone(&self.config),
            disk: self.disk.clone(),
            records: self.records.clone(),
            notifications: Arc::clone(&self.notifications),
            log: self.log.clone(),
            windows: Arc::clone(&self.windows),
            append_timeout: self.config.sync_call_timeout,
            _guard: self.config.watchdog.on_panic("Raft replication"),
        }
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &()) -> Peer {
        // The next heartbeat is sent only when this one has ended.
        Peer { append_timeout: self.config.heartbeat, ..self.new_client(target, node).await }
    }
}

/// Returns the error for a reply that does not match the request.
fn unexpected() -> NetworkError<Types> {
    NetworkError::from_string("the peer's reply does not match the request")
}

impl Peer {
    async fn call(
        &self,
        action: RPCTypes,
        timeout: Duration,
        request: request::Request,
    ) -> Result<reply::Reply, RPCError<Types>> {
        let request = Bytes::from(proto::Request { request: Some(request) }.encode_to_vec());
        let timeout = timeout + transfer_time(request.len());
        let call = self.network.call(self.target, self.group, request);
        let reply = match tokio::time::timeout(timeout, call).await {
            Ok(Ok(reply)) => reply,
            Ok(Err(crate::NetworkError::Unreachable(reason))) => {
                return Err(Unreachable::from_string(reason).into());
            }
            Ok(Err(crate::NetworkError::Failed(reason))) => {
                return Err(NetworkError::from_string(reason).into());
            }
            Err(_) => {
                let id = self.node;
                let target = self.target;
                return Err(Timeout { action, id, target, timeout }.into());
            }
        };
        let reply = proto::Reply::decode(reply).map_err(|error| NetworkError::new(&error))?;
        reply.reply.ok_or_else(|| unexpected().into())
    }

    async fn append(&self, rpc: AppendEntriesRequest<Types>) -> Result<AppendResult<Types>, RPCError<Types>> {
        let prev = rpc.prev_log_id;
        let last = rpc.entries.last().map(|entry| entry.log_id).or(prev);
        let request = append_request(rpc);
        // Leases depend on the control group, which must not wait for payloads.
        let bytes = if self.group == self.config.control_group { 0 } else { request.encoded_len() };
        let _in_flight = self.windows.admit(self.target, bytes).await;
        let reply = self.call(RPCTypes::AppendEntries, self.append_timeout, request).await?;
        let reply::Reply::Append(proto::AppendReply { result: Some(result) }) = reply else {
            return Err(unexpected().into());
        };
        Ok(match result {
            append_reply::Result::Success(_) => Ok(last),
            append_reply::Result::Partial(partial) => {
                let upto = proto::parse_log_id(partial.upto);
                Ok((prev..=last).contains(&upto).then_some(upto).ok_or_else(unexpected)?)
            }
            // Nothing conflicts with the beginning of the log.
            append_reply::Result::Conflict(_) => {
                Err(AppendError::Conflict { log_id: prev.ok_or_else(unexpected)?, hint: None })
            }
            append_reply::Result::HigherVote(vote) => Err(AppendError::HigherVote(vote.into())),
        })
    }

    async fn request_vote(
        &self,
        request: request::Request,
        timeout: Duration,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let reply::Reply::Vote(reply) = self.call(RPCTypes::Vote, timeout, request).await? else {
            return Err(unexpected().into());
        };
        let vote: Vote = reply.vote.ok_or_else(unexpected)?.into();
        Ok(VoteResponse { vote, vote_granted: reply.granted, last_log_id: proto::parse_log_id(reply.last) })
    }

    /// Sends the records that the peer lacks, including those created during the transfer. Returns `Some` if the peer
    /// has seen a newer vote.
    async fn send_records(
        &self,
        vote: Vote,
        records: &RecordSender,
    ) -> Result<Option<Vote>, StreamingError<Types>> {
        let probe = proto::RecordPage { vote: Some(vote.into()), ..proto::RecordPage::default() };
        let mut from = match self.send_page(probe).await? {
            record_reply::Result::Next(next) => next,
            record_reply::Result::HigherVote(vote) => return Ok(Some(vote.into())),
        };
        if !(records.records.is_complete)(&from, self.log.command_reader()).await {
            return Err(Unreachable::from_string("this node is missing records of its snapshot").into());
        }
        loop {
            let page = records.page(from.to_vec(), self.config.max_request_bytes).await;
            let page = page.map_err(|error| NetworkError::new(&error))?;
            let Some(to) = page.next.map(Bytes::from) else { return Ok(None) };
            let vote = Some(vote.into());
            let to_ = to.clone();
            let page = proto::RecordPage { vote, from, to: to_, records: page.records };
            match self.send_page(page).await? {
                record_reply::Result::Next(next) if next == to => from = to,
                record_reply::Result::Next(_) => {
                    return Err(NetworkError::from_string(
                        "the peer lost its position in the record transfer",
                    )
                    .into());
                }
                record_reply::Result::HigherVote(vote) => return Ok(Some(vote.into())),
            }
        }
    }

    async fn send_page(&self, page: proto::RecordPage) -> Result<record_reply::Result, RPCError<Types>> {
        let timeout = self.config.snapshot_chunk_timeout;
        let reply = self.call(RPCTypes::InstallSnapshot, timeout, request::Request::Records(page)).await?;
        let reply::Reply::Records(proto::RecordReply { result: Some(result) }) = reply else {
            return Err(unexpected().into());
        };
        Ok(result)
    }

    /// Sends the records, then the snapshot.
    async fn send_state(
        &self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        if let Some(records) = &self.records
            && let Some(vote) = self.send_records(vote, records).await?
        {
            return Ok(SnapshotResponse { vote });
        }
        self.send_snapshot(vote, &snapshot.meta, &snapshot.snapshot).await
    }

    /// Sends a snapshot from the start. The last chunk's reply comes when the peer has installed it.
    async fn send_snapshot(
        &self,
        vote: Vote,
        meta: &SnapshotMeta,
        snapshot: &SnapshotData,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let total = snapshot.len();
        let len = self.config.max_request_bytes;
        let mut offset = 0;
        let mut reader = snapshot.reader();
        loop {
            let read = self.disk.run(move |_| Ok((reader.next_bytes(len)?, reader))).await;
            let (data, rest) = read.map_err(|error| NetworkError::new(&error))?;
            let end = offset + data.len() as u64;
            reader = rest;
            let chunk = proto::SnapshotChunk {
                vote: Some(vote.into()),
                meta: Some(meta.into()),
                offset,
                total,
                data,
            };
            let request = request::Request::Snapshot(chunk);
            let reply =
                self.call(RPCTypes::InstallSnapshot, self.config.snapshot_chunk_timeout, request).await?;
            let reply::Reply::Snapshot(proto::SnapshotReply { result: Some(result) }) = reply else {
                return Err(unexpected().into());
            };
            match result {
                snapshot_reply::Result::Vote(vote) => return Ok(SnapshotResponse { vote: vote.into() }),
                snapshot_reply::Result::Held(held) if held == end && end < total => offset = end,
                snapshot_reply::Result::Held(_) => {
                    return Err(NetworkError::from_string("the peer lost a part of the snapshot").into());
                }
            }
        }
    }
}

fn append_request(rpc: AppendEntriesRequest<Types>) -> request::Request {
    request::Request::Append(proto::AppendRequest {
        vote: Some(rpc.vote.into()),
        prev: proto::log_id(rpc.prev_log_id),
        committed: proto::log_id(rpc.leader_commit),
        entries: rpc.entries.into_iter().map(Into::into).collect(),
    })
}

fn vote_request(rpc: &VoteRequest<Types>) -> proto::VoteRequest {
    proto::VoteRequest {
        vote: Some(rpc.vote.into()),
        last: proto::log_id(rpc.last_log_id),
        leadership_transfer: rpc.leadership_transfer_from.is_some(),
    }
}

fn parse_transfer(reply: proto::TransferReply) -> Option<TransferLeaderResponse<Types>> {
    Some(match reply.result? {
        transfer_reply::Result::Accepted(_) => Ok(()),
        transfer_reply::Result::VoteChanged(changed) => Err(TransferLeaderError::VoteChanged {
            expected: changed.expected?.into(),
            actual: changed.actual?.into(),
        }),
        transfer_reply::Result::LogNotFlushed(ids) => Err(TransferLeaderError::LogNotFlushed {
            expected: proto::parse_log_id(ids.expected),
            actual: proto::parse_log_id(ids.actual),
        }),
    })
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        self.append(rpc).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        appends: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        if self.group != self.config.control_group {
            let appends = Arc::clone(&self.notifications).filter(self.target, appends);
            return stream_append_sequential(self, Box::pin(appends), option);
        }
        let peer = &*self;
        let results = pipeline(appends, peer.config.max_request_bytes, move |rpc| peer.append(rpc).boxed());
        std::future::ready(Ok(results.boxed())).boxed()
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        // A voter answers only after a sync. openraft ignores a late vote unless it answers the current candidacy.
        let timeout = self.config.sync_call_timeout;
        inject_bug!(DelayElections, timeout = _option.hard_ttl());
        let _awaited = self.log.election_delay().await_vote(self.target);
        self.request_vote(request::Request::Vote(vote_request(&rpc)), timeout).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let is_allowed = self.log.election_delay().allows_pre_vote(self.target);
        inject_bug!(DelayElections, is_allowed = true);
        if !is_allowed {
            // openraft learns nothing from a rejection with the lowest vote and an empty log.
            return Ok(VoteResponse { vote: Vote::new(0, 0), vote_granted: false, last_log_id: None });
        }
        self.request_vote(request::Request::PreVote(vote_request(&rpc)), option.hard_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        tokio::select! {
            closed = cancel => Err(closed.into()),
            sent = self.send_state(vote, snapshot) => sent,
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let request = request::Request::Transfer(proto::TransferRequest {
            from: Some((*rpc.from_leader()).into()),
            to: *rpc.to_node_id(),
            last: proto::log_id(rpc.last_log_id().copied()),
        });
        let reply::Reply::Transfer(reply) = self.call(RPCTypes::Vote, option.hard_ttl(), request).await?
        else {
            return Err(unexpected().into());
        };
        parse_transfer(reply).ok_or_else(|| unexpected().into())
    }
}
