//! The redispatch queue: messages of shared subscriptions whose local members have left, waiting to go to other
//! members.
//!
//! Nothing is dropped, because the publisher may already have its acknowledgment. Messages from a closing client, or
//! returned by another node, wait for capacity. All others were being delivered, so they are bounded by what publishers
//! may have in flight. Start at [`RedispatchQueue::next`].

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use zwerm_cluster::ack::AckGuard;
use zwerm_wire::TopicFilter;

use super::mailbox::Delivery;
use crate::message::Message;

/// The queue length at which backpressure applies.
const MAX_QUEUED: usize = 1_024;

/// A message for another member of a shared subscription.
#[derive(Debug)]
pub(crate) struct Redispatch {
    pub(crate) message: Arc<Message>,
    pub(crate) group: TopicFilter,
    /// Held until the message is accepted elsewhere. `None` if no acknowledgment depends on it.
    pub(crate) ack_guard: Option<AckGuard>,
}

impl Redispatch {
    /// Converts an undelivered message. Returns `None` if it did not come from a shared subscription.
    pub(crate) fn from_delivery((delivery, ack_guard): (Delivery, Option<AckGuard>)) -> Option<Self> {
        Some(Self {
            message: delivery.message.copy_for_redispatch(),
            group: Arc::unwrap_or_clone(delivery.group?),
            ack_guard,
        })
    }
}

/// The redispatch queue, which has a single consumer.
#[derive(Debug, Default)]
pub(crate) struct RedispatchQueue {
    waiting: Mutex<VecDeque<Redispatch>>,
    not_empty: Notify,
    not_full: Notify,
}

impl RedispatchQueue {
    /// Appends a message regardless of the queue length.
    pub(crate) fn push(&self, item: Redispatch) {
        self.waiting.lock().push_back(item);
        self.not_empty.notify_one();
    }

    /// Waits for capacity, and then appends a message.
    pub(crate) async fn push_when_ready(&self, item: Redispatch) {
        loop {
            let mut not_full = pin!(self.not_full.notified());
            not_full.as_mut().enable();
            if self.waiting.lock().len() < MAX_QUEUED {
                return self.push(item);
            }
            not_full.await;
        }
    }

    /// Returns how many more can be added before others have to wait.
    pub(crate) fn capacity(&self) -> usize {
        MAX_QUEUED.saturating_sub(self.waiting.lock().len())
    }

    /// Removes and returns the first message, if any.
    pub(crate) fn take(&self) -> Option<Redispatch> {
        let item = self.waiting.lock().pop_front();
        self.not_full.notify_waiters();
        item
    }

    /// Waits for a message, and removes and returns it. Cancel safe.
    pub(crate) async fn next(&self) -> Redispatch {
        loop {
            if let Some(item) = self.take() {
                return item;
            }
            self.not_empty.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::FutureExt as _;
    use zwerm_wire::{QoS, TopicName};

    use super::*;

    fn item(number: usize) -> Redispatch {
        let topic = TopicName::new("t").unwrap();
        let payload = Bytes::from(number.to_string());
        let message = Arc::new(Message::plain("p".into(), topic, QoS::AtLeastOnce, false, payload));
        Redispatch { message, group: TopicFilter::new("$share/g/t").unwrap(), ack_guard: None }
    }

    #[test]
    fn no_message_is_dropped_when_the_queue_is_full() {
        let waiting = RedispatchQueue::default();
        (0..3 * MAX_QUEUED).for_each(|number| waiting.push(item(number)));
        let mut in_turn = Box::pin(waiting.push_when_ready(item(3 * MAX_QUEUED)));
        assert!(in_turn.as_mut().now_or_never().is_none(), "the push waits while the queue is full");
        for number in 0..=3 * MAX_QUEUED {
            let next = waiting.next().now_or_never().unwrap();
            assert_eq!(*next.message.payload(), number.to_string());
            if number == 2 * MAX_QUEUED {
                assert!(in_turn.as_mut().now_or_never().is_some(), "the queue has capacity again");
            }
        }
        assert!(waiting.next().now_or_never().is_none());
    }
}
