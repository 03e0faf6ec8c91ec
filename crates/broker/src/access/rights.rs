//! The permissions of one client, cached and recomputed on first use after the policy changes.
//!
//! Both the client's connection and the tasks that deliver to it query them. Start at [`ClientPermissions::query`].

use bytestring::ByteString;
use parking_lot::{Mutex, MutexGuard};
use zwerm_access::{Certificate, Client, ClientAcl, Token, Verdict};
#[cfg(feature = "sabotage")]
use zwerm_sabotage::Rule;
use zwerm_wire::{ReasonCode, TopicFilter, TopicName};

use super::denials::DeniedOperation;
use super::identity::Identity;
use super::rules::{CachedAcl, Rules};
use crate::message::reserved;

/// A client's identity and its cached permissions.
#[derive(Debug, Default)]
pub(crate) struct ClientPermissions {
    client_id: ByteString,
    identity: Identity,
    /// `None` until the first check, which may never happen in a cluster without rules.
    cached_acl: Mutex<Option<CachedAcl>>,
}

impl ClientPermissions {
    pub(crate) fn new(client_id: ByteString, identity: Identity) -> Self {
        Self { client_id, identity, cached_acl: Mutex::default() }
    }

    pub(crate) fn client_id(&self) -> &ByteString {
        &self.client_id
    }

    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Evaluates `check` against rules at least as new as [`Rules::version`] was before the call. Returns `None` if
    /// the client may not be connected at all, and [`disconnect_reason`](Self::disconnect_reason) then gives the reason.
    pub(crate) fn query<T>(&self, rules: &Rules, check: impl FnOnce(&mut ClientAcl) -> T) -> Option<T> {
        self.cached_acl(rules).as_mut()?.acl.as_mut().ok().map(check)
    }

    /// Why the client may not be connected at all: it is banned, its login is no longer valid, or its user was deleted, is
    /// disabled or may not use its client ID.
    pub(crate) fn disconnect_reason(&self, rules: &Rules) -> Option<ReasonCode> {
        self.cached_acl(rules).as_ref()?.acl.as_ref().err().copied()
    }

    fn cached_acl(&self, rules: &Rules) -> MutexGuard<'_, Option<CachedAcl>> {
        let version = rules.version();
        let mut cached = self.cached_acl.lock();
        #[cfg(feature = "sabotage")]
        let version = match cached.as_ref().filter(|_| zwerm_sabotage::is_broken(Rule::JudgeAnew)) {
            Some(cached) => cached.version,
            None => version,
        };
        if cached.as_ref().is_none_or(|cached| cached.version < version) {
            let was_user = cached.as_ref().is_some_and(|cached| cached.is_user);
            *cached = rules.evaluate(&self.client(), &self.identity, was_user);
        }
        cached
    }

    /// Returns whether the client may receive messages on a topic, and counts a denial.
    pub(crate) fn may_receive(&self, topic: &TopicName, rules: &Rules) -> bool {
        self.check_receive(topic, rules) == Some(true)
    }

    /// Like `may_receive`, but returns `None` if the client may not be connected. That does not mean that its session
    /// should discard the message.
    pub(crate) fn check_receive(&self, topic: &TopicName, rules: &Rules) -> Option<bool> {
        if rules.version() == 0 {
            return Some(true);
        }
        let allowed = self.query(rules, |acl| acl.may_receive(topic));
        if allowed != Some(true) {
            rules.counters.withheld.add(1);
        }
        allowed
    }

    /// Returns whether the client may receive everything that a filter matches.
    pub(crate) fn may_receive_all(&self, filter: &TopicFilter, rules: &Rules) -> bool {
        rules.version() == 0 || self.query(rules, |acl| acl.subscription(filter)) == Some(Verdict::Allowed)
    }

    /// Counts and records a denied or revoked subscription.
    pub(crate) fn record_denied_filter(&self, rules: &Rules, now_ms: u64, filter: &TopicFilter) {
        rules.counters.denied_subscribe.add(1);
        let explain = || self.query(rules, |acl| acl.explain_subscription(filter).reason);
        self.record_denial(rules, now_ms, DeniedOperation::Subscribe, filter.as_str(), explain);
    }

    /// Counts and records a denied publish or will.
    pub(crate) fn record_denied_topic(
        &self,
        rules: &Rules,
        now_ms: u64,
        what: DeniedOperation,
        topic: &TopicName,
        retain: bool,
    ) {
        let counters = &rules.counters;
        if what == DeniedOperation::Will { &counters.denied_will } else { &counters.denied_publish }.add(1);
        let explain = || match reserved(&self.client_id, topic) {
            Some(reason) => Some(reason.to_owned()),
            None => self.query(rules, |acl| acl.explain_publish(topic, retain).reason),
        };
        self.record_denial(rules, now_ms, what, topic, explain);
    }

    fn record_denial(
        &self,
        rules: &Rules,
        now_ms: u64,
        operation: DeniedOperation,
        topic: &str,
        explain: impl FnOnce() -> Option<String>,
    ) {
        rules.denials.record(
            now_ms,
            rules.policy_version(),
            &self.client_id,
            &self.identity,
            operation,
            topic,
            || explain().unwrap_or_default(),
        );
    }

    fn client(&self) -> Client<'_> {
        let Identity { user, address, listener, certificate, token, .. } = &self.identity;
        let certificate = certificate.as_deref().map(|names| Certificate {
            common_name: names.common_name.as_deref(),
            organization: names.organization.as_deref(),
            unit: names.unit.as_deref(),
        });
        let token = token.as_deref().map(|grant| Token {
            rules: &grant.rules,
            roles: &grant.roles,
            attributes: &grant.attributes,
        });
        Client {
            user: user.as_deref(),
            client_id: &self.client_id,
            address: *address,
            address_is_local_proxy: self.identity.address_is_local_proxy,
            listener: listener.as_deref(),
            certificate: certificate.unwrap_or_default(),
            token: token.unwrap_or_default(),
        }
    }
}
