//! Relays requests between gateways, because a client's next HTTP request may reach a different node than the one that
//! has its connection.
//!
//! The requests are opaque here. Start at [`Relays`].

use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt as _};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};
use zwerm_control::NodeContext;
use zwerm_peers::proto::{RelayPiece, RelayRequest};
use zwerm_peers::{CallError, Peers};
use zwerm_raft::NodeId;

/// The maximum number of incoming requests queued for the gateway.
const MAX_QUEUED_REQUESTS: usize = 64;

/// The maximum number of pieces in flight in each direction.
const MAX_PIECES_IN_FLIGHT: usize = 4;

/// A request relayed from another node.
pub struct RelayedRequest {
    /// The pieces of the request.
    pub pieces: BoxStream<'static, RelayPiece>,
    /// The channel for the pieces of the response.
    pub responses: mpsc::Sender<RelayPiece>,
}

/// Sends requests to the gateways of other nodes, and receives theirs.
#[derive(Debug)]
pub struct Relays {
    /// This node, and its view of the others.
    pub ctx: NodeContext,
    peers: Peers,
    incoming_tx: mpsc::Sender<RelayedRequest>,
    incoming_rx: Mutex<Option<mpsc::Receiver<RelayedRequest>>>,
}

impl std::fmt::Debug for RelayedRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Relayed").finish_non_exhaustive()
    }
}

impl Relays {
    pub(crate) fn new(ctx: NodeContext, peers: Peers) -> Self {
        let (incoming_tx, taken) = mpsc::channel(MAX_QUEUED_REQUESTS);
        Self { ctx, peers, incoming_tx, incoming_rx: Mutex::new(Some(taken)) }
    }

    /// Takes the receiver of incoming requests, for the gateway. Returns `None` after the first call.
    #[must_use]
    pub fn take_incoming(&self) -> Option<mpsc::Receiver<RelayedRequest>> {
        self.incoming_rx.lock().take()
    }

    /// Sends a request to another node's gateway. `data` is the first part of its body.
    ///
    /// # Errors
    /// Fails if the node is unreachable.
    pub async fn send_request(
        &self,
        node: NodeId,
        request: RelayRequest,
        data: Bytes,
    ) -> Result<(mpsc::Sender<RelayPiece>, BoxStream<'static, RelayPiece>), CallError> {
        let (pieces, taken) = mpsc::channel(MAX_PIECES_IN_FLIGHT);
        // This cannot fail, because the channel is still empty.
        let _sent = pieces.try_send(RelayPiece { request: Some(request), data, ..RelayPiece::default() });
        let answers = self.peers.relay(node, ReceiverStream::new(taken)).await?;
        Ok((pieces, until_error(answers)))
    }

    pub(crate) async fn accept(
        &self,
        pieces: Streaming<RelayPiece>,
    ) -> Result<ReceiverStream<RelayPiece>, Status> {
        let (responses, taken) = mpsc::channel(MAX_PIECES_IN_FLIGHT);
        let relayed = RelayedRequest { pieces: until_error(pieces), responses };
        let no_gateway = |_| Status::unavailable("this node has no gateway");
        self.incoming_tx.send(relayed).await.map_err(no_gateway)?;
        Ok(ReceiverStream::new(taken))
    }
}

/// Yields the pieces until the stream ends or fails.
pub(crate) fn until_error<T: Send + 'static>(pieces: Streaming<T>) -> BoxStream<'static, T> {
    pieces
        .take_while(|piece| std::future::ready(piece.is_ok()))
        .filter_map(|piece| std::future::ready(piece.ok()))
        .boxed()
}
