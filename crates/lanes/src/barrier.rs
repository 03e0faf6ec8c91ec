//! Waits until this node has received what the other nodes have put into their lanes to it.
//!
//! Each peer is asked to [flush](crate::Lane::flush) its lane. One round of these calls runs at a time, and the waiters that
//! arrive meanwhile share the next, so the traffic does not grow with their number. A peer that has outlasted a round is left
//! out until its call ends. Otherwise one stalled lane would add a timeout to each of a client's pipelined packets (P15).
//! Start at [`LaneBarrier::passed`].

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard, WaitForCancellationFutureOwned};
use zwerm_control::NodeContext;
use zwerm_peers::Peers;
use zwerm_raft::NodeId;
use zwerm_runtime::Tasks;

/// A handle for waiting on the lanes from all other nodes.
#[derive(Debug)]
pub struct LaneBarrier(Arc<Rounds>);

#[derive(Debug, Default)]
struct Rounds {
    /// It is cancelled at the end of the round that has not begun, or at shutdown.
    next: Mutex<CancellationToken>,
    wanted: Notify,
}

/// The future of [`LaneBarrier::passed`]. A caller may stop polling it without delaying the others.
pub type LanesPassed = Pin<Box<WaitForCancellationFutureOwned>>;

impl Rounds {
    /// Makes later callers wait for a new round, which ends when the guard is dropped.
    fn open_next(&self) -> DropGuard {
        let next = CancellationToken::new();
        *self.next.lock() = next.clone();
        next.drop_guard()
    }
}

impl LaneBarrier {
    /// How long a round waits for a lane. A stalled one must not delay a SUBACK for long (P15).
    pub const TIMEOUT: Duration = Duration::from_secs(1);

    /// Starts the task that runs the rounds.
    #[must_use]
    pub fn start(context: NodeContext, peers: Peers, tasks: &Tasks) -> Self {
        let rounds = Arc::<Rounds>::default();
        let next = rounds.open_next();
        let barrier = Self(Arc::clone(&rounds));
        tasks.spawn("lane barrier", async move { run_rounds(&context, &peers, &rounds, next).await });
        barrier
    }

    /// Waits until everything that was in a lane to this node before the call has been delivered here. Cancel safe.
    ///
    /// It gives up on a lane that takes longer than [`TIMEOUT`](Self::TIMEOUT), and on a node that is suspended or cannot be
    /// called.
    #[must_use = "it does not wait unless it is polled"]
    pub fn passed(&self) -> LanesPassed {
        let passed = self.0.next.lock().clone();
        self.0.wanted.notify_one();
        Box::pin(passed.cancelled_owned())
    }
}

async fn run_rounds(context: &NodeContext, peers: &Peers, rounds: &Rounds, mut next: DropGuard) {
    let mut calls = FuturesUnordered::new();
    let mut unanswered = BTreeSet::new();
    loop {
        // Both branches are cancel safe. A call that has ended must not keep its peer out of the next round.
        tokio::select! {
            biased;
            Some(node) = calls.next() => {
                unanswered.remove(&node);
                continue;
            }
            () = rounds.wanted.notified() => {}
        }
        let current = std::mem::replace(&mut next, rounds.open_next());
        let mut awaited = &active_peers(context) - &unanswered;
        unanswered.extend(&awaited);
        calls.extend(awaited.iter().map(|node| flush(peers, *node)));
        let round = async {
            while !awaited.is_empty()
                && let Some(node) = calls.next().await
            {
                unanswered.remove(&node);
                awaited.remove(&node);
            }
        };
        if tokio::time::timeout(LaneBarrier::TIMEOUT, round).await.is_err() {
            tracing::debug!(peers = awaited.len(), "timed out waiting for the lanes from other nodes");
        }
        drop(current);
    }
}

fn active_peers(NodeContext { control, own, .. }: &NodeContext) -> BTreeSet<NodeId> {
    let nodes = control.up_nodes().into_iter().map(|(node, _)| node);
    nodes.filter(|node| *node != own.id && !control.is_suspended(*node)).collect()
}

/// Returns `node` when its call has ended.
async fn flush(peers: &Peers, node: NodeId) -> NodeId {
    if let Err(error) = peers.flush(node).await {
        tracing::debug!(peer = format_args!("{node:016x}"), %error, "failed to flush the lane from a peer");
    }
    node
}
