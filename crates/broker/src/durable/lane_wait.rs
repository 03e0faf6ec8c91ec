//! Holds a queued retained message while the previous value of its topic may still be in a lane to this node.
//!
//! If both come from one client, that value has entered its lane before the message was committed. So one flush of the lanes serves
//! every message that was in the queue when it began, and a storm of wills does not take a round trip each. Start at
//! [`LaneWait::holds`].

use std::task::Context;

use futures::FutureExt as _;
use zwerm_cluster::forward::LanesPassed;
use zwerm_cluster::{QueueReader, QueuedMessage};
use zwerm_sabotage::inject_bug;

use super::owner::Owner;

/// The latest flush that one connection has asked for.
#[derive(Debug, Default)]
pub(super) struct LaneWait {
    /// The last position that it serves.
    upto: u64,
    /// `None` once it has ended.
    passed: Option<LanesPassed>,
}

impl LaneWait {
    /// Returns whether the next message of the queue must wait. If so, the connection is woken when the wait ends.
    pub(super) fn holds(&mut self, queued: &QueuedMessage, queue: &QueueReader, owner: &Owner) -> bool {
        inject_bug!(ValueAfterLanes, return false);
        if !queued.message.follows_mailbox {
            return false;
        }
        if queued.position > self.upto {
            self.upto = queue.known_end().max(queued.position);
            self.passed = Some(owner.cluster.lane_barrier.passed());
        }
        let waker = owner.notifier.waker();
        self.passed.take_if(|passed| passed.poll_unpin(&mut Context::from_waker(&waker)).is_ready());
        self.passed.is_some()
    }
}
