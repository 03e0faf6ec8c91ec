//! Tests of the connect and publish rate limits.

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use zwerm_gateway::{ClientRate, Config};
use zwerm_wire::{Connect, Packet, Protocol, QoS, ReasonCode};

use crate::authentication::connack_reason;
use crate::client::{Client, Server, publish, transient};
use crate::transports::log;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connect_rate_is_limited_per_client_id() {
    let server = Server::start_with(Config { reconnects: 3, ..Config::default() }).await;
    for _ in 0..3 {
        assert_eq!(connack_reason(&server, transient(Protocol::V5, "loop")).await, ReasonCode::Success);
    }
    for (protocol, expected) in
        [(Protocol::V5, ReasonCode::ConnectionRateExceeded), (Protocol::V311, ReasonCode::ServerUnavailable)]
    {
        assert_eq!(connack_reason(&server, transient(protocol, "loop")).await, expected);
        assert_eq!(connack_reason(&server, transient(protocol, "other")).await, ReasonCode::Success);
    }
    assert_eq!(server.connections.counters().connects_too_often_total.get(), 2);
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn duplicate_client_id_is_logged() {
    log::capture();
    let server = Server::start().await;
    let mut before = None;
    for _ in 0..=20 {
        let (client, _) = Client::connect(&server, transient(Protocol::V5, "twin")).await;
        before = Some(client);
    }
    drop(before);
    log::wait_for(&["\"twin\"", "two clients may be using the same client ID"]).await;
    server.shutdown().await;
}

fn rate(messages: u32, bytes: u32) -> Config {
    let client_rate = ClientRate { messages: NonZeroU32::new(messages), bytes: NonZeroU32::new(bytes) };
    Config { client_rate, ..Config::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn publish_rate_limit_throttles_without_loss() {
    let server = Server::start_with(rate(10, 0)).await;
    let (mut client, _) = Client::connect(&server, transient(Protocol::V5, "fast")).await;
    let start = Instant::now();
    let messages = (1..=15).map(|id| Packet::Publish(publish("t", "x", QoS::AtLeastOnce, id)));
    client.send_all(messages).await;
    for id in 1..=15 {
        let Packet::PubAck(ack) = client.next().await else { panic!("expected PUBACK") };
        assert_eq!(ack.packet_id.get(), id);
    }
    // The first ten pass as a burst, and then one passes every 100 ms.
    assert!(start.elapsed() >= Duration::from_millis(400), "{:?}", start.elapsed());
    assert!(server.connections.counters().clients_held_total.get() > 0);
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_alive_does_not_expire_while_throttled() {
    let server = Server::start_with(rate(0, 1_000)).await;
    let connect = Connect { keep_alive: 1, ..transient(Protocol::V5, "large") };
    let (mut client, _) = Client::connect(&server, connect).await;
    let start = Instant::now();
    let large = Packet::Publish(publish("t", &"x".repeat(4_000), QoS::AtLeastOnce, 1));
    client.send_all([large, Packet::PingReq]).await;
    assert!(
        matches!(client.next().await, Packet::PubAck(_)),
        "a throttled client must still receive acknowledgments"
    );
    // The pause is twice as long as the keep-alive timeout.
    assert_eq!(client.next().await, Packet::PingResp);
    assert!(start.elapsed() >= Duration::from_millis(2_900), "{:?}", start.elapsed());
    server.shutdown().await;
}
