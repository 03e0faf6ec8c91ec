//! The gRPC service for other nodes: checks the caller and dispatches each call to its component. Start at [`Service`].

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status, Streaming};
use zwerm_control::{
    Admission, Bootstrap, ControlView, Groups, Lease, LeaseGrantor, Membership, NodeContext, NodeInfoSource,
    RollbackDetector, Symptoms,
};
use zwerm_lanes::{Inbound, InboundState, Lanes, accept_lane};
use zwerm_peers::proto::peer_server::Peer;
use zwerm_peers::proto::propose_reply::Outcome;
use zwerm_peers::proto::{
    BackupReply, BackupRequest, BootstrapInfo, DeliverReply, DeliverRequest, FlushReply, FlushRequest,
    FormReply, ForwardAck, ForwardBatch, Grant, Heartbeat, InspectReply, InspectRequest, JoinReply,
    JoinRequest, KickReply, KickRequest, NodeInfo, ProbeReply, ProbeRequest, ProposeReply, ProposeRequest,
    RaftCall, RaftReply, ReadIndexReply, ReadIndexRequest, RelayPiece, RetainedBatch, RetainedRequest,
    SettleReply, SettleRequest,
};
use zwerm_peers::{CallerCheck, Coalesced, PayloadCache, with_incarnation};
use zwerm_raft::{GroupId, NodeId};
use zwerm_runtime::Tasks;
use zwerm_shards::{LocalRetained, LookupServer, QueueServer, ReadIndex, RetainedMessages, Takeovers};
use zwerm_wire::TopicFilter;

use crate::backup::BackupServer;
use crate::inspections::Inspections;
use crate::relays::Relays;

/// The maximum number of calls on one stream that are handled concurrently.
const RAFT_IN_FLIGHT: usize = 512;
/// How long a streamed proposal may wait for its barrier. The caller has given up by then, which a stream does not report.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);
const RETAINED_QUEUE: usize = 4;

/// The handlers of control plane calls.
pub(crate) struct ControlCalls {
    pub(crate) node_info: Arc<NodeInfoSource>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) bootstrap: Arc<Bootstrap>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) rollbacks: Arc<RollbackDetector>,
    pub(crate) groups: Arc<Groups>,
    pub(crate) grantor: Arc<LeaseGrantor>,
    pub(crate) lease: Arc<Lease>,
    pub(crate) symptoms: Arc<Symptoms>,
    pub(crate) view: Arc<ControlView>,
}

/// The handlers of forwarded messages.
pub(crate) struct LaneCalls {
    pub(crate) ctx: NodeContext,
    pub(crate) inbound: Arc<InboundState>,
    pub(crate) callbacks: Arc<dyn Inbound>,
    pub(crate) outbound: Arc<Lanes>,
}

/// The handlers of calls about local replicas and client takeovers.
pub(crate) struct ShardCalls {
    pub(crate) read_index: Arc<ReadIndex>,
    pub(crate) retained: Arc<LocalRetained>,
    pub(crate) lookups: Arc<LookupServer>,
    pub(crate) queues: Arc<QueueServer>,
    pub(crate) takeovers: Arc<Takeovers>,
    pub(crate) backups: Arc<BackupServer>,
    pub(crate) tasks: Tasks,
}

/// The implementation of all RPCs in `peer.proto`.
pub(crate) struct Service {
    pub(crate) callers: CallerCheck,
    pub(crate) payloads: Arc<PayloadCache>,
    pub(crate) control: ControlCalls,
    pub(crate) lanes: LaneCalls,
    pub(crate) shards: ShardCalls,
    pub(crate) relays: Arc<Relays>,
    pub(crate) inspections: Arc<Inspections>,
}

/// The signatures below use this instead of `Self::RaftStream` and the like, which cost ten seconds of compile time
/// because the compiler resolves each one again.
type Replies<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl Service {
    /// Returns the ID of the calling node, if it is allowed to call.
    fn caller<T>(&self, request: &Request<T>) -> Result<NodeId, Status> {
        self.callers.check(request.metadata(), self.control.membership.level())
    }
}

#[tonic::async_trait]
impl Peer for Service {
    async fn hello(&self, request: Request<NodeInfo>) -> Result<Response<NodeInfo>, Status> {
        let ControlCalls { node_info, bootstrap, admission, rollbacks, .. } = &self.control;
        let progress = Some(rollbacks.progress_for(request.get_ref().id));
        let removed = admission.was_removed(request.get_ref());
        bootstrap.record_peer(request.into_inner());
        Ok(Response::new(NodeInfo {
            removed,
            progress,
            known: bootstrap.discovered_members(),
            ..node_info.node_info()
        }))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinReply>, Status> {
        Ok(Response::new(self.control.admission.join(request.into_inner()).await))
    }

    async fn form(&self, request: Request<BootstrapInfo>) -> Result<Response<FormReply>, Status> {
        let reply = match self.control.membership.accept(request.into_inner()).await {
            Ok(()) => FormReply { accepted: true, reason: String::new() },
            Err(reason) => FormReply { accepted: false, reason },
        };
        Ok(Response::new(reply))
    }

    type RaftStream = Replies<RaftReply>;

    async fn raft(
        &self,
        request: Request<Streaming<RaftCall>>,
    ) -> Result<Response<Replies<RaftReply>>, Status> {
        let from = self.caller(&request)?;
        let parts = Arc::new((Arc::clone(&self.control.groups), Arc::clone(&self.control.rollbacks)));
        let payloads = Arc::clone(&self.payloads);
        Ok(serve_calls(
            request.into_inner(),
            move |RaftCall { id, group, payload, placement, progress, cached, .. }| {
                let parts = Arc::clone(&parts);
                let payload = payloads.restore(cached, payload);
                async move {
                    let Some(payload) = payload else { return cache_miss(id) };
                    let (groups, rollbacks) = &*parts;
                    let answer = if !rollbacks.accept(from, progress) {
                        Err("the storage of one of the two nodes is not trusted".to_owned())
                    } else if !groups.may_call(from, GroupId(group), placement).await {
                        Err("the caller does not host this shard according to this node's placement"
                            .to_owned())
                    } else {
                        groups
                            .host
                            .handle(from, GroupId(group), payload)
                            .await
                            .map_err(|error| error.to_string())
                    };
                    // Read the position after handling the call, so that it covers what the reply acknowledges.
                    RaftReply { progress: Some(rollbacks.progress_for(from)), ..reply_to(id, answer) }
                }
            },
        ))
    }

    type LeaseStream = Replies<Grant>;

    async fn lease(
        &self,
        request: Request<Streaming<Heartbeat>>,
    ) -> Result<Response<Replies<Grant>>, Status> {
        self.caller(&request)?;
        let grantor = Arc::clone(&self.control.grantor);
        let beats = request.into_inner().take_while(Result::is_ok).filter_map(Result::ok);
        let grants = zwerm_control::serve_lease_stream(grantor, beats).map(Ok);
        Ok(Response::new(Box::pin(grants)))
    }

    async fn probe(&self, request: Request<ProbeRequest>) -> Result<Response<ProbeReply>, Status> {
        let caller = self.caller(&request)?;
        self.control.symptoms.record_probe(caller);
        Ok(Response::new(ProbeReply {
            has_lease: self.control.lease.is_valid(),
            is_caller_suspended: self.control.view.is_suspended(caller),
        }))
    }

    async fn propose(&self, request: Request<ProposeRequest>) -> Result<Response<ProposeReply>, Status> {
        self.caller(&request)?;
        let reply = self.control.groups.propose(request.into_inner()).await.unwrap_or_else(|error| {
            tracing::debug!(%error, "a proposal from another node has an unknown outcome");
            ProposeReply { outcome: Outcome::Unknown.into(), ..ProposeReply::default() }
        });
        Ok(Response::new(reply))
    }

    type BatchesStream = Replies<RaftReply>;

    async fn batches(
        &self,
        request: Request<Streaming<RaftCall>>,
    ) -> Result<Response<Replies<RaftReply>>, Status> {
        self.caller(&request)?;
        let groups = Arc::clone(&self.control.groups);
        let payloads = Arc::clone(&self.payloads);
        Ok(serve_calls(
            request.into_inner(),
            move |RaftCall { id, group, payload, pace_ms, cached, .. }| {
                let groups = Arc::clone(&groups);
                let payload = payloads.restore(cached, payload);
                async move {
                    let Some(payload) = payload else { return cache_miss(id) };
                    let request = ProposeRequest { group, command: payload, barrier: false };
                    let reply = groups.propose_paced(request, pace_ms).await;
                    reply_to(
                        id,
                        reply.map(|reply| reply.encode_to_vec().into()).map_err(|error| error.to_string()),
                    )
                }
            },
        ))
    }

    type ProposalsStream = Replies<RaftReply>;

    async fn proposals(
        &self,
        request: Request<Streaming<RaftCall>>,
    ) -> Result<Response<Replies<RaftReply>>, Status> {
        self.caller(&request)?;
        let groups = Arc::clone(&self.control.groups);
        Ok(serve_requests(request.into_inner(), move |request| {
            let groups = Arc::clone(&groups);
            async move {
                let reply = tokio::time::timeout(PROPOSAL_TIMEOUT, groups.propose(request)).await;
                reply.map_err(|_| "timed out".to_owned())?.map_err(|error| error.to_string())
            }
        }))
    }

    type ForwardStream = Replies<ForwardAck>;

    async fn forward(
        &self,
        request: Request<Streaming<ForwardBatch>>,
    ) -> Result<Response<Replies<ForwardAck>>, Status> {
        let from = self.caller(&request)?;
        let LaneCalls { ctx, inbound, callbacks, .. } = &self.lanes;
        let incarnation = ctx.own.incarnation();
        let acks =
            accept_lane(inbound, callbacks.as_ref(), from, incarnation, ctx.clone(), request.into_inner());
        Ok(with_incarnation(Response::new(acks), incarnation))
    }

    async fn flush(&self, request: Request<FlushRequest>) -> Result<Response<FlushReply>, Status> {
        if let Some(lane) = self.lanes.outbound.get(self.caller(&request)?) {
            lane.flush().await;
        }
        Ok(Response::new(FlushReply {}))
    }

    async fn settle(&self, request: Request<SettleRequest>) -> Result<Response<SettleReply>, Status> {
        let from = self.caller(&request)?;
        let LaneCalls { ctx, inbound, callbacks, .. } = &self.lanes;
        let reply = inbound.settle(
            callbacks.as_ref(),
            from,
            ctx.own.boot_incarnation,
            ctx.own.incarnation(),
            &request.into_inner(),
        )?;
        Ok(Response::new(reply))
    }

    type ReadIndicesStream = Replies<RaftReply>;

    async fn read_indices(
        &self,
        request: Request<Streaming<RaftCall>>,
    ) -> Result<Response<Replies<RaftReply>>, Status> {
        self.caller(&request)?;
        let read_index = Arc::clone(&self.shards.read_index);
        Ok(serve_requests(request.into_inner(), move |ReadIndexRequest { shards }| {
            let read_index = Arc::clone(&read_index);
            async move { Ok(ReadIndexReply { indices: read_index.indices(&shards).await }) }
        }))
    }

    type RetainedStream = Replies<RetainedBatch>;

    async fn retained(
        &self,
        request: Request<RetainedRequest>,
    ) -> Result<Response<Replies<RetainedBatch>>, Status> {
        self.caller(&request)?;
        let RetainedRequest { shards, filter, after } = request.into_inner();
        let filter = TopicFilter::new(filter).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let (sender, receiver) = mpsc::channel(RETAINED_QUEUE);
        let (complete, end) = oneshot::channel();
        let retained = Arc::clone(&self.shards.retained);
        self.shards.tasks.spawn("peer request", async move {
            stream_retained(&retained, shards.into_iter().zip(after), &filter, &sender).await;
            // A failed send means that the caller is gone.
            let _ = complete.send(());
        });
        // A response that was truncated by shutdown must not look complete.
        let end = futures::StreamExt::filter_map(futures::stream::once(end), |end| {
            futures::future::ready(end.err().map(|_| Err(Status::unavailable("this node is shutting down"))))
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver).chain(end))))
    }

    type LookupsStream = Replies<RaftReply>;

    async fn lookups(
        &self,
        request: Request<Streaming<RaftCall>>,
    ) -> Result<Response<Replies<RaftReply>>, Status> {
        self.caller(&request)?;
        let server = Arc::clone(&self.shards.lookups);
        Ok(serve_requests(request.into_inner(), move |lookup| {
            let server = Arc::clone(&server);
            async move { server.handle(lookup).await }
        }))
    }

    type DeliverStream = Replies<DeliverReply>;

    async fn deliver(
        &self,
        request: Request<Streaming<DeliverRequest>>,
    ) -> Result<Response<Replies<DeliverReply>>, Status> {
        self.caller(&request)?;
        Ok(Response::new(Box::pin(self.shards.queues.serve(request.into_inner()))))
    }

    type BackupStream = Replies<BackupReply>;

    async fn backup(
        &self,
        request: Request<Streaming<BackupRequest>>,
    ) -> Result<Response<Replies<BackupReply>>, Status> {
        self.caller(&request)?;
        let requests = request.into_inner().take_while(Result::is_ok).filter_map(Result::ok);
        let replies = self.shards.backups.serve(Box::pin(requests));
        Ok(Response::new(Box::pin(ReceiverStream::new(replies).map(Ok))))
    }

    type RelayStream = Replies<RelayPiece>;

    async fn relay(
        &self,
        request: Request<Streaming<RelayPiece>>,
    ) -> Result<Response<Replies<RelayPiece>>, Status> {
        self.caller(&request)?;
        let answers = self.relays.accept(request.into_inner()).await?;
        Ok(Response::new(Box::pin(answers.map(Ok))))
    }

    type InspectStream = Replies<InspectReply>;

    async fn inspect(
        &self,
        request: Request<InspectRequest>,
    ) -> Result<Response<Replies<InspectReply>>, Status> {
        self.caller(&request)?;
        Ok(Response::new(Box::pin(self.inspections.accept(request.into_inner()).map(Ok))))
    }

    async fn kick(&self, request: Request<KickRequest>) -> Result<Response<KickReply>, Status> {
        self.caller(&request)?;
        Ok(Response::new(self.shards.takeovers.handle_kick(request.into_inner()).await))
    }
}

fn cache_miss(id: u64) -> RaftReply {
    RaftReply { cache_miss: true, ..reply_to(id, Err("a part of the call is not cached".to_owned())) }
}

fn reply_to(id: u64, answer: Result<Bytes, String>) -> RaftReply {
    match answer {
        Ok(payload) => RaftReply { id, payload, ..RaftReply::default() },
        Err(error) => RaftReply { id, error, ..RaftReply::default() },
    }
}

/// Handles the calls of a stream concurrently.
fn serve_calls<F>(
    calls: Streaming<RaftCall>,
    answer: impl Fn(RaftCall) -> F + Send + 'static,
) -> Response<Replies<RaftReply>>
where
    F: Future<Output = RaftReply> + Send + 'static,
{
    let answers = calls.map_while(Result::ok).map(move |call| futures::FutureExt::map(answer(call), Ok));
    Response::new(Box::pin(Coalesced::new(futures::StreamExt::buffer_unordered(answers, RAFT_IN_FLIGHT))))
}

/// Like [`serve_calls`], for calls whose payloads are encoded messages.
fn serve_requests<Q: Message + Default, A: Message, F>(
    calls: Streaming<RaftCall>,
    answer: impl Fn(Q) -> F + Send + 'static,
) -> Response<Replies<RaftReply>>
where
    F: Future<Output = Result<A, String>> + Send + 'static,
{
    serve_calls(calls, move |RaftCall { id, payload, .. }| {
        let answer = Q::decode(payload).map(&answer);
        async move {
            let answer = match answer {
                Ok(answer) => answer.await,
                Err(error) => Err(format!("malformed request: {error}")),
            };
            reply_to(id, answer.map(|answer| answer.encode_to_vec().into()))
        }
    })
}

/// Reads the shards sequentially, with backpressure from the caller's flow-control window.
async fn stream_retained(
    retained: &LocalRetained,
    shards: impl Iterator<Item = (u32, String)>,
    filter: &TopicFilter,
    replies: &mpsc::Sender<Result<RetainedBatch, Status>>,
) {
    for (shard, after) in shards {
        let mut after = Some(after).filter(|after| !after.is_empty());
        let (into, mut batches) = mpsc::channel::<RetainedMessages>(RETAINED_QUEUE);
        // This future owns the receiver, so that the read stops when the caller is gone.
        let forward = async move {
            while let Some(batch) = batches.recv().await {
                let messages = batch.iter().map(|message| message.encode_to_vec().into()).collect();
                if replies.send(Ok(RetainedBatch { messages, refused: Vec::new() })).await.is_err() {
                    return;
                }
            }
        };
        let read = async {
            let read = retained.read(shard, filter, &mut after, &into).await;
            drop(into);
            read
        };
        let (read, ()) = tokio::join!(read, forward);
        let refusal = RetainedBatch { messages: Vec::new(), refused: vec![shard] };
        if !read && replies.send(Ok(refusal)).await.is_err() {
            return;
        }
    }
}
