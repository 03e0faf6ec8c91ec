//! Publishes the messages that an endpoint has received, and counts those that it may acknowledge.
//!
//! A full disk or a busy shard makes messages wait in the broker, in order. If the broker rejects one for a reason that
//! can pass, the link ends before that message, and the remote system sends it and all later ones again. Start at
//! [`Intake::publish`].

use std::collections::VecDeque;

use tokio::time::Instant;
use zwerm_broker::{Accepted, Admission, Attachment, reserved};
use zwerm_connector::{Event, Failure, Inbound, MessageId, OnRejected, Rejection};
use zwerm_wire::{PacketId, Publish, QoS, ReasonCode, TopicName};

use crate::status::Status;

/// The most messages that wait for their outcome.
const MAX_PENDING: usize = 2_048;

/// What has become of a message.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    /// The broker has not answered yet.
    Unknown,
    Published,
    Rejected(Rejection),
    /// It was not published, but may be if it is sent again.
    Failed(ReasonCode),
}

/// What is needed to report the rejection of a message.
#[derive(Debug)]
struct Subject {
    topic: TopicName,
    /// See [`Inbound::original`].
    original: Option<MessageId>,
}

/// The inbound messages that are not counted yet, in order.
#[derive(Debug, Default)]
struct Pending {
    messages: VecDeque<(Subject, Outcome)>,
    /// The number of the broker's answers that are still to come for the messages of earlier links.
    abandoned: usize,
}

impl Pending {
    /// Records the broker's answers, which arrive in the order of the messages.
    fn answer(&mut self, reasons: impl Iterator<Item = ReasonCode>) {
        let mut unknown = self.messages.iter_mut().filter(|(_, outcome)| *outcome == Outcome::Unknown);
        for reason in reasons {
            if self.abandoned > 0 {
                self.abandoned -= 1;
                continue;
            }
            let answered = unknown.next();
            debug_assert!(answered.is_some(), "the broker answers each QoS 1 message once");
            if let Some((_, outcome)) = answered {
                *outcome = outcome_of(reason);
            }
        }
    }

    /// Removes the first message if its outcome is known.
    fn pop(&mut self) -> Option<(Subject, Outcome)> {
        self.messages.front().filter(|(_, outcome)| *outcome != Outcome::Unknown)?;
        self.messages.pop_front()
    }

    fn abandon(&mut self) {
        self.abandoned += self.messages.drain(..).filter(|(_, outcome)| *outcome == Outcome::Unknown).count();
    }
}

fn outcome_of(reason: ReasonCode) -> Outcome {
    let rejected = |reason, detail: &str| Outcome::Rejected(Rejection::new(reason, detail));
    match reason {
        ReasonCode::NotAuthorized | ReasonCode::TopicNameInvalid => {
            rejected("invalid_topic", "the cluster does not accept messages on this topic")
        }
        ReasonCode::PayloadFormatInvalid => {
            rejected("not_text", "the payload is marked as UTF-8 text, but is not")
        }
        _ if reason.is_error() => Outcome::Failed(reason),
        _ => Outcome::Published,
    }
}

/// The inbound half of a worker.
#[derive(Debug)]
pub(crate) struct Intake<'a> {
    /// The messages that were taken from the link and wait to be published.
    pub(crate) waiting: Vec<Inbound>,
    pending: Pending,
    answers: Vec<Accepted>,
    /// The packet ID that was used last.
    packet_id: PacketId,
    /// Whether a message is going to stop the connector, so that no later one may be published.
    is_halted: bool,
    on_rejected: OnRejected,
    max_message_bytes: usize,
    status: &'a Status,
}

impl<'a> Intake<'a> {
    pub(crate) fn new(on_rejected: OnRejected, max_message_bytes: usize, status: &'a Status) -> Self {
        let (waiting, pending, answers) = Default::default();
        Self {
            waiting,
            pending,
            answers,
            packet_id: PacketId::MAX,
            is_halted: false,
            on_rejected,
            max_message_bytes,
            status,
        }
    }

    /// Publishes waiting messages until the broker is busy. [`finish`](Self::finish) must follow before any wait.
    pub(crate) fn publish(&mut self, attachment: &mut Attachment) {
        let now = Instant::now();
        let mut admission = attachment.poll_admission();
        let mut taken = 0;
        for Inbound { topic, payload, qos, retain, properties, original } in &mut self.waiting {
            if admission == Admission::Busy || self.is_halted || self.pending.messages.len() >= MAX_PENDING {
                break;
            }
            taken += 1;
            if original.is_some() {
                attachment.publish_from_own_queue();
            }
            let subject = Subject { topic: topic.clone(), original: *original };
            if let Err(rejection) =
                validate(&self.status.client_id, topic, payload.len(), self.max_message_bytes)
            {
                self.is_halted = self.on_rejected == OnRejected::Stop;
                self.pending.messages.push_back((subject, Outcome::Rejected(rejection)));
                continue;
            }
            // A connector may repeat any message after a failure, so QoS 2 would promise too much.
            let qos = (*qos).min(QoS::AtLeastOnce);
            let packet_id = (qos == QoS::AtLeastOnce).then(|| {
                self.packet_id = self.packet_id.checked_add(1).unwrap_or(PacketId::MIN);
                self.packet_id
            });
            let outcome = if packet_id.is_some() { Outcome::Unknown } else { Outcome::Published };
            self.pending.messages.push_back((subject, outcome));
            let publish = Publish {
                dup: false,
                qos,
                retain: *retain,
                packet_id,
                topic: Some(topic.clone()),
                topic_alias: None,
                subscription_ids: Vec::new(),
                properties: properties.take(),
                payload: std::mem::take(payload),
            };
            admission = attachment.publish(publish, now);
        }
        self.waiting.drain(..taken);
    }

    /// Collects the broker's answers. Returns how many more messages the endpoint may acknowledge, and the failure that
    /// ends the link after them, if there is one. Rejections are added to `events`.
    pub(crate) fn finish(
        &mut self,
        attachment: &mut Attachment,
        events: &mut Vec<Event>,
    ) -> (u64, Option<Failure>) {
        attachment.take_accepted(&mut self.answers);
        self.pending.answer(self.answers.drain(..).map(|answer| answer.reason));
        let mut published = 0;
        let mut skipped = 0;
        let mut failure = None;
        while failure.is_none()
            && let Some((Subject { topic, original }, outcome)) = self.pending.pop()
        {
            match outcome {
                Outcome::Unknown | Outcome::Published => published += 1,
                Outcome::Rejected(rejection) if self.on_rejected != OnRejected::Stop => {
                    events.push(match original {
                        Some(id) if self.on_rejected == OnRejected::Skip => Event::Skipped(id, rejection),
                        Some(id) => Event::DeadLetter(id, rejection),
                        None => Event::Discarded(topic.to_string(), rejection),
                    });
                    skipped += 1;
                }
                Outcome::Rejected(rejection) => failure = Some(Failure::stop(&topic, &rejection)),
                Outcome::Failed(reason) => {
                    let message = format!("the cluster cannot accept a message at the moment ({reason:?})");
                    failure = Some(Failure::temporary(message));
                }
            }
        }
        if published > 0 {
            self.status.received(published);
        }
        (published + skipped, failure)
    }

    /// Returns whether [`publish`](Self::publish) has work that it can do at once.
    pub(crate) fn can_continue(&self, attachment: &mut Attachment) -> bool {
        !self.waiting.is_empty()
            && !self.is_halted
            && self.pending.messages.len() < MAX_PENDING
            && attachment.poll_admission() == Admission::Ready
    }

    /// Forgets the messages of a link that has ended. They were not acknowledged, so they come again.
    pub(crate) fn abandon(&mut self) {
        self.waiting.clear();
        self.pending.abandon();
        self.is_halted = false;
    }
}

fn validate(
    client_id: &str,
    topic: &TopicName,
    payload_bytes: usize,
    max_bytes: usize,
) -> Result<(), Rejection> {
    if let Some(reason) = reserved(client_id, topic) {
        return Err(Rejection::new("invalid_topic", reason));
    }
    if topic.len() + payload_bytes > max_bytes {
        return Err(Rejection::new(
            "too_large",
            format!("it exceeds mqtt.max_packet_size ({max_bytes} bytes)"),
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(text: &str) -> TopicName {
        TopicName::new(text.to_owned()).unwrap()
    }

    fn subject(text: &str) -> Subject {
        Subject { topic: topic(text), original: None }
    }

    fn known(pending: &mut Pending) -> Vec<(String, Outcome)> {
        std::iter::from_fn(|| pending.pop())
            .map(|(subject, outcome)| (subject.topic.to_string(), outcome))
            .collect()
    }

    #[test]
    fn outcomes_are_released_in_order_and_those_of_an_earlier_link_are_ignored() {
        let mut pending = Pending::default();
        pending.messages.extend([(subject("old"), Outcome::Unknown), (subject("old"), Outcome::Published)]);
        pending.abandon();
        let outcomes = [("a", Outcome::Unknown), ("qos0", Outcome::Published), ("b", Outcome::Unknown)];
        pending.messages.extend(outcomes.map(|(name, outcome)| (subject(name), outcome)));
        pending.answer([ReasonCode::Success].into_iter());
        assert_eq!(known(&mut pending), []);
        pending.answer([ReasonCode::NoMatchingSubscribers].into_iter());
        assert_eq!(
            known(&mut pending),
            [("a".to_owned(), Outcome::Published), ("qos0".to_owned(), Outcome::Published)]
        );
        pending.answer([ReasonCode::QuotaExceeded].into_iter());
        assert_eq!(known(&mut pending), [("b".to_owned(), Outcome::Failed(ReasonCode::QuotaExceeded))]);
    }

    #[test]
    fn reserved_topics_and_oversized_messages_are_rejected() {
        let reason =
            |name, bytes| validate("$connector/c", &topic(name), bytes, 100).err().map(|error| error.reason);
        assert_eq!(
            [reason("t", 99), reason("t", 100), reason("$SYS/x", 0)],
            [None, Some("too_large"), Some("invalid_topic")]
        );
    }
}
