//! Tests of redispatching in shared subscriptions when a member disconnects.

use std::num::NonZeroU16;

use zwerm_broker::QueueLimits;
use zwerm_gateway::Config;
use zwerm_gateway_socketio::SocketIoConfig;
use zwerm_wire::{Ack, Disconnect, Packet, Protocol, QoS, ReasonCode};

use crate::browser::Browser;
use crate::client::{Client, Server, ack, id, publish, transient};

const FILTER: &str = "$share/g/t";

async fn member(server: &Server, name: &'static str) -> Client {
    let (mut member, _) = Client::connect(server, transient(Protocol::V5, name)).await;
    member.subscribe(FILTER, QoS::ExactlyOnce).await;
    member
}

#[tokio::test]
async fn unacked_messages_are_redispatched_in_order() {
    let server = Server::start().await;
    let mut first = member(&server, "first").await;
    let (mut publisher, _) = Client::connect(&server, transient(Protocol::V5, "p")).await;
    let mut ids = Vec::new();
    for text in ["a", "b", "c", "d"] {
        publisher.publish("t", text).await;
        ids.push(first.next_publish().await.packet_id.unwrap());
    }
    // A PUBACK with an error code also completes the delivery.
    first.send(Packet::PubAck(Ack { reason: ReasonCode::QuotaExceeded, ..ack(ids[0]) })).await;
    first.send(Packet::PubAck(ack(ids[2]))).await;
    first.assert_silence().await;
    let mut second = member(&server, "second").await;
    first.cut();
    for text in ["b", "d"] {
        let message = second.next_publish().await;
        assert_eq!(message.payload, text);
        second.send(Packet::PubAck(ack(message.packet_id.unwrap()))).await;
    }
    second.assert_silence().await;
    server.shutdown().await;
}

/// MQTT-4.8.2-5 applies whether or not the member has sent PUBREC.
#[tokio::test]
async fn a_qos_2_message_belongs_to_the_member_that_was_sent_it() {
    let server = Server::start().await;
    let mut first = member(&server, "first").await;
    let (mut publisher, _) = Client::connect(&server, transient(Protocol::V5, "p")).await;
    let mut ids = Vec::new();
    for (number, text) in [(11, "answered"), (12, "not answered")] {
        publisher.send(Packet::Publish(publish("t", text, QoS::ExactlyOnce, number))).await;
        assert_eq!(publisher.next().await, Packet::PubRec(ack(id(number))));
        ids.push(first.next_publish().await.packet_id.unwrap());
    }
    publisher.publish("t", "left").await;
    first.next_publish().await;
    first.send(Packet::PubRec(ack(ids[0]))).await;
    assert_eq!(first.next().await, Packet::PubRel(ack(ids[0])));
    let mut second = member(&server, "second").await;
    first.cut();
    assert_eq!(second.next_publish().await.payload, "left");
    second.assert_silence().await;
    server.shutdown().await;
}

#[tokio::test]
async fn closing_member_receives_no_shared_messages() {
    let server = Server::start().await;
    let mut leaving = member(&server, "leaves").await;
    let mut remaining = member(&server, "stays").await;
    let mut connect = transient(Protocol::V5, "deaf");
    connect.properties.receive_maximum = Some(NonZeroU16::MIN);
    let (mut stalled, _) = Client::connect(&server, connect).await;
    stalled.subscribe("deaf", QoS::AtLeastOnce).await;
    let (mut publisher, _) = Client::connect(&server, transient(Protocol::V5, "p")).await;
    for _ in 0..=QueueLimits::default().messages {
        publisher.publish("deaf", "fills its window and its mailbox").await;
    }
    remaining.subscribe("deaf", QoS::AtMostOnce).await;
    let disconnect = Packet::Disconnect(Disconnect::with_reason(ReasonCode::Success));
    leaving.send_all([Packet::Publish(publish("deaf", "waits", QoS::AtLeastOnce, 7)), disconnect]).await;
    assert_eq!(remaining.next_publish().await.payload, "waits");

    let work = ["a", "b", "c", "d"];
    for text in work {
        publisher.publish("t", text).await;
    }
    for text in work {
        assert_eq!(remaining.next_publish().await.payload, text);
    }
    stalled.cut();
    server.shutdown().await;
}

#[tokio::test]
async fn closing_socket_receives_no_shared_messages() {
    let socketio = Some(SocketIoConfig { recovery: 0, ..SocketIoConfig::default() });
    let server = Server::start_with_socketio(Config::default(), socketio).await;
    let mut leaving = Browser::open(&server);
    let mut remaining = member(&server, "stays").await;
    remaining.subscribe("end", QoS::AtLeastOnce).await;
    leaving.send("40/mqtt,");
    leaving.received(Some("40/mqtt,")).await;
    leaving.send(&format!(r#"42/mqtt,1["subscribe","{FILTER}",{{"qos":1}}]"#));
    assert!(leaving.received(Some("43/mqtt,1")).await.contains(r#"{"ok":true}"#));

    // The following publishes wait for this retained message to commit, so they are routed after the socket has left.
    leaving.send(r#"42/mqtt,["publish","kept",1,{"qos":1,"retain":true}]"#);
    let work = ["a", "b", "c", "d"];
    for text in work {
        leaving.send(&format!(r#"42/mqtt,["publish","t","{text}",{{"qos":1}}]"#));
    }
    leaving.send(r#"42/mqtt,["publish","end","end",{"qos":1}]"#);
    leaving.send("41/mqtt,");
    // Any message assigned to the closing socket would be redispatched after the end marker.
    let mut got = Vec::new();
    for _ in work {
        got.push(remaining.next_publish().await.payload);
    }
    got.sort();
    assert_eq!(got, work);
    leaving.close().await;
    server.shutdown().await;
}
