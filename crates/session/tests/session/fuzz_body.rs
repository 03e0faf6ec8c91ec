//! Invariants for any sequence of events on a connection. Run by libFuzzer (`fuzz/fuzz_targets/steps.rs`) and by
//! `fuzz`, which needs neither nightly nor libFuzzer.
//!
//! The input bytes select the limits, the CONNECT, and then a sequence of client, broker and clock events. Once the
//! session is open, `model` checks S2 and S3. The entry point is [`run`].

use std::num::{NonZeroU16, NonZeroU32};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use zwerm_session::{Attached, Deadline, Input, Limits, Output};
use zwerm_wire::{
    Auth, Connect, Decoder, Disconnect, Packet, PacketId, PacketType, Protocol, QoS, ReasonCode, Role,
    SubscribeOptions,
};

use crate::model::{self, BrokerResponses, MAX_INFLIGHT, Model, Step, assert_readable, run_step};
use crate::stage::{Harness, PROTOCOLS, connect, id, subscribe, will};

/// The remaining input. Reads past the end return zeros.
struct Source<'a>(&'a [u8]);

impl Source<'_> {
    fn byte(&mut self) -> u8 {
        let Some((first, rest)) = self.0.split_first() else { return 0 };
        self.0 = rest;
        *first
    }

    fn flag(&mut self) -> bool {
        self.byte() & 1 == 1
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[usize::from(self.byte()) % from.len()]
    }

    /// Picks from a few packet IDs so that collisions are likely.
    fn id(&mut self) -> u16 {
        u16::from(self.byte() % 8) + 1
    }

    fn nth(&mut self) -> usize {
        usize::from(self.byte() % 4)
    }

    fn reason(&mut self) -> ReasonCode {
        self.pick(REASONS)
    }

    fn error(&mut self) -> ReasonCode {
        self.pick(ERRORS)
    }
}

const REASONS: &[ReasonCode] = &[
    ReasonCode::Success,
    ReasonCode::NoMatchingSubscribers,
    ReasonCode::NotAuthorized,
    ReasonCode::QuotaExceeded,
    ReasonCode::PacketIdentifierNotFound,
    ReasonCode::UnspecifiedError,
];

const ERRORS: &[ReasonCode] = &[
    ReasonCode::SessionTakenOver,
    ReasonCode::ServerShuttingDown,
    ReasonCode::QuotaExceeded,
    ReasonCode::NotAuthorized,
    ReasonCode::ServerUnavailable,
    ReasonCode::Banned,
    ReasonCode::BadUserNameOrPassword,
    ReasonCode::MalformedPacket,
    ReasonCode::PacketTooLarge,
];

const QOS_LEVELS: &[QoS] = &[QoS::ExactlyOnce, QoS::AtLeastOnce, QoS::AtMostOnce];
const METHOD: &str = "method";

/// Runs one connection until the input is exhausted. Returns the number of steps executed while it was open.
pub(crate) fn run(input: &[u8]) -> usize {
    let mut from = Source(input);
    let limits = some_limits(&mut from);
    let connect = some_connect(&mut from);
    let mut stage = Harness::new(limits);
    let mut steps = 0;
    if let Some(connect) = handshake(&mut stage, connect, &mut from) {
        let mut model = attach(&mut stage, &connect, &mut from);
        while !model.ended && !from.0.is_empty() {
            next_step(&mut stage, &mut model, &mut from);
            model.assert_counters(&stage);
            assert_deadline_valid(&stage);
            steps += 1;
        }
    }
    if stage.session.is_closed() {
        assert_silent(&mut stage);
    }
    steps
}

/// Zero bytes select the defaults.
fn some_limits(from: &mut Source<'_>) -> Limits {
    let bits = from.byte();
    let is = |bit: u8| bits >> bit & 1 != 0;
    Limits {
        retain_available: !is(0),
        wildcard_subscriptions: !is(1),
        shared_subscriptions: !is(2),
        subscription_identifiers: !is(3),
        allow_zero_length_client_id: !is(4),
        max_qos: QOS_LEVELS[usize::from(bits >> 5) % 3],
        session_expiry_maximum: if is(7) { 60 } else { u32::MAX },
        keep_alive_maximum: NonZeroU16::new(u16::from(from.byte() % 4)),
        ..model::limits()
    }
}

fn some_connect(from: &mut Source<'_>) -> Connect {
    let mut connect = connect(from.pick(&PROTOCOLS));
    let bits = from.byte();
    let is = |bit: u8| bits >> bit & 1 != 0;
    connect.clean_start = is(0);
    if is(1) {
        connect.client_id = "".into();
    }
    connect.will = is(2).then(|| will(QOS_LEVELS[usize::from(bits >> 3) % 3], is(5)));
    connect.keep_alive = u16::from(from.byte() % 8);
    let properties = &mut connect.properties;
    if connect.protocol == Protocol::V5 {
        properties.authentication_method = is(6).then(|| METHOD.into());
        properties.session_expiry = is(7).then(|| u32::from(from.byte()));
        properties.receive_maximum = NonZeroU16::new(u16::from(from.byte() % 8));
        properties.topic_alias_maximum = Some(u16::from(from.byte() % 4));
        properties.maximum_packet_size = NonZeroU32::new(u32::from(from.byte()));
    } else {
        connect.bridge = is(6);
    }
    connect
}

/// Runs the handshake until the session is ready to attach. Returns the accepted CONNECT, if any.
fn handshake(stage: &mut Harness, mut connect: Connect, from: &mut Source<'_>) -> Option<Connect> {
    loop {
        let outputs = match from.byte() % 12 {
            0..=5 if stage.session.protocol().is_none() => {
                stage.packet(Packet::Connect(Box::new(connect.clone())))
            }
            0..=5 if stage.session.is_attaching() => return Some(connect),
            0..=3 => {
                stage.feed(Input::Authenticated { name: "name".into(), data: Bytes::from_static(b"proof") })
            }
            4 => stage.feed(Input::Challenge(Bytes::from_static(b"challenge"))),
            5 | 6 => stage.packet(some_auth(from)),
            7 => stage.feed(Input::Refused(from.error())),
            8 => stage.after(Duration::from_secs(u64::from(from.byte() % 12))),
            9 => match some_packet(connect.protocol, from) {
                Some(packet) => {
                    // The packet may be a CONNECT of any version.
                    if let (None, Packet::Connect(other)) = (stage.session.protocol(), &packet) {
                        connect = (**other).clone();
                    }
                    stage.packet(packet)
                }
                None => Vec::new(),
            },
            10 => stage.feed(some_event(connect.protocol, from)),
            _ => stage.feed(some_broker_response(from)),
        };
        for output in &outputs {
            assert_readable(connect.protocol, output);
            match output {
                Output::Attach(_) | Output::Authenticate { .. } | Output::Close => {}
                Output::Send(Packet::Auth(_)) => {}
                Output::Send(Packet::ConnAck(connack)) => assert!(connack.reason.is_error(), "{connack:?}"),
                other => panic!("{other:?} before CONNACK"),
            }
        }
        let is_last = |output: &Output| *output == Output::Close;
        assert_eq!(outputs.iter().any(is_last), stage.session.is_closed());
        assert_deadline_valid(stage);
        if stage.session.is_closed() || from.0.is_empty() {
            return None;
        }
    }
}

/// Attaches the session, either as transient or as durable with packet IDs from an earlier connection.
fn attach(stage: &mut Harness, connect: &Connect, from: &mut Source<'_>) -> Model {
    let protocol = connect.protocol;
    let window = connect.properties.receive_maximum.map_or(MAX_INFLIGHT, |max| max.get().min(MAX_INFLIGHT));
    let mut attached = Attached { session_expiry: u32::from(from.byte()), ..Attached::default() };
    // Some logins expire.
    let stays = Duration::from_secs(u64::from(attached.session_expiry) + 1);
    attached.expires_at = (attached.session_expiry % 4 == 3).then(|| stage.now + stays);
    if from.flag() {
        attached.durable = true;
        attached.session_present = from.flag();
        attached.received = some_ids(from);
        attached.released = some_ids(from);
    }
    let model = Model::new(protocol, window, &attached);
    let released = attached.released.clone();
    let mut outputs = stage.feed(Input::Attached(attached)).into_iter();
    let connack = outputs.next().unwrap();
    assert_readable(protocol, &connack);
    assert!(matches!(&connack, Output::Send(Packet::ConnAck(connack)) if !connack.reason.is_error()));
    let again: Vec<PacketId> = outputs
        .map(|output| match output {
            Output::Send(Packet::PubRel(ack)) => ack.packet_id,
            other => panic!("{other:?} after CONNACK"),
        })
        .collect();
    assert_eq!(again, released, "PUBREL is sent again, in order");
    model
}

fn some_ids(from: &mut Source<'_>) -> Vec<PacketId> {
    let bits = from.byte();
    (0..8).filter(|bit| bits >> bit & 1 != 0).map(|bit| id(bit + 1)).collect()
}

/// Applies one event to an open session.
fn next_step(stage: &mut Harness, model: &mut Model, from: &mut Source<'_>) {
    let step = match from.byte() % 32 {
        0..=2 => Step::Publish { qos: from.pick(QOS_LEVELS), packet_id: from.id(), dup: from.flag() },
        3 => Step::Aliased { alias: u16::from(from.byte() % 4), named: !from.flag() },
        4..=6 => Step::Answer { nth: from.nth(), reason: from.reason() },
        7 | 8 => Step::Release { nth: from.nth() },
        9 => Step::Stray { kind: from.byte() % 4, packet_id: from.id(), reason: from.reason() },
        10..=12 => Step::Accept { nth: from.nth(), reason: from.reason() },
        13 | 14 => Step::CommitReceived { nth: from.nth() },
        15 | 16 => Step::CommitComplete { nth: from.nth(), reason: from.reason() },
        17 => Step::AnswerSubscribe(from.id()),
        18 => Step::AnswerUnsubscribe(from.id()),
        19..=21 => Step::Deliver(from.pick(QOS_LEVELS)),
        22 => Step::Wait(u64::from(from.byte() % 16)),
        23 => Step::Unsubscribe(from.id()),
        24 => return model::packet(stage, model, some_subscribe(from)),
        25 => return model::packet(stage, model, some_auth(from)),
        26 => {
            let disconnect =
                Disconnect::with_reason(from.pick(&[ReasonCode::Success, ReasonCode::DisconnectWithWill]));
            let session_expiry = Some(u32::from(from.byte())).filter(|seconds| *seconds > 0);
            let disconnect = Disconnect { session_expiry, ..disconnect };
            return model::packet(stage, model, Packet::Disconnect(disconnect));
        }
        27 => {
            let protocol = stage.session.protocol().unwrap();
            return model.check(BrokerResponses::default(), stage.feed(some_event(protocol, from)));
        }
        28 => return model.check(BrokerResponses::default(), stage.feed(some_broker_response(from))),
        _ => {
            let protocol = stage.session.protocol().unwrap();
            if let Some(packet) = some_packet(protocol, from) {
                model::packet(stage, model, packet);
            }
            return;
        }
    };
    run_step(stage, model, step);
}

/// Decodes a packet from the input, if it is valid.
fn some_packet(protocol: Protocol, from: &mut Source<'_>) -> Option<Packet> {
    let length = usize::from(from.byte() % 64).min(from.0.len());
    let (bytes, rest) = from.0.split_at(length);
    from.0 = rest;
    let mut decoder = Decoder::new(Role::Server, 1 << 16);
    decoder.set_protocol(protocol);
    decoder.decode(&mut BytesMut::from(bytes)).ok().flatten()
}

fn some_auth(from: &mut Source<'_>) -> Packet {
    let reason =
        from.pick(&[ReasonCode::ReAuthenticate, ReasonCode::ContinueAuthentication, ReasonCode::Success]);
    let method = if from.byte() % 4 == 3 { "another" } else { METHOD };
    Packet::Auth(Auth {
        reason,
        method: Some(method.into()),
        data: None,
        reason_string: None,
        user: Vec::new(),
    })
}

fn some_subscribe(from: &mut Source<'_>) -> Packet {
    let filter = from.pick(&["a", "a/+", "$share/g/a", "#"]);
    let other = from.pick(&["b", "b/#", "$share/g/+"]);
    let bits = from.byte();
    let options = SubscribeOptions {
        qos: QOS_LEVELS[usize::from(bits) % 3],
        no_local: bits >> 7 == 1,
        ..SubscribeOptions::default()
    };
    let mut subscribe = subscribe(from.id(), &[(filter, options), (other, SubscribeOptions::default())]);
    subscribe.subscription_id = NonZeroU32::new(u32::from(from.byte() % 2));
    Packet::Subscribe(subscribe)
}

/// Returns an event that closes the connection or keeps it alive.
fn some_event(protocol: Protocol, from: &mut Source<'_>) -> Input {
    match from.byte() % 5 {
        0 => Input::Alive,
        1 => Input::LinkClosed,
        2 => Input::Kicked(from.error()),
        3 => Input::Unsendable(from.pick(&[PacketType::ConnAck, PacketType::Auth, PacketType::PubAck])),
        _ => {
            // The decoder reports the protocol only if it has read enough of the CONNECT.
            let protocol = from.flag().then_some(protocol);
            let reason = from.pick(&[ReasonCode::MalformedPacket, ReasonCode::ProtocolError]);
            Input::Malformed { reason, text: "why".to_owned(), protocol }
        }
    }
}

/// Returns a broker response that the session may not have requested.
fn some_broker_response(from: &mut Source<'_>) -> Input {
    match from.byte() % 5 {
        0 => Input::Challenge(Bytes::new()),
        1 => Input::Authenticated { name: "name".into(), data: Bytes::new() },
        2 => Input::Refused(from.error()),
        3 => Input::Received(id(100)),
        _ => Input::Accepted { packet_id: id(100), reason: from.reason() },
    }
}

/// Checks S4: the deadline is in the future and its kind matches the state.
fn assert_deadline_valid(stage: &Harness) {
    let Some((at, why)) = stage.session.deadline() else { return };
    assert_eq!(why == Deadline::Connect, !stage.session.is_open());
    assert!(at > stage.now, "the {why:?} deadline has passed");
}

/// Checks that a closed session produces no output for any input.
fn assert_silent(stage: &mut Harness) {
    let ending = stage.session.ending();
    assert!(ending.is_some() && stage.session.deadline().is_none());
    for input in [
        Input::Tick,
        Input::Alive,
        Input::Packet(Packet::PingReq),
        Input::Attached(Attached::default()),
        Input::Accepted { packet_id: id(1), reason: ReasonCode::Success },
        Input::Kicked(ReasonCode::ServerBusy),
        Input::LinkClosed,
    ] {
        assert_eq!(stage.feed(input), []);
    }
    assert_eq!(stage.session.ending(), ending);
}
