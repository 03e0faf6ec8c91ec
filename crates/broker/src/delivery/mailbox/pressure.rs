//! What a mailbox does while the node's memory is low: that of a client that cannot keep up counts as full.
//!
//! The usual overflow policy then applies. QoS 0 messages are dropped, publishers wait, and a client that takes nothing is
//! disconnected. Start at [`Mailbox::is_squeezed`].

use tokio::time::Instant;
use zwerm_access::ClientKind;
use zwerm_runtime::MemoryBudget;

use super::Mailbox;

impl Mailbox {
    /// Makes the mailbox subject to a budget.
    pub(crate) fn within(self, memory: MemoryBudget) -> Self {
        Self { memory: Some(memory), ..self }
    }

    #[inline(always)]
    pub(crate) fn is_memory_low(&self) -> bool {
        self.memory.as_ref().is_some_and(MemoryBudget::is_low)
    }

    /// Returns whether no packet has to wait for memory.
    pub(super) fn is_memory_ample(&self) -> bool {
        self.memory.as_ref().is_none_or(|memory| memory.admits_packet(usize::MAX))
    }

    pub(super) fn is_memory_scarce(&self) -> bool {
        self.memory.as_ref().is_some_and(MemoryBudget::is_scarce)
    }

    /// Returns whether the limit on bytes is [`MemoryBudget::MIN_BUFFER`] for now.
    #[inline(always)]
    pub(super) fn is_squeezed(&self) -> bool {
        self.is_memory_low()
            && (self.is_behind() || self.memory.as_ref().is_some_and(MemoryBudget::is_critical))
    }

    /// Returns whether the connection can take nothing now. Socket.IO reports only its write buffer.
    pub(crate) fn is_behind(&self) -> bool {
        self.is_saturated() || self.is_write_blocked()
    }

    pub(super) fn is_write_blocked(&self) -> bool {
        self.activity.totals().is_write_blocked
    }

    /// Starts the timer for a slow client if messages wait for it, here or in its write buffer. Returns whether the caller must
    /// start watching it.
    pub(crate) fn mark_if_holding_memory(&self) -> bool {
        let mut queue = self.queue.lock();
        let holds_memory = queue.bytes >= MemoryBudget::MIN_BUFFER || self.is_write_blocked();
        if !holds_memory || self.permissions.kind() == ClientKind::Connector {
            return false;
        }
        queue.idle_since.get_or_insert_with(Instant::now);
        !std::mem::replace(&mut queue.watched, true)
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use zwerm_runtime::Watermarks;
    use zwerm_wire::QoS;

    use super::super::tests::{delivery, mailbox};
    use super::*;

    #[test]
    fn a_client_within_its_limits_is_timed_only_while_memory_is_low() {
        let memory = MemoryBudget::default();
        let set_low = |low| {
            let max = usize::MAX;
            memory.set_watermarks(Watermarks { low, packets: max, high: max, critical: max, copies: max });
        };
        let mailbox = mailbox(10_000).0.within(memory.clone());
        let deliveries = iter::repeat_with(|| (delivery(QoS::AtLeastOnce, "0123456789", false), 0));
        mailbox.push(0, deliveries.take(300), &mut |_| None);
        set_low(0);
        assert!(mailbox.mark_if_holding_memory() && mailbox.idle_since().is_some());
        set_low(usize::MAX);
        assert!(mailbox.idle_since().is_none());
    }
}
