//! Invariants for arbitrary client input. They are run by libFuzzer (`fuzz/fuzz_targets/say.rs`) and by `main.rs`,
//! which needs neither nightly Rust nor libFuzzer.
//!
//! Start at `run`.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a fuzz target fails by panicking")]

use bytes::Bytes;
use zwerm_socketio::engine::{self, Data, Payload, Revision};
use zwerm_socketio::event::{Arguments, Command, DeliveryKind, MqttCommand, NamespaceTopics, Request};
use zwerm_socketio::packet::{self, Body, Decoder, Event, Packet};

/// The maximum size of a message in bytes, including its attachments.
const MAX_MESSAGE_BYTES: usize = 1 << 20;

/// Checks one input and returns the number of Socket.IO packets in it. The first byte selects the protocol revision and
/// encoding, and the rest is a request body.
pub(crate) fn run(input: &[u8]) -> usize {
    let Some((&choice, body)) = input.split_first() else { return 0 };
    let revision = if choice & 1 == 0 { Revision::Four } else { Revision::Three };
    let Ok(payload) = Payload::new(Bytes::copy_from_slice(body), revision, choice & 2 != 0) else { return 0 };
    let mut decoder = Decoder::new(revision, MAX_MESSAGE_BYTES);
    let mut packets = 0;
    for packet in payload {
        let Ok(packet) = packet else { break };
        check_engine_round_trip(&packet, revision);
        let engine::Packet::Message(data) = packet else { continue };
        match decoder.decode(data) {
            Ok(Some(packet)) => {
                packets += 1;
                check_packet_round_trip(packet);
            }
            Ok(None) => {}
            Err(_) => break,
        }
    }
    packets
}

fn check_engine_round_trip(packet: &engine::Packet, revision: Revision) {
    let body = engine::Body::encode(std::slice::from_ref(packet), revision, true);
    let again: Vec<_> = Payload::new(body.bytes, revision, body.is_binary).unwrap().collect();
    assert_eq!(again, [Ok(packet.clone())]);
}

fn check_packet_round_trip(packet: Packet) {
    let Packet { namespace, body } = packet;
    match body {
        Body::Event(event) => {
            let encoded = packet::event(&namespace, &event, None);
            let again = Packet { namespace: namespace.clone(), body: Body::Event(event.clone()) };
            assert_eq!(decode(Data::Text(encoded), event.arguments.attachments()), again);
            check_mqtt_mapping(&event, &NamespaceTopics::new(&namespace));
        }
        Body::Ack(number, arguments) => {
            let encoded = packet::ack(&namespace, number, &arguments);
            let attachments = arguments.attachments().to_vec();
            let again = Packet { namespace, body: Body::Ack(number, arguments) };
            assert_eq!(decode(Data::Text(encoded), &attachments), again);
        }
        Body::Connect(_) | Body::Disconnect => {}
    }
}

/// Decodes a packet and its attachments as a receiving client would.
fn decode(text: Data, attachments: &[Bytes]) -> Packet {
    let mut decoder = Decoder::new(Revision::Four, MAX_MESSAGE_BYTES);
    let mut packet = decoder.decode(text).unwrap();
    for attachment in attachments {
        assert_eq!(packet, None, "the packet must be incomplete until all attachments arrive");
        packet = decoder.decode(Data::Binary(attachment.clone())).unwrap();
    }
    packet.unwrap()
}

fn check_mqtt_mapping(event: &Event, prefix: &Option<NamespaceTopics>) {
    let Event { name, arguments, ack } = event;
    let (payload, kind) = arguments.to_payload();
    let parsed = Arguments::from_payload(&payload, kind);
    if arguments.attachments().is_empty() {
        assert_eq!(parsed.each(), arguments.each(), "{payload:?}");
    }
    let _ignored = (Command::parse(name, arguments).is_some(), MqttCommand::parse(name, arguments).is_ok());
    let _ = Request::parse(&payload);
    let Some(prefix) = prefix else { return };
    if let Some(topic) = prefix.to_all(name) {
        assert_eq!(prefix.classify(&topic), Some(DeliveryKind::Event(name.clone())));
    }
    if let Some((number, request)) =
        ack.and_then(|number| Some((number, prefix.from_socket("socket", name, *ack)?)))
    {
        let topic = prefix.ack_topic_for(&request).unwrap();
        assert_eq!(prefix.ack_topic("socket", name, number).as_ref(), Some(&topic));
        assert_eq!(prefix.classify(&topic), Some(DeliveryKind::Ack(number)));
    }
}
