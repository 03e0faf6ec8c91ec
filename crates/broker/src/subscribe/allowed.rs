//! Authorization of SUBSCRIBE. A denied filter gets an error code and has no other effect.
//!
//! Start at [`Subscribing::subscribe_allowed`].

use zwerm_access::{ClientAcl, Verdict};
use zwerm_wire::{ReasonCode, Subscribe, TopicFilter};

use super::exclusive::merge_reasons;
use super::subscribing::Subscribing;
use crate::publish::BarrierGuard;

impl Subscribing {
    /// Subscribes to the filters that the ACL allows, and returns a reason code for every filter.
    pub(crate) async fn subscribe_allowed(
        self,
        mut subscribe: Subscribe,
        guard: BarrierGuard,
    ) -> Vec<ReasonCode> {
        let allowed: Vec<bool> =
            subscribe.filters.iter().map(|entry| self.may_subscribe(&entry.filter)).collect();
        let mut decisions = allowed.iter();
        subscribe.filters.retain(|_| decisions.next() == Some(&true));
        let denied = vec![ReasonCode::NotAuthorized; allowed.len() - subscribe.filters.len()];
        let reasons = if subscribe.filters.iter().any(|entry| entry.filter.is_exclusive()) {
            self.subscribe_exclusive(subscribe, guard).await
        } else {
            self.subscribe_any(subscribe, guard).await
        };
        if denied.is_empty() { reasons } else { merge_reasons(&allowed, reasons, denied) }
    }

    fn may_subscribe(&self, filter: &TopicFilter) -> bool {
        let rules = &*self.rules;
        let permissions = self.mailbox.permissions();
        if rules.version() == 0 {
            return true;
        }
        let verdict = |acl: &mut ClientAcl| match acl.subscription(filter) {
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
            Some(Verdict::Denied) => permissions.record_denied_filter(rules, self.cluster.now_ms(), filter),
            // The client is no longer allowed to be connected.
            None => drop(self.mailbox.kick(ReasonCode::NotAuthorized)),
        }
        false
    }
}
