//! The messages of a connection that are not authorized at once: they wait for the lease, the authorization service or an
//! earlier connection's will, or are refused. The QoS 2 messages of a persistent session also wait here for its subscription
//! changes, because they go to its shard instead of through the pipeline.
//!
//! A waiting message keeps its place in the pipeline, so the client's packets take effect in order (P9). The connection is
//! still read until the pipeline is full, and its PINGREQs and acknowledgments are not delayed.

use std::sync::Arc;
use std::task::{Poll, ready};

use tokio::time::Instant;
use zwerm_access::strip_delay_prefix;
use zwerm_wire::{PacketId, Publish, QoS, ReasonCode, TopicName};

use super::{Admission, Attachment};
use crate::access::{Decision, Operation, Waiter};
use crate::client::permission::PublishDecision;
use crate::client::teardown::Ownership;
use crate::message::{Message, reserved};
use crate::publish::WhenFull;

impl Attachment {
    #[cold]
    pub(super) fn authorize_all(&mut self) {
        let Some(mut pipeline) = self.pipeline.take() else { return };
        let progress = pipeline.authorize(self.durable.is_some(), |message, since, token, is_resent| {
            self.authorize_late(message, since, token.copied(), is_resent)
        });
        if progress.is_pending() {
            self.ask_ahead(pipeline.unauthorized());
        }
        self.publisher.get_or_insert_default().has_unauthorized = progress.is_pending();
        self.pipeline = Some(pipeline);
    }

    /// Asks the authorization service about the messages that wait behind an undecided one.
    fn ask_ahead<'a>(&self, waiting: impl Iterator<Item = &'a Message>) {
        let Ownership { context, mailbox, .. } = &self.ownership;
        let client = mailbox.permissions();
        let Some(service) = client.service().filter(|service| service.is_asking(Waiter::Pipeline)) else {
            return;
        };
        let questions = waiting.take(service.lookahead()).filter_map(|message| {
            let (topic, qos, retain) = (message.topic(), message.qos(), message.retain());
            let is_open = reserved(client.client_id(), topic).is_none()
                && !client.query(&context.local.rules, |acl| acl.at(qos).decides_publish(topic, retain))?;
            is_open.then(|| (Operation::Publish { qos, retain }, strip_delay_prefix(topic)))
        });
        service.ask_ahead(&context.local.rules, questions, context.request_spawner(mailbox));
    }

    /// Decides on a message that has waited in the pipeline; see [`Pipeline::authorize`](crate::publish::Pipeline::authorize).
    fn authorize_late(
        &mut self,
        message: &Arc<Message>,
        since: Instant,
        token: Option<PacketId>,
        is_resent: bool,
    ) -> Poll<Option<Result<(), ReasonCode>>> {
        let Ownership { context, mailbox, .. } = &self.ownership;
        let publisher = self.publisher.get_or_insert_default();
        if let Some(predecessors) = &mut publisher.predecessors {
            ready!(predecessors.poll(message.topic(), context, mailbox.notifier()));
        }
        publisher.predecessors.take_if(|predecessors| predecessors.is_empty());
        let rejection = match publisher.authorizer.check(context, mailbox, message, since) {
            PublishDecision::Wait => return Poll::Pending,
            PublishDecision::Allow => self.rejection_reason(message),
            refusal => match self.refusal_reason(message, refusal) {
                None => return Poll::Ready(None),
                reason => reason,
            },
        };
        let result =
            rejection.map_or(Ok(()), Err).inspect_err(|reason| self.record_rejection(message, *reason));
        Poll::Ready(match (&mut self.durable, message.qos(), token) {
            (Some(durable), QoS::ExactlyOnce, Some(packet_id)) => {
                let arrival = result.map(|()| Arc::clone(message));
                let when_full = self.ownership.when_full.for_message(is_resent);
                durable.receive(packet_id, arrival, &self.ownership.context.local, when_full);
                None
            }
            _ => Some(result),
        })
    }

    /// Rejects a message that is denied or undecided, or closes the connection.
    #[cold]
    pub(super) fn refuse(
        &mut self,
        message: &Message,
        token: Option<PacketId>,
        decision: PublishDecision,
    ) -> Admission {
        match self.refusal_reason(message, decision) {
            Some(reason) => self.reject(message, token, reason),
            None => self.admission(),
        }
    }

    /// Like [`refuse`](Self::refuse), for a packet that never enters the pipeline.
    pub(super) fn refuse_packet(&mut self, publish: Publish, decision: PublishDecision) -> Admission {
        let token = publish.packet_id;
        self.ownership.context.local.counters.published.add(1);
        match Message::from_publish(publish, self.client_id().clone(), Instant::now()) {
            Some(message) => self.refuse(&message, token, decision),
            None => self.admission(),
        }
    }

    /// Returns the reason code for a refused message, or closes the connection and returns `None`.
    fn refusal_reason(&mut self, message: &Message, decision: PublishDecision) -> Option<ReasonCode> {
        let (reason, closes) = if decision == PublishDecision::Undecided {
            self.ownership.context.local.counters.undecided.add(1);
            // MQTT 3 has no negative acknowledgment. The client resends the message, which later ones must not overtake.
            let is_v3 =
                self.ownership.when_full != WhenFull::Reject && !self.permissions().kind().is_socket();
            (ReasonCode::UnspecifiedError, is_v3 && message.qos() != QoS::AtMostOnce)
        } else {
            (ReasonCode::NotAuthorized, decision == PublishDecision::Disconnect)
        };
        if closes {
            self.record_rejection(message, reason);
            self.publisher.get_or_insert_default().authorizer.close(&self.ownership.mailbox, reason);
        }
        (!closes).then_some(reason)
    }

    /// Gets the authorization service's decisions about the topics of a request, for [`may_publish`](Self::may_publish).
    /// The result is whether all are decided. After [`Poll::Pending`], call it again when [`wait`](Self::wait) returns.
    /// [`end_request`](Self::end_request) or [`reject_request`](Self::reject_request) must follow.
    pub fn poll_request(&mut self, topics: impl FnOnce() -> Vec<TopicName>) -> Poll<bool> {
        let Ownership { context, mailbox, .. } = &self.ownership;
        let client = mailbox.permissions();
        let Some(service) = client.service() else { return Poll::Ready(true) };
        let decided = &mut self.publisher.get_or_insert_default().request;
        for topic in topics().into_iter().skip(decided.len()) {
            let mut decision = Decision::Ignore;
            if client
                .query(&context.local.rules, |acl| acl.at(QoS::AtLeastOnce).decides_publish(&topic, false))
                == Some(false)
            {
                let question = (Operation::Publish { qos: QoS::AtLeastOnce, retain: false }, &*topic);
                let spawn = context.request_spawner(mailbox);
                let answer = ready!(service.poll(
                    &context.local.rules,
                    Waiter::Request,
                    question,
                    Instant::now(),
                    spawn
                ));
                let Some(answer) = answer else { return Poll::Ready(false) };
                decision = answer.decision;
            }
            decided.push((topic, decision));
        }
        Poll::Ready(true)
    }

    /// Returns whether the client may publish to a topic of the current request.
    #[must_use]
    pub fn may_publish(&self, topic: &TopicName) -> bool {
        let rules = &self.ownership.context.local.rules;
        let mut decided = self.publisher.iter().flat_map(|publisher| &publisher.request);
        let decision = match self.permissions().service() {
            Some(_) => {
                decided.find(|(known, _)| known == topic).map_or(Decision::Deny, |(_, decision)| *decision)
            }
            None => Decision::Ignore,
        };
        rules.version() == 0
            || self.permissions().query(rules, |acl| {
                decision.allows(|| {
                    acl.may_publish(topic, false)
                        || acl.at(QoS::AtLeastOnce).may_publish_uncached(topic, false)
                })
            }) == Some(true)
    }

    /// Forgets the decisions about the current request.
    pub fn end_request(&mut self) {
        self.publisher.iter_mut().for_each(|publisher| publisher.request = Vec::new());
    }

    /// Rejects a request whose topics are not all decided.
    pub fn reject_request(&mut self, request: Publish) -> Admission {
        self.end_request();
        self.refuse_packet(request, PublishDecision::Undecided)
    }
}
