//! A cluster-wide barrier: waits until every node that is up has applied everything of the control group that this node
//! has (P4).
//!
//! The leader of the control group tracks this (`heartbeat_table.rs`). The node tells it on the lease stream which index
//! it waits for, and the leader announces its progress there. An announcement states a fact about committed entries, so
//! it is valid whichever leader sent it, and after a change of leader the node just asks again.
//!
//! Below feature level 4, waiters are batched into a proposal without a command, and those that arrive while one is in
//! flight share the next. Start at [`Barrier::passed`].

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot, watch};
use zwerm_sabotage::inject_bug;
use zwerm_state_machine::level::ROUTE_ROUNDS;

use crate::proposal_router::{ProposalRouter, barrier_request};
use crate::view::ControlView;

/// The maximum number of waiters queued for the next request. Further callers wait in [`Barrier::passed`].
const QUEUE_CAPACITY: usize = 4_096;

/// A handle for waiting on the barrier. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Barrier {
    control: Arc<ControlView>,
    /// The highest index that a caller has waited for.
    awaited: watch::Sender<u64>,
    /// The index that all nodes are known to have applied.
    applied: watch::Sender<u64>,
    requests: mpsc::Sender<oneshot::Sender<()>>,
}

/// The receiving end of [`Barrier`].
#[derive(Debug)]
pub struct BarrierQueue(mpsc::Receiver<oneshot::Sender<()>>);

impl Barrier {
    /// Creates the handle and the queue that [`run_barrier`] serves.
    #[must_use]
    pub fn new(control: Arc<ControlView>) -> (Self, BarrierQueue) {
        let (requests, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let (awaited, applied) = Default::default();
        (Self { control, awaited, applied, requests }, BarrierQueue(receiver))
    }

    /// Waits until every node that is up has applied everything that was visible on this node before the call. Cancel
    /// safe.
    ///
    /// If this node shuts down first, it returns `false` or never completes.
    pub async fn passed(&self) -> bool {
        if self.control.level() < ROUTE_ROUNDS {
            let (passed, waiting) = oneshot::channel();
            return self.requests.send(passed).await.is_ok() && waiting.await.is_ok();
        }
        inject_bug!(RouteBarrier, return true);
        let index = self.control.latest_index();
        if *self.applied.borrow() < index {
            raise(&self.awaited, index);
        }
        self.applied.subscribe().wait_for(|applied| *applied >= index).await.is_ok()
    }

    /// Watches the highest index that a caller has waited for.
    pub(crate) fn watch_awaited(&self) -> watch::Receiver<u64> {
        self.awaited.subscribe()
    }

    /// Records that every node that is up has applied the control group up to `index`.
    pub(crate) fn record_applied(&self, index: u64) {
        raise(&self.applied, index);
    }
}

/// Raises a watched index, and wakes nobody if it is already as high.
fn raise(watched: &watch::Sender<u64>, index: u64) {
    watched.send_if_modified(|known| {
        let before = *known;
        *known = before.max(index);
        before < index
    });
}

/// Serves the barrier requests below feature level 4, until the node shuts down.
pub async fn run_barrier(proposals: &ProposalRouter, queue: &mut BarrierQueue) {
    let mut waiting = Vec::new();
    while queue.0.recv_many(&mut waiting, QUEUE_CAPACITY).await > 0 {
        // This returns only after the barrier has been passed.
        proposals.propose(barrier_request()).await;
        for passed in waiting.drain(..) {
            // A waiter that is gone has lost its connection.
            let _ = passed.send(());
        }
    }
}
