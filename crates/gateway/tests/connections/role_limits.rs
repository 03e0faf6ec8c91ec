//! Tests of the limits of roles on one node.

use tokio::task::JoinHandle;
use zwerm_fixture::until;
use zwerm_gateway::Config;
use zwerm_gateway_socketio::SocketIoConfig;
use zwerm_wire::{Connect, MessageProperties, Packet, Protocol, Publish, QoS, ReasonCode, Subscribe};

use crate::acl::set_policy;
use crate::authentication::connack_reason;
use crate::browser::Browser;
use crate::client::{Client, Server, ack, durable, publish, subscription, transient};
use crate::mounts::{TENANTS, as_user, will};

async fn set_limits(server: &Server, limits: &str) {
    set_policy(
        &server.broker(),
        &format!("[role.everyone]\nrules = [{{ allow = \"all\" }}]\nlimits = {{ {limits} }}"),
    )
    .await;
}

/// Simulates another node, which has one connection of each user and tenant.
fn other_node(server: &Server) -> JoinHandle<()> {
    let broker = server.broker();
    tokio::spawn(async move {
        loop {
            broker.count_requests().await.into_iter().for_each(|request| request.reply(1));
        }
    })
}

#[tokio::test]
async fn connections_are_limited_per_mount_point() {
    use ReasonCode::{QuotaExceeded, Success};
    let server = Server::start().await;
    let other_node = other_node(&server);
    let limits = "limits = { max_connections = 2, max_tenant_connections = 3 }";
    let mut open = Vec::new();
    set_policy(&server.broker(), &(TENANTS.replace("%u", "acme") + limits)).await;
    for (user, id, expected) in [
        ("gateway", "a", Success),
        ("gateway", "b", QuotaExceeded),
        ("pump", "b", Success),
        ("valve", "c", QuotaExceeded),
        ("pump", "b", Success),
    ] {
        let mut client = Client::send_connect(&server, as_user(user, transient(Protocol::V5, id))).await;
        assert_eq!(client.next_connack().await.reason, expected, "{user} {id}");
        open.push(client);
    }
    set_policy(&server.broker(), &(TENANTS.replace("%u", "%c") + limits)).await;
    for tenant in ["bolt", "cargo"] {
        open.push(Client::connect(&server, as_user("gateway", transient(Protocol::V5, tenant))).await.0);
    }
    other_node.abort();
    server.shutdown().await;
}

#[tokio::test]
async fn a_subscriber_that_keeps_up_survives_a_burst_above_the_limits_of_its_role() {
    let server = Server::start_with_mailboxes(10_000).await;
    set_limits(&server, "max_queued_bytes = 2500, max_queued_messages = 2").await;
    let mut connect = transient(Protocol::V5, "reader");
    connect.properties.receive_maximum = 1.try_into().ok();
    let (mut reader, _) = Client::connect(&server, connect).await;
    reader.subscribe("a", QoS::AtLeastOnce).await;
    let (mut publisher, _) = Client::connect(&server, transient(Protocol::V5, "p")).await;
    for _ in 0..100 {
        publisher.publish("a", &"x".repeat(1_000)).await;
    }
    for _ in 0..100 {
        let packet_id = reader.next_publish().await.packet_id.unwrap();
        reader.send(Packet::PubAck(ack(packet_id))).await;
    }
    server.shutdown().await;
}

#[tokio::test]
async fn properties_count_toward_the_size_of_a_queue() {
    let server = Server::start().await;
    set_limits(&server, "max_queued_bytes = 2500").await;
    let (mut away, _) = Client::connect(&server, durable(Protocol::V5, "away")).await;
    away.subscribe("a", QoS::AtLeastOnce).await;
    away.cut();
    server.wait_for_connections(0).await;
    let mut connect = transient(Protocol::V5, "slow");
    connect.properties.receive_maximum = 1.try_into().ok();
    let (mut slow, _) = Client::connect(&server, connect).await;
    slow.subscribe("a", QoS::AtLeastOnce).await;
    let (mut publisher, _) = Client::connect(&server, transient(Protocol::V5, "p")).await;
    let properties = MessageProperties {
        user: vec![("k".into(), "x".repeat(1_000).into())],
        ..MessageProperties::default()
    };
    for number in 1..=9 {
        let message = Publish {
            properties: Some(properties.clone().into()),
            ..publish("a", &number.to_string(), QoS::AtLeastOnce, 1)
        };
        publisher.send(Packet::Publish(message)).await;
        assert!(matches!(publisher.next().await, Packet::PubAck(_)));
    }
    until("the slow subscriber is disconnected", || server.broker().counters().limited_queues.get() == 1)
        .await;
    let (mut away, _) = Client::connect(&server, durable(Protocol::V5, "away")).await;
    assert_eq!(away.next_publish().await.payload, "8");
    server.shutdown().await;
}

#[tokio::test]
async fn connections_are_limited_per_user() {
    let server = Server::start().await;
    let other_node = other_node(&server);
    let connect = |user, id| as_user(user, transient(Protocol::V5, id));
    let earlier = Client::connect(&server, connect("ann", "a")).await;
    set_limits(&server, "max_connections = 3").await;
    let is_counted = || server.broker().count_connections(&[(zwerm_broker::user_hash("ann"), 0)]) == [1];
    until("the earlier connection counts", is_counted).await;
    let _second = Client::connect(&server, connect("ann", "b")).await;
    assert_eq!(connack_reason(&server, connect("ann", "c")).await, ReasonCode::QuotaExceeded);
    assert_eq!(connack_reason(&server, connect("bob", "d")).await, ReasonCode::Success);
    let _takeover = Client::connect(&server, connect("ann", "b")).await;
    drop(earlier);
    until("the closed connection no longer counts", is_counted).await;
    assert_eq!(connack_reason(&server, connect("ann", "c")).await, ReasonCode::Success);
    other_node.abort();
    server.shutdown().await;
}

#[tokio::test]
async fn a_session_is_limited_in_subscriptions_expiry_and_queue_size() {
    use ReasonCode::{GrantedQoS1, QuotaExceeded};
    for queue in ["max_queued_messages = 2", "max_queued_bytes = 2500"] {
        let server = Server::start().await;
        set_limits(&server, &format!("max_subscriptions = 2, max_session_expiry = 600, {queue}")).await;
        for (filters, reasons) in [
            (["a", "b", "c"], [GrantedQoS1, GrantedQoS1, QuotaExceeded]),
            (["c", "a", "a"], [QuotaExceeded, GrantedQoS1, GrantedQoS1]),
        ] {
            let (mut client, connack) = Client::connect(&server, durable(Protocol::V5, "c")).await;
            assert_eq!(connack.properties.session_expiry, Some(600));
            let filters =
                filters.map(|filter| subscription(filter, QoS::AtLeastOnce).filters.remove(0)).into();
            client
                .send(Packet::Subscribe(Subscribe { filters, ..subscription("a", QoS::AtLeastOnce) }))
                .await;
            let Packet::SubAck(suback) = client.next().await else { panic!("expected SUBACK") };
            assert_eq!(suback.reasons, reasons);
        }
        server.wait_for_connections(0).await;
        let (mut publisher, _) = Client::connect(&server, transient(Protocol::V5, "p")).await;
        for number in 1..=4 {
            publisher.publish("a", &number.to_string().repeat(1_000)).await;
        }
        let (mut client, _) = Client::connect(&server, durable(Protocol::V5, "c")).await;
        assert_eq!(client.next_publish().await.payload[0], b'3', "{queue}");
        server.shutdown().await;
    }
}

#[tokio::test]
async fn packets_and_wills_are_limited_in_size() {
    let server = Server::start_with_socketio(Config::default(), Some(SocketIoConfig::default())).await;
    set_limits(&server, "max_packet_size = 100").await;
    let large = "x".repeat(100);
    let with_will = Connect { will: Some(will("t", &large)), ..transient(Protocol::V5, "c") };
    assert_eq!(connack_reason(&server, with_will).await, ReasonCode::PacketTooLarge);
    let (mut client, connack) = Client::connect(&server, transient(Protocol::V5, "c")).await;
    assert_eq!(connack.properties.maximum_packet_size, 100.try_into().ok());
    client.send(Packet::Publish(publish("t", &large, QoS::AtMostOnce, 0))).await;
    assert!(
        matches!(client.next().await, Packet::Disconnect(end) if end.reason == ReasonCode::PacketTooLarge)
    );
    let mut browser = Browser::open(&server);
    browser.send("40");
    assert!(browser.received(Some("40{")).await.contains("40{"));
    browser.send(&format!("42[\"{large}\"]"));
    until("the socket is closed", || server.broker().connections() == 0).await;
    browser.close().await;
    server.shutdown().await;
}

#[tokio::test]
async fn publishing_is_throttled_without_loss() {
    for limit in ["max_publish_rate = 2", "max_publish_bytes_rate = 16"] {
        let server = Server::start().await;
        set_limits(&server, limit).await;
        let (mut client, _) = Client::connect(&server, transient(Protocol::V5, "c")).await;
        client.send_all((1..=4).map(|id| Packet::Publish(publish("t", "", QoS::AtLeastOnce, id)))).await;
        for id in 1..=4 {
            assert!(matches!(client.next().await, Packet::PubAck(ack) if ack.packet_id.get() == id));
        }
        assert!(server.connections.counters().clients_held_total.get() > 0, "{limit}");
        server.shutdown().await;
    }
}
