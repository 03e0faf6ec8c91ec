//! The gRPC server for other nodes, and the check of their identity metadata.
//!
//! The implementor of [`Peer`] handles the calls. Start at [`serve`] and [`CallerCheck::check`].

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio_stream::StreamExt;
use tokio_util::sync::CancellationToken;
use tonic::metadata::MetadataMap;
use tonic::transport::Server;
use tonic::{Response, Status};
use zwerm_raft::NodeId;
use zwerm_state_machine::level::{Level, OLDEST};

use crate::calls::{CLUSTER_KEY, INCARNATION_KEY, LEVEL_KEY, MAX_FRAME, MAX_MESSAGE, NODE_KEY, TARGET_KEY};
use crate::cancellable::CancellableStream;
use crate::proto::peer_server::{Peer, PeerServer};
use crate::traffic::{CountedService, Traffic};
use crate::{Incoming, PeerStream};

/// Serves other nodes until `stop` is cancelled, and counts the responses in `traffic`.
pub async fn serve(service: impl Peer, incoming: Incoming, traffic: Arc<Traffic>, stop: CancellationToken) {
    let service = PeerServer::new(service)
        .max_decoding_message_size(MAX_MESSAGE)
        .max_encoding_message_size(MAX_MESSAGE);
    let server = Server::builder()
        .initial_stream_window_size(4 * 1024 * 1024)
        .initial_connection_window_size(8 * 1024 * 1024)
        .max_frame_size(MAX_FRAME)
        .http2_keepalive_interval(Some(Duration::from_secs(5)))
        // These limits defend a public server against cancelled calls, by closing the connection. Here the callers are nodes, which
        // cancel calls whenever their clients leave. For the first limit, `None` would mean 20.
        .http2_max_pending_accept_reset_streams(Some(usize::MAX))
        .http2_max_local_error_reset_streams(None)
        .add_service(CountedService(service, Arc::clone(&traffic)));
    let cancel = stop.clone();
    let incoming = incoming.map(move |io| {
        io.map(|io| PeerStream::new(CancellableStream::new(io, cancel.clone(), traffic.writes())))
    });
    // Peer streams never end on their own, so shutdown aborts each connection and then waits for it.
    let served = server.serve_with_incoming_shutdown(incoming, stop.cancelled()).await;
    if let Err(error) = served {
        tracing::error!(%error, "the cluster listener failed");
    }
}

/// Checks the metadata of incoming calls.
#[derive(Debug)]
pub struct CallerCheck {
    own: NodeId,
    /// The ID of this node's cluster, once it has one.
    cluster: Arc<OnceLock<String>>,
}

impl CallerCheck {
    /// Creates a check that accepts nodes from the cluster of node `own`.
    #[must_use]
    pub fn new(own: NodeId, cluster: Arc<OnceLock<String>>) -> Self {
        Self { own, cluster }
    }

    /// Returns the caller's ID if it belongs to this cluster, addresses this node, and supports both the cluster's
    /// feature level and the oldest one of this version.
    ///
    /// # Errors
    /// Returns the status to send to the caller.
    pub fn check(&self, metadata: &MetadataMap, level: Level) -> Result<NodeId, Status> {
        let text = |key| metadata.get(key).and_then(|value| value.to_str().ok());
        let own = self.cluster.get().map(String::as_str);
        match text(CLUSTER_KEY) {
            Some(cluster) if Some(cluster) == own => {}
            _ if own.is_none() => {
                return Err(Status::unavailable("this node does not belong to a cluster yet"));
            }
            theirs => {
                return Err(Status::permission_denied(format!(
                    "cluster ID mismatch: the caller has {theirs:?}, this node has {own:?}"
                )));
            }
        }
        // A call to whichever node has an address names no target.
        if text(TARGET_KEY).is_some_and(|target| target.parse() != Ok(self.own)) {
            return Err(Status::failed_precondition("a different node now has this address"));
        }
        let newest = text(LEVEL_KEY).and_then(|level| level.parse().ok()).unwrap_or(1);
        let level = level.max(OLDEST);
        if newest < level {
            return Err(Status::failed_precondition(format!(
                "this node needs feature level {level}, but the caller supports at most {newest}"
            )));
        }
        text(NODE_KEY)
            .and_then(|node| node.parse().ok())
            .ok_or_else(|| Status::invalid_argument("the caller's node ID is missing or invalid"))
    }
}

/// Adds this node's incarnation to the metadata of a response.
pub fn with_incarnation<T>(mut response: Response<T>, incarnation: u64) -> Response<T> {
    response.metadata_mut().insert(INCARNATION_KEY, incarnation.into());
    response
}
