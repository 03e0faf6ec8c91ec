//! Tests of what clients see while memory is low or state is full. Nothing counts as allocated here, so a watermark of 0 is reached.

use std::num::{NonZeroU16, NonZeroU32};
use std::time::Duration;

use zwerm_cluster::MemoryState;
use zwerm_fixture::until;
use zwerm_gateway::Config;
use zwerm_gateway_socketio::SocketIoConfig;
use zwerm_runtime::Watermarks;
use zwerm_wire::{Packet, Protocol, Publish, QoS, ReasonCode, Subscribe, TopicName};

use crate::authentication::connack_reason;
use crate::browser::Browser;
use crate::client::{Client, Server, ack, durable, id, publish, subscription, transient};

const PLENTY: Watermarks = Watermarks {
    low: usize::MAX,
    packets: usize::MAX,
    high: usize::MAX,
    critical: usize::MAX,
    copies: usize::MAX,
};
const LOW: Watermarks = Watermarks { low: 0, ..PLENTY };
const NO_PACKETS: Watermarks = Watermarks { packets: 0, ..LOW };
const EXHAUSTED: Watermarks = Watermarks { high: 0, critical: 0, copies: 0, ..NO_PACKETS };

async fn set_state(server: &Server, state: MemoryState) {
    server.cluster().own.set_memory(state);
    until("the shards follow", || server.cluster().shards.space.memory(0) == state).await;
}

async fn retain(client: &mut Client, topic: &'static str, payload: &str) -> ReasonCode {
    client
        .send(Packet::Publish(Publish { retain: true, ..publish(topic, payload, QoS::AtLeastOnce, 1) }))
        .await;
    let Packet::PubAck(ack) = client.next().await else { panic!("expected PUBACK") };
    ack.reason
}

#[tokio::test]
async fn a_large_packet_waits_for_memory_while_small_ones_pass() {
    let server = Server::start().await;
    server.broker().memory().set_watermarks(NO_PACKETS);
    let (mut reader, _) = Client::connect(&server, transient(Protocol::V5, "reader")).await;
    let subscribe = Subscribe { subscription_id: NonZeroU32::new(7), ..subscription("t", QoS::AtMostOnce) };
    reader.send(Packet::Subscribe(subscribe)).await;
    assert!(matches!(reader.next().await, Packet::SubAck(_)));
    let (mut large, _) = Client::connect(&server, transient(Protocol::V5, "large")).await;
    let (mut small, _) = Client::connect(&server, transient(Protocol::V5, "small")).await;
    let payload = "0123456789".repeat(20_000);
    tokio::join!(large.publish("t", &payload), async {
        until("the packet waits", || server.connections.counters().publishers_held_total.get() > 1).await;
        small.publish("t", "first").await;
        assert_eq!(reader.next_publish().await.payload, "first");
        server.broker().memory().set_watermarks(LOW);
        assert_eq!(reader.next_publish().await.payload, payload);
    });
    server.shutdown().await;
}

#[tokio::test]
async fn a_pipelining_client_loses_nothing_while_memory_is_low() {
    let server = Server::start().await;
    server.broker().memory().set_watermarks(LOW);
    let (mut reader, _) = Client::connect(&server, durable(Protocol::V5, "reader")).await;
    reader.subscribe("t", QoS::AtLeastOnce).await;
    let (mut writer, _) = Client::connect(&server, transient(Protocol::V311, "writer")).await;
    let payload = |number: u16| "x".repeat(usize::from(number) * 97);
    writer
        .send_all(
            (1..=60).map(|number| Packet::Publish(publish("t", &payload(number), QoS::AtLeastOnce, number))),
        )
        .await;
    for number in 1..=60 {
        assert_eq!(writer.next().await, Packet::PubAck(ack(id(number))));
        let received = reader.next_publish().await;
        assert_eq!(received.payload, payload(number));
        reader.send(Packet::PubAck(ack(received.packet_id.unwrap()))).await;
    }
    server.shutdown().await;
}

#[tokio::test]
async fn a_full_node_refuses_new_topics_but_replaces_and_deletes_values() {
    let server = Server::start().await;
    let (mut client, _) = Client::connect(&server, transient(Protocol::V5, "device")).await;
    assert_eq!(retain(&mut client, "old", "on").await, ReasonCode::Success);
    set_state(&server, MemoryState::Full).await;
    assert_eq!(retain(&mut client, "new", "on").await, ReasonCode::QuotaExceeded);
    assert_eq!(retain(&mut client, "old", "off").await, ReasonCode::Success);
    server.broker().memory().allow_growth(0);
    assert_eq!(retain(&mut client, "old", "unknown").await, ReasonCode::QuotaExceeded);
    assert_eq!(retain(&mut client, "old", "OFF").await, ReasonCode::Success);
    assert_eq!(retain(&mut client, "old", "").await, ReasonCode::Success);
    set_state(&server, MemoryState::Available).await;
    assert_eq!(retain(&mut client, "new", "on").await, ReasonCode::Success);
    server.shutdown().await;
}

#[tokio::test]
async fn a_full_node_refuses_new_sessions_and_subscriptions_but_resumes_old_ones() {
    let server = Server::start().await;
    let (mut old, _) = Client::connect(&server, durable(Protocol::V5, "old")).await;
    old.subscribe("t", QoS::AtLeastOnce).await;
    old.cut();
    set_state(&server, MemoryState::Full).await;
    server.broker().memory().allow_growth(0);
    assert_eq!(connack_reason(&server, durable(Protocol::V5, "new")).await, ReasonCode::QuotaExceeded);
    let (mut old, connack) = Client::connect(&server, durable(Protocol::V5, "old")).await;
    assert!(connack.session_present);
    old.subscribe("t", QoS::AtLeastOnce).await;
    old.send(Packet::Subscribe(subscription("other", QoS::AtLeastOnce))).await;
    assert!(
        matches!(old.next().await, Packet::SubAck(suback) if suback.reasons == [ReasonCode::QuotaExceeded])
    );
    let (mut cleaner, _) = Client::connect(&server, transient(Protocol::V5, "cleaner")).await;
    cleaner.subscribe("#", QoS::AtLeastOnce).await;
    server.shutdown().await;
}

#[tokio::test]
async fn only_a_connection_that_is_not_read_is_evicted_for_its_socket_buffers() {
    let server = Server::start().await;
    server.broker().memory().set_watermarks(NO_PACKETS);
    let (mut idle, _) = Client::connect(&server, transient(Protocol::V5, "idle")).await;
    let (mut held, _) = Client::connect(&server, transient(Protocol::V5, "held")).await;
    held.send(Packet::Publish(publish("t", &"x".repeat(3_000), QoS::AtLeastOnce, 1))).await;
    server.broker().evict_stalled(2);
    assert!(
        matches!(held.next().await, Packet::Disconnect(packet) if packet.reason == ReasonCode::QuotaExceeded)
    );
    idle.send(Packet::PingReq).await;
    assert_eq!(idle.next().await, Packet::PingResp);
    server.shutdown().await;
}

#[tokio::test]
async fn long_topic_aliases_count_as_memory_until_their_connection_closes() {
    let server = Server::start().await;
    let memory = server.broker().memory().clone();
    memory.allow_connections(100_000);
    let (mut client, _) = Client::connect(&server, transient(Protocol::V5, "device")).await;
    let topic = TopicName::new("t".repeat(60_000)).ok();
    let define = |alias| {
        Packet::Publish(Publish {
            topic: topic.clone(),
            topic_alias: NonZeroU16::new(alias),
            ..publish("t", "", QoS::AtMostOnce, 0)
        })
    };
    client.send_all([define(1), define(1), Packet::PingReq]).await;
    assert_eq!(client.next().await, Packet::PingResp);
    client.send(define(2)).await;
    assert!(
        matches!(client.next().await, Packet::Disconnect(packet) if packet.reason == ReasonCode::QuotaExceeded)
    );
    client.cut();
    until("the memory is returned", || memory.connection_bytes() == 0).await;
    server.shutdown().await;
}

#[tokio::test]
async fn unreleased_packet_ids_of_mqtt_3_count_as_memory() {
    let server = Server::start().await;
    server.broker().memory().allow_connections(10_000);
    let (mut client, _) = Client::connect(&server, transient(Protocol::V311, "device")).await;
    let mut received = 0;
    while received < 1_000 {
        client.send(Packet::Publish(publish("t", "", QoS::ExactlyOnce, received + 1))).await;
        let Some(Packet::PubRec(_)) = client.next_or_eof().await else { break };
        received += 1;
    }
    assert!((400..500).contains(&received), "{received}");
    client.cut();
    server.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_client_that_is_not_read_because_state_is_full_is_disconnected_after_a_minute() {
    let server = Server::start().await;
    set_state(&server, MemoryState::Full).await;
    server.broker().memory().set_watermarks(LOW);
    let (mut client, _) = Client::connect(&server, transient(Protocol::V311, "device")).await;
    let large = Publish { retain: true, ..publish("new", &"x".repeat(3_000), QoS::AtLeastOnce, 1) };
    client.send(Packet::Publish(large)).await;
    tokio::time::sleep(Duration::from_secs(58)).await;
    assert_eq!(server.connections.counters().connections_current.get(), 1);
    assert_eq!(client.next_or_eof().await, None);
    client.cut();
    server.wait_for_connections(0).await;
    server.shutdown().await;
}

#[tokio::test]
async fn clients_are_rejected_only_while_memory_is_exhausted() {
    let server =
        Server::start_with(Config { busy_jitter: Duration::from_millis(5), ..Config::default() }).await;
    for (watermarks, reason) in [(EXHAUSTED, ReasonCode::ServerBusy), (NO_PACKETS, ReasonCode::Success)] {
        server.broker().memory().set_watermarks(watermarks);
        assert_eq!(connack_reason(&server, transient(Protocol::V5, "late")).await, reason);
    }
    server.shutdown().await;
}

#[tokio::test]
async fn socket_io_clients_must_retry_while_memory_is_exhausted() {
    const CONNECTED: &str = "40{\"sid\"";
    let server = Server::start_with_socketio(Config::default(), Some(SocketIoConfig::default())).await;
    for (watermarks, is_admitted) in [(EXHAUSTED, false), (PLENTY, true)] {
        server.broker().memory().set_watermarks(watermarks);
        let mut browser = Browser::open(&server);
        browser.send("40");
        let received = browser.received(Some(CONNECTED)).await;
        assert_eq!(received.contains(CONNECTED), is_admitted, "{received}");
        // A CONNECT_ERROR would stop the client from reconnecting.
        assert!(!received.contains("44{"), "{received}");
        browser.close().await;
    }
    server.shutdown().await;
}
