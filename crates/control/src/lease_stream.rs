//! The leader's end of one node's lease stream.
//!
//! A heartbeat is answered with a grant. The stream also carries the route barrier (P4) in smaller
//! messages. A *report* is a heartbeat without node metadata, which only says what the node has applied, and is not
//! answered. An *announcement* is a grant without a lease, which only says what all nodes have applied. It is sent only
//! to a node that waits for that. Start at [`serve_lease_stream`].

use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use tokio::sync::watch;
use zwerm_peers::proto::{Grant, Heartbeat};
use zwerm_raft::NodeId;

use crate::lease_grantor::LeaseGrantor;

/// Returns the grants and announcements for a node's heartbeats and reports.
pub fn serve_lease_stream(
    grantor: Arc<LeaseGrantor>,
    beats: impl Stream<Item = Heartbeat> + Send + 'static,
) -> BoxStream<'static, Grant> {
    let applied = grantor.watch_applied();
    let stream =
        LeaseStream { grantor, beats: beats.boxed(), applied, holder: None, awaited: 0, announced: 0 };
    futures::stream::unfold(stream, |mut stream| async { Some((stream.next().await?, stream)) }).boxed()
}

struct LeaseStream {
    grantor: Arc<LeaseGrantor>,
    beats: BoxStream<'static, Heartbeat>,
    /// The index that all nodes have applied.
    applied: watch::Receiver<u64>,
    /// The node and incarnation of the last grant. Reports count for it: a stream belongs to one process, whose applied
    /// index only grows.
    holder: Option<(NodeId, u64)>,
    /// The highest index that the node waits for.
    awaited: u64,
    /// The index that the node was last told all nodes have applied.
    announced: u64,
}

impl LeaseStream {
    /// Returns the next message for the node, or `None` when the stream has ended.
    async fn next(&mut self) -> Option<Grant> {
        loop {
            let announced = self.announced;
            // Every advance is announced, because some of the node's clients may wait for less than `awaited`.
            let advanced =
                async { self.applied.wait_for(|index| *index > announced).await.map(|index| *index) };
            // Both branches are cancel safe.
            let grant = tokio::select! {
                biased;
                index = advanced, if self.awaited > announced => {
                    Some(Grant { min_applied_index: index.ok()?, ..Grant::default() })
                }
                beat = self.beats.next() => self.handle(beat?).await,
            };
            if let Some(grant) = grant {
                self.announced = grant.min_applied_index;
                return Some(grant);
            }
        }
    }

    async fn handle(&mut self, beat: Heartbeat) -> Option<Grant> {
        self.awaited = self.awaited.max(beat.awaited);
        let Some(sender) = beat.node.as_ref().map(|node| (node.id, node.incarnation)) else {
            let (node, incarnation) = self.holder?;
            self.grantor.handle_report(node, incarnation, beat.applied);
            return None;
        };
        let grant = self.grantor.handle_heartbeat(beat).await?;
        self.holder = Some(sender);
        Some(grant)
    }
}
