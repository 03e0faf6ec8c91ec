//! Asks a client's authorization service about each topic that it receives, if the service expects that.
//!
//! The check runs where the subscriber takes its deliveries, so no publisher waits for it. An undecided message stays at the
//! front of its queue for as long as it takes.

use std::sync::Arc;
use std::task::Poll;

use tokio::time::Instant;
use zwerm_wire::TopicName;

use super::context::ClientContext;
use crate::access::{Answer, Decision, Operation, ServiceClient, Waiter};
use crate::delivery::{Delivery, Mailbox, Waiting};

/// The check for one client.
#[derive(Clone, Copy)]
pub(super) struct DeliveryCheck<'a> {
    context: &'a ClientContext,
    mailbox: &'a Arc<Mailbox>,
    service: &'a ServiceClient,
}

impl<'a> DeliveryCheck<'a> {
    /// Returns `None` if the client's deliveries need no decision.
    #[inline]
    pub(super) fn of(context: &'a ClientContext, mailbox: &'a Arc<Mailbox>) -> Option<Self> {
        let service = mailbox.permissions().service().filter(|service| service.settings.checks_deliveries)?;
        Some(Self { context, mailbox, service })
    }

    /// Returns how many of `max` deliveries the client may take now.
    pub(super) fn limit(self, max: usize) -> usize {
        if self.service.is_held() { 0 } else { max }
    }

    /// Returns whether the client may receive a topic that its ACL allows, or `None` if the message has to wait. The
    /// service is then also asked about the `later` topics.
    pub(super) fn may_receive<'t>(
        self,
        waiter: Waiter,
        topic: &TopicName,
        later: impl Iterator<Item = &'t str>,
    ) -> Option<bool> {
        let Self { context, mailbox, .. } = self;
        if mailbox.permissions().query(&context.local.rules, |acl| acl.decides_receive(topic))? {
            return Some(true);
        }
        let answer = loop {
            match self.poll(waiter, topic) {
                Poll::Ready(Some(answer)) => break answer,
                // The next poll starts another series of requests.
                Poll::Ready(None) => {}
                Poll::Pending => {
                    self.ask_ahead(later);
                    return None;
                }
            }
        };
        let is_denied = answer.decision == Decision::Deny;
        context.local.counters.withheld.add(u64::from(is_denied));
        Some(!is_denied)
    }

    fn poll(self, waiter: Waiter, topic: &str) -> Poll<Option<Answer>> {
        let Self { context, mailbox, service } = self;
        let spawn = context.request_spawner(mailbox);
        service.poll(&context.local.rules, waiter, (Operation::Receive, topic), Instant::now(), spawn)
    }

    fn ask_ahead<'t>(self, later: impl Iterator<Item = &'t str>) {
        let Self { context, mailbox, service } = self;
        let is_open = |topic: &&str| {
            TopicName::new(topic.to_string()).is_ok_and(|topic| {
                mailbox.permissions().query(&context.local.rules, |acl| {
                    acl.may_receive(&topic) && !acl.decides_receive(&topic)
                }) == Some(true)
            })
        };
        let topics = later.take(service.lookahead()).filter(is_open);
        let questions = topics.map(|topic| (Operation::Receive, topic));
        service.ask_ahead(&context.local.rules, questions, context.request_spawner(mailbox));
    }

    /// Takes up to `max` allowed deliveries from the mailbox.
    pub(super) fn take(self, max: usize, due: impl FnOnce(&Waiting<'_>) -> usize, into: &mut Vec<Delivery>) {
        // Ask again without taking the message, which would count as progress and keep a stuck client connected forever.
        if let Some(topic) = self.service.doubted_delivery() {
            while matches!(self.poll(Waiter::Mailbox, &topic), Poll::Ready(None)) {}
        }
        if self.service.is_asking(Waiter::Mailbox) {
            return;
        }
        let mut taken = Vec::new();
        self.context.local.take(self.mailbox, max, due, &mut taken);
        let mut taken = taken.into_iter();
        let mut allowed = None;
        while let Some(delivery) = taken.next() {
            // Consecutive messages often have the same topic.
            let topic = delivery.message.topic();
            let is_repeat =
                allowed == Some(true) && into.last().is_some_and(|last| last.message.topic() == topic);
            if !is_repeat {
                let later = taken.as_slice().iter().map(|later| &**later.message.topic());
                allowed = self.may_receive(Waiter::Mailbox, topic, later);
            }
            match allowed {
                Some(true) => into.push(delivery),
                // Wake the connection, which would otherwise take the short batch to mean that the mailbox is empty.
                Some(false) => self.mailbox.notifier().notify(),
                None => return self.mailbox.put_back(std::iter::once(delivery).chain(taken)),
            }
        }
    }
}
