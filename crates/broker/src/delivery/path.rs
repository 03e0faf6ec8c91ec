//! Decides which path a message takes to a persistent session: its queue in the shard, or its mailbox on this node.
//!
//! The queue survives failures, but costs a commit. The mailbox costs almost nothing, and serves only QoS 0. So:
//!
//! 1. A subscription with QoS 1 or 2 has its messages *queued*, except for those that were published with QoS 0.
//!    `mqtt.queue_qos0` adds those too. All other messages take the mailbox.
//! 2. A message that is queued for one subscription is queued for all that match it, as one copy with all their
//!    identifiers. The mailbox skips it. This rule leaves out shared subscriptions, which each pick a member.
//! 3. During a connection, messages only ever switch *toward* the queue. A filter that is subscribed again with QoS 0 is
//!    *kept*: its messages are still queued, and sent with QoS 0. Before a queued filter is removed, the subscriptions that
//!    relied on it under rule 2 are kept in the same way.
//! 4. The mailbox goes on delivering until every node routes to the queue, and the lanes have delivered what was routed before.
//!    A message that is published during that switch can take both paths, and then gets an extra copy with QoS 0.
//!
//! There is no switch back, because publishers choose the path, and nothing tells when the last message for the queue has
//! been committed. The mailbox would also overtake the backlog. The next connection starts from rule 1 again.
//!
//! Rules 2 and 3 apply only to MQTT clients. The shard mirrors rule 2 in `state-machine/src/enqueue.rs`, and
//! `durable/merge.rs` orders the two paths. Start at [`DeliveryPath::choose`].

use zwerm_sabotage::inject_bug;
use zwerm_state_machine::records::Subscription;
use zwerm_wire::{QoS, TopicFilter};

/// A set of messages, by the QoS that they were published with. Each contains the previous one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    #[default]
    Nothing,
    Qos1And2,
    Everything,
}

impl Scope {
    /// Returns what a subscription has queued for its own sake (rule 1).
    pub(crate) fn of(qos: QoS, queues_qos0: bool) -> Self {
        match (qos, queues_qos0) {
            (QoS::AtMostOnce, _) => Self::Nothing,
            (_, false) => Self::Qos1And2,
            (_, true) => Self::Everything,
        }
    }

    #[inline(always)]
    pub(crate) fn contains(self, published: QoS) -> bool {
        self > if published == QoS::AtMostOnce { Self::Qos1And2 } else { Self::Nothing }
    }
}

/// The path of one subscription's messages. The default is that of a clean session: all take the mailbox.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct DeliveryPath {
    /// What the shard is asked to queue.
    pub(crate) queued: Scope,
    /// The part of that which every node is known to send to the shard.
    pub(crate) routed: Scope,
    /// What the mailbox skips for this subscription.
    pub(crate) skipped: Scope,
    /// The most that it ever skips.
    pub(crate) skippable: Scope,
    /// Whether rules 2 and 3 apply.
    pub(crate) is_sticky: bool,
}

impl DeliveryPath {
    /// Returns the path of a persistent subscription that wants a scope queued. `old` is that of the one that it replaces.
    pub(crate) fn choose(filter: &TopicFilter, wanted: Scope, old: Option<Self>, is_sticky: bool) -> Self {
        // A publisher sends a QoS 0 message for a shared subscription to only one of the two paths.
        let skippable = if filter.is_shared() { Scope::Qos1And2 } else { Scope::Everything };
        // A new subscription is owed nothing before its SUBACK, so its mailbox has no gap to bridge.
        let old = old.unwrap_or(Self { skipped: wanted.min(skippable), ..Self::default() });
        // Otherwise `wanted` applies even if it is less, because the shard stores it beyond this connection.
        let keeps = is_sticky && wanted == Scope::Nothing;
        inject_bug!(KeepQueuing, keeps = false);
        let queued = if keeps { old.queued } else { wanted };
        let path = Self {
            queued,
            routed: old.routed.min(queued),
            skipped: old.skipped.min(queued),
            skippable,
            is_sticky,
        };
        inject_bug!(SwitchAfterRoute, return path.confirmed());
        path
    }

    /// Returns the path once every node routes to the queue (rule 4).
    pub(crate) fn confirmed(self) -> Self {
        Self { routed: self.queued, skipped: self.queued.min(self.skippable), ..self }
    }

    /// Returns what the mailbox also skips for the session's other subscriptions (rule 2). `is_merged` is true if the
    /// session gets one copy for all of them in any case.
    pub(super) fn covered(self, is_merged: bool) -> Scope {
        inject_bug!(SkipQueuedCopies, return Scope::Nothing);
        if self.is_sticky || is_merged { self.routed } else { Scope::Nothing }
    }

    /// Returns whether a retained message is replayed through the queue. At QoS 0 it never is, because the mailbox paces a
    /// replay of any size.
    pub(crate) fn queues_replay(self, granted: QoS, published: QoS) -> bool {
        granted != QoS::AtMostOnce && self.queued.contains(published)
    }

    /// Tells the shard about this path, in the record of its subscription.
    pub(crate) fn write_to(self, record: &mut Subscription) {
        record.queues_qos0 = self.queued == Scope::Everything;
        record.is_kept = record.qos == 0 && self.queued != Scope::Nothing;
        record.implied &= !record.queues_qos0;
    }
}

#[cfg(test)]
mod tests {
    use super::Scope::{Everything, Nothing, Qos1And2};
    use super::*;

    fn filter(text: &str) -> TopicFilter {
        TopicFilter::new(text).unwrap()
    }

    #[test]
    fn the_mailbox_skips_only_what_every_node_routes_to_the_queue() {
        for (before, wanted, during, after) in [
            (Nothing, Nothing, Nothing, Nothing),
            (Nothing, Qos1And2, Nothing, Qos1And2),
            (Qos1And2, Qos1And2, Qos1And2, Qos1And2),
            (Qos1And2, Everything, Qos1And2, Everything),
            (Qos1And2, Nothing, Qos1And2, Qos1And2),
            (Everything, Nothing, Everything, Everything),
            // `mqtt.queue_qos0` was turned off.
            (Everything, Qos1And2, Qos1And2, Qos1And2),
        ] {
            let old = DeliveryPath::choose(&filter("t"), before, None, true).confirmed();
            let switching = DeliveryPath::choose(&filter("t"), wanted, Some(old), true);
            assert_eq!(
                [switching.skipped, switching.covered(false)],
                [during; 2],
                "{before:?} to {wanted:?}"
            );
            let new = switching.confirmed();
            assert_eq!([new.queued, new.skipped, new.covered(false)], [after; 3], "{before:?} to {wanted:?}");
        }
    }

    #[test]
    fn a_path_that_is_not_sticky_is_neither_kept_nor_covers_others() {
        let old = DeliveryPath::choose(&filter("t"), Qos1And2, None, false).confirmed();
        assert_eq!((old.covered(false), old.covered(true)), (Nothing, Qos1And2));
        let new = DeliveryPath::choose(&filter("t"), Nothing, Some(old), false);
        assert_eq!([new.queued, new.skipped], [Nothing; 2]);
    }

    #[test]
    fn a_shared_subscription_takes_qos_0_from_its_mailbox_even_if_it_is_kept() {
        let shared = filter("$share/g/t");
        let old = DeliveryPath::choose(&shared, Everything, None, true);
        for path in
            [old, old.confirmed(), DeliveryPath::choose(&shared, Nothing, Some(old), true).confirmed()]
        {
            assert_eq!((path.queued, path.skipped), (Everything, Qos1And2));
        }
    }
}
