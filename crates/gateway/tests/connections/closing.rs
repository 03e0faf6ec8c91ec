//! Tests of how connections are closed.

use std::time::Duration;

use zwerm_fixture::soon;
use zwerm_gateway::Config;
use zwerm_gateway_socketio::SocketIoConfig;
use zwerm_transport::{MemoryLink, Peer};
use zwerm_wire::{Connect, Packet, Protocol, QoS, ReasonCode, TopicName, Will};

use crate::browser::Browser;
use crate::client::{Client, Server, durable, publish, transient};

async fn assert_disconnected(client: &mut Client, reason: ReasonCode) {
    match client.next().await {
        Packet::Disconnect(disconnect) => assert_eq!(disconnect.reason, reason),
        other => panic!("expected DISCONNECT, got {other:?}"),
    }
    assert_eq!(client.next_or_eof().await, None);
}

#[tokio::test]
async fn shutdown_notifies_clients_and_closes_all_connections() {
    let server = Server::start().await;
    let (mut v5, _) = Client::connect(&server, transient(Protocol::V5, "five")).await;
    let (mut v311, _) = Client::connect(&server, durable(Protocol::V311, "three")).await;
    server.wait_for_connections(2).await;
    server.stop.cancel();
    assert_disconnected(&mut v5, ReasonCode::ServerShuttingDown).await;
    assert_eq!(v311.next_or_eof().await, None);
    drop((v5, v311));
    server.wait_for_connections(0).await;
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fenced_node_sends_the_configured_server_reference() {
    for reference in [None, Some("mqtt.example:1883")] {
        let server_reference = reference.map(Into::into);
        let server = Server::start_with(Config { server_reference, ..Config::default() }).await;
        let (mut client, _) = Client::connect(&server, transient(Protocol::V5, "c")).await;
        server.fence.fenced();
        let Packet::Disconnect(disconnect) = client.next().await else { panic!("expected DISCONNECT") };
        assert_eq!(disconnect.reason, ReasonCode::UseAnotherServer);
        assert_eq!(disconnect.server_reference.as_deref(), reference);
        assert_eq!(client.next_or_eof().await, None);
        server.shutdown().await;
    }
}

#[tokio::test]
async fn drain_disconnects_clients_according_to_their_version() {
    for reason in [ReasonCode::UseAnotherServer, ReasonCode::ServerMoved] {
        let server_reference = Some("b.example:1883".into());
        let server = Server::start_with(Config { server_reference, ..Config::default() }).await;
        let (mut v5, _) = Client::connect(&server, transient(Protocol::V5, "five")).await;
        let (mut v311, _) = Client::connect(&server, durable(Protocol::V311, "three")).await;
        let (mut v31, _) = Client::connect(&server, transient(Protocol::V31, "old")).await;
        let mut drain = server.broker().drain_clients();
        assert_eq!(
            [
                drain.disconnect_next(1, reason),
                drain.disconnect_next(5, reason),
                drain.disconnect_next(5, reason)
            ],
            [1, 2, 0]
        );
        let Packet::Disconnect(reply) = v5.next().await else { panic!("expected DISCONNECT") };
        assert_eq!((reply.reason, reply.server_reference.as_deref()), (reason, Some("b.example:1883")));
        assert_eq!(v5.next_or_eof().await, None);
        assert_eq!(v311.next_or_eof().await, None, "MQTT 3.x has no DISCONNECT from the server");
        assert_eq!(v31.next_or_eof().await, None);
        drop((v5, v311, v31));
        server.wait_for_connections(0).await;
        assert_eq!(server.broker().counters().kicked_draining.get(), 3);
        let (_, connack) = Client::connect(&server, durable(Protocol::V311, "three")).await;
        assert!(connack.session_present, "the session must be kept");
        server.shutdown().await;
    }
}

#[tokio::test]
async fn closed_accept_gate_rejects_new_clients_only() {
    let server_reference = Some("b.example:1883".into());
    let server = Server::start_with(Config { server_reference, ..Config::default() }).await;
    let (mut inside, _) = Client::connect(&server, transient(Protocol::V5, "inside")).await;
    let gate = server.connections.accept_gate();
    gate.close(ReasonCode::UseAnotherServer);
    let reply = Client::send_connect(&server, transient(Protocol::V5, "late")).await.next_connack().await;
    assert_eq!(reply.reason, ReasonCode::UseAnotherServer);
    assert_eq!(reply.properties.server_reference.as_deref(), Some("b.example:1883"));
    let reply = Client::send_connect(&server, transient(Protocol::V311, "late")).await.next_connack().await;
    assert_eq!(reply.reason, ReasonCode::ServerUnavailable, "return code 3");
    inside.assert_silence().await;
    gate.open();
    let (_late, _) = Client::connect(&server, transient(Protocol::V5, "late")).await;
    server.shutdown().await;
}

/// The runtime has one thread, so all CONNECTs are read before the first one can be answered.
#[tokio::test]
async fn excess_connects_are_rejected_as_busy_and_counted() {
    let jitter = Duration::from_millis(5);
    let config = Config { max_handshakes: 1, max_waiting: 3, busy_jitter: jitter, ..Config::default() };
    let server = Server::start_with(config).await;
    let mut clients = Vec::new();
    for id in ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"] {
        for protocol in [Protocol::V5, Protocol::V311] {
            let id: &'static str = String::leak(format!("{id}-{protocol:?}"));
            clients.push((protocol, Client::send_connect(&server, transient(protocol, id)).await));
        }
    }
    let mut accepted = 0;
    let mut busy = 0;
    for (protocol, client) in &mut clients {
        let reply = client.next_connack().await.reason;
        let busy_reason =
            if *protocol == Protocol::V5 { ReasonCode::ServerBusy } else { ReasonCode::ServerUnavailable };
        match reply {
            ReasonCode::Success => accepted += 1,
            reply => {
                assert_eq!(reply, busy_reason);
                busy += 1;
            }
        }
    }
    assert!(accepted >= 4 && busy > 0, "{accepted} accepted, {busy} rejected");
    assert_eq!(server.connections.counters().connects_busy_total.get(), busy);
    drop(clients);
    let (_later, _) = Client::connect(&server, transient(Protocol::V5, "later")).await;
    server.shutdown().await;
}

#[tokio::test]
async fn a_client_that_has_left_when_its_wait_ends_is_not_kept_for_a_rejection() {
    let (busy_after, busy_jitter) = (Duration::from_millis(10), Duration::from_hours(24 * 365));
    let server =
        Server::start_with(Config { max_handshakes: 1, busy_after, busy_jitter, ..Config::default() }).await;
    let _permit = server.connections.shared().connect_permit().await;
    let (client_end, server_end) = MemoryLink::pair(1_024);
    let client = Client::send_connect_over(client_end, transient(Protocol::V5, "c")).await;
    let serving = server.connections.clone().serve(server_end, Peer::local(), server.stop.child_token());
    let mut serving = Box::pin(serving);
    assert!(futures::poll!(&mut serving).is_pending());
    drop(client);
    soon("the connection ends", serving).await;
    assert_eq!(server.connections.counters().connects_busy_total.get(), 1);
    let events = server.broker().client_events("c", 2);
    assert!(matches!(&events[..], [event] if event.detail.starts_with("ServerBusy")), "{events:?}");
    server.shutdown().await;
}

#[tokio::test]
async fn a_browser_that_leaves_while_it_waits_is_not_attached() {
    let busy_after = Duration::from_secs(3_600);
    let config = Config { max_handshakes: 1, busy_after, ..Config::default() };
    let server = Server::start_with_socketio(config, Some(SocketIoConfig::default())).await;
    let permit = server.connections.shared().connect_permit().await;
    let mut browser = Browser::open(&server);
    browser.received(Some("pingInterval")).await;
    browser.send("40");
    browser.send("1");
    browser.received(None).await;
    drop(permit);
    browser.close().await;
    assert_eq!(server.connections.counters().connects_given_up_total.get(), 1);
    server.shutdown().await;
}

/// The runtime has one thread, so the server sees the CONNECT and the EOF together, as it would after a long accept
/// backlog.
#[tokio::test]
async fn abandoned_connect_does_not_take_over_a_newer_connection() {
    let server = Server::start().await;
    let (mut newer, _) = Client::connect(&server, durable(Protocol::V5, "c")).await;
    newer.subscribe("t", QoS::AtLeastOnce).await;
    for protocol in [Protocol::V5, Protocol::V311] {
        drop(Client::send_connect(&server, transient(protocol, "c")).await);
    }
    server.wait_for_connections(1).await;
    newer.assert_silence().await;
    let (mut publisher, _) = Client::connect(&server, transient(Protocol::V5, "p")).await;
    publisher.publish("t", "still here").await;
    assert_eq!(newer.next_publish().await.payload, "still here");
    server.shutdown().await;
}

#[tokio::test]
async fn client_that_leaves_during_its_claim_keeps_only_a_delayed_will() {
    let server = Server::start().await;
    let (mut watcher, _) = Client::connect(&server, transient(Protocol::V5, "w")).await;
    watcher.subscribe("will", QoS::AtLeastOnce).await;
    for (payload, delay) in [("immediate", 0), ("delayed", 1)] {
        let (topic, payload) = (TopicName::new("will").unwrap(), payload.into());
        let will = Will { topic, payload, qos: QoS::AtLeastOnce, retain: false, delay, properties: None };
        let connect = Connect { will: Some(will), ..transient(Protocol::V5, "c") };
        let (client_end, server_end) = MemoryLink::pair(1_024);
        let client = Client::send_connect_over(client_end, connect).await;
        let serving = server.connections.clone().serve(server_end, Peer::local(), server.stop.child_token());
        let mut serving = Box::pin(serving);
        assert!(futures::poll!(&mut serving).is_pending());
        drop(client);
        serving.await;
    }
    assert_eq!(watcher.next_publish().await.payload, "delayed");
    server.shutdown().await;
}

/// A client need not wait for CONNACK (MQTT 5.0 section 3.1.4), so this CONNECT does not count as abandoned.
#[tokio::test]
async fn client_that_publishes_and_closes_before_connack_is_served() {
    let server = Server::start().await;
    let (mut subscriber, _) = Client::connect(&server, transient(Protocol::V5, "s")).await;
    subscriber.subscribe("t", QoS::AtLeastOnce).await;
    let mut pipelining = Client::send_connect(&server, transient(Protocol::V5, "hasty")).await;
    pipelining.send(Packet::Publish(publish("t", "in a hurry", QoS::AtLeastOnce, 1))).await;
    drop(pipelining);
    assert_eq!(subscriber.next_publish().await.payload, "in a hurry");
    server.shutdown().await;
}

#[tokio::test]
async fn takeover_closes_the_old_connection_and_keeps_the_session() {
    let server = Server::start().await;
    let (mut before, _) = Client::connect(&server, durable(Protocol::V5, "c")).await;
    before.subscribe("t", QoS::AtLeastOnce).await;
    let (mut after, connack) = Client::connect(&server, durable(Protocol::V5, "c")).await;
    assert!(connack.session_present);
    assert_disconnected(&mut before, ReasonCode::SessionTakenOver).await;
    drop(before);
    server.wait_for_connections(1).await;
    let (mut publisher, _) = Client::connect(&server, transient(Protocol::V5, "p")).await;
    publisher.publish("t", "goes on").await;
    assert_eq!(after.next_publish().await.payload, "goes on");
    server.shutdown().await;
}
