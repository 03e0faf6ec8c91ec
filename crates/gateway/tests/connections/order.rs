//! Tests that pipelined packets take effect in order, up to the client's last packet.

use zwerm_wire::{
    Connect, Disconnect, Packet, PacketType, Protocol, Publish, QoS, ReasonCode, TopicFilter, Unsubscribe,
    Will,
};

use crate::client::{Client, Server, durable, id, publish, subscription, transient};

const VERSIONS: [Protocol; 3] = [Protocol::V31, Protocol::V311, Protocol::V5];

fn disconnect() -> Packet {
    Packet::Disconnect(Disconnect::with_reason(ReasonCode::Success))
}

fn message(topic: &'static str, payload: &str, retain: bool) -> Packet {
    Packet::Publish(Publish { retain, ..publish(topic, payload, QoS::AtMostOnce, 0) })
}

fn unsubscription(filter: &'static str) -> Packet {
    let filters = vec![TopicFilter::new(filter).unwrap()];
    Packet::Unsubscribe(Unsubscribe { packet_id: id(2), user: Vec::new(), filters })
}

/// Returns the payload and retain flag of the next message.
async fn next(client: &mut Client) -> (String, bool) {
    let publish = client.next_publish().await;
    (String::from_utf8(publish.payload.to_vec()).unwrap(), publish.retain)
}

/// Reads `count` packets and returns the messages and the types of the other packets. Replies may be interleaved with
/// messages in any order.
async fn receive(client: &mut Client, count: usize) -> (Vec<(String, bool)>, Vec<PacketType>) {
    let mut messages = Vec::new();
    let mut replies = Vec::new();
    for _ in 0..count {
        match client.next().await {
            Packet::Publish(publish) => {
                messages.push((String::from_utf8(publish.payload.to_vec()).unwrap(), publish.retain));
            }
            answer => replies.push(answer.packet_type()),
        }
    }
    replies.sort_unstable();
    (messages, replies)
}

fn live(payload: &str) -> (String, bool) {
    (payload.into(), false)
}

fn retained(payload: &str) -> (String, bool) {
    (payload.into(), true)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_sent_just_before_closing_are_published() {
    for sends_disconnect in [true, false] {
        let server = Server::start().await;
        let (mut watcher, _) = Client::connect(&server, transient(Protocol::V311, "watcher")).await;
        watcher.subscribe("#", QoS::AtLeastOnce).await;
        for (number, protocol) in VERSIONS.into_iter().enumerate() {
            let retained_text = format!("kept {number}");
            let last = format!("last {number}");
            let (mut client, _) = Client::connect(&server, transient(protocol, "hurried")).await;
            let messages = [message("a", &retained_text, true), message("b", &last, false)];
            client.send_all(messages.into_iter().chain(sends_disconnect.then(disconnect))).await;
            drop(client);
            assert_eq!(
                [next(&mut watcher).await, next(&mut watcher).await],
                [live(&retained_text), live(&last)]
            );
        }
        server.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_before_disconnect_are_applied_and_answered() {
    for protocol in VERSIONS {
        let server = Server::start().await;
        let (mut client, _) = Client::connect(&server, durable(protocol, "c")).await;
        let request = publish("a", "1", QoS::AtLeastOnce, 9);
        let subscribe = Packet::Subscribe(subscription("a", QoS::AtLeastOnce));
        client.send_all([subscribe, Packet::Publish(request), disconnect()]).await;
        assert_eq!(receive(&mut client, 2).await, (Vec::new(), vec![PacketType::PubAck, PacketType::SubAck]));
        assert_eq!(client.next_or_eof().await, None);
        let (mut client, connack) = Client::connect(&server, durable(protocol, "c")).await;
        assert!(connack.session_present || protocol == Protocol::V31);
        assert_eq!(next(&mut client).await, live("1"));
        client.send_all([unsubscription("a"), disconnect()]).await;
        let Packet::UnsubAck(_) = client.next().await else { panic!("expected UNSUBACK") };
        let (mut other, _) = Client::connect(&server, transient(protocol, "other")).await;
        other.send(message("a", "2", false)).await;
        other.assert_silence().await;
        let (mut client, _) = Client::connect(&server, durable(protocol, "c")).await;
        assert_eq!(next(&mut client).await, live("1"), "the unacknowledged message must be redelivered");
        client.assert_silence().await;
        server.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipelined_subscribe_and_request_receives_the_response() {
    let server = Server::start().await;
    let (mut responder, _) = Client::connect(&server, transient(Protocol::V5, "answerer")).await;
    responder.subscribe("question", QoS::AtMostOnce).await;
    for number in 0..20 {
        let (mut client, _) = Client::connect(&server, transient(Protocol::V311, "client")).await;
        let subscribe = Packet::Subscribe(subscription("answer", QoS::AtMostOnce));
        client.send_all([subscribe, message("question", "?", false)]).await;
        assert_eq!(next(&mut responder).await, live("?"));
        responder.send(message("answer", &number.to_string(), false)).await;
        let Packet::SubAck(_) = client.next().await else { panic!("expected SUBACK") };
        assert_eq!(next(&mut client).await, live(&number.to_string()));
    }
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscribe_is_ordered_among_publishes() {
    for connect in [transient(Protocol::V311, "c"), durable(Protocol::V311, "c")] {
        let server = Server::start().await;
        let (mut client, _) = Client::connect(&server, connect).await;
        for round in 0..10 {
            let before = format!("before {round}");
            let after = format!("behind {round}");
            let subscribe = Packet::Subscribe(subscription("a", QoS::AtMostOnce));
            let messages = [message("a", &before, true), subscribe, message("a", &after, false)];
            client
                .send_all(messages.into_iter().chain([unsubscription("a"), message("a", "nobody's", false)]))
                .await;
            let replies = vec![PacketType::SubAck, PacketType::UnsubAck];
            assert_eq!(receive(&mut client, 4).await, (vec![retained(&before), live(&after)], replies));
        }
        client.assert_silence().await;
        server.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disconnect_is_applied_before_an_immediate_reconnect() {
    let server = Server::start().await;
    for _ in 0..20 {
        let (mut client, _) = Client::connect(&server, durable(Protocol::V5, "c")).await;
        let ends = Disconnect { session_expiry: Some(0), ..Disconnect::with_reason(ReasonCode::Success) };
        client.send(Packet::Disconnect(ends)).await;
        let (mut client, connack) = Client::connect(&server, durable(Protocol::V5, "c")).await;
        assert!(!connack.session_present, "the DISCONNECT must have ended the session");
        client
            .send(Packet::Disconnect(Disconnect {
                session_expiry: Some(0),
                ..Disconnect::with_reason(ReasonCode::Success)
            }))
            .await;
        assert_eq!(client.next_or_eof().await, None);
    }
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn previous_will_precedes_messages_of_the_new_connection() {
    let server = Server::start().await;
    let (mut watcher, _) = Client::connect(&server, transient(Protocol::V311, "watcher")).await;
    watcher.subscribe("state", QoS::AtLeastOnce).await;
    let state = publish("state", "offline", QoS::AtLeastOnce, 0);
    let will = Will {
        topic: state.topic.clone().unwrap(),
        payload: state.payload,
        qos: QoS::AtLeastOnce,
        retain: true,
        delay: 0,
        properties: None,
    };
    let device = Connect { will: Some(will), ..transient(Protocol::V311, "device") };
    let (mut before, _) = Client::connect(&server, device.clone()).await;
    for round in 0..20 {
        // The old connection's last message also comes first.
        before.send(message("state", &format!("dying {round}"), true)).await;
        let (mut current, _) = Client::connect(&server, device.clone()).await;
        current.send(message("state", &format!("online {round}"), true)).await;
        assert_eq!(next(&mut watcher).await, live(&format!("dying {round}")));
        assert_eq!(next(&mut watcher).await, live("offline"));
        assert_eq!(next(&mut watcher).await, live(&format!("online {round}")));
        before = current;
    }
    let (mut late, _) = Client::connect(&server, transient(Protocol::V311, "late")).await;
    late.subscribe("state", QoS::AtMostOnce).await;
    assert_eq!(next(&mut late).await, retained("online 19"));
    server.shutdown().await;
}

/// Sends more packets than the driver handles in one turn, but no more than fit in the subscriber's queue.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_backlog_is_processed_after_the_client_closes() {
    let server = Server::start().await;
    let (mut watcher, _) = Client::connect(&server, transient(Protocol::V5, "watcher")).await;
    watcher.subscribe("a", QoS::AtMostOnce).await;
    let (mut client, _) = Client::connect(&server, transient(Protocol::V5, "c")).await;
    client.send_all((0..800).map(|number| message("a", &number.to_string(), number % 100 == 0))).await;
    drop(client);
    for number in 0..800 {
        assert_eq!(next(&mut watcher).await, live(&number.to_string()));
    }
    server.shutdown().await;
}
