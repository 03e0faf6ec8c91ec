//! Decides who bears the cost of a full mailbox.
//!
//! Usually, its publishers wait. A publisher that serves several tenants would then wait for the slowest, and so would a shard's
//! outbox. Only its own tenant therefore waits for a mounted client, and nobody for another one whose role limits its queue.
//! Such a client may exceed its limits for a burst, and is disconnected if that lasts or goes too far.

use std::time::Duration;

use zwerm_access::Mount;

use super::{Mailbox, QueueSize};
use crate::message::Message;

/// From how many times its limits a mailbox is far above them.
const BURST_FACTOR: usize = 2;
/// The bytes that are far above them while the node's memory is scarce.
const SCARCE_BURST_BYTES: usize = 64 << 10;
/// How much sooner a client times out while it is far above its limit on bytes, or the node's memory is scarce.
const BURST_TIMEOUT_DIVISOR: u32 = 10;

impl Mailbox {
    /// Returns whether a role of the client limits its queue.
    pub(crate) fn has_role_limit(&self) -> bool {
        let limits = self.permissions.limits.as_deref();
        limits.is_some_and(|limits| limits.max_queued_messages.is_some() || limits.max_queued_bytes.is_some())
    }

    /// Returns whether the publisher of a message waits while this mailbox is full.
    #[cold]
    pub(super) fn holds_back(&self, message: &Message) -> bool {
        match self.permissions.mount() {
            Some(mount) => {
                message.origin().is_none() && Mount::split_client_id(message.publisher()).0 == Some(mount)
            }
            None => !self.has_role_limit(),
        }
    }

    /// Returns whether a burst has gone too far. A role's limits are often far below what a publisher sends before even a fast
    /// subscriber can react, so those of the node apply here.
    pub(super) fn is_overrun(&self, QueueSize { messages, bytes }: QueueSize) -> bool {
        messages / BURST_FACTOR >= self.node_limits.messages
            || bytes / BURST_FACTOR >= self.node_limits.bytes
            || (bytes >= SCARCE_BURST_BYTES && self.is_memory_scarce())
    }

    /// Returns how long the client may stay above its limits, given the time that is `usual`.
    pub(crate) fn stall_timeout(&self, usual: Duration) -> Duration {
        let is_far_above =
            self.has_role_limit() && self.queue.lock().bytes / BURST_FACTOR >= self.limits().bytes;
        if is_far_above || self.is_memory_scarce() { usual / BURST_TIMEOUT_DIVISOR } else { usual }
    }
}
