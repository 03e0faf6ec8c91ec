//! Multiplexes small, frequent calls to one peer over a single stream, and matches replies to calls by ID.
//!
//! A unary gRPC call costs tens of microseconds, and an item on an open stream about two. The stream opens on the first
//! call and reopens after a failure. Start at [`RaftLink::call`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use zwerm_raft::transfer_time;

use crate::calls::{BULK_PING_TIMEOUT, CallError, Client};
use crate::coalesced::Coalesced;
use crate::proto::{RaftCall, RaftReply};

/// The maximum number of unwritten calls. Further callers wait in `call`.
const QUEUE_CAPACITY: usize = 256;
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of a small Raft call. The caller retries after it.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The pending calls by ID, or `None` once the stream has broken.
type PendingCalls = Option<BTreeMap<u64, oneshot::Sender<RaftReply>>>;

#[derive(Debug)]
struct OpenStream {
    calls: mpsc::Sender<RaftCall>,
    pending: Arc<Mutex<PendingCalls>>,
    /// The task that reads replies. It is aborted when the link is dropped.
    _reader: JoinSet<()>,
}

/// The streaming RPC of `peer.proto` that a link uses.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Rpc {
    Raft,

    Batches,
    Proposals,
    ReadIndices,
    Lookups,
}

/// The stream to one peer.
#[derive(Debug)]
pub(crate) struct RaftLink {
    client: Client,
    rpc: Rpc,
    is_bulk: bool,
    open: tokio::sync::Mutex<Option<OpenStream>>,
    next_id: std::sync::atomic::AtomicU64,
}

/// Removes the pending entry when its call is cancelled.
struct PendingGuard {
    id: u64,
    pending: Arc<Mutex<PendingCalls>>,
}

impl Drop for PendingGuard {
    fn drop(&mut self) {
        if let Some(pending) = self.pending.lock().as_mut() {
            pending.remove(&self.id);
        }
    }
}

impl RaftLink {
    pub(crate) fn new(client: Client, rpc: Rpc) -> Self {
        Self { client, rpc, is_bulk: false, open: tokio::sync::Mutex::default(), next_id: Default::default() }
    }

    /// Creates a link for large calls. They wait with their callers, so one that is cancelled leaves no copy in a queue.
    pub(crate) fn for_bulk(client: Client, rpc: Rpc) -> Self {
        Self { is_bulk: true, ..Self::new(client, rpc) }
    }

    /// Gives a call its ID, sends it, and waits for the reply, which may carry an error.
    pub(crate) fn call(&self, call: RaftCall) -> impl Future<Output = Result<RaftReply, CallError>> {
        let timeout = call_timeout(&call);
        self.call_within(call, timeout)
    }

    /// The same with another timeout.
    pub(crate) async fn call_within(
        &self,
        call: RaftCall,
        timeout: Duration,
    ) -> Result<RaftReply, CallError> {
        let (calls, pending) = self.stream().await?;
        let id = self.next_id.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let (answer, answered) = oneshot::channel();
        let broken = || CallError::Failed("the Raft stream was closed".to_owned());
        pending.lock().as_mut().ok_or_else(broken)?.insert(id, answer);
        let _guard = PendingGuard { id, pending };
        calls.send(RaftCall { id, ..call }).await.map_err(|_| broken())?;
        let answered = tokio::time::timeout(timeout, answered).await.map_err(|_| CallError::Timeout)?;
        answered.map_err(|_| broken())
    }

    /// Makes a call whose reply is an encoded `T`.
    pub(crate) async fn request<T: Message + Default>(
        &self,
        call: RaftCall,
        timeout: Duration,
    ) -> Result<T, CallError> {
        let reply =
            tokio::time::timeout(timeout, self.call(call)).await.map_err(|_| CallError::Timeout)??;
        decode_reply(reply)
    }

    /// Returns the stream, opening it if necessary. The lock is held while opening, because other callers need the same
    /// stream.
    async fn stream(&self) -> Result<(mpsc::Sender<RaftCall>, Arc<Mutex<PendingCalls>>), CallError> {
        let mut slot = self.open.lock().await;
        if let Some(open) = slot.as_ref().filter(|open| open.pending.lock().is_some()) {
            return Ok((open.calls.clone(), Arc::clone(&open.pending)));
        }
        let (capacity, timeout) =
            if self.is_bulk { (1, BULK_PING_TIMEOUT) } else { (QUEUE_CAPACITY, OPEN_TIMEOUT) };
        let (calls, receiver) = mpsc::channel(capacity);
        // Boxed so that this rarely used future does not enlarge that of every call.
        let opening = Box::pin(async {
            let mut client = self.client.clone();
            let calls = Coalesced::new(ReceiverStream::new(receiver));
            match self.rpc {
                Rpc::Raft => client.raft(calls).await,
                Rpc::Batches => client.batches(calls).await,
                Rpc::Proposals => client.proposals(calls).await,
                Rpc::ReadIndices => client.read_indices(calls).await,
                Rpc::Lookups => client.lookups(calls).await,
            }
        });
        let replies = tokio::time::timeout(timeout, opening).await.map_err(|_| CallError::Timeout)??;
        let pending = Arc::new(Mutex::new(Some(BTreeMap::new())));
        let mut reader = JoinSet::new();
        reader.spawn(read_replies(replies.into_inner(), Arc::clone(&pending)));
        *slot = Some(OpenStream { calls: calls.clone(), pending: Arc::clone(&pending), _reader: reader });
        Ok((calls, pending))
    }
}

/// Returns how long a call waits for its reply.
pub(crate) fn call_timeout(call: &RaftCall) -> Duration {
    CALL_TIMEOUT + transfer_time(call.payload.len())
}

/// Returns the `T` or the error in a reply.
pub(crate) fn decode_reply<T: Message + Default>(reply: RaftReply) -> Result<T, CallError> {
    if !reply.error.is_empty() {
        return Err(CallError::Failed(reply.error));
    }
    T::decode(reply.payload).map_err(|error| CallError::Failed(error.to_string()))
}

async fn read_replies(mut replies: tonic::Streaming<RaftReply>, pending: Arc<Mutex<PendingCalls>>) {
    while let Some(Ok(reply)) = replies.next().await {
        let answer = pending.lock().as_mut().and_then(|pending| pending.remove(&reply.id));
        if let Some(answer) = answer {
            // A failed send means that the call was cancelled.
            drop(answer.send(reply));
        }
    }
    // Dropping the senders fails all pending calls. The next call opens a new stream.
    *pending.lock() = None;
}
