//! The task that sends the batches of a lane over a gRPC stream, and opens a new one when it breaks or is due for renewal.
//!
//! Start at [`run_lane`].

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use zwerm_peers::{CallError, Peers, Renewal};

use super::{Lane, Sender};

/// The maximum number of batches passed to gRPC and not yet written.
const STREAM_QUEUE: usize = 4;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Streams a lane, reconnecting as needed, until it is closed.
pub(crate) async fn run_lane(lane: Arc<Lane>, peers: Peers, sender: Sender) {
    while !lane.is_closed() {
        lane.rewind();
        let streamed = stream_lane(&lane, &peers, &sender).await;
        if matches!(streamed, Ok(StreamEnd::Renewed)) {
            continue;
        }
        lane.is_connected.store(false, Ordering::Relaxed);
        if let Err(error) = streamed {
            tracing::debug!(peer = format_args!("{:016x}", lane.peer), %error, "forwarding stream to a peer failed");
        }
        if lane.is_rejected() {
            // Send nothing more to the wrong incarnation, so that the remaining records are known not to have arrived.
            closed(&lane).await;
        }
        if !lane.is_closed() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// How a stream ended without an error.
enum StreamEnd {
    Closed,
    Renewed,
}

/// Runs one stream of a lane until it breaks, is due for renewal, or the lane is closed.
async fn stream_lane(lane: &Lane, peers: &Peers, sender: &Sender) -> Result<StreamEnd, CallError> {
    let (batches, receiver) = mpsc::channel(STREAM_QUEUE);
    let opening = peers.forward(lane.peer, ReceiverStream::new(receiver));
    let (incarnation, mut acks) = tokio::select! {
        opened = opening => opened?,
        () = closed(lane) => return Ok(StreamEnd::Closed),
    };
    if incarnation.is_some_and(|incarnation| incarnation > lane.incarnation) {
        // Check before sending. If the stream broke before the peer's rejection arrived, sent records would be in
        // doubt.
        lane.mark_rejected();
        return Ok(StreamEnd::Closed);
    }
    lane.is_connected.store(true, Ordering::Relaxed);
    let mut renewal = Renewal::default();
    // Each branch is cancel safe: a permit is returned, an ack stays in the stream, and a notification is kept.
    loop {
        let has_queue = lane.has_queue();
        tokio::select! {
            permit = batches.reserve(), if has_queue => match permit {
                Ok(permit) => if let Some(batch) = lane.next_batch(sender) {
                    renewal.record(batch.records.len());
                    permit.send(batch);
                },
                Err(_) => return Ok(StreamEnd::Closed),
            },
            ack = acks.next() => match ack {
                Some(Ok(ack)) => lane.handle_ack(&ack),
                Some(Err(status)) => {
                    if status.code() == Code::FailedPrecondition {
                        lane.mark_rejected();
                    }
                    return Err(status.into());
                }
                None => return Ok(StreamEnd::Closed),
            },
            () = lane.queued.notified(), if !has_queue => {}
            () = renewal.due_unless(|| lane.usage().1) => break,
        }
        if lane.is_closed() {
            return Ok(StreamEnd::Closed);
        }
    }
    // QoS 0 records are not resent, so the peer must have read them all before the next stream begins.
    drop(batches);
    loop {
        tokio::select! {
            ack = acks.next() => match ack {
                Some(ack) => lane.handle_ack(&ack?),
                None => return Ok(StreamEnd::Renewed),
            },
            () = closed(lane) => return Ok(StreamEnd::Closed),
        }
    }
}

/// Resolves when the lane is closed. It consumes notifications of new records, which is harmless because the caller
/// checks the queue.
async fn closed(lane: &Lane) {
    while !lane.is_closed() {
        lane.queued.notified().await;
    }
}
