//! Ordering barriers for SUBSCRIBE and UNSUBSCRIBE, so that a client's packets take effect in the order in which it
//! sent them (P9).
//!
//! A change starts when all earlier messages are routed. Later messages are neither stored nor routed until it is in
//! effect everywhere. The task that makes the change waits for its [`BarrierSlot`], and holds the [`BarrierGuard`] until it is done.
//! Start at [`Pipeline::reserve_barrier`](super::pipeline::Pipeline::reserve_barrier).

use std::sync::Arc;

use tokio::sync::oneshot;
use zwerm_cluster::ack::{AckGuard, AckWaiter, Notifier};

/// The kind of a change. Consecutive changes of the same kind can share a barrier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    /// SUBSCRIBE.
    Subscribe,
    /// UNSUBSCRIBE.
    Unsubscribe,
    /// A change that the next one must not overtake, or a pause of the publisher. It never shares a barrier.
    Exclusive,
}

/// A reserved barrier in a pipeline.
#[derive(Debug)]
pub(crate) struct BarrierSlot {
    /// `None` if the barrier has already been reached.
    reached: Option<oneshot::Receiver<()>>,
    guard: BarrierGuard,
}

/// The guard of a reached ordering barrier. Later messages wait until all its clones are dropped.
#[derive(Debug, Clone)]
pub struct BarrierGuard(#[expect(dead_code, reason = "held only to be dropped")] Arc<AckGuard>);

impl BarrierSlot {
    /// Waits until all earlier messages are routed.
    pub(crate) async fn wait(self) -> BarrierGuard {
        if let Some(comes) = self.reached {
            // If the pipeline is gone, there is nothing to wait for either.
            drop(comes.await);
        }
        self.guard
    }
}

/// The pipeline's side of a barrier.
#[derive(Debug)]
pub(super) struct PendingBarrier {
    change: Change,
    /// The waiters to notify when the barrier is reached, or `None` once it has been.
    waiting: Option<Vec<oneshot::Sender<()>>>,
    ack_waiter: AckWaiter,
}

impl PendingBarrier {
    pub(super) fn new(change: Change, notifier: &Notifier) -> Self {
        Self { change, waiting: Some(Vec::new()), ack_waiter: AckWaiter::new(notifier.clone()) }
    }

    /// Returns whether another change can share this barrier.
    pub(super) fn can_share(&self, change: Change) -> bool {
        self.change == change && change != Change::Exclusive && !self.is_complete()
    }

    pub(super) fn reserve(&mut self) -> BarrierSlot {
        let reached = self.waiting.as_mut().map(|waiting| {
            let (reached, come) = oneshot::channel();
            waiting.push(reached);
            come
        });
        BarrierSlot { reached, guard: BarrierGuard(Arc::new(self.ack_waiter.guard())) }
    }

    /// Marks the barrier as reached, and notifies the waiters.
    pub(super) fn mark_reached(&mut self) {
        for waiter in self.waiting.take().into_iter().flatten() {
            // A waiter that is gone has dropped its guard too.
            let _ = waiter.send(());
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.ack_waiter.is_complete()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn barrier_lasts_until_all_guards_are_dropped() {
        let mut changing = PendingBarrier::new(Change::Subscribe, &Notifier::new());
        let early = changing.reserve();
        assert!(early.reached.is_some() && !changing.is_complete());
        let mut early = Box::pin(early.wait());
        assert!(early.as_mut().now_or_never().is_none());
        changing.mark_reached();
        let guard = early.now_or_never().unwrap();
        assert!(changing.can_share(Change::Subscribe) && !changing.can_share(Change::Unsubscribe));
        let late = changing.reserve();
        assert!(late.reached.is_none(), "a slot in a barrier that was already reached does not wait");
        drop((guard, late.wait().now_or_never().unwrap()));
        assert!(changing.is_complete() && !changing.can_share(Change::Subscribe));
    }

    #[test]
    fn exclusive_barrier_is_not_shared_and_completes_when_abandoned() {
        let mut changing = PendingBarrier::new(Change::Exclusive, &Notifier::new());
        let turn = changing.reserve();
        assert!(!changing.can_share(Change::Exclusive));
        drop(turn);
        assert!(changing.is_complete());
        changing.mark_reached();
    }
}
