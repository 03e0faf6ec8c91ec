//! The per-message publish authorization check, with a cache for each connection.
//!
//! Start at [`PublishAuthorizer::check`].

use zwerm_wire::ReasonCode;

use super::context::ClientContext;
use crate::access::DeniedOperation;
use crate::delivery::Mailbox;
use crate::message::{Message, reserved};

/// A connection's cached publish decisions.
#[derive(Debug, Default)]
pub(super) struct PublishAuthorizer {
    /// The low 32 bits of the policy version under which the client may publish to every topic.
    allow_all_version: u32,
    /// The topic that was last allowed. Most clients publish to only one.
    last: AllowedTopic,
    /// Set when a denied message has closed the connection. Later messages are dropped.
    is_closed: bool,
}

/// A topic that the client may publish to.
#[derive(Debug, Default)]
struct AllowedTopic {
    /// The low 32 bits of the policy version that allowed it.
    version: u32,
    retain: bool,
    /// A copy, because a slice would keep the whole read buffer alive.
    topic: String,
}

/// The authorization decision for a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PublishDecision {
    Allow,
    /// The message is denied, and the acknowledgement reports that.
    Deny,
    /// The message is dropped, and the connection is closed.
    Disconnect,
}

impl PublishAuthorizer {
    /// Decides whether a message may be published. This is nearly free while the client may publish to every topic.
    pub(super) fn check(
        &mut self,
        context: &ClientContext,
        mailbox: &Mailbox,
        message: &Message,
    ) -> PublishDecision {
        let version = context.local.rules.version();
        if truncate_version(version) == self.allow_all_version
            && !self.is_closed
            && reserved(mailbox.client_id(), message.topic()).is_none()
        {
            return PublishDecision::Allow;
        }
        if self.last.matches(version, message) && !self.is_closed {
            return PublishDecision::Allow;
        }
        let decision = if self.is_closed {
            PublishDecision::Disconnect
        } else {
            self.check_rules(version, context, mailbox, message)
        };
        if decision == PublishDecision::Disconnect && !std::mem::replace(&mut self.is_closed, true) {
            mailbox.kick(
                mailbox
                    .permissions()
                    .disconnect_reason(&context.local.rules)
                    .unwrap_or(ReasonCode::NotAuthorized),
            );
        }
        decision
    }

    #[inline(never)]
    fn check_rules(
        &mut self,
        version: u64,
        context: &ClientContext,
        mailbox: &Mailbox,
        message: &Message,
    ) -> PublishDecision {
        let rules = &*context.local.rules;
        let permissions = mailbox.permissions();
        let topic = message.topic();
        let retain = message.retain();
        if reserved(mailbox.client_id(), topic).is_none() {
            let result = permissions
                .query(rules, |acl| (acl.may_publish(topic, retain), acl.may_publish_everything()));
            // The client is no longer allowed to be connected.
            let Some((allowed, allows_all)) = result else { return PublishDecision::Disconnect };
            if allows_all {
                self.allow_all_version = truncate_version(version);
            }
            if allowed {
                if !allows_all {
                    self.last.set(version, message);
                }
                return PublishDecision::Allow;
            }
        }
        permissions.record_denied_topic(
            rules,
            context.cluster.now_ms(),
            DeniedOperation::Publish,
            topic,
            retain,
        );
        if rules.disconnects_on_denial() { PublishDecision::Disconnect } else { PublishDecision::Deny }
    }
}

impl AllowedTopic {
    fn matches(&self, version: u64, message: &Message) -> bool {
        self.version == truncate_version(version)
            && self.retain == message.retain()
            && self.topic == **message.topic()
    }

    fn set(&mut self, version: u64, message: &Message) {
        self.version = truncate_version(version);
        self.retain = message.retain();
        self.topic.clear();
        self.topic.push_str(message.topic());
    }
}

/// Truncates a version to 32 bits. That many changes never happen between two messages.
fn truncate_version(version: u64) -> u32 {
    u32::try_from(version & u64::from(u32::MAX)).unwrap_or_default()
}
