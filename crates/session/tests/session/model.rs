//! A model that checks a session's outputs at every step: S2 (a packet ID is free or in exactly one table), S3 (no
//! acknowledgment before the broker accepts, and in a durable session no PUBREL or PUBCOMP before the commit), the
//! window and receive maximum, and that clients can decode every packet.
//!
//! `promises` generates steps randomly, and `fuzz_body` derives them from bytes. The entry point is [`take`].

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;
use std::time::Duration;

use bytes::BytesMut;
use zwerm_session::{Attached, Input, Limits, Output, Stage as Acknowledged};
use zwerm_wire::{Ack, Decoder, Packet, PacketId, Protocol, Publish, QoS, ReasonCode, Role, SubAck, encode};

use crate::stage::{Harness, ack, id, non_zero, publish, subscribe, success, topic, unsubscribe};

const RECEIVE_MAXIMUM: u16 = 5;
pub(crate) const MAX_INFLIGHT: u16 = 4;

/// The limits are small so that a few steps reach them.
pub(crate) fn limits() -> Limits {
    Limits {
        receive_maximum: non_zero(RECEIVE_MAXIMUM),
        max_inflight: non_zero(MAX_INFLIGHT),
        topic_alias_maximum: 2,
        ..Limits::default()
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Step {
    Publish {
        qos: QoS,
        packet_id: u16,
        dup: bool,
    },
    Aliased {
        alias: u16,
        named: bool,
    },
    /// The correct acknowledgment for the nth delivery.
    Answer {
        nth: usize,
        reason: ReasonCode,
    },
    /// PUBREL for the nth message that awaits it.
    Release {
        nth: usize,
    },
    /// An arbitrary acknowledgment for an arbitrary packet ID.
    Stray {
        kind: u8,
        packet_id: u16,
        reason: ReasonCode,
    },
    Subscribe(u16),
    Unsubscribe(u16),
    Ping,
    Accept {
        nth: usize,
        reason: ReasonCode,
    },
    /// The commit of the nth PUBREC that awaits it.
    CommitReceived {
        nth: usize,
    },
    /// The commit of the nth PUBREL that awaits it.
    CommitComplete {
        nth: usize,
        reason: ReasonCode,
    },
    AnswerSubscribe(u16),
    AnswerUnsubscribe(u16),
    Deliver(QoS),
    Wait(u64),
    Kick,
}

/// The state visible outside the session: messages and subscriptions awaiting the broker's response, QoS 2 messages
/// awaiting PUBREL or its commit, and the next expected event of each delivery.
pub(crate) struct Model {
    protocol: Protocol,
    durable: bool,
    /// The maximum number of QoS 1 and 2 messages in flight to the client.
    window: u16,
    handed_out: Vec<(PacketId, QoS)>,
    unreleased: BTreeSet<PacketId>,
    /// Those of `unreleased` that the receive maximum of this connection does not count.
    resumed: BTreeSet<PacketId>,
    completing: BTreeSet<PacketId>,
    /// SUBSCRIBE and UNSUBSCRIBE requests awaiting a response.
    requests: BTreeMap<PacketId, Request>,
    delivered: BTreeMap<PacketId, Awaited>,
    /// The number of deliveries by the broker so far.
    position: u16,
    /// The report that the session must send to the broker for the client's last acknowledgment.
    owed: Option<(PacketId, Acknowledged)>,
    /// Re-authentication is in progress.
    reauthenticating: bool,
    pub(crate) ended: bool,
}

/// A pending request and its number of filters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Request {
    Subscribe(usize),
    Unsubscribe(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Awaited {
    Ack,
    Received,
    /// A durable session has received PUBREC and awaits the broker's commit.
    Commit,
    Complete,
}

impl Awaited {
    /// Returns the packet expected from the client or, while a commit is pending, the one that the client may repeat.
    fn kind(self) -> u8 {
        match self {
            Self::Ack => 0,
            Self::Received | Self::Commit => 1,
            Self::Complete => 2,
        }
    }
}

/// The broker's responses in one step.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct BrokerResponses {
    accepted: Option<PacketId>,
    request: Option<PacketId>,
    completed: Option<PacketId>,
}

impl Model {
    pub(crate) fn new(protocol: Protocol, window: u16, attached: &Attached) -> Self {
        let received: BTreeSet<_> = attached.received.iter().copied().collect();
        let released = attached.released.iter().map(|packet_id| (*packet_id, Awaited::Complete));
        Self {
            protocol,
            durable: attached.durable,
            window,
            handed_out: Vec::new(),
            unreleased: received.clone(),
            resumed: received,
            completing: BTreeSet::new(),
            requests: BTreeMap::new(),
            delivered: released.collect(),
            position: 0,
            owed: None,
            reauthenticating: false,
            ended: false,
        }
    }

    fn is_v5(&self) -> bool {
        self.protocol == Protocol::V5
    }

    /// Checks the outputs of one step against the model.
    pub(crate) fn check(&mut self, answered: BrokerResponses, outputs: Vec<Output>) {
        assert!(outputs.len() <= 2, "{outputs:?}");
        for output in outputs {
            assert!(!self.ended, "{output:?} after the end");
            assert_readable(self.protocol, &output);
            match output {
                Output::Publish(publish) => self.record_publish(&publish),
                Output::Acknowledged { packet_id, stage } => {
                    assert_eq!(self.owed.take(), Some((packet_id, stage)));
                }
                Output::Complete(packet_id) => {
                    self.unreleased.remove(&packet_id);
                    assert!(
                        self.durable && self.completing.insert(packet_id),
                        "unexpected completion of {packet_id}"
                    );
                }
                Output::Subscribe(subscribe) => {
                    self.record_request(subscribe.packet_id, Request::Subscribe(subscribe.filters.len()));
                }
                Output::Unsubscribe(unsubscribe) => {
                    self.record_request(
                        unsubscribe.packet_id,
                        Request::Unsubscribe(unsubscribe.filters.len()),
                    );
                }
                Output::Authenticate { .. } => self.reauthenticating = true,
                Output::Send(packet) => self.check_sent(answered, packet),
                Output::Close => self.ended = true,
                _ => {}
            }
        }
        assert!(self.ended || self.owed.is_none(), "{:?} was not reported", self.owed);
        self.resumed.retain(|packet_id| self.unreleased.contains(packet_id));
        let inflight = self.handed_out.len() + self.unreleased.len() - self.resumed.len();
        assert!(
            self.ended || !self.is_v5() || inflight <= usize::from(RECEIVE_MAXIMUM),
            "{inflight} in flight"
        );
    }

    /// Checks the session's counters against the model.
    pub(crate) fn assert_counters(&self, stage: &Harness) {
        let session = &stage.session;
        assert_eq!(self.ended, session.ending().is_some());
        if self.ended {
            return;
        }
        assert_eq!(session.inflight(), self.delivered.len());
        assert_eq!(session.window(), usize::from(self.window).saturating_sub(self.delivered.len()));
        let pending = self.handed_out.len() + self.completing.len() + self.requests.len();
        assert_eq!(session.pending(), pending);
    }

    fn check_sent(&mut self, answered: BrokerResponses, packet: Packet) {
        match packet {
            Packet::PubAck(ack) => assert!(may_acknowledge(&ack, answered), "S3: {ack:?}"),
            Packet::PubRec(ack) => {
                let again = self.unreleased.contains(&ack.packet_id);
                assert!(again || may_acknowledge(&ack, answered), "S3: {ack:?}");
                if answered.accepted == Some(ack.packet_id) && !ack.reason.is_error() {
                    self.unreleased.insert(ack.packet_id);
                }
            }
            Packet::PubRel(ack) => match self.delivered.get(&ack.packet_id) {
                Some(awaited) => assert_eq!(*awaited, Awaited::Complete, "S3: {ack:?}"),
                None => assert!(!self.durable, "{ack:?} for a message that may be sent again"),
            },
            Packet::PubComp(ack) if answered.completed == Some(ack.packet_id) => {}
            Packet::PubComp(ack) => {
                let known = self.unreleased.contains(&ack.packet_id);
                assert!(!self.completing.contains(&ack.packet_id), "S3: {ack:?}");
                assert!(!self.durable, "S3: {ack:?}");
                assert_eq!(known || !self.is_v5(), ack.reason == ReasonCode::Success, "{ack:?}");
                self.unreleased.remove(&ack.packet_id);
            }
            Packet::Auth(auth) => {
                assert!(self.reauthenticating, "{auth:?} without an exchange");
                self.reauthenticating = auth.reason != ReasonCode::Success;
            }
            Packet::SubAck(ack) | Packet::UnsubAck(ack) => {
                assert!(answered.request == Some(ack.packet_id) || is_refusal(&ack), "S3: {ack:?}");
            }
            _ => {}
        }
    }

    /// Checks S2: a packet ID used for a new request is not already in flight.
    fn assert_free(&self, packet_id: PacketId) {
        let handed_out = self.handed_out.iter().any(|(other, _)| *other == packet_id);
        let known = self.unreleased.contains(&packet_id) || self.completing.contains(&packet_id);
        let request = self.requests.contains_key(&packet_id);
        assert!(!handed_out && !known && !request, "S2: {packet_id} is already in use");
    }

    fn record_request(&mut self, packet_id: PacketId, request: Request) {
        self.assert_free(packet_id);
        self.requests.insert(packet_id, request);
    }

    fn record_publish(&mut self, publish: &Publish) {
        assert!(publish.topic.is_some() && publish.topic_alias.is_none());
        if let Some(packet_id) = publish.packet_id.filter(|_| publish.qos > QoS::AtMostOnce) {
            self.assert_free(packet_id);
            self.handed_out.push((packet_id, publish.qos));
        }
    }

    /// Updates the deliveries for a client acknowledgment that does not close the session.
    fn record_client_ack(&mut self, kind: u8, ack: &Ack) {
        let awaited = self.delivered.get(&ack.packet_id).copied();
        let stage = match (kind, awaited) {
            (0, Some(Awaited::Ack)) | (2, Some(Awaited::Complete)) => Acknowledged::Done,
            (1, Some(Awaited::Received)) if ack.reason.is_error() => Acknowledged::Done,
            (1, Some(Awaited::Received)) => Acknowledged::Received,
            _ => return,
        };
        if stage == Acknowledged::Done {
            self.delivered.remove(&ack.packet_id);
        } else {
            let next = if self.durable { Awaited::Commit } else { Awaited::Complete };
            self.delivered.insert(ack.packet_id, next);
        }
        self.owed = self.durable.then_some((ack.packet_id, stage));
    }

    /// Resolves the pending request with this packet ID if its kind matches. Returns its number of filters.
    fn resolve_request(
        &mut self,
        answered: &mut BrokerResponses,
        packet_id: PacketId,
        filter_count: impl Fn(Request) -> Option<usize>,
    ) -> usize {
        let Some(filters) = self.requests.get(&packet_id).copied().and_then(filter_count) else { return 1 };
        self.requests.remove(&packet_id);
        answered.request = Some(packet_id);
        filters
    }

    /// Commits the nth PUBREC that awaits a commit.
    fn commit_received(&mut self, nth: usize) -> Option<PacketId> {
        let mut waiting = self.delivered.iter_mut().filter(|(_, awaited)| **awaited == Awaited::Commit);
        let (packet_id, awaited) = waiting.nth(nth)?;
        *awaited = Awaited::Complete;
        Some(*packet_id)
    }
}

fn may_acknowledge(ack: &Ack, answered: BrokerResponses) -> bool {
    answered.accepted == Some(ack.packet_id) || ack.reason == ReasonCode::PacketIdentifierInUse
}

/// Whether all filters are rejected, which the session may do without consulting the broker.
fn is_refusal(ack: &SubAck) -> bool {
    ack.reasons.iter().all(|reason| reason.is_error())
}

/// Checks that a strict client can decode the output.
pub(crate) fn assert_readable(protocol: Protocol, output: &Output) {
    let Output::Send(packet) = output else { return };
    let mut bytes = BytesMut::new();
    encode(packet, protocol, &mut bytes).unwrap_or_else(|error| panic!("{packet:?}: {error}"));
    let mut decoder = Decoder::new(Role::Client, 1 << 20);
    decoder.set_protocol(protocol);
    let read = decoder.decode(&mut bytes);
    assert!(matches!(read, Ok(Some(_))) && bytes.is_empty(), "{packet:?} reads as {read:?}");
}

/// Feeds an arbitrary client packet and checks the outputs.
pub(crate) fn packet(stage: &mut Harness, model: &mut Model, packet: Packet) {
    let outputs = match packet {
        Packet::PubAck(ack) => answer(stage, model, 0, ack),
        Packet::PubRec(ack) => answer(stage, model, 1, ack),
        Packet::PubComp(ack) => answer(stage, model, 2, ack),
        other => stage.packet(other),
    };
    model.check(BrokerResponses::default(), outputs);
}

/// Runs one step and checks the invariants.
pub(crate) fn run_step(stage: &mut Harness, model: &mut Model, step: Step) {
    let mut answered = BrokerResponses::default();
    let outputs = match step {
        Step::Publish { qos, packet_id, dup } => {
            let packet_id = if qos == QoS::AtMostOnce { 0 } else { packet_id };
            stage.packet(Packet::Publish(Publish { dup, ..publish(qos, packet_id) }))
        }
        Step::Aliased { alias, named } => {
            let topic_alias = NonZeroU16::new(alias).filter(|_| model.is_v5());
            let topic = (named || !model.is_v5()).then(|| topic("t"));
            stage.packet(Packet::Publish(Publish { topic, topic_alias, ..publish(QoS::AtMostOnce, 0) }))
        }
        Step::Answer { nth, reason } => match model.delivered.iter().nth(nth) {
            Some((packet_id, awaited)) => {
                let reason = if model.is_v5() { reason } else { ReasonCode::Success };
                answer(stage, model, awaited.kind(), ack(packet_id.get(), reason))
            }
            None => Vec::new(),
        },
        Step::Release { nth } => match model.unreleased.iter().nth(nth) {
            Some(packet_id) => stage.packet(Packet::PubRel(success(packet_id.get()))),
            None => Vec::new(),
        },
        Step::Stray { kind, packet_id, reason } => answer(stage, model, kind, ack(packet_id, reason)),
        Step::Subscribe(packet_id) => {
            stage.packet(Packet::Subscribe(subscribe(packet_id, &[("a", Default::default())])))
        }
        Step::Unsubscribe(packet_id) => stage.packet(Packet::Unsubscribe(unsubscribe(packet_id, "a"))),
        Step::Ping => stage.packet(Packet::PingReq),
        Step::Accept { nth, reason } => {
            // This usually picks a pending message, and occasionally an unknown one.
            let waiting = (nth < model.handed_out.len()).then(|| model.handed_out.remove(nth).0);
            answered.accepted = waiting;
            stage.accepted(waiting.map_or(100, PacketId::get), reason)
        }
        Step::CommitReceived { nth } => {
            let waiting = model.commit_received(nth);
            stage.feed(Input::Received(waiting.unwrap_or(id(100))))
        }
        Step::CommitComplete { nth, reason } => {
            answered.completed = model.completing.iter().nth(nth).copied();
            let packet_id = answered.completed.unwrap_or(id(100));
            model.completing.remove(&packet_id);
            stage.feed(Input::Completed { packet_id, reason })
        }
        Step::AnswerSubscribe(packet_id) => {
            let packet_id = id(packet_id);
            let filters = model.resolve_request(&mut answered, packet_id, |request| match request {
                Request::Subscribe(filters) => Some(filters),
                Request::Unsubscribe(_) => None,
            });
            stage.feed(Input::Subscribed { packet_id, reasons: vec![ReasonCode::GrantedQoS1; filters] })
        }
        Step::AnswerUnsubscribe(packet_id) => {
            let packet_id = id(packet_id);
            let filters = model.resolve_request(&mut answered, packet_id, |request| match request {
                Request::Unsubscribe(filters) => Some(filters),
                Request::Subscribe(_) => None,
            });
            stage.feed(Input::Unsubscribed { packet_id, reasons: vec![ReasonCode::Success; filters] })
        }
        Step::Deliver(qos) => {
            deliver(stage, model, qos);
            Vec::new()
        }
        Step::Wait(seconds) => stage.after(Duration::from_secs(seconds)),
        Step::Kick => stage.feed(Input::Kicked(ReasonCode::SessionTakenOver)),
    };
    model.check(answered, outputs);
}

fn answer(stage: &mut Harness, model: &mut Model, kind: u8, ack: Ack) -> Vec<Output> {
    model.record_client_ack(kind, &ack);
    stage.packet(match kind {
        0 => Packet::PubAck(ack),
        1 => Packet::PubRec(ack),
        2 => Packet::PubComp(ack),
        _ => Packet::PubRel(ack),
    })
}

fn deliver(stage: &mut Harness, model: &mut Model, qos: QoS) {
    let window = stage.session.window();
    let allowed = qos != QoS::AtMostOnce && window > 0;
    let delivered = if model.durable {
        // Use few packet IDs so that the broker's IDs wrap around while still in flight.
        model.position += 1;
        let packet_id = id(model.position % 8 + 1);
        let allowed = allowed && !model.delivered.contains_key(&packet_id);
        let accepted = stage.session.deliver_as(packet_id, qos);
        assert_eq!(accepted, allowed, "S2: {packet_id}");
        accepted.then_some(packet_id)
    } else {
        let packet_id = stage.session.deliver(qos);
        assert_eq!(packet_id.is_some(), allowed);
        packet_id
    };
    match delivered {
        None => assert_eq!(stage.session.window(), window),
        Some(packet_id) => {
            let awaited = if qos == QoS::AtLeastOnce { Awaited::Ack } else { Awaited::Received };
            assert_eq!(model.delivered.insert(packet_id, awaited), None, "S2: {packet_id} is already in use");
            assert_eq!(stage.session.window(), window - 1);
        }
    }
}
