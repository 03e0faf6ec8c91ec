//! Decides who bears the cost of a full mailbox.
//!
//! Usually, its publishers wait. A publisher that serves several tenants would then wait for the slowest, and so would a shard's
//! outbox. Nobody therefore waits for a client whose role limits its queue, and only its own tenant waits for a mounted one.
//! Such a client may exceed its limits for a burst, and is disconnected if that lasts or goes too far.

use zwerm_access::Mount;

use super::Mailbox;
use crate::message::Message;

/// How many times its limits a mailbox may hold of messages that nobody waits for.
const BURST_FACTOR: usize = 2;

impl Mailbox {
    /// Returns whether a role of the client limits its queue.
    pub(crate) fn has_role_limit(&self) -> bool {
        let limits = self.permissions.limits.as_deref();
        limits.is_some_and(|limits| limits.max_queued_messages.is_some() || limits.max_queued_bytes.is_some())
    }

    /// Returns whether the publisher of a message waits while this mailbox is full.
    #[cold]
    pub(super) fn holds_back(&self, message: &Message) -> bool {
        let is_own = |mount| {
            message.origin().is_none() && Mount::split_client_id(message.publisher()).0 == Some(mount)
        };
        !self.has_role_limit() && self.permissions.mount().is_none_or(is_own)
    }

    /// Returns whether a burst has gone too far. A role's limit on messages is often far below a publisher's window, so the
    /// node's applies here.
    pub(super) fn is_overrun(&self, (messages, bytes): (usize, usize)) -> bool {
        messages / BURST_FACTOR >= self.node_messages as usize || bytes / BURST_FACTOR >= self.limits.1
    }
}
