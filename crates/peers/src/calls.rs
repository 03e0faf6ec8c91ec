//! The gRPC client for other nodes: an address book, and three connections per peer.
//!
//! One connection carries control traffic, one carries messages, and one carries anything that may be large or read
//! slowly. Neither a burst of messages nor a multi-megabyte command therefore delays heartbeats, and a slow reader
//! blocks no other call. Start at [`Peers`].

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use prost::Message as _;
use thiserror::Error;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::metadata::MetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Endpoint;
use tonic::{Request, Status, Streaming};
use zwerm_raft::NodeId;
use zwerm_state_machine::level::Level;

use crate::cancellable::CancellableStream;
use crate::contact::{Contact, Reachability, WatchedStream};
use crate::local_node::start_count;
use crate::payload_cache::{MIN_CACHED_BYTES, PayloadCache, omit};
use crate::proto::peer_client::PeerClient;
use crate::proto::{
    BackupReply, BackupRequest, BootstrapInfo, CachedPart, DeliverReply, DeliverRequest, FlushRequest,
    FormReply, ForwardAck, ForwardBatch, Grant, Heartbeat, InspectReply, InspectRequest, JoinReply,
    JoinRequest, KickReply, KickRequest, LookupReply, LookupRequest, NodeInfo, ProbeReply, ProbeRequest,
    ProposeReply, ProposeRequest, RaftCall, RaftReply, ReadIndexReply, ReadIndexRequest, RelayPiece,
    RetainedBatch, RetainedRequest, SettleReply, SettleRequest,
};
use crate::raft_link::{RaftLink, Rpc, call_timeout, decode_reply};
use crate::renewal::MAX_KEPT_BYTES;
use crate::traffic::{CountedChannel, Traffic};
use crate::{Coalesced, Dial};

/// The maximum size of a gRPC message: a 256 MiB PUBLISH plus overhead.
pub(crate) const MAX_MESSAGE: usize = 272 * 1024 * 1024;
/// The maximum HTTP/2 frame size. It fits one forwarding batch, because each frame is written and read separately.
pub(crate) const MAX_FRAME: u32 = 512 * 1024;
/// Metadata key: the caller's node ID.
pub(crate) const NODE_KEY: &str = "zwerm-node";
/// Metadata key: the ID of the intended node. A different node may have its address by now, especially its replacement
/// after a disk loss, and must not respond in its place.
pub(crate) const TARGET_KEY: &str = "zwerm-target";
/// Metadata key: the caller's cluster ID.
pub(crate) const CLUSTER_KEY: &str = "zwerm-cluster";
/// Response metadata key: the incarnation of the responding node.
pub(crate) const INCARNATION_KEY: &str = "zwerm-incarnation";

/// Metadata key: the newest feature level that the caller supports.
pub(crate) const LEVEL_KEY: &str = "zwerm-level";

const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
const UNARY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a greeting waits on an existing connection before dialing the address again.
const HELLO_TIMEOUT: Duration = Duration::from_millis(500);
/// The idle time before a keepalive ping, and also the timeout for its reply.
const KEEP_ALIVE: Duration = Duration::from_secs(2);

/// The timeout for that reply on the bulk connection, where a ping waits behind payloads.
pub(crate) const BULK_PING_TIMEOUT: Duration = Duration::from_secs(8);

/// The size in bytes above which a command or Raft call uses the bulk connection.
const BULK_THRESHOLD: usize = 64 * 1024;

/// The HTTP/2 flow-control window of a connection in bytes. It is the maximum, so that a stalled call exhausts only its own
/// window. h2 also derives from it how many small frames may be unread or ignored before it closes the connection.
const CONNECTION_WINDOW: u32 = (1 << 31) - 1;

/// The HTTP/2 flow-control window of a call in bytes, and the timeout of a ping.
#[derive(Debug, Clone, Copy)]
struct Tuning {
    stream: u32,
    ping_timeout: Duration,
}

/// The settings for connections whose responses are read immediately.
const FAST_READER: Tuning = Tuning { stream: 4 * 1024 * 1024, ping_timeout: KEEP_ALIVE };
/// The settings for connections whose readers may wait for a slow client or for memory.
const SLOW_READER: Tuning = Tuning { stream: 256 * 1024, ping_timeout: KEEP_ALIVE };

/// The maximum number of concurrent attempts at a takeover from one node. It bounds the work that a storm of them puts ahead of
/// Raft calls and lease renewals.
const MAX_TAKEOVERS: usize = 128;
/// How many of them may also go through other nodes while their direct call is pending.
const MAX_HEDGED_TAKEOVERS: usize = 8;

/// Why a call to another node failed. Treat its outcome as unknown in all cases.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum CallError {
    /// The node is not in the address book, because it never introduced itself.
    #[error("the address of node {0:016x} is not known yet")]
    UnknownNode(NodeId),
    /// The address is invalid.
    #[error("invalid peer address {address}")]
    InvalidAddress {
        /// The address as it was configured or advertised.
        address: String,
    },
    /// The peer or the network failed.
    #[error("{0}")]
    Failed(String),
    /// The call timed out.
    #[error("timed out")]
    Timeout,
}

impl From<Status> for CallError {
    fn from(status: Status) -> Self {
        Self::Failed(format!("{:?}: {}", status.code(), status.message()))
    }
}

/// An interceptor that adds the caller's identity to every call.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    node: NodeId,
    level: Level,
    cluster: Arc<OnceLock<String>>,
    /// The intended node, or `None` for whichever node has the address.
    target: Option<NodeId>,
}

impl Interceptor for Caller {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let metadata = request.metadata_mut();
        metadata.insert(NODE_KEY, MetadataValue::from(self.node));
        metadata.insert(LEVEL_KEY, MetadataValue::from(self.level));
        if let Some(target) = self.target {
            metadata.insert(TARGET_KEY, MetadataValue::from(target));
        }
        if let Some(cluster) = self.cluster.get() {
            let value = cluster.parse().map_err(|_| Status::internal("the cluster ID is not ASCII"))?;
            metadata.insert(CLUSTER_KEY, value);
        }
        Ok(request)
    }
}

pub(crate) type Client = PeerClient<InterceptedService<CountedChannel, Caller>>;

#[derive(Debug, Clone)]
struct Peer {
    address: String,
    /// The node's incarnation when it advertised this address. Information about older incarnations is ignored.
    incarnation: u64,
    /// Cancelled when these connections are replaced.
    cancel: CancellationToken,
    contact: Arc<Contact>,
    control: Client,
    data: Client,
    bulk: Client,
    takeover_permits: Arc<Semaphore>,
    hedge_permits: Arc<Semaphore>,
    raft: Arc<RaftLink>,
    /// For calls that are [`BULK_THRESHOLD`].
    large: Arc<RaftLink>,
    batches: Arc<RaftLink>,
    proposals: Arc<RaftLink>,
    read_indices: Arc<RaftLink>,
    lookups: Arc<RaftLink>,
}

/// The address book and the connections to all other nodes. Cheap to clone.
#[derive(Clone)]
pub struct Peers {
    dial: Arc<dyn Dial>,
    caller: Caller,
    address_book: Arc<Mutex<BTreeMap<NodeId, Peer>>>,
    traffic: Arc<Traffic>,
    payloads: Arc<PayloadCache>,
}

impl std::fmt::Debug for Peers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Peers").field("book", &self.address_book.lock().keys()).finish_non_exhaustive()
    }
}

impl Peers {
    /// Creates an empty address book for a node that supports feature levels up to `level`.
    pub fn new(node: NodeId, level: Level, cluster: Arc<OnceLock<String>>, dial: Arc<dyn Dial>) -> Self {
        Self {
            dial,
            caller: Caller { node, level, cluster, target: None },
            address_book: Arc::default(),
            traffic: Arc::default(),
            payloads: Arc::new(PayloadCache::new(0)),
        }
    }

    /// Enables the cache of large payloads.
    #[must_use]
    pub fn with_payload_cache(self, max_bytes: usize) -> Self {
        Self { payloads: Arc::new(PayloadCache::new(max_bytes)), ..self }
    }

    /// Returns that cache, which incoming calls must pass through.
    #[must_use]
    pub fn payloads(&self) -> &Arc<PayloadCache> {
        &self.payloads
    }

    /// Returns the counters of what this node sends. Pass them to [`serve`](crate::serve) to include its responses.
    #[must_use]
    pub fn traffic(&self) -> Arc<Traffic> {
        Arc::clone(&self.traffic)
    }

    /// Records the address of a node's incarnation, unless a newer one is known. The replicated state may be older than
    /// what the node itself has reported.
    ///
    /// A changed address or a restart of the node closes and replaces its connections. Nothing else would close them
    /// promptly: when a host disappears, or a pod moves and keeps its name, no packet signals that, and pending calls
    /// would wait for the keepalive timeout.
    pub fn learn(&self, node: NodeId, incarnation: u64, address: &str) {
        let mut address_book = self.address_book.lock();
        if node == self.caller.node {
            return;
        }
        if let Some(peer) = address_book.get_mut(&node) {
            if peer.incarnation > incarnation {
                return;
            }
            let restarted = start_count(incarnation) > start_count(peer.incarnation);
            peer.incarnation = incarnation;
            if peer.address == address && !restarted {
                return;
            }
        }
        let cancel = CancellationToken::new();
        let contact = Arc::default();
        let client = |tuning| self.client(address, &cancel, &contact, Some(node), tuning);
        let (Ok(control), Ok(data), Ok(bulk)) = (
            client(FAST_READER),
            client(SLOW_READER),
            client(Tuning { ping_timeout: BULK_PING_TIMEOUT, ..SLOW_READER }),
        ) else {
            tracing::warn!(
                node = format_args!("{node:016x}"),
                address,
                "a node advertised an invalid address"
            );
            return;
        };
        let large = Arc::new(RaftLink::for_bulk(bulk.clone(), Rpc::Raft));
        let [raft, batches, proposals, read_indices, lookups] =
            [Rpc::Raft, Rpc::Batches, Rpc::Proposals, Rpc::ReadIndices, Rpc::Lookups]
                .map(|rpc| Arc::new(RaftLink::new(control.clone(), rpc)));
        let address = address.to_owned();
        let peer = Peer {
            address,
            incarnation,
            cancel,
            contact,
            control,
            data,
            bulk,
            takeover_permits: Arc::new(Semaphore::new(MAX_TAKEOVERS)),
            hedge_permits: Arc::new(Semaphore::new(MAX_HEDGED_TAKEOVERS)),
            raft,
            large,
            batches,
            proposals,
            read_indices,
            lookups,
        };
        if let Some(former) = address_book.insert(node, peer) {
            former.cancel.cancel();
        }
    }

    /// Creates a client for calls to `target`. Its connections close when `cancel` is cancelled.
    fn client(
        &self,
        address: &str,
        cancel: &CancellationToken,
        contact: &Arc<Contact>,
        target: Option<NodeId>,
        tuning: Tuning,
    ) -> Result<Client, CallError> {
        let bad = || CallError::InvalidAddress { address: address.to_owned() };
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|_| bad())?
            .connect_timeout(DIAL_TIMEOUT)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(tuning.ping_timeout)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(tuning.stream)
            .initial_connection_window_size(CONNECTION_WINDOW)
            // By default, 1,024 late replies to cancelled calls close the connection, however far apart they are.
            .http2_max_local_error_reset_streams(None)
            .max_frame_size(MAX_FRAME);
        let dial = Arc::clone(&self.dial);
        let address = address.to_owned();
        let cancel = cancel.clone();
        let traffic = self.traffic();
        let contact = Arc::clone(contact);
        let channel = endpoint.connect_with_connector_lazy(tower::service_fn(move |_: http::Uri| {
            let dialed = dial.dial(address.clone());
            let cancel = cancel.clone();
            let writes = traffic.writes();
            let contact = Arc::clone(&contact);
            async move {
                contact.expect_answer();
                let dialed = cancel.run_until_cancelled(dialed).await;
                let dialed = dialed.unwrap_or_else(|| Err(io::ErrorKind::ConnectionAborted.into()));
                contact.record_dial(&dialed);
                let stream = WatchedStream { io: dialed?, contact };
                io::Result::Ok(TokioIo::new(CancellableStream::new(stream, cancel, writes)))
            }
        }));
        let channel = CountedChannel(channel, self.traffic());
        Ok(PeerClient::with_interceptor(channel, Caller { target, ..self.caller.clone() })
            .max_decoding_message_size(MAX_MESSAGE)
            .max_encoding_message_size(MAX_MESSAGE))
    }

    fn peer(&self, node: NodeId) -> Result<Peer, CallError> {
        self.with_peer(node, Peer::clone)
    }

    /// Extracts one part of a peer's entry. Used on hot paths, because cloning its clients is not cheap.
    fn with_peer<T>(&self, node: NodeId, part: impl FnOnce(&Peer) -> T) -> Result<T, CallError> {
        self.address_book.lock().get(&node).map(part).ok_or(CallError::UnknownNode(node))
    }

    /// Exchanges introductions with the node at `address`, over an existing connection if that responds.
    pub async fn hello(&self, address: &str, own: NodeInfo) -> Result<NodeInfo, CallError> {
        let known = self.address_book.lock().values().find(|peer| peer.address == address).cloned();
        if let Some(mut known) = known
            && let Ok(answer) = call_with_timeout(HELLO_TIMEOUT, known.control.hello(own.clone())).await
        {
            return Ok(answer);
        }
        let mut client =
            self.client(address, &CancellationToken::new(), &Arc::default(), None, FAST_READER)?;
        call_with_timeout(UNARY_TIMEOUT, client.hello(own)).await
    }

    /// Asks a node to become an initial member of a new cluster.
    pub async fn form(&self, node: NodeId, formation: BootstrapInfo) -> Result<FormReply, CallError> {
        call_with_timeout(UNARY_TIMEOUT, self.peer(node)?.control.form(formation)).await
    }

    /// Sends a join request to a member.
    pub async fn join(&self, node: NodeId, request: JoinRequest) -> Result<JoinReply, CallError> {
        call_with_timeout(UNARY_TIMEOUT, self.peer(node)?.control.join(request)).await
    }

    /// Sends a command to a node that may lead the group.
    pub async fn propose(
        &self,
        node: NodeId,
        request: ProposeRequest,
        timeout: Duration,
    ) -> Result<ProposeReply, CallError> {
        if request.command.len() <= BULK_THRESHOLD {
            let link = self.with_peer(node, |peer| Arc::clone(&peer.proposals))?;
            let call = RaftCall { payload: request.encode_to_vec().into(), ..RaftCall::default() };
            return link.request(call, timeout).await;
        }
        let mut client = self.with_peer(node, |peer| peer.bulk.clone())?;
        // Boxed so that this rarely used future does not enlarge that of every batch.
        call_with_timeout(timeout, Box::pin(client.propose(request))).await
    }

    /// Proposes a shard batch over a long-lived stream.
    pub async fn propose_batch(
        &self,
        node: NodeId,
        request: ProposeRequest,
        pace_ms: u32,
        timeout: Duration,
    ) -> Result<ProposeReply, CallError> {
        // On the shared stream, a large batch would delay those of other shards.
        if request.command.len() > BULK_THRESHOLD {
            let Some(part) = self.payloads.find_in(&request.command) else {
                return self.propose(node, request, timeout).await;
            };
            let call = RaftCall { group: request.group, payload: request.command, ..RaftCall::default() };
            let reply =
                tokio::time::timeout(timeout, Box::pin(self.call_cached(node, Rpc::Batches, call, part)))
                    .await;
            return decode_reply(reply.map_err(|_| CallError::Timeout)??);
        }
        let link = self.with_peer(node, |peer| Arc::clone(&peer.batches))?;
        let call =
            RaftCall { group: request.group, payload: request.command, pace_ms, ..RaftCall::default() };
        link.request(call, timeout).await
    }

    /// Waits until this node may begin another attempt at a takeover from `node`. Returns `None` if that is unknown. Cancel safe.
    pub async fn takeover_permit(&self, node: NodeId) -> Option<OwnedSemaphorePermit> {
        let permits = self.with_peer(node, |peer| Arc::clone(&peer.takeover_permits)).ok()?;
        permits.acquire_owned().await.ok()
    }

    /// Like [`takeover_permit`](Self::takeover_permit), for relaying an attempt whose direct call is pending.
    pub async fn hedge_permit(&self, node: NodeId) -> Option<OwnedSemaphorePermit> {
        let permits = self.with_peer(node, |peer| Arc::clone(&peer.hedge_permits)).ok()?;
        permits.acquire_owned().await.ok()
    }

    /// Asks a node to close a client's superseded connection, or to relay that request.
    pub async fn kick(&self, node: NodeId, request: KickRequest) -> Result<KickReply, CallError> {
        // On another connection, a node that keeps its lease could look as if it had crashed (P3).
        let mut client = self.with_peer(node, |peer| peer.control.clone())?;
        call_with_timeout(UNARY_TIMEOUT, client.kick(request)).await
    }

    /// Returns whether the node has answered since the previous call. Only one task may sample.
    #[must_use]
    pub fn sample_reachability(&self, node: NodeId) -> Reachability {
        self.with_peer(node, |peer| peer.contact.sample()).unwrap_or(Reachability::Answering)
    }

    /// Stops the Raft calls to a node that has not answered since the last sample, until it answers another call. The
    /// caller must keep probing it.
    ///
    /// If a link fails in one direction, a leader that hears no reply can commit nothing, but its heartbeats would keep
    /// the followers from replacing it. Raft tolerates lost messages, so this is always safe.
    pub fn mark_unreachable(&self, node: NodeId) {
        if let Some(peer) = self.address_book.lock().get(&node) {
            peer.contact.mark_unreachable();
        }
    }

    /// Asks a node whether it holds a lease.
    pub async fn probe(&self, node: NodeId, timeout: Duration) -> Result<ProbeReply, CallError> {
        let mut client = self.with_peer(node, |peer| peer.control.clone())?;
        call_with_timeout(timeout, client.probe(ProbeRequest {})).await
    }

    /// Returns whether connecting to the node's address fails with "connection refused".
    pub async fn is_refused(&self, node: NodeId) -> bool {
        // Without a recent refusal, a node that is merely slow would get a TLS handshake for each takeover that has failed.
        let address = self.with_peer(node, |peer| peer.contact.was_refused().then(|| peer.address.clone()));
        let Ok(Some(address)) = address else { return false };
        let dialed = tokio::time::timeout(DIAL_TIMEOUT, self.dial.dial(address)).await;
        matches!(dialed, Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused)
    }

    /// Asks a node which in-doubt messages it accepted before it was declared down.
    pub async fn settle(&self, node: NodeId, request: SettleRequest) -> Result<SettleReply, CallError> {
        call_with_timeout(UNARY_TIMEOUT, self.peer(node)?.control.settle(request)).await
    }

    /// Opens the lease stream.
    pub async fn lease(
        &self,
        node: NodeId,
        beats: ReceiverStream<Heartbeat>,
    ) -> Result<Streaming<Grant>, CallError> {
        call_with_timeout(UNARY_TIMEOUT, self.peer(node)?.control.lease(beats)).await
    }

    /// Opens a forwarding stream. Also returns the incarnation that the peer reports.
    pub async fn forward(
        &self,
        node: NodeId,
        batches: ReceiverStream<ForwardBatch>,
    ) -> Result<(Option<u64>, Streaming<ForwardAck>), CallError> {
        let response = response_with_timeout(UNARY_TIMEOUT, self.peer(node)?.data.forward(batches)).await?;
        let incarnation = response.metadata().get(INCARNATION_KEY);
        let incarnation = incarnation.and_then(|value| value.to_str().ok()?.parse().ok());
        Ok((incarnation, response.into_inner()))
    }

    /// Waits until this node has received everything that is in the node's lane to it.
    pub async fn flush(&self, node: NodeId) -> Result<(), CallError> {
        let mut client = self.with_peer(node, |peer| peer.control.clone())?;
        call_with_timeout(UNARY_TIMEOUT, client.flush(FlushRequest {})).await.map(drop)
    }

    /// Opens a stream that reads session queues from the node's replica of a shard.
    pub async fn deliver(
        &self,
        node: NodeId,
        requests: ReceiverStream<DeliverRequest>,
    ) -> Result<Streaming<DeliverReply>, CallError> {
        call_with_timeout(UNARY_TIMEOUT, self.peer(node)?.data.deliver(Coalesced::new(requests))).await
    }

    /// Requests the read indices of shards that the node leads.
    pub async fn read_index(
        &self,
        node: NodeId,
        request: ReadIndexRequest,
        timeout: Duration,
    ) -> Result<ReadIndexReply, CallError> {
        let link = self.with_peer(node, |peer| Arc::clone(&peer.read_indices))?;
        link.request(RaftCall { payload: request.encode_to_vec().into(), ..RaftCall::default() }, timeout)
            .await
    }

    /// Looks up a batch of filters in shards that the node leads, over a long-lived stream.
    pub async fn look_up(
        &self,
        node: NodeId,
        request: &LookupRequest,
        timeout: Duration,
    ) -> Result<LookupReply, CallError> {
        let link = self.with_peer(node, |peer| Arc::clone(&peer.lookups))?;
        link.request(RaftCall { payload: request.encode_to_vec().into(), ..RaftCall::default() }, timeout)
            .await
    }

    /// Reads retained messages of shards that the node leads.
    pub async fn retained(
        &self,
        node: NodeId,
        request: RetainedRequest,
    ) -> Result<Streaming<RetainedBatch>, CallError> {
        call_with_timeout(UNARY_TIMEOUT, self.peer(node)?.bulk.retained(request)).await
    }

    /// Opens a backup of shards that the node leads.
    pub async fn backup(
        &self,
        node: NodeId,
        requests: ReceiverStream<BackupRequest>,
    ) -> Result<Streaming<BackupReply>, CallError> {
        call_with_timeout(UNARY_TIMEOUT, self.peer(node)?.bulk.backup(requests)).await
    }

    /// Opens a stream to the gateway of a node.
    pub async fn relay(
        &self,
        node: NodeId,
        pieces: ReceiverStream<RelayPiece>,
    ) -> Result<Streaming<RelayPiece>, CallError> {
        call_with_timeout(UNARY_TIMEOUT, self.peer(node)?.bulk.relay(pieces)).await
    }

    /// Sends a query of the admin API.
    pub async fn inspect(
        &self,
        node: NodeId,
        request: InspectRequest,
    ) -> Result<Streaming<InspectReply>, CallError> {
        let mut client = self.with_peer(node, |peer| peer.bulk.clone())?;
        call_with_timeout(UNARY_TIMEOUT, client.inspect(request)).await
    }

    /// Sends one Raft call and waits for its reply.
    pub async fn raft(&self, node: NodeId, call: RaftCall) -> Result<RaftReply, CallError> {
        if call.payload.len() >= MIN_CACHED_BYTES
            && let Some(part) = self.payloads.find_in(&call.payload)
        {
            return Box::pin(self.call_cached(node, Rpc::Raft, call, part)).await;
        }
        self.link(node, Rpc::Raft, &call)?.call(call).await
    }

    /// Makes a call without its cached part, and repeats it completely if the callee lacks that.
    async fn call_cached(
        &self,
        node: NodeId,
        rpc: Rpc,
        call: RaftCall,
        part: CachedPart,
    ) -> Result<RaftReply, CallError> {
        let short = omit(&call, part);
        let timeout = call_timeout(&call);
        let reply = self.link(node, rpc, &short)?.call_within(short, timeout).await?;
        if !reply.cache_miss {
            return Ok(reply);
        }
        self.link(node, rpc, &call)?.call(RaftCall { cached: Some(part), ..call }).await
    }

    /// Selects the stream for a Raft call or a batch by its size. The largest get their own, whose buffers end with them.
    fn link(&self, node: NodeId, rpc: Rpc, call: &RaftCall) -> Result<Arc<RaftLink>, CallError> {
        self.with_peer(node, |peer| {
            Ok(match (rpc, call.payload.len()) {
                (Rpc::Raft, _) if peer.contact.is_unreachable() => return Err(CallError::Timeout),
                (Rpc::Raft, ..=BULK_THRESHOLD) => Arc::clone(&peer.raft),
                (Rpc::Raft, ..=MAX_KEPT_BYTES) => Arc::clone(&peer.large),
                (Rpc::Batches, ..=BULK_THRESHOLD) => Arc::clone(&peer.batches),
                _ => Arc::new(RaftLink::for_bulk(peer.bulk.clone(), rpc)),
            })
        })?
    }
}

async fn call_with_timeout<T>(
    timeout: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, CallError> {
    response_with_timeout(timeout, call).await.map(tonic::Response::into_inner)
}

async fn response_with_timeout<T>(
    timeout: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<tonic::Response<T>, CallError> {
    Ok(tokio::time::timeout(timeout, call).await.map_err(|_| CallError::Timeout)??)
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;
    use tokio::io::DuplexStream;
    use tokio::sync::mpsc;
    use tokio::time::Instant;

    use super::*;
    use crate::PeerStream;

    /// A dialer that hands the remote ends to the test, so that calls are never answered.
    struct BlackHole(mpsc::Sender<DuplexStream>);

    impl Dial for BlackHole {
        fn dial(&self, _: String) -> BoxFuture<'static, io::Result<PeerStream>> {
            let (ours, theirs) = tokio::io::duplex(1 << 16);
            self.0.try_send(theirs).unwrap();
            Box::pin(async move { Ok(PeerStream::new(ours)) })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn large_calls_do_not_block_heartbeats() {
        let (dialed, mut connections) = mpsc::channel(8);
        let peers = Peers::new(1, 1, Arc::default(), Arc::new(BlackHole(dialed)));
        peers.learn(2, 1, "node:7100");
        let call = |bytes| {
            let peers = peers.clone();
            let call = RaftCall { payload: vec![0_u8; bytes].into(), ..RaftCall::default() };
            tokio::spawn(async move { peers.raft(2, call).await })
        };
        let mut open = Vec::new();
        for bytes in [BULK_THRESHOLD + 1, 100] {
            let waiting = call(bytes);
            let connection = tokio::time::timeout(DIAL_TIMEOUT, connections.recv()).await;
            open.push((connection.expect("each has a connection of its own"), waiting));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn peer_restart_fails_pending_calls() {
        const NODE: NodeId = 2;
        let incarnation = |start: u64| start << 20;
        let (dialed, mut connections) = mpsc::channel(8);
        let peers = Peers::new(1, 1, Arc::default(), Arc::new(BlackHole(dialed)));
        peers.learn(NODE, incarnation(1), "node:7100");
        let call = |peers: Peers| async move { peers.kick(NODE, KickRequest::default()).await };
        let waiting = tokio::spawn(call(peers.clone()));
        let _first = connections.recv().await.unwrap();

        // Neither the same process start nor an older incarnation changes anything.
        peers.learn(NODE, incarnation(1) + 1, "node:7100");
        peers.learn(NODE, incarnation(1), "elsewhere:7100");
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished() && peers.peer(NODE).unwrap().address == "node:7100");

        let begin = Instant::now();
        peers.learn(NODE, incarnation(2), "node:7100");
        waiting.await.unwrap().unwrap_err();
        assert!(begin.elapsed() < KEEP_ALIVE, "waited for {:?}", begin.elapsed());
        // New calls go to the restarted node.
        let _waiting = tokio::spawn(call(peers.clone()));
        connections.recv().await.unwrap();
    }
}
