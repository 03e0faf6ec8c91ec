//! Exclusive subscriptions (`$exclusive/filter`), each of which at most one client in the cluster can hold.
//!
//! The filter is acquired before the ordinary subscribe, and released after the unsubscribe. If the connection closes
//! between the two steps, the shards can determine that it holds nothing (`state-machine/src/exclusive.rs`). Start at
//! [`Subscribing::subscribe_exclusive`].

use bytestring::ByteString;
use futures::FutureExt;
use futures::future::{BoxFuture, join, join_all, ready};
use zwerm_cluster::{Cluster, ShardError};
use zwerm_state_machine::records::{Holder, Refusal};
use zwerm_wire::{ReasonCode, Subscribe, SubscribeFilter, TopicFilter, Unsubscribe};

use super::subscribing::Subscribing;
use crate::delivery::FilterOutcome;
use crate::publish::BarrierGuard;

/// Returns the record that identifies a connection to the shards.
pub(crate) fn holder(client_id: &ByteString, epoch: u64) -> Holder {
    Holder { client_id: client_id.to_string(), epoch }
}

/// Releases exclusive filters. Failures are harmless, because the next client to request a filter finds that it is
/// free.
pub(crate) async fn release_exclusive(cluster: &Cluster, filters: Vec<TopicFilter>, owner: Holder) {
    for filter in filters {
        if let Err(error) = cluster.exclusives.release(filter.as_str(), &owner).await {
            tracing::debug!(%error, %filter, "failed to release an exclusive subscription");
        }
    }
}

impl Subscribing {
    /// Handles a SUBSCRIBE that includes exclusive filters. Those held by another client are rejected with Quota
    /// Exceeded.
    pub(crate) fn subscribe_exclusive(
        self,
        subscribe: Subscribe,
        guard: BarrierGuard,
    ) -> BoxFuture<'static, Vec<ReasonCode>> {
        let order: Vec<bool> = subscribe.filters.iter().map(|entry| entry.filter.is_exclusive()).collect();
        let (exclusive, others) =
            subscribe.filters.into_iter().partition(|entry| entry.filter.is_exclusive());
        let others = Subscribe { filters: others, user: Vec::new(), ..subscribe };
        // Copy the filter, because a slice of the packet would keep the whole read buffer alive.
        let detached = |entry: SubscribeFilter| SubscribeFilter { filter: entry.filter.detached(), ..entry };
        let exclusive: Vec<_> = Vec::into_iter(exclusive).map(detached).collect();
        let exclusive = Subscribe { filters: exclusive, user: Vec::new(), ..others };
        let others = self.clone().subscribe_any(others, guard.clone());
        async move {
            let (others, exclusive) = join(others, self.acquire_and_subscribe(exclusive, guard)).await;
            merge_reasons(&order, exclusive, others)
        }
        .boxed()
    }

    /// Handles an UNSUBSCRIBE that includes exclusive filters.
    pub(crate) fn unsubscribe_exclusive(
        self,
        unsubscribe: Unsubscribe,
    ) -> BoxFuture<'static, Vec<ReasonCode>> {
        let order: Vec<bool> = unsubscribe.filters.iter().map(TopicFilter::is_exclusive).collect();
        let (exclusive, others): (Vec<_>, Vec<_>) =
            unsubscribe.filters.into_iter().partition(TopicFilter::is_exclusive);
        let exclusive: Vec<_> = exclusive.iter().map(TopicFilter::detached).collect();
        let others = self.clone().unsubscribe_any(others);
        async move {
            let (others, exclusive) = join(others, self.unsubscribe_and_release(exclusive)).await;
            merge_reasons(&order, exclusive, others)
        }
        .boxed()
    }

    /// Acquires exclusive filters, and subscribes to those that it gets.
    async fn acquire_and_subscribe(self, mut subscribe: Subscribe, guard: BarrierGuard) -> Vec<ReasonCode> {
        let mut requests = Vec::with_capacity(subscribe.filters.len());
        for entry in &subscribe.filters {
            requests.push(self.acquire(&entry.filter));
        }
        let rejections = join_all(requests).await;
        for (entry, rejection) in subscribe.filters.iter().zip(&rejections).filter(|(_, code)| code.is_some())
        {
            self.mailbox
                .activity()
                .note_filter(entry.filter.as_str(), rejection.map(FilterOutcome::Rejected));
        }
        let is_acquired: Vec<bool> = rejections.iter().map(Option::is_none).collect();
        let mut acquired = is_acquired.iter();
        subscribe.filters.retain(|_| acquired.next() == Some(&true));
        let had = |entry: &SubscribeFilter| self.local.subscriptions.has(&entry.filter, self.key);
        let new: Vec<TopicFilter> =
            subscribe.filters.iter().filter(|entry| !had(entry)).map(|entry| entry.filter.clone()).collect();
        let filters: Vec<TopicFilter> = subscribe.filters.iter().map(|entry| entry.filter.clone()).collect();
        let reasons = self.clone().subscribe_any(subscribe, guard).await;
        // Release the new filters whose subscription failed, so that they do not block other clients.
        let failed = filters.into_iter().zip(&reasons).filter(|(_, reason)| reason.is_error());
        let failed: Vec<_> = failed.map(|(filter, _)| filter).filter(|filter| new.contains(filter)).collect();
        self.unsubscribe_and_release(failed).await;
        merge_reasons(&is_acquired, reasons, rejections.into_iter().flatten().collect())
    }

    /// Acquires an exclusive filter. Returns the reason code if that fails.
    async fn acquire(&self, filter: &TopicFilter) -> Option<ReasonCode> {
        let owner = holder(self.client_id(), self.epoch);
        match self.cluster.exclusives.acquire(filter.as_str(), &owner).await {
            Ok(true) => None,
            Ok(false) => Some(ReasonCode::QuotaExceeded),
            // The shard has reached its limit of exclusive filters.
            Err(ShardError::Refused(Refusal::Busy)) => Some(ReasonCode::QuotaExceeded),
            Err(error) => {
                tracing::debug!(%error, %filter, "failed to acquire an exclusive subscription");
                Some(ReasonCode::UnspecifiedError)
            }
        }
    }

    /// Unsubscribes from exclusive filters, and then releases them.
    async fn unsubscribe_and_release(self, filters: Vec<TopicFilter>) -> Vec<ReasonCode> {
        let cluster = self.cluster.clone();
        let owner = holder(self.client_id(), self.epoch);
        let reasons = self.unsubscribe_any(filters.clone()).await;
        // If unsubscribing failed, a persistent session may still have the filter, so it is not released.
        let removed = filters.into_iter().zip(&reasons).filter(|(_, reason)| !reason.is_error());
        let removed = removed.map(|(filter, _)| filter).collect();
        release_exclusive(&cluster, removed, owner).await;
        reasons
    }

    pub(super) fn subscribe_any(
        self,
        subscribe: Subscribe,
        guard: BarrierGuard,
    ) -> BoxFuture<'static, Vec<ReasonCode>> {
        if subscribe.filters.is_empty() {
            ready(Vec::new()).boxed()
        } else {
            self.subscribe(subscribe, guard)
        }
    }

    pub(crate) fn unsubscribe_any(self, filters: Vec<TopicFilter>) -> BoxFuture<'static, Vec<ReasonCode>> {
        if filters.is_empty() { ready(Vec::new()).boxed() } else { self.unsubscribe(filters) }
    }
}

/// Merges two lists of reason codes, taking from `first` where `order` is true and from `second` otherwise.
pub(crate) fn merge_reasons(
    order: &[bool],
    first: Vec<ReasonCode>,
    second: Vec<ReasonCode>,
) -> Vec<ReasonCode> {
    let mut first = first.into_iter();
    let mut second = second.into_iter();
    let next = |is_first: &bool| if *is_first { first.next() } else { second.next() };
    order.iter().map(next).map(|reason| reason.unwrap_or(ReasonCode::UnspecifiedError)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_codes_follow_the_order_of_the_filters() {
        use ReasonCode as R;
        let first = vec![R::QuotaExceeded, R::GrantedQoS1];
        let second = vec![R::GrantedQoS2];
        let reasons = merge_reasons(&[true, false, true, false], first, second);
        assert_eq!(reasons, [R::QuotaExceeded, R::GrantedQoS2, R::GrantedQoS1, R::UnspecifiedError]);
    }
}
