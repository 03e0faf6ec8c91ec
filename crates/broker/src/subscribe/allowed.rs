//! Authorization of SUBSCRIBE, and the limit on subscriptions. A denied filter gets an error code and has no other effect.
//!
//! Start at [`Subscribing::subscribe_allowed`].

use std::collections::BTreeSet;

use tokio::time::Instant;
use zwerm_access::{ClientAcl, ClientKind, Verdict};
use zwerm_runtime::MemoryShare;
use zwerm_wire::{QoS, ReasonCode, Subscribe, SubscribeFilter, TopicFilter};

use super::exclusive::merge_reasons;
use super::subscribing::Subscribing;
use crate::delivery::{FilterOutcome, Subscriptions};
use crate::publish::BarrierGuard;

impl Subscribing {
    /// Like [`subscribe_allowed`](Self::subscribe_allowed), for a client with an authorization service. `since` is when the
    /// packet arrived.
    pub(crate) async fn subscribe_decided(
        self,
        subscribe: Subscribe,
        guard: BarrierGuard,
        since: Instant,
    ) -> Vec<ReasonCode> {
        let rejections = self.ask_service(&subscribe.filters, since).await;
        let filters: Vec<_> = subscribe.filters.iter().map(|entry| entry.filter.clone()).collect();
        let reasons = self.clone().subscribe_allowed(subscribe, rejections, guard).await;
        self.forget_decisions(&filters);
        reasons
    }

    /// Subscribes to the filters that the ACL and the limit allow, and returns a reason code for every filter. `rejections`
    /// has those that are already known, by position.
    pub(crate) async fn subscribe_allowed(
        self,
        mut subscribe: Subscribe,
        mut rejections: Vec<Option<ReasonCode>>,
        guard: BarrierGuard,
    ) -> Vec<ReasonCode> {
        rejections.resize(subscribe.filters.len(), None);
        for (entry, rejection) in subscribe.filters.iter().zip(&mut rejections) {
            if rejection.is_none() && !self.may_subscribe(&entry.filter, entry.options.qos) {
                *rejection = Some(ReasonCode::NotAuthorized);
            }
        }
        self.apply_limit(&subscribe.filters, &mut rejections);
        self.apply_memory_budget(&subscribe.filters, &mut rejections);
        let allowed: Vec<bool> = rejections.iter().map(Option::is_none).collect();
        let mut decisions = allowed.iter();
        subscribe.filters.retain(|_| decisions.next() == Some(&true));
        let denied: Vec<_> = rejections.into_iter().flatten().collect();
        let reasons = if subscribe.filters.iter().any(|entry| entry.filter.is_exclusive()) {
            self.subscribe_exclusive(subscribe, guard).await
        } else {
            self.subscribe_any(subscribe, guard).await
        };
        if denied.is_empty() { reasons } else { merge_reasons(&allowed, reasons, denied) }
    }

    /// Rejects the new filters that exceed the limit of the client's role. Replacing a subscription is always possible.
    pub(super) fn apply_limit(&self, filters: &[SubscribeFilter], rejections: &mut [Option<ReasonCode>]) {
        let limits = self.mailbox.permissions().limits.as_ref();
        let Some(limit) = limits.and_then(|limits| limits.max_subscriptions) else { return };
        let subscriptions = &self.local.subscriptions;
        let free = (limit as usize).saturating_sub(subscriptions.count_of(self.key));
        let mut added = BTreeSet::new();
        for (filter, rejection) in filters.iter().map(|entry| &entry.filter).zip(rejections) {
            if rejection.is_some()
                || added.contains(filter.as_str())
                || subscriptions.is_recorded(filter, self.key)
            {
                continue;
            }
            if added.len() < free {
                added.insert(filter.as_str());
            } else {
                self.local.counters.limited_subscriptions.add(1);
                *rejection = Some(self.reject(filter, ReasonCode::QuotaExceeded));
            }
        }
    }

    /// Rejects the new filters that do not fit into memory. Clean sessions have a share of their own, because finding the retained
    /// messages to delete takes a subscription.
    fn apply_memory_budget(&self, filters: &[SubscribeFilter], rejections: &mut [Option<ReasonCode>]) {
        if self.mailbox.permissions().kind() == ClientKind::Connector {
            return;
        }
        let memory = &self.local.memory;
        let subscriptions = &self.local.subscriptions;
        let is_shard_full = self.is_durable
            && self
                .cluster
                .shard_of(self.client_id())
                .is_some_and(|shard| self.cluster.shards.space.is_memory_full(shard));
        let mut total = subscriptions.memory();
        for (filter, rejection) in filters.iter().map(|entry| &entry.filter).zip(rejections) {
            if rejection.is_some() || subscriptions.has(filter, self.key) {
                continue;
            }
            // A shard records the holder of each exclusive filter.
            let holder_bytes = if filter.is_exclusive() { self.client_id().len() } else { 0 };
            let bytes = Subscriptions::memory_of(filter) + holder_bytes;
            total += bytes;
            let is_within_share = !self.is_durable
                && !filter.is_exclusive()
                && total <= memory.share(MemoryShare::Subscriptions);
            if is_shard_full || !(is_within_share || memory.try_grow(bytes)) {
                *rejection = Some(self.reject(filter, ReasonCode::QuotaExceeded));
            }
        }
    }

    /// Records a filter that was rejected although nothing denies it.
    pub(super) fn reject(&self, filter: &TopicFilter, reason: ReasonCode) -> ReasonCode {
        self.mailbox.activity().note_filter(filter.as_str(), Some(FilterOutcome::Rejected(reason)));
        reason
    }

    pub(super) fn may_subscribe(&self, filter: &TopicFilter, qos: QoS) -> bool {
        let rules = &*self.local.rules;
        let permissions = self.mailbox.permissions();
        if rules.version() == 0 {
            return true;
        }
        let verdict = |acl: &mut ClientAcl| match acl.at(qos).subscription(filter) {
            Verdict::Denied if self.grants_unauthorized && acl.can_filter(filter) => Verdict::Filtered,
            verdict => verdict,
        };
        match permissions.query(rules, verdict) {
            Some(Verdict::Allowed) => return true,
            Some(Verdict::Filtered) => {
                if self.is_durable {
                    rules.warn_partly_allowed(permissions.client_id(), filter.as_str());
                }
                return true;
            }
            Some(Verdict::Denied) => {
                permissions.record_denied_filter(rules, self.cluster.now_ms(), filter, qos)
            }
            // The client is no longer allowed to be connected.
            None => drop(self.mailbox.kick(ReasonCode::NotAuthorized)),
        }
        false
    }
}
