//! Evaluates the ACL for diagnosis. Unlike the checks on the message path, it counts and records no denial.
//!
//! Start at [`Broker::explain_receive`].

use std::net::IpAddr;
use std::sync::Arc;

use zwerm_access::{AclCompiler, Client, ClientAcl, ClientIds, Verdict};
use zwerm_wire::{TopicFilter, TopicName};

use super::owner::claim_owner;
use crate::broker::Broker;
use crate::message::reserved;

/// Whether the ACL allows an operation, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AclDecision {
    /// The user name of the client, or `None` if it is anonymous.
    pub user: Option<String>,
    /// Whether the operation is allowed.
    pub is_allowed: bool,
    /// The deciding rule, such as `role plant, rule 1: deny all home/safe/#`, or a note that no rule matched.
    pub reason: String,
}

impl Broker {
    /// Returns whether a client may receive a topic, given the identity and the token of its connection. Returns `None`
    /// if it is not connected to this node, or is about to be disconnected because it has lost its access.
    #[must_use]
    pub fn explain_receive(&self, client_id: &str, topic: &TopicName) -> Option<AclDecision> {
        self.explain(client_id, |acl| decide_receive(acl, topic))
    }

    /// Like [`explain_receive`](Self::explain_receive), but for publishing to the topic without the retain flag.
    #[must_use]
    pub fn explain_publish(&self, client_id: &str, topic: &TopicName) -> Option<AclDecision> {
        self.explain(client_id, |acl| match reserved(client_id, topic) {
            Some(reason) => (false, reason.to_owned()),
            None => {
                let explanation = acl.explain_publish(topic, false);
                (explanation.verdict == Verdict::Allowed, explanation.reason)
            }
        })
    }

    /// Estimates whether an offline client may receive a topic, from the hash of the user name that its shard stores.
    /// Its listener, certificate and token are unknown. Returns `None` if the hash does not identify a user of the
    /// cluster or an anonymous client.
    ///
    /// This hashes the name of every user, so call it where blocking is acceptable.
    #[must_use]
    pub fn estimate_receive(
        &self,
        client_id: &str,
        user_hash: u64,
        address: Option<IpAddr>,
        topic: &TopicName,
    ) -> Option<AclDecision> {
        let policy = Arc::clone(&self.cluster().control.access().policy);
        let is_owner = |name: &&str| claim_owner(Some(name), policy.settings).user == user_hash;
        let user = match user_hash {
            // The shard stores no user for any client.
            _ if policy.settings.client_ids == ClientIds::Free => return None,
            0 => None,
            _ => Some(policy.users.keys().map(|name| &**name).find(is_owner)?),
        };
        let client = Client { user, client_id, address, ..Client::default() };
        let (is_allowed, reason) =
            decide_receive(&AclCompiler::new(Arc::clone(&policy)).compile(&client), topic);
        Some(AclDecision { user: user.map(str::to_owned), is_allowed, reason })
    }

    fn explain(
        &self,
        client_id: &str,
        decide: impl FnOnce(&ClientAcl) -> (bool, String),
    ) -> Option<AclDecision> {
        let mailbox = self.context.clients.get(client_id)?;
        let permissions = mailbox.permissions();
        // The copy keeps the evaluation outside the lock that deliveries take.
        let acl = permissions.query(&self.context.local.rules, |acl| acl.clone())?;
        let (is_allowed, reason) = decide(&acl);
        let user = permissions.identity().user.as_deref().map(str::to_owned);
        Some(AclDecision { user, is_allowed, reason })
    }
}

/// Decides as a delivery does. The reason is that of a subscription to exactly this topic, unless that is decided
/// differently, which a `filter` rule can cause.
fn decide_receive(acl: &ClientAcl, topic: &TopicName) -> (bool, String) {
    let is_allowed = acl.may_receive(topic);
    let filter = TopicFilter::new(topic.as_byte_string().clone()).ok();
    let explanation = filter.map(|filter| acl.explain_subscription(&filter));
    let agreeing = explanation.filter(|explanation| (explanation.verdict == Verdict::Allowed) == is_allowed);
    let fallback = if is_allowed { "a rule allows the topic" } else { "no rule allows it" };
    (is_allowed, agreeing.map_or_else(|| fallback.to_owned(), |explanation| explanation.reason))
}
