//! The part of a mailbox that balances load between the members of a shared subscription.
//!
//! The connection reports whether it is saturated, so that publishers prefer other members. A busy member also gives up
//! part of its backlog: directly if it is queued in the mailbox, or on request if it is in a persistent queue. The state is
//! stored in [`Mailbox`] itself, where it shares the queue's lock and needs no further memory per connection.

use std::sync::atomic::Ordering;

use zwerm_cluster::ack::AckGuard;
use zwerm_wire::TopicFilter;

use super::{Delivery, Mailbox, Queued};

/// Asks the connection of a persistent session to give unsent messages of a shared subscription to other members.
#[derive(Debug)]
pub(crate) struct ReassignRequest {
    pub(crate) group: TopicFilter,
    /// The number of members in the whole cluster.
    pub(crate) members: u32,
}

impl Mailbox {
    /// Whether the connection could not take another message at the end of its last turn.
    pub(crate) fn is_saturated(&self) -> bool {
        self.is_saturated.load(Ordering::Relaxed)
    }

    pub(crate) fn set_saturated(&self, is_saturated: bool) {
        // Publishers on other cores read it, so it is written only when it changes.
        if self.is_saturated() != is_saturated {
            self.is_saturated.store(is_saturated, Ordering::Relaxed);
        }
    }

    /// Removes the older half of the QoS 1 and 2 messages that a shared subscription has queued here, but at most `max`. The
    /// client keeps half, or a backlog would move back and forth between two slow members.
    pub(crate) fn take_for_redispatch(
        &self,
        group: &TopicFilter,
        max: usize,
    ) -> Vec<(Delivery, Option<AckGuard>)> {
        let mut queue = self.queue.lock();
        let is_in_group = |queued: &Queued| queued.delivery.group.as_deref() == Some(group);
        let count = queue.items.iter().filter(|queued| is_in_group(queued)).count().div_ceil(2).min(max);
        if count == 0 {
            return Vec::new();
        }
        let mut removed = Vec::with_capacity(count);
        for queued in std::mem::take(&mut queue.items) {
            if removed.len() < count && is_in_group(&queued) {
                queue.bytes -= queued.size;
                removed.push((queued.delivery, queued.ack_guard));
            } else {
                queue.items.push_back(queued);
            }
        }
        if self.release_held(&mut queue, 0) {
            self.notifier.notify();
        }
        if !self.is_over_limits(&queue) {
            queue.idle_since = None;
        }
        removed
    }

    /// Leaves a request for the connection, unless one is still waiting.
    pub(crate) fn request_reassign(&self, request: ReassignRequest) {
        self.queue.lock().reassign.get_or_insert_with(|| Box::new(request));
        self.has_request.store(true, Ordering::Release);
        self.notifier.notify();
    }

    pub(crate) fn take_reassign_request(&self) -> Option<ReassignRequest> {
        if !self.has_request.load(Ordering::Acquire) {
            return None;
        }
        self.has_request.store(false, Ordering::Release);
        self.queue.lock().reassign.take().map(|request| *request)
    }
}
