//! Tests that Socket.IO sockets are located by their IDs, without routes.

use zwerm_broker::{Config, recoverable_socket, transient_socket};
use zwerm_routing::Destination;
use zwerm_wire::{QoS, ReasonCode};

use crate::client::{Brokers, Client, WithBrokers as _, publish, sub_filter};

async fn listen(mut client: Client, socket: &str) -> Client {
    let filters = vec![sub_filter(&format!("$io/main/to/{socket}/+"), QoS::AtLeastOnce)];
    assert_eq!(client.subscribe(filters, 0).await, [ReasonCode::GrantedQoS1]);
    client
}

async fn emit(publisher: &mut Client, socket: &str, payload: &str) {
    let event = publish(&format!("$io/main/to/{socket}/hello"), payload, QoS::AtLeastOnce, 1);
    assert_eq!(publisher.publish_accepted(event).await, ReasonCode::Success);
}

/// Returns the destinations that have routes on the publisher's node.
fn destinations(world: &Brokers) -> Vec<Destination> {
    world.cluster(2).control.routes().destinations().collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn socket_needs_no_route_but_other_subscribers_do() {
    let world = Brokers::formed(Config::default()).await;
    let id = transient_socket(1, 7);
    let mut socket = listen(world.client(1, &id).await, &id).await;
    assert_eq!(destinations(&world), []);
    let mut publisher = world.client(2, "p").await;
    emit(&mut publisher, &id, "first").await;

    let mut remote = listen(world.client(3, "far").await, &id).await;
    let mut local = listen(world.client(1, "near").await, "+").await;
    assert_eq!(destinations(&world), [Destination::Node(1), Destination::Node(3)]);
    emit(&mut publisher, &id, "second").await;
    emit(&mut publisher, &id, "third").await;
    assert_eq!(socket.payloads(3).await, ["first", "second", "third"]);
    for listener in [&mut remote, &mut local] {
        assert_eq!(listener.payloads(2).await, ["second", "third"]);
    }
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_are_queued_for_an_offline_socket_without_a_shard_route() {
    let world = Brokers::formed(Config::default()).await;
    let id = recoverable_socket(&[7; 32]);
    let socket = listen(world.durable(1, &id).await, &id).await;
    assert_eq!(destinations(&world), [Destination::Node(1)]);
    socket.disconnect().await;
    let mut publisher = world.client(2, "p").await;
    emit(&mut publisher, &id, "missed").await;
    let mut socket = world.durable(3, &id).await;
    emit(&mut publisher, &id, "live").await;
    assert_eq!(socket.payloads(2).await, ["missed", "live"]);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replies_are_queued_in_order_without_a_shard_route() {
    let world = Brokers::formed(Config::default()).await;
    let id = recoverable_socket(&[7; 32]);
    let mut socket = listen(world.durable(1, &id).await, &id).await;
    socket.subscribe(vec![sub_filter(&format!("$io/main/to/{id}/+/+"), QoS::AtLeastOnce)], 0).await;
    assert_eq!(destinations(&world), [Destination::Node(1)]);
    let mut publisher = world.client(2, "p").await;
    emit(&mut publisher, &id, "event").await;
    let answer = publish(&format!("$io/main/to/{id}/hello/7"), "answer", QoS::AtLeastOnce, 1);
    assert_eq!(publisher.publish_accepted(answer).await, ReasonCode::Success);
    assert_eq!(socket.payloads(2).await, ["event", "answer"]);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn event_for_an_unknown_socket_is_acknowledged() {
    let world = Brokers::formed(Config::default()).await;
    let mut publisher = world.client(2, "p").await;
    for id in [transient_socket(1, 7), transient_socket(99, 7), recoverable_socket(&[7; 32])] {
        emit(&mut publisher, &id, "anybody?").await;
    }
    world.shutdown().await;
}
