//! Switches the subscriptions of a persistent session from the mailbox to the queue, by rules 3 and 4 of `delivery/path.rs`.
//!
//! Start at [`Subscribing::keep_dependents`].

use std::sync::Arc;

use zwerm_sabotage::inject_bug;
use zwerm_state_machine::limits::MAX_FILTERS;
use zwerm_state_machine::records::{Subscribe, Subscription};
use zwerm_wire::{QoS, TopicFilter};

use super::subscribing::{Subscribing, route};
use crate::delivery::{DeliveryPath, Scope, Subscriber};
use crate::message::is_sys;

/// If one packet changes more queued filters than this, they are assumed to overlap all others.
const MAX_COMPARED_FILTERS: usize = 16;

/// Subscriptions whose path is not confirmed yet.
type Switching = Vec<(TopicFilter, Arc<Subscriber>)>;

impl Subscribing {
    /// Begins to keep the QoS 0 subscriptions that get messages through the queue because of these filters, and returns them.
    /// The filters must stay until [`switch_to_queue`](Self::switch_to_queue) has returned.
    pub(super) fn keep_dependents(&self, filters: &[TopicFilter]) -> Switching {
        inject_bug!(QueueOverlapping, return Vec::new());
        if !self.mailbox.has_mixed_paths() {
            return Vec::new();
        }
        let subscriptions = &self.local.subscriptions;
        let paths =
            filters.iter().filter_map(|filter| Some((filter, subscriptions.path_of(filter, self.key)?)));
        let queued: Vec<_> = paths
            .filter(|(filter, path)| !filter.is_shared() && path.is_sticky && path.routed != Scope::Nothing)
            .collect();
        let Some(scope) = queued.iter().map(|(_, path)| path.routed).max() else { return Vec::new() };
        let mut removed: Vec<&TopicFilter> = filters.iter().collect();
        removed.sort_unstable();
        let stays = |other: &TopicFilter| removed.binary_search(&other).is_err();
        let mut others = self.overlapping(&queued.iter().map(|(filter, _)| *filter).collect::<Vec<_>>());
        others.retain(|(other, _)| stays(other));
        let keep = |(filter, old): (TopicFilter, Arc<Subscriber>)| {
            // `$SYS` values reach only mailboxes.
            let scope = if is_sys(filter.parts().filter) { Scope::Qos1And2 } else { scope };
            let is_dependent = old.options.qos == QoS::AtMostOnce && old.path.routed < scope;
            let path = is_dependent
                .then(|| DeliveryPath::choose(&filter, scope.max(old.path.queued), Some(old.path), true))?;
            // An administrator's concurrent removal may have begun the same switch, and must still be able to finish it.
            let new = if path == old.path { old } else { subscriptions.set_path(&filter, &old, path)? };
            Some((filter, new))
        };
        others.into_iter().filter_map(keep).collect()
    }

    /// Makes the shard queue the messages of these subscriptions, and waits until every node routes them there. If that fails,
    /// the connection is about to end, and the mailbox goes on delivering until then.
    pub(super) async fn switch_to_queue(&self, switching: Switching) {
        // No SUBACK is pending that would hold the queue's first messages.
        let _switch = self.mailbox.begin_switch();
        for chunk in switching.chunks(MAX_FILTERS) {
            let record = |(filter, subscriber): &(TopicFilter, Arc<Subscriber>)| {
                let mut record = Subscription { filter: filter.to_string(), ..Subscription::default() };
                subscriber.path.write_to(&mut record);
                record
            };
            let keep = Subscribe {
                client_id: self.client_id().to_string(),
                epoch: self.epoch,
                subscriptions: chunk.iter().map(record).collect(),
                replay: false,
                only_keeps: true,
            };
            let kept = match self.cluster.shards.subscribe(keep).await {
                Ok(kept) => kept.filters,
                Err(error) => return tracing::debug!(%error, "failed to switch subscriptions to the queue"),
            };
            let wanted = chunk.iter().zip(&kept).map(|((filter, _), kept)| (filter, kept.since));
            if self.wait_shard_routes(wanted).await.contains(&false) {
                return;
            }
        }
        self.finish_switch(switching).await;
    }

    /// Returns whether the mailbox delivers messages that it will skip once these paths are confirmed. Shared subscriptions do
    /// not count, because a message that their member skips is redispatched.
    fn stops_mailbox(&self, switching: &Switching) -> bool {
        inject_bug!(FlushLanes, return false);
        let plain = || switching.iter().filter(|(filter, _)| !filter.is_shared());
        let Some(scope) = plain().map(|(_, subscriber)| subscriber.path.queued).max() else { return false };
        if scope < Scope::Everything && !self.mailbox.has_mixed_paths() {
            return false;
        }
        // A filter that is raised overlaps itself.
        let others = self.overlapping(&plain().map(|(filter, _)| filter).collect::<Vec<_>>());
        others.iter().any(|(_, other)| other.path.skipped < scope)
    }

    /// Returns the session's subscriptions that may overlap one of these filters, except for shared ones.
    fn overlapping(&self, filters: &[&TopicFilter]) -> Vec<(TopicFilter, Arc<Subscriber>)> {
        let overlaps = |other: &TopicFilter| {
            filters.len() > MAX_COMPARED_FILTERS || filters.iter().any(|filter| filter.overlaps(other))
        };
        self.local.subscriptions.select(self.key, |other| !other.is_shared() && overlaps(other))
    }

    /// Makes the mailbox skip what every node now routes to the queue.
    pub(super) async fn finish_switch(&self, switching: Switching) {
        if self.stops_mailbox(&switching) {
            // Messages that were routed only to the mailbox may still be in a lane.
            let _switch = self.mailbox.begin_switch();
            self.cluster.lane_barrier.passed().await;
        }
        let subscriptions = &self.local.subscriptions;
        for (filter, old) in switching {
            let new = subscriptions.set_path(&filter, &old, old.path.confirmed());
            if new.is_some_and(|new| new.is_queued() != old.is_queued()) {
                // Other nodes may stop sending here what is queued. Nothing depends on when they do.
                drop(route(&self.cluster, subscriptions, &filter).await);
            }
        }
    }
}
