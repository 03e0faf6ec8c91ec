//! Tests of how a planned stop treats the open QoS 2 exchanges of a persistent session. The clock is paused.

use tokio::time::{Duration, Instant};
use zwerm_wire::{
    Connect, Disconnect, Packet, PacketId, Protocol, Publish, QoS, ReasonCode, TopicName, Will,
};

use crate::client::{Client, Server, ack, durable, id, publish, transient};

async fn publish_qos_2(publisher: &mut Client, payload: &str) {
    publisher.send(Packet::Publish(publish("t", payload, QoS::ExactlyOnce, 1))).await;
    assert_eq!(publisher.next().await, Packet::PubRec(ack(id(1))));
    publisher.send(Packet::PubRel(ack(id(1)))).await;
    assert_eq!(publisher.next().await, Packet::PubComp(ack(id(1))));
}

/// Returns a subscriber that has been sent a QoS 2 message, and its packet ID. It is the only client.
async fn in_exchange(server: &Server) -> (Client, PacketId) {
    let (topic, payload) = (TopicName::new("will").unwrap(), "gone".into());
    let will = Will { topic, payload, qos: QoS::AtLeastOnce, retain: false, delay: 0, properties: None };
    let (mut subscriber, _) =
        Client::connect(server, Connect { will: Some(will), ..durable(Protocol::V5, "s") }).await;
    subscriber.subscribe("t", QoS::ExactlyOnce).await;
    let (mut publisher, _) = Client::connect(server, transient(Protocol::V5, "p")).await;
    publish_qos_2(&mut publisher, "first").await;
    publisher.cut();
    server.wait_for_connections(1).await;
    let packet_id = subscriber.next_publish().await.packet_id.unwrap();
    (subscriber, packet_id)
}

fn drain(server: &Server) {
    assert_eq!(server.broker().drain_clients().disconnect_next(1, ReasonCode::UseAnotherServer), 1);
}

async fn finish(subscriber: &mut Client, packet_id: PacketId) {
    subscriber.send(Packet::PubRec(ack(packet_id))).await;
    assert_eq!(subscriber.next().await, Packet::PubRel(ack(packet_id)));
    subscriber.send(Packet::PubComp(ack(packet_id))).await;
}

/// Returns the reason of the DISCONNECT that comes next, and the whole seconds since `start`.
async fn disconnect(client: &mut Client, start: Instant) -> (ReasonCode, u64) {
    match client.next().await {
        Packet::Disconnect(disconnect) => (disconnect.reason, start.elapsed().as_secs()),
        other => panic!("expected DISCONNECT, got {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_drained_client_finishes_its_exchange_and_gets_the_next_message_after_its_reconnect() {
    let server = Server::start().await;
    let (mut subscriber, packet_id) = in_exchange(&server).await;
    let start = Instant::now();
    drain(&server);
    let (mut publisher, _) = Client::connect(&server, transient(Protocol::V5, "p")).await;
    publish_qos_2(&mut publisher, "second").await;
    finish(&mut subscriber, packet_id).await;
    assert_eq!(disconnect(&mut subscriber, start).await, (ReasonCode::UseAnotherServer, 0));

    let (mut subscriber, _) = Client::connect(&server, durable(Protocol::V5, "s")).await;
    let next = subscriber.next_publish().await;
    assert_eq!((&*next.payload, next.dup), (&b"second"[..], false));
    server.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_waits_for_an_exchange_too() {
    let server = Server::start().await;
    let (mut subscriber, packet_id) = in_exchange(&server).await;
    let start = Instant::now();
    server.stop.cancel();
    tokio::time::sleep(Duration::from_millis(100)).await;
    finish(&mut subscriber, packet_id).await;
    assert_eq!(disconnect(&mut subscriber, start).await, (ReasonCode::ServerShuttingDown, 0));
    server.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_silent_client_delays_a_drain_by_one_second() {
    let server = Server::start().await;
    let (mut subscriber, _) = in_exchange(&server).await;
    let start = Instant::now();
    drain(&server);
    assert_eq!(disconnect(&mut subscriber, start).await, (ReasonCode::UseAnotherServer, 1));
    server.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_takeover_does_not_wait_for_the_exchange() {
    let server = Server::start().await;
    let (mut old, packet_id) = in_exchange(&server).await;
    let start = Instant::now();
    drain(&server);
    let (mut new, _) = Client::connect(&server, durable(Protocol::V5, "s")).await;
    assert!(start.elapsed() < Duration::from_millis(500), "{:?}", start.elapsed());
    assert_eq!(disconnect(&mut old, start).await, (ReasonCode::SessionTakenOver, 0));
    assert_eq!(new.next_publish().await.packet_id, Some(packet_id));
    server.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_disconnect_during_the_wait_discards_the_will() {
    let server = Server::start().await;
    let (mut subscriber, _) = in_exchange(&server).await;
    drain(&server);
    let (mut watcher, _) = Client::connect(&server, transient(Protocol::V5, "w")).await;
    watcher.subscribe("will", QoS::AtLeastOnce).await;
    // Its acknowledgment needs a commit, for which the close would wait.
    let last = Packet::Publish(Publish { retain: true, ..publish("state", "leaving", QoS::AtLeastOnce, 1) });
    subscriber.send_all([last, Packet::Disconnect(Disconnect::with_reason(ReasonCode::Success))]).await;
    while subscriber.next_or_eof().await.is_some() {}
    tokio::time::sleep(Duration::from_secs(2)).await;
    watcher.assert_silence().await;
    server.shutdown().await;
}
