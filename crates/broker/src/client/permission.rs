//! The per-message publish authorization check, with a cache for each connection.
//!
//! Start at [`PublishAuthorizer::check`].

use std::sync::Arc;
use std::task::Poll;

use tokio::time::Instant;
use zwerm_access::RuleSource;
use zwerm_access::strip_delay_prefix;
use zwerm_wire::{QoS, ReasonCode};

use super::context::ClientContext;
use crate::access::{Answer, Decision, DeniedOperation, Operation, SERVICE_DENIES, ServiceClient, Waiter};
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
    /// `None` until the authorization service is asked.
    asked: Option<Box<Asked>>,
}

/// The state of a publisher that has an authorization service.
#[derive(Debug, Default)]
struct Asked {
    /// The topic that was last allowed, and the QoS and expiry time of that decision.
    last: AllowedTopic,
    validity: Option<(QoS, Instant)>,
    /// When a message last timed out. Those that had waited long enough by then are not asked about, one after another.
    timed_out_at: Option<Instant>,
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
    /// The message is denied, and the acknowledgment reports that.
    Deny,
    /// The message is dropped, and the connection is closed.
    Disconnect,
    /// The authorization service has not answered yet. The connection is woken when it has.
    Wait,
    /// The authorization service did not answer in time.
    Undecided,
}

impl PublishAuthorizer {
    /// Decides whether a message may be published. This is nearly free while the client may publish to every topic.
    /// `since` is when the message arrived.
    pub(super) fn check(
        &mut self,
        context: &ClientContext,
        mailbox: &Arc<Mailbox>,
        message: &Message,
        since: Instant,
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
            self.check_rules(version, context, mailbox, message, since)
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
        mailbox: &Arc<Mailbox>,
        message: &Message,
        since: Instant,
    ) -> PublishDecision {
        let rules = &*context.local.rules;
        let permissions = mailbox.permissions();
        let topic = message.topic();
        let retain = message.retain();
        if self.asked.as_ref().is_some_and(|asked| asked.allows(version, message, since)) {
            return PublishDecision::Allow;
        }
        if reserved(mailbox.client_id(), topic).is_none() {
            let service = permissions.service();
            let result = permissions.query(rules, |acl| {
                let service = service.filter(|_| !acl.at(message.qos()).decides_publish(topic, retain));
                let for_any_qos = acl.may_publish(topic, retain);
                let allowed = for_any_qos
                    || (acl.depends_on_qos() && acl.at(message.qos()).may_publish_uncached(topic, retain));
                // Another QoS may be up to the service.
                let is_lasting = for_any_qos && !(acl.depends_on_qos() && permissions.service().is_some());
                (allowed, is_lasting, acl.may_publish_everything(), service)
            });
            // The client is no longer allowed to be connected.
            let Some((allowed, is_lasting, allows_all, service)) = result else {
                return PublishDecision::Disconnect;
            };
            if let Some(service) = service {
                let asked = self.asked.get_or_insert_default();
                let Poll::Ready(answer) = asked.poll(service, context, mailbox, message, since) else {
                    return PublishDecision::Wait;
                };
                let Some(Answer { decision, expires_at, .. }) = answer else {
                    return PublishDecision::Undecided;
                };
                if decision.allows(|| allowed) {
                    asked.last.set(version, message);
                    asked.validity =
                        (!service.settings.cache_ttl.is_zero()).then_some((message.qos(), expires_at));
                    return PublishDecision::Allow;
                }
                if decision == Decision::Deny {
                    let reason = || Some((RuleSource::Service, SERVICE_DENIES.to_owned()));
                    permissions.record_denial(
                        rules,
                        context.cluster.now_ms(),
                        DeniedOperation::Publish,
                        topic,
                        reason,
                    );
                    return PublishDecision::denial(context);
                }
            } else if allows_all && is_lasting {
                self.allow_all_version = truncate_version(version);
                return PublishDecision::Allow;
            } else if allowed {
                if is_lasting {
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
            message.qos(),
            retain,
        );
        PublishDecision::denial(context)
    }

    /// Closes the connection, and drops its later messages.
    pub(super) fn close(&mut self, mailbox: &Mailbox, reason: ReasonCode) {
        self.is_closed = true;
        mailbox.kick(reason);
    }
}

impl PublishDecision {
    pub(super) fn denial(context: &ClientContext) -> Self {
        if context.local.rules.disconnects_on_denial() { Self::Disconnect } else { Self::Deny }
    }
}

impl Asked {
    fn allows(&self, version: u64, message: &Message, since: Instant) -> bool {
        self.validity.is_some_and(|(qos, until)| qos == message.qos() && since < until)
            && self.last.matches(version, message)
    }

    fn poll(
        &mut self,
        service: &ServiceClient,
        context: &ClientContext,
        mailbox: &Arc<Mailbox>,
        message: &Message,
        since: Instant,
    ) -> Poll<Option<Answer>> {
        let operation = Operation::Publish { qos: message.qos(), retain: message.retain() };
        let topic = strip_delay_prefix(message.topic());
        if self.timed_out_at.is_some_and(|at| since + service.settings.wait <= at) {
            return Poll::Ready(service.cached(&context.local.rules, operation, topic));
        }
        let spawn = context.request_spawner(mailbox);
        let answer = service.poll(&context.local.rules, Waiter::Pipeline, (operation, topic), since, spawn);
        if matches!(answer, Poll::Ready(None)) {
            self.timed_out_at = Some(Instant::now());
        }
        answer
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
