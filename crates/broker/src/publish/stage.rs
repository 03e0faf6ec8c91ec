//! The states of a message in the publish pipeline.
//!
//! Start at [`Stage`].

use std::sync::Arc;

use smallvec::SmallVec;
use tokio::time::Instant;
use zwerm_cluster::ack::{AckGuard, AckWaiter, Notifier};
use zwerm_state_machine::records::Refusal;
use zwerm_wire::{ReasonCode, TopicFilter};

use super::barrier::PendingBarrier;
use super::destinations::Destinations;
use super::peer_batches::BatchPosition;
use crate::message::{Delayed, Malformed, Message};

#[derive(Debug)]
pub(super) enum Stage {
    /// A message that waits for the lease or the authorization service, and the time at which it arrived.
    ToAuthorize(Box<(Arc<Message>, Instant)>),
    /// A retained message to submit to the shard of its topic.
    ToStore(Arc<Message>),
    /// A delayed message to submit to the shard of its target topic.
    ToDelay(Box<(Arc<Message>, Delayed)>),
    /// A delayed message that is being committed. It is not routed.
    Delaying(AckWaiter),
    /// A redispatched message to submit to a shard, which assigns it to a member of this shared subscription.
    ToRedispatch(Box<(Arc<Message>, TopicFilter)>),
    /// A redispatched message that is being committed.
    Redispatching(Arc<Message>, AckWaiter),
    /// A retained message that is being committed.
    Storing(Arc<Message>, AckWaiter),
    /// Ready to be routed.
    ToRoute(Arc<Message>),
    /// Its picks for shared subscriptions are being committed.
    Picking(Arc<Message>, AckWaiter),
    /// An ordering barrier for a subscription change.
    Barrier(Box<PendingBarrier>),
    /// It cannot be published now, and its publisher will resend it.
    Aborted,
    /// Partly dispatched, because a lane or shard was full.
    Stalled(Box<Stalled>),
    /// Dispatched to all destinations.
    Routed(Routed),
}

/// A partly dispatched message and its remaining destinations.
#[derive(Debug)]
pub(super) struct Stalled {
    pub(super) message: Arc<Message>,
    pub(super) remaining: Destinations,
    pub(super) routed: Routed,
}

/// The acknowledgments that a dispatched message waits for.
#[derive(Debug)]
pub(super) struct Routed {
    pub(super) ack_waiter: Option<AckWaiter>,
    /// Its position in a batch that another node has to acknowledge.
    pub(super) position: Option<BatchPosition>,
    pub(super) reason: ReasonCode,
    /// The copies sent to members of shared subscriptions on other nodes.
    pub(super) shared: Option<Box<SharedCopies>>,
}

/// Keeps a message for rerouting, in case a picked member's node fails before accepting it.
#[derive(Debug)]
pub(super) struct SharedCopies {
    pub(super) message: Arc<Message>,
    pub(super) sent: SmallVec<(AckWaiter, Vec<TopicFilter>), 1>,
}

impl Stage {
    pub(super) fn new(message: Arc<Message>) -> Self {
        match Delayed::parse(message.topic()) {
            Some(Ok(delayed)) => Self::ToDelay(Box::new((message, delayed))),
            Some(Err(Malformed)) => Self::done(ReasonCode::TopicNameInvalid),
            None if message.retain() => Self::ToStore(message),
            None => Self::ToRoute(message),
        }
    }

    pub(super) fn done(reason: ReasonCode) -> Self {
        Self::Routed(Routed::done(reason))
    }

    /// Returns the stage of a message that its shard rejected. The rejection may be the first sign that this node was
    /// declared down or is stopping. The message is then resent elsewhere.
    pub(super) fn from_refusal(refusal: Refusal) -> Self {
        match refusal {
            Refusal::StaleIncarnation | Refusal::Unspecified => Self::Aborted,
            _ => Self::done(ReasonCode::QuotaExceeded),
        }
    }

    pub(super) fn is_routed(&self) -> bool {
        matches!(self, Self::Routed(..))
    }

    /// Whether it is routed and has nothing left to wait for.
    pub(super) fn is_complete(&self) -> bool {
        matches!(self, Self::Routed(routed) if routed.is_complete())
    }

    /// Returns a guard with which a slow subscriber delays the acknowledgment, or `None` if the message is not
    /// routed.
    pub(super) fn ack_guard(&mut self, notifier: &Notifier) -> Option<AckGuard> {
        let routed = match self {
            Self::Routed(routed) => routed,
            Self::Stalled(stalled) => &mut stalled.routed,
            _ => return None,
        };
        Some(routed.ack_waiter.get_or_insert_with(|| AckWaiter::new(notifier.clone())).guard())
    }

    /// Returns whether this is a subscription change that is not in effect yet.
    pub(super) fn is_pending_barrier(&self) -> bool {
        matches!(self, Self::Barrier(barrier) if !barrier.is_complete())
    }
}

impl Routed {
    pub(super) fn done(reason: ReasonCode) -> Self {
        Self { ack_waiter: None, position: None, reason, shared: None }
    }

    /// Returns whether every destination has accepted or rejected the message.
    pub(super) fn is_complete(&self) -> bool {
        self.position.as_ref().is_none_or(BatchPosition::is_accepted)
            && self.ack_waiter.as_ref().is_none_or(AckWaiter::is_complete)
            && self
                .shared
                .as_ref()
                .is_none_or(|shared| shared.sent.iter().all(|(sent, _)| sent.is_complete()))
    }

    /// Returns the message and the shared subscriptions whose picked member was lost with its node, if any.
    pub(super) fn orphaned_groups(&self) -> Option<(Arc<Message>, Vec<TopicFilter>)> {
        let shared = self.shared.as_ref()?;
        let failed = shared.sent.iter().filter(|(ack_waiter, _)| ack_waiter.has_failed());
        let groups: Vec<TopicFilter> = failed.flat_map(|(_, groups)| groups.clone()).collect();
        (!groups.is_empty()).then(|| (Arc::clone(&shared.message), groups))
    }

    /// Returns the reason code for the publisher.
    pub(super) fn reason(&self) -> ReasonCode {
        match self.ack_waiter.as_ref().and_then(AckWaiter::refusal) {
            None => self.reason,
            Some(Refusal::Busy) => ReasonCode::ServerBusy,
            Some(_) => ReasonCode::ImplementationSpecificError,
        }
    }

    /// Records that the message was sent to members of these groups on another node.
    pub(super) fn record_shared(
        &mut self,
        message: &Arc<Message>,
        ack_waiter: AckWaiter,
        groups: Vec<TopicFilter>,
    ) {
        let shared = self.shared.get_or_insert_with(|| {
            Box::new(SharedCopies { message: Arc::clone(message), sent: SmallVec::new() })
        });
        shared.sent.push((ack_waiter, groups));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejection_caused_by_the_node_aborts_the_message() {
        for (refusal, is_void) in [
            (Refusal::StaleIncarnation, true),
            (Refusal::Unspecified, true),
            (Refusal::Limit, false),
            (Refusal::Busy, false),
        ] {
            assert_eq!(matches!(Stage::from_refusal(refusal), Stage::Aborted), is_void, "{refusal:?}");
        }
    }
}
