//! Keeps a publisher's retained values of one topic in order when their QoS differs.
//!
//! A QoS 0 value waits at a persistent subscriber for what its queue holds (`durable/merge.rs`). A QoS 1 or 2 value that the
//! publisher has sent just before it must therefore be in the queues first. Conversely, a QoS 1 or 2 value waits there for
//! what the lanes hold, so a QoS 0 value must be in the lanes first. Start at [`Pipeline::order_value`].

use std::sync::Arc;

use tokio::time::Duration;
use zwerm_cluster::ack::AckWaiter;
use zwerm_routing::stable_id;
use zwerm_sabotage::inject_bug;
use zwerm_wire::QoS;

use super::{Pending, Pipeline};
use crate::message::Message;
use crate::publish::stage::Stage;
use crate::wait_limit::WaitLimit;

/// How long a value waits for its predecessors. One slow subscriber must not stop the publisher's messages to all others.
const VALUE_TIMEOUT: Duration = Duration::from_secs(1);

fn topic_id(message: &Message) -> u32 {
    stable_id(message.topic()) as u32 | 1
}

/// Returns the number by which later values find a retained message, or 0 if they never wait for it.
pub(super) fn value_id(message: &Message) -> u32 {
    if message.qos() == QoS::AtMostOnce { 0 } else { topic_id(message) }
}

impl<T> Pipeline<T> {
    /// Gives a retained message what its shard has said about its place among the values of its topic.
    pub(super) fn order_value(&mut self, message: Arc<Message>, stored: &AckWaiter) -> Arc<Message> {
        let is_queued = message.qos() != QoS::AtMostOnce;
        let message = message.with_version(stored.version(), stored.changes_path() && !is_queued);
        if !(stored.changes_path() && is_queued) {
            return message;
        }
        self.flush_batches();
        message.following_mailbox()
    }

    /// Returns whether the entry at the cursor must wait until an earlier one is accepted. Once a wait has timed out, no
    /// later value waits until the entries before that one are accepted.
    pub(super) fn waits_for_values(&mut self) -> bool {
        inject_bug!(RouteValuesInOrder, return false);
        let Some(Stage::Storing(message, stored)) =
            self.pending.get(self.routed).map(|pending| &pending.stage)
        else {
            return false;
        };
        if !stored.is_complete() {
            // It must not be routed if it completes after this check.
            return true;
        }
        if !stored.changes_path() || message.qos() != QoS::AtMostOnce {
            return false;
        }
        let id = topic_id(message);
        let is_awaited = |earlier: &Pending<T>| earlier.value_id == id && !earlier.stage.is_complete();
        let must_wait = self.pending.range(..self.routed).any(is_awaited);
        self.value_wait.take_if(|(number, _)| !must_wait || *number <= self.first);
        must_wait && {
            let number = self.first + self.routed as u64;
            let (_, limit) = self.value_wait.get_or_insert_with(|| (number, WaitLimit::default()));
            !limit.has_expired(VALUE_TIMEOUT, &self.notifier)
        }
    }
}
