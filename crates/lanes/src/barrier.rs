//! Waits until this node has received what the other nodes have put into their lanes to it.
//!
//! Each peer is asked to [flush](crate::Lane::flush) its lane. One round of these calls runs at a time, and the waiters that
//! arrive meanwhile share the next, so the traffic does not grow with their number. A peer that has outlasted a round is left
//! out until its call ends. Otherwise one stalled lane would add a timeout to each of a client's pipelined packets (P15).
//! Start at [`LaneBarrier::passed`].

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::{mpsc, oneshot};
use zwerm_control::NodeContext;
use zwerm_peers::Peers;
use zwerm_raft::NodeId;
use zwerm_runtime::Tasks;
use zwerm_state_machine::level::FLUSHED_LANES;

/// The maximum number of waiters that share a round. Further callers wait in [`LaneBarrier::passed`].
const QUEUE_CAPACITY: usize = 4_096;

/// A handle for waiting on the lanes from all other nodes.
#[derive(Debug)]
pub struct LaneBarrier {
    waiters: mpsc::Sender<Waiter>,
}

#[derive(Debug)]
struct Waiter {
    timeout: Duration,
    /// It signals by being dropped.
    _passed: oneshot::Sender<()>,
}

impl LaneBarrier {
    /// Starts the task that runs the rounds.
    #[must_use]
    pub fn start(context: NodeContext, peers: Peers, tasks: &Tasks) -> Self {
        let (waiters, queue) = mpsc::channel(QUEUE_CAPACITY);
        tasks.spawn("lane barrier", async move { run_rounds(&context, &peers, queue).await });
        Self { waiters }
    }

    /// Waits until everything that was in a lane to this node before the call has been delivered here. Cancel safe.
    ///
    /// It gives up on a lane that takes longer than `timeout`, and on a node that is suspended or cannot be called. Below
    /// feature level 7, it waits for nothing.
    pub async fn passed(&self, timeout: Duration) {
        let (sender, passed) = oneshot::channel();
        if self.waiters.send(Waiter { timeout, _passed: sender }).await.is_ok() {
            let _ = passed.await;
        }
    }
}

async fn run_rounds(context: &NodeContext, peers: &Peers, mut queue: mpsc::Receiver<Waiter>) {
    let mut waiters = Vec::new();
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
            _ = queue.recv_many(&mut waiters, QUEUE_CAPACITY) => {}
        }
        let Some(timeout) = waiters.iter().map(|waiter| waiter.timeout).min() else { return };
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
        if tokio::time::timeout(timeout, round).await.is_err() {
            tracing::debug!(peers = awaited.len(), "timed out waiting for the lanes from other nodes");
        }
        waiters.clear();
    }
}

fn active_peers(NodeContext { control, own, .. }: &NodeContext) -> BTreeSet<NodeId> {
    if control.level() < FLUSHED_LANES {
        return BTreeSet::new();
    }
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
