//! The server side of remote queue reads. `remote.rs` is the client.
//!
//! Each request gets its own reader, waits until there are messages, and is answered once. A replica that is
//! partitioned from the cluster or has lost a message closes the stream, so that the requests move to another replica.
//! Start at [`QueueServer::serve`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{Notify, mpsc};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};
use zwerm_control::{Groups, Lease, group_of};
use zwerm_peers::proto::{DeliverReply, DeliverRequest, QueueEntry};
use zwerm_raft::Group;
use zwerm_runtime::Tasks;

use super::local::{Fence, LocalReader};
use super::message::QueuedMessage;
use super::wakeups::Wake;
use crate::large_window::LARGE_BYTES;
use crate::replica::ShardView;
use crate::replicas::Replicas;

/// The maximum number of unwritten replies before backpressure applies.
const REPLY_BUFFER: usize = 4;
/// The maximum number of open requests per stream, one for each session that a node owns in a shard. Exceeding it
/// closes the stream.
const MAX_OPEN_REQUESTS: usize = 1 << 18;
/// The interval of the partition check. Two consecutive failures close a stream.
const PARTITION_CHECK_INTERVAL: Duration = Duration::from_millis(500);

type Replies = mpsc::Sender<Result<DeliverReply, Status>>;

/// Serves queue reads from this node's replicas to other nodes.
#[derive(Debug)]
pub struct QueueServer {
    groups: Arc<Groups>,
    replicas: Arc<Replicas>,
    lease: Arc<Lease>,
    tasks: Tasks,
}

impl QueueServer {
    /// Creates the server. It stops serving when `lease` indicates that this node is partitioned.
    #[must_use]
    pub fn new(groups: Arc<Groups>, replicas: Arc<Replicas>, lease: Arc<Lease>, tasks: Tasks) -> Self {
        Self { groups, replicas, lease, tasks }
    }

    /// Serves requests until either side closes the stream.
    pub fn serve(
        self: &Arc<Self>,
        requests: Streaming<DeliverRequest>,
    ) -> ReceiverStream<Result<DeliverReply, Status>> {
        let (replies, receiver) = mpsc::channel(REPLY_BUFFER);
        let serving = Arc::clone(self);
        self.tasks.spawn("queue server", async move {
            if let Err(status) = serving.serve_stream(requests, &replies).await {
                // If the peer is gone, the error does not need to be delivered.
                drop(replies.send(Err(status)).await);
            }
        });
        ReceiverStream::new(receiver)
    }

    async fn serve_stream(
        &self,
        mut requests: Streaming<DeliverRequest>,
        replies: &Replies,
    ) -> Result<(), Status> {
        let Some(first) = requests.next().await else { return Ok(()) };
        let first = first?;
        let group = self.groups.get(group_of(first.shard));
        let (Some(group), Some(view)) = (group, self.replicas.get(first.shard)) else {
            return Err(Status::failed_precondition(format!(
                "this node has no replica of shard {}",
                first.shard
            )));
        };
        let cut_off = wait_until_partitioned(&self.lease, group);
        tokio::pin!(cut_off);
        let shard = first.shard;
        let retired = view.retired().clone();
        let mut damage = view.damage();
        let mut serving = StreamState {
            tasks: self.tasks.clone(),
            replicas: Arc::clone(&self.replicas),
            shard,
            view,
            open: BTreeMap::new(),
            ready: Arc::default(),
        };
        serving.handle_request(first)?;
        // Each branch is cancel safe: a request stays in the stream, and a notification is stored.
        loop {
            tokio::select! {
                request = requests.next() => match request {
                    Some(request) => serving.handle_request(request?)?,
                    None => return Ok(()),
                },
                () = serving.ready.notify.notified() => serving.send_replies(replies).await?,
                () = retired.cancelled() => return Err(Status::unavailable("this replica was removed")),
                Ok(()) = damage.changed() => return Err(Status::data_loss("this replica has lost messages")),
                () = &mut cut_off => return Err(Status::unavailable("this replica is partitioned from the cluster")),
            }
        }
    }
}

/// Resolves when the replica has had no leader, or its node no lease, for a while. It may then be far behind.
async fn wait_until_partitioned(lease: &Lease, group: Group) {
    let mut failures = 0;
    while failures < 2 {
        tokio::time::sleep(PARTITION_CHECK_INTERVAL).await;
        let is_healthy = lease.is_valid() && group.watch().borrow().running && group.leader().is_some();
        failures = if is_healthy { 0 } else { failures + 1 };
    }
}

/// Requests whose readers were woken.
#[derive(Default)]
struct Ready {
    ids: Mutex<BTreeSet<u64>>,
    notify: Notify,
}

impl Ready {
    fn add(&self, id: u64) {
        self.ids.lock().insert(id);
        self.notify.notify_one();
    }
}

/// Wakes one request.
struct RequestWaker {
    id: u64,
    ready: Arc<Ready>,
}

impl Wake for RequestWaker {
    fn wake(&self) {
        self.ready.add(self.id);
    }
}

/// A request that is waiting for messages.
struct OpenRequest {
    reader: LocalReader,
    after: u64,
    max: usize,
}

struct StreamState {
    tasks: Tasks,
    replicas: Arc<Replicas>,
    shard: u32,
    view: Arc<ShardView>,
    open: BTreeMap<u64, OpenRequest>,
    ready: Arc<Ready>,
}

impl StreamState {
    fn handle_request(&mut self, request: DeliverRequest) -> Result<(), Status> {
        let DeliverRequest { id, shard, client_id, epoch, after, max, session } = request;
        if max == 0 {
            self.open.remove(&id);
            return Ok(());
        }
        if shard != self.shard {
            return Err(Status::invalid_argument("all requests on a stream must be for the same shard"));
        }
        if self.open.len() >= MAX_OPEN_REQUESTS {
            return Err(Status::resource_exhausted("too many open requests"));
        }
        let waker = Box::new(RequestWaker { id, ready: Arc::clone(&self.ready) });
        let tasks = self.tasks.clone();
        let view = Arc::clone(&self.view);
        let fence = if session == 0 { Fence::Owner(epoch) } else { Fence::Stream(session) };
        let reader = LocalReader::new(tasks, &self.replicas, view, &client_id.into(), fence, waker);
        let max = usize::try_from(max).unwrap_or(usize::MAX);
        self.open.insert(id, OpenRequest { reader, after, max });
        self.ready.add(id);
        Ok(())
    }

    /// Replies to the woken requests that now have a result.
    async fn send_replies(&mut self, replies: &Replies) -> Result<(), Status> {
        let ready = std::mem::take(&mut *self.ready.ids.lock());
        for id in ready {
            let Some(OpenRequest { reader, after, max }) = self.open.get_mut(&id) else { continue };
            let mut messages = Vec::new();
            let lost = !reader.read(*after, *max, &mut messages);
            if messages.is_empty() && !lost {
                continue;
            }
            self.open.remove(&id);
            // A message that readers share is copied for each of them, so large replies must not pile up.
            if messages.iter().any(|queued| queued.message.payload.len() > LARGE_BYTES) {
                drop(replies.reserve_many(REPLY_BUFFER).await);
                self.view.messages().memory.admit_forwarded().await;
            }
            let entries = messages.into_iter().map(entry).collect();
            let reply = DeliverReply { id, entries, lost };
            replies.send(Ok(reply)).await.map_err(|_| Status::cancelled("the peer closed the stream"))?;
        }
        Ok(())
    }
}

fn entry(queued: QueuedMessage) -> QueueEntry {
    QueueEntry {
        position: queued.position,
        message: queued.message.encode_to_vec().into(),
        qos: u32::from(queued.qos as u8),
        retain: queued.retain,
        identifiers: queued.identifiers.into_vec(),
        group: queued.group,
    }
}
