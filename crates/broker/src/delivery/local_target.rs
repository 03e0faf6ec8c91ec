//! The copy of a message that one local client receives: its QoS, its subscription identifiers, and what it skips.
//!
//! Start at [`LocalTarget::delivery_qos`].

use std::num::NonZeroU32;
use std::sync::Arc;

use smallvec::SmallVec;
use zwerm_wire::QoS;

use super::path::Scope;
use super::subscriptions::Subscriber;
use crate::message::Message;

/// One copy of a message for one local client.
#[derive(Debug, Clone)]
pub(crate) struct LocalTarget {
    pub(crate) subscriber: Arc<Subscriber>,
    /// The highest QoS with which the mailbox delivers it.
    qos: QoS,
    /// The messages that the mailbox skips: those of other clients, and the client's own.
    skipped: Scope,
    skipped_own: Scope,
    pub(crate) ids: SmallVec<NonZeroU32, 1>,
    /// The policy version that authorized this copy.
    pub(crate) allowed_by: u64,
}

impl LocalTarget {
    pub(super) fn new(subscriber: &Arc<Subscriber>, allowed_by: u64) -> Self {
        let ids = subscriber.subscription_id.into_iter().collect();
        let qos = if subscriber.durable { QoS::AtMostOnce } else { subscriber.options.qos };
        let skipped = subscriber.path.skipped;
        let skipped_own = if subscriber.options.no_local { Scope::Everything } else { skipped };
        Self { subscriber: Arc::clone(subscriber), qos, skipped, skipped_own, ids, allowed_by }
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.qos = self.qos.max(other.qos);
        self.skipped = self.skipped.min(other.skipped);
        self.skipped_own = self.skipped_own.min(other.skipped_own);
        self.ids.extend(other.ids);
    }

    /// Makes all copies for one client skip what any of them has queued. This is rule 2 in `path.rs`.
    pub(super) fn skip_covered(copies: &mut [Self], is_merged: bool) {
        let covered = |is_own: bool| {
            let subscribers = copies.iter().map(|copy| &copy.subscriber);
            let wanting = subscribers.filter(|subscriber| !(is_own && subscriber.options.no_local));
            wanting.map(|subscriber| subscriber.path.covered(is_merged)).max().unwrap_or_default()
        };
        let (others, own) = (covered(false), covered(true));
        for copy in copies {
            copy.skipped = copy.skipped.max(others);
            copy.skipped_own = copy.skipped_own.max(own);
        }
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.subscriber, &other.subscriber)
            && (self.qos, &self.ids, self.allowed_by) == (other.qos, &other.ids, other.allowed_by)
            && (self.skipped, self.skipped_own) == (other.skipped, other.skipped_own)
    }

    pub(super) fn has_same_client(&self, other: &Self) -> bool {
        self.subscriber.key == other.subscriber.key
    }

    pub(super) fn merges_with(&self, other: &Self) -> bool {
        let ours = &self.subscriber;
        let theirs = &other.subscriber;
        // No Local and Retain As Published are per subscription, so copies that differ in them are not merged.
        self.has_same_client(other)
            && ours.options.no_local == theirs.options.no_local
            && ours.options.retain_as_published == theirs.options.retain_as_published
    }

    /// Returns the QoS to deliver with, or `None` if the mailbox skips the message, because of No Local or a persistent queue.
    #[inline(always)]
    pub(crate) fn delivery_qos(&self, message: &Message) -> Option<QoS> {
        let is_own = self.skipped != self.skipped_own && self.subscriber.client_id == *message.publisher();
        let skipped = if is_own { self.skipped_own } else { self.skipped };
        (!skipped.contains(message.qos())).then(|| message.qos().min(self.qos))
    }
}
