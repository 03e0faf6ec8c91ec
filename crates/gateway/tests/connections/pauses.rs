//! Tests that a single node keeps its connections when it is paused (P15). A jump of Tokio's clock stands for the pause.

use std::time::Duration;

use zwerm_gateway::Config;
use zwerm_gateway_socketio::SocketIoConfig;
use zwerm_wire::{Connect, MessageProperties, Packet, Protocol, Publish, QoS, ReasonCode, TopicName};

use crate::browser::Browser;
use crate::client::{Client, Server, publish, transient};

async fn pause(duration: Duration) {
    tokio::time::pause();
    tokio::time::advance(duration).await;
    tokio::time::resume();
}

#[tokio::test]
async fn keep_alive_does_not_count_a_pause() {
    let server = Server::start().await;
    let connect = Connect { keep_alive: 30, ..transient(Protocol::V5, "device") };
    let (mut client, _) = Client::connect(&server, connect).await;
    client.subscribe("t", QoS::AtMostOnce).await;
    for _ in 0..3 {
        pause(Duration::from_secs(3_600)).await;
        // A new client needs the lease, so the overdue timers have run when it is connected.
        let (mut other, _) = Client::connect(&server, transient(Protocol::V5, "other")).await;
        other.publish("t", "resumed").await;
        assert_eq!(client.next_publish().await.payload, "resumed");
    }
    client.assert_silence().await;
    server.shutdown().await;
}

#[tokio::test]
async fn silent_client_still_times_out_after_a_pause() {
    let server = Server::start().await;
    let connect = Connect { keep_alive: 1, ..transient(Protocol::V5, "dead") };
    let (mut client, _) = Client::connect(&server, connect).await;
    pause(Duration::from_secs(3_600)).await;
    let Packet::Disconnect(disconnect) = client.next().await else { panic!("expected DISCONNECT") };
    assert_eq!(disconnect.reason, ReasonCode::KeepAliveTimeout);
    server.shutdown().await;
}

#[tokio::test]
async fn socket_survives_a_pause_and_gets_the_request_that_waited_for_the_lease() {
    let server = Server::start_with_socketio(Config::default(), Some(SocketIoConfig::default())).await;
    let (mut back_end, _) = Client::connect(&server, transient(Protocol::V5, "back end")).await;
    back_end.subscribe("answers", QoS::AtMostOnce).await;
    let mut browser = Browser::open(&server);
    browser.received(Some("pingInterval")).await;
    browser.send("40");
    browser.received(Some("40{")).await;
    // The first pause makes the node send a ping, and the second one outlasts its timeout.
    pause(Duration::from_secs(3_600)).await;
    browser.received(Some("\u{1}2")).await;
    pause(Duration::from_secs(3_600)).await;

    let response_topic = Some(TopicName::new("answers").unwrap());
    let properties = Some(Box::new(MessageProperties { response_topic, ..MessageProperties::default() }));
    let request = publish("$io/main/do", r#"{"emit":"news","args":[1]}"#, QoS::AtMostOnce, 0);
    back_end.send(Packet::Publish(Publish { properties, ..request })).await;
    assert_eq!(back_end.next_publish().await.payload, r#"{"ok":true}"#);
    assert!(browser.received(Some("news")).await.contains("news"));
    browser.close().await;
    server.shutdown().await;
}

#[tokio::test]
async fn message_that_expires_while_it_waits_for_a_socket_is_counted() {
    let server = Server::start_with_socketio(Config::default(), Some(SocketIoConfig::default())).await;
    let (mut back_end, _) = Client::connect(&server, transient(Protocol::V5, "back end")).await;
    let mut browser = Browser::open(&server);
    browser.received(Some("pingInterval")).await;
    browser.send("40");
    browser.received(Some("40{")).await;
    // The browser does not read, so these fill all buffers, and later messages stay in the mailbox.
    let filler = format!("\"{}\"", "x".repeat(64 * 1_024));
    for _ in 0..12 {
        back_end.publish("$io/main/all/filler", &filler).await;
    }
    let properties = MessageProperties { message_expiry: Some(1), ..MessageProperties::default() };
    let stale = publish("$io/main/all/stale", "1", QoS::AtMostOnce, 0);
    back_end.send(Packet::Publish(Publish { properties: Some(Box::new(properties)), ..stale })).await;
    back_end.publish("$io/main/all/fresh", "2").await;
    pause(Duration::from_secs(1)).await;

    let received = browser.received(Some("fresh")).await;
    assert!(received.contains("fresh") && !received.contains("stale"));
    assert_eq!(server.connections.counters().messages_dropped_expired_total.get(), 1);
    browser.close().await;
    server.shutdown().await;
}
