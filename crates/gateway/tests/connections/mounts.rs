//! Tests of mount points. `isolation.rs` shows that they keep tenants apart.

use zwerm_gateway::Config;
use zwerm_gateway_socketio::SocketIoConfig;
use zwerm_wire::{Connect, Packet, Protocol, Publish, QoS, ReasonCode, TopicName, Will};

use crate::acl::set_policy;
use crate::authentication::connack_reason;
use crate::browser::Browser;
use crate::client::{Client, Server, durable, publish, subscription, transient};

/// Mounts each user under its name. Anonymous clients are back ends that see all of them.
pub const TENANTS: &str = r#"
[role.anonymous]
rules = []
mount_point = "t/"
[role.everyone]
rules = [{ allow = "all" }]
mount_point = "t/%u/"
"#;

pub fn as_user(user: &str, connect: Connect) -> Connect {
    Connect { username: Some(user.into()), ..connect }
}

pub fn will(topic: &str, payload: &str) -> Will {
    let topic = TopicName::new(topic).unwrap();
    Will {
        topic,
        payload: payload.to_owned().into(),
        qos: QoS::AtLeastOnce,
        retain: false,
        delay: 0,
        properties: None,
    }
}

async fn next_topic(client: &mut Client) -> String {
    client.next_publish().await.topic.unwrap().to_string()
}

#[tokio::test]
async fn every_kind_of_message_gains_and_loses_the_prefix() {
    let server = Server::start().await;
    set_policy(&server.broker(), TENANTS).await;
    let (mut backend, _) = Client::connect(&server, transient(Protocol::V5, "backend")).await;
    backend.subscribe("ann/+", QoS::AtMostOnce).await;
    let (mut sender, _) = Client::connect(&server, transient(Protocol::V5, "sender")).await;
    let (mut reader, _) = Client::connect(&server, as_user("ann", durable(Protocol::V311, "reader"))).await;
    reader.subscribe("#", QoS::AtLeastOnce).await;
    // `t/ann/#` also matches these topics, which have no name inside the mount.
    sender.publish("ann", "parent").await;
    sender.publish("ann/$SYS/x", "reserved").await;
    let connect = Connect { will: Some(will("will", "")), ..transient(Protocol::V5, "") };
    let (mut device, connack) = Client::connect(&server, as_user("ann", connect)).await;
    assert!(connack.properties.assigned_client_id.unwrap().starts_with("zwerm-"));
    for (topic, seen) in [("plain", "plain"), ("$delayed/1/later", "later")] {
        device.publish(topic, "").await;
        assert_eq!(next_topic(&mut reader).await, seen);
        assert_eq!(next_topic(&mut backend).await, format!("ann/{seen}"));
    }
    device.cut();
    assert_eq!(next_topic(&mut reader).await, "will");
    assert_eq!(next_topic(&mut backend).await, "ann/will");
    server.shutdown().await;
}

#[tokio::test]
async fn topic_aliases_stand_for_the_topics_that_the_client_sees() {
    let server = Server::start().await;
    set_policy(&server.broker(), TENANTS).await;
    let mut connect = as_user("ann", transient(Protocol::V5, "c"));
    connect.properties.topic_alias_maximum = Some(1);
    let (mut client, _) = Client::connect(&server, connect).await;
    client.subscribe("long/topic", QoS::AtMostOnce).await;
    let first = Publish { topic_alias: 1.try_into().ok(), ..publish("long/topic", "", QoS::AtMostOnce, 0) };
    for message in [first.clone(), Publish { topic: None, ..first }] {
        client.send(Packet::Publish(message.clone())).await;
        assert_eq!(client.next_publish().await, message);
    }
    server.shutdown().await;
}

#[tokio::test]
async fn refusals_name_the_mount_point() {
    let server = Server::start_with_socketio(Config::default(), Some(SocketIoConfig::default())).await;
    set_policy(&server.broker(), TENANTS).await;
    let (mut client, _) = Client::connect(&server, as_user("ann", transient(Protocol::V5, "c"))).await;
    let filters = ["$SYS/#", "$share/g/$events/#", "$exclusive/$io/#"]
        .map(|filter| Packet::Subscribe(subscription(filter, QoS::AtMostOnce)));
    let topics = ["$io/main/do", "$delayed/1/$SYS/a"]
        .map(|topic| Packet::Publish(publish(topic, "{}", QoS::AtLeastOnce, 1)));
    for packet in filters.into_iter().chain(topics) {
        client.send(packet).await;
        let reply = format!("{:?}", client.next().await);
        assert!(reply.contains("NotAuthorized") && reply.contains("mount point cannot use $SYS"), "{reply}");
    }
    let with_will = Connect { will: Some(will("$events/x", "")), ..transient(Protocol::V5, "d") };
    for connect in [as_user("ann/x", transient(Protocol::V5, "d")), as_user("ann", with_will)] {
        let connack = Client::send_connect(&server, connect).await.next_connack().await;
        assert_eq!(connack.reason, ReasonCode::NotAuthorized);
        assert!(connack.properties.reason_string.unwrap().contains("mount point"));
    }
    let mut browser = Browser::open(&server);
    browser.send("40");
    assert!(browser.received(Some("cannot use Socket.IO")).await.contains("cannot use Socket.IO"));
    browser.close().await;
    assert_eq!(server.broker().counters().mount_refused.get(), 8);
    server.shutdown().await;
}

#[tokio::test]
async fn a_client_is_disconnected_when_its_mount_point_changes() {
    let server = Server::start().await;
    let impostor = transient(Protocol::V5, "$mount/t/ann//c");
    assert_eq!(connack_reason(&server, impostor).await, ReasonCode::ClientIdentifierNotValid);
    for policy in [TENANTS.to_owned(), TENANTS.replace("t/%u/", "u/%u/")] {
        let (mut client, _) = Client::connect(&server, as_user("ann", transient(Protocol::V311, "c"))).await;
        set_policy(&server.broker(), &policy).await;
        assert_eq!(client.next_or_eof().await, None);
    }
    server.shutdown().await;
}

#[tokio::test]
async fn a_tenant_cannot_use_up_the_connect_rate_of_another() {
    let server = Server::start_with(Config { reconnects: 1, ..Config::default() }).await;
    set_policy(&server.broker(), TENANTS).await;
    for (user, reason) in [
        ("ann", ReasonCode::Success),
        ("ann", ReasonCode::ConnectionRateExceeded),
        ("bob", ReasonCode::Success),
    ] {
        assert_eq!(connack_reason(&server, as_user(user, transient(Protocol::V5, "c"))).await, reason);
    }
    server.shutdown().await;
}
