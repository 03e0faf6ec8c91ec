//! Relays Engine.IO requests between nodes, so that no sticky sessions are needed.
//!
//! The connection ID in a request identifies the owning node, but load balancers ignore it. A long-polling request is
//! relayed whole, and a WebSocket is relayed as a byte stream until its connection migrates (`migration.rs`). Start at
//! [`Hub::relay_request`] for the sending side and at [`Hub::handle_relayed`] for the receiving side.

use std::future::{pending, poll_fn};
use std::io;
use std::task::Poll;

use bytes::{Bytes, BytesMut};
use futures::stream::{BoxStream, StreamExt as _};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use zwerm_cluster::relay_request::Kind;
use zwerm_cluster::{MovedConnection, RelayOutcome, RelayPiece, RelayRequest, RelayedRequest};
use zwerm_socketio::engine::Body;
use zwerm_transport::{AnyLink, Link as _, MemoryLink, Output, buffers};

use super::call::{Call, CallResponse, UpgradeOwner, UpgradeResult};
use super::frames::Frames;
use super::http::{Hub, IO_TIMEOUT};
use super::registry::ConnectionHandle;

/// The bytes buffered in each direction between the relay task and the connection's task.
const PIPE_CAPACITY: usize = 64 * 1024;

type Pieces = BoxStream<'static, RelayPiece>;

/// A WebSocket whose connection has migrated to this node.
pub(super) struct MigratedSocket {
    pub(super) link: AnyLink,
    pub(super) connection: MovedConnection,
    /// Output that the previous node had not written yet, which must be sent first.
    pub(super) first: Bytes,
    /// Input that the previous node had not read yet.
    pub(super) early: BytesMut,
}

impl Hub {
    /// Relays a request to another node. Returns `None` if that node is unreachable or has no such connection.
    pub(super) async fn relay_request(
        &self,
        node: u64,
        request: RelayRequest,
        data: Bytes,
    ) -> Option<CallResponse> {
        let (_pieces, mut answers) = self.relays.as_ref()?.send_request(node, request, data).await.ok()?;
        let RelayPiece { outcome, data: bytes, .. } = answers.next().await?;
        match RelayOutcome::try_from(outcome).ok()? {
            RelayOutcome::Unknown => None,
            RelayOutcome::Refused => Some(CallResponse::Rejected),
            RelayOutcome::Taken => Some(CallResponse::Accepted),
            RelayOutcome::Text => Some(CallResponse::Packets(Body { bytes, is_binary: false })),
            RelayOutcome::Bytes => Some(CallResponse::Packets(Body { bytes, is_binary: true })),
        }
    }

    /// Relays a WebSocket to the node that owns its connection, until the connection migrates here or closes.
    pub(super) async fn relay_websocket(
        &self,
        node: u64,
        connection: String,
        link: AnyLink,
        early: BytesMut,
    ) -> Option<MigratedSocket> {
        let request = RelayRequest { kind: Kind::Websocket.into(), connection, ..RelayRequest::default() };
        let (pieces, answers) =
            self.relays.as_ref()?.send_request(node, request, early.freeze()).await.ok()?;
        carry(link, pieces, answers).await
    }

    /// Handles a request that another node has relayed for a connection on this node.
    pub(crate) async fn handle_relayed(&self, request: RelayRequest, data: Bytes, relayed: RelayedRequest) {
        let RelayedRequest { pieces, responses } = relayed;
        let outcome = |outcome: RelayOutcome, data| RelayPiece {
            outcome: outcome.into(),
            data,
            ..RelayPiece::default()
        };
        let Some(handle) = self.find(&request.connection) else {
            // The requesting node may be gone.
            return drop(responses.send(outcome(RelayOutcome::Unknown, Bytes::new())).await);
        };
        let (reply, response_rx) = oneshot::channel();
        let call = match request.kind() {
            Kind::Poll => Call::Poll(reply),
            Kind::Post => Call::Post { body: data, is_binary: request.binary, reply },
            Kind::Websocket => return self.offer_upgrade(handle, data, pieces, responses).await,
            Kind::Activity => return drop(handle.call(Call::Activity)),
            Kind::Sockets | Kind::Command => return,
        };
        if handle.call(call).is_err() {
            return drop(responses.send(outcome(RelayOutcome::Unknown, Bytes::new())).await);
        }
        let piece = tokio::select! {
            reply = response_rx => match reply {
                Ok(CallResponse::Packets(Body { bytes, is_binary: false })) => outcome(RelayOutcome::Text, bytes),
                Ok(CallResponse::Packets(Body { bytes, .. })) => outcome(RelayOutcome::Bytes, bytes),
                Ok(CallResponse::Accepted) => outcome(RelayOutcome::Taken, Bytes::new()),
                Ok(CallResponse::Rejected) => outcome(RelayOutcome::Refused, Bytes::new()),
                Err(_) => outcome(RelayOutcome::Unknown, Bytes::new()),
            },
            // The client hung up at the other node.
            () = responses.closed() => return,
        };
        drop(responses.send(piece).await);
    }

    /// Offers a WebSocket that another node relays as an upgrade to a local connection.
    async fn offer_upgrade(
        &self,
        handle: ConnectionHandle,
        early: Bytes,
        pieces: Pieces,
        answers: mpsc::Sender<RelayPiece>,
    ) {
        let (near, far) = MemoryLink::pair(PIPE_CAPACITY);
        let frames = Frames::new(Box::new(near), BytesMut::from(&*early), self.max_payload());
        let (result, returned) = oneshot::channel();
        if handle.call(Call::WebSocket(Box::new(frames), UpgradeOwner { result, is_remote: true })).is_err() {
            return;
        }
        let sender = answers.clone();
        let end = async {
            match returned.await {
                Ok(UpgradeResult::Close(frames)) => {
                    // The other node sees the close when the stream ends.
                    drop(sender);
                    frames.close(IO_TIMEOUT).await;
                }
                Ok(UpgradeResult::Moved(mut frames, connection)) => {
                    let (ping_interval_ms, ping_timeout_ms) = self.pings_ms();
                    let moved = MovedConnection { ping_interval_ms, ping_timeout_ms, ..connection };
                    let piece = RelayPiece {
                        moved: Some(moved),
                        data: frames.take_output(),
                        ..RelayPiece::default()
                    };
                    // Nothing else is in flight to that node, because the client has received everything it was sent.
                    if sender.send(piece).await.is_ok() {
                        drop(sender);
                        let _echoed = timeout(IO_TIMEOUT, frames.echo_unread()).await;
                    }
                }
                Err(_) => {}
            }
        };
        tokio::join!(end, carry(Box::new(far), answers, pieces));
    }
}

/// Copies bytes between a link and another node until both directions have ended, one fails, or the connection migrates
/// here.
async fn carry(
    mut link: AnyLink,
    pieces: mpsc::Sender<RelayPiece>,
    mut answers: Pieces,
) -> Option<MigratedSocket> {
    let mut pieces = Some(pieces);
    let mut output = Output::default();
    let mut is_open = true;
    while pieces.is_some() || is_open || !output.is_empty() {
        let writes = !output.is_empty() || link.has_buffered_output();
        let step = {
            let link = &link;
            let readable = async {
                let Some(pieces) = &pieces else { return pending().await };
                // The slot stays free until we send, because no other sender is active.
                if pieces.reserve().await.is_err() {
                    return Err(io::ErrorKind::BrokenPipe.into());
                }
                poll_fn(|context| link.poll_readable(context)).await
            };
            let writable =
                poll_fn(|context| if writes { link.poll_writable(context) } else { Poll::Pending });
            tokio::select! {
                result = readable => Step::Readable(result),
                result = writable => Step::Writable(result),
                piece = answers.next(), if is_open && !writes => Step::Received(piece),
            }
        };
        let result = match step {
            Step::Readable(Err(error)) | Step::Writable(Err(error)) => Err(error),
            Step::Readable(Ok(())) => {
                let mut spare = buffers::take();
                let read = link.read(&mut spare);
                match read {
                    Ok(0) => {
                        pieces = None;
                        Ok(())
                    }
                    Ok(_) => {
                        let piece =
                            RelayPiece { data: Bytes::copy_from_slice(&spare), ..RelayPiece::default() };
                        buffers::recycle(spare);
                        let is_sent = pieces.as_ref().is_none_or(|pieces| pieces.try_send(piece).is_ok());
                        if is_sent { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
                    }
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                        buffers::recycle(spare);
                        Ok(())
                    }
                    Err(error) => Err(error),
                }
            }
            Step::Writable(Ok(())) => flush(&mut link, &mut output),
            Step::Received(Some(RelayPiece { moved: Some(connection), data, .. })) => {
                // Closing our side makes the other node send back the input that it has not read.
                drop(pieces.take());
                let early = timeout(IO_TIMEOUT, collect_remaining(answers)).await.ok()?;
                return Some(MigratedSocket { link, connection, first: data, early });
            }
            Step::Received(Some(piece)) => {
                output.append(piece.data);
                flush(&mut link, &mut output)
            }
            Step::Received(None) => {
                is_open = false;
                link.finish()
            }
        };
        match result {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => return None,
            _ => {}
        }
    }
    None
}

/// Collects the remaining bytes of the stream.
async fn collect_remaining(answers: Pieces) -> BytesMut {
    let append = |mut bytes: BytesMut, piece: RelayPiece| async move {
        bytes.extend_from_slice(&piece.data);
        bytes
    };
    answers.fold(BytesMut::new(), append).await
}

#[allow(clippy::large_enum_variant, reason = "it lives for one turn of a loop and is never stored")]
enum Step {
    Readable(io::Result<()>),
    Writable(io::Result<()>),
    Received(Option<RelayPiece>),
}

fn flush(link: &mut AnyLink, output: &mut Output) -> io::Result<()> {
    link.flush()?;
    output.write(link).map(drop)
}
