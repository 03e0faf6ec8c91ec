//! Flushes a lane with a marker: a record without a target, which the peer acknowledges and delivers to nobody.
//!
//! The peer handles records in order, so it has passed all earlier ones to its sessions by then. The marker is resent like a
//! message, and does not wait for slow subscribers, because acknowledgments are selective. Start at [`Lane::flush`].

use tokio::time::Instant;
use zwerm_wire::QoS;

use super::{Lane, LaneFull};
use crate::ack::{AckWaiter, Notifier};
use crate::queue::{Entry, Provenance, Queued};
use crate::record::{Body, Target};

impl Lane {
    /// Waits until the peer has received everything that is in the lane, or the lane is closed.
    /// Cancel safe.
    pub async fn flush(&self) {
        let notifier = Notifier::new();
        let received = AckWaiter::new(notifier.clone());
        while self.push_marker(&received).is_err() {
            self.wait_for_capacity().await;
        }
        while !received.is_complete() {
            notifier.wait().await;
        }
    }

    fn push_marker(&self, received: &AckWaiter) -> Result<(), LaneFull> {
        let body = Body::marker();
        let mut state = self.state.lock();
        if state.closed {
            return Ok(());
        }
        if state.is_full(self.limits) {
            return Err(LaneFull);
        }
        let sequence = state.allocate(1, body.len());
        // The metrics count only messages.
        state.uncounted -= 1;
        state.queue.push_back(Queued::One(Entry {
            sequence,
            target: Target::default(),
            body,
            guard: Some(received.guard()),
            qos: QoS::AtLeastOnce,
            received_at: Instant::now(),
            sent: false,
            provenance: Provenance::default(),
        }));
        self.wake_with(state);
        Ok(())
    }
}
