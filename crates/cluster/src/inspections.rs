//! Carries the queries of the admin API between nodes, and limits how many of them a node runs at a time.
//!
//! The queries are opaque here; the `inspect` crate defines and answers them. Start at [`Inspections`].

use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt as _};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc, oneshot};
use zwerm_peers::proto::inspect_reply::Outcome;
use zwerm_peers::proto::{InspectReply, InspectRequest};
use zwerm_peers::{CallError, Peers};
use zwerm_raft::NodeId;

use crate::relays::until_error;

/// The maximum number of incoming calls that wait to be dispatched. Further ones are answered with `BUSY`.
const MAX_QUEUED_CALLS: usize = 256;

/// The maximum number of queries that a node runs at a time.
const MAX_RUNNING_QUERIES: usize = 8;

/// How long a query waits for one of the running ones to finish.
const SLOT_TIMEOUT: Duration = Duration::from_secs(1);

/// The replies to one query. Dropping the stream cancels the query on the node that answers it.
pub type InspectReplies = BoxStream<'static, InspectReply>;

/// A query from another node.
pub struct InspectCall {
    /// The query.
    pub request: InspectRequest,
    /// Takes the replies, which the task of the call polls for as long as the caller waits.
    pub respond: oneshot::Sender<InspectReplies>,
}

impl std::fmt::Debug for InspectCall {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("InspectCall").field("name", &self.request.name).finish_non_exhaustive()
    }
}

/// Sends queries to other nodes, and receives theirs.
#[derive(Debug)]
pub struct Inspections {
    peers: Peers,
    slots: Semaphore,
    incoming_tx: mpsc::Sender<InspectCall>,
    incoming_rx: Mutex<Option<mpsc::Receiver<InspectCall>>>,
}

impl Inspections {
    pub(crate) fn new(peers: Peers) -> Self {
        let (incoming_tx, incoming_rx) = mpsc::channel(MAX_QUEUED_CALLS);
        let slots = Semaphore::new(MAX_RUNNING_QUERIES);
        Self { peers, slots, incoming_tx, incoming_rx: Mutex::new(Some(incoming_rx)) }
    }

    /// Takes the receiver of incoming calls. Returns `None` after the first call.
    #[must_use]
    pub fn take_incoming(&self) -> Option<mpsc::Receiver<InspectCall>> {
        self.incoming_rx.lock().take()
    }

    /// Waits for permission to run a query on this node. Returns `None` if the node stays busy for a second.
    pub async fn slot(&self) -> Option<SemaphorePermit<'_>> {
        tokio::time::timeout(SLOT_TIMEOUT, self.slots.acquire()).await.ok()?.ok()
    }

    /// Sends a query to another node.
    ///
    /// # Errors
    /// Fails if the node is unreachable.
    pub async fn send(&self, node: NodeId, request: InspectRequest) -> Result<InspectReplies, CallError> {
        self.peers.inspect(node, request).await.map(until_error)
    }

    pub(crate) fn accept(&self, request: InspectRequest) -> InspectReplies {
        let only = |outcome: Outcome, reason: &'static str| {
            stream::iter([InspectReply { outcome: outcome.into(), body: reason.into() }]).boxed()
        };
        let (respond, replies) = oneshot::channel();
        if let Err(mpsc::error::TrySendError::Full(_)) =
            self.incoming_tx.try_send(InspectCall { request, respond })
        {
            return only(Outcome::Busy, "");
        }
        let replies = stream::once(replies);
        replies
            .flat_map(move |replies| replies.unwrap_or_else(|_| only(Outcome::Failed, "it is shutting down")))
            .boxed()
    }
}
