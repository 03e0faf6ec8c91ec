//! Tests that a node without a lease acknowledges nothing, and disconnects its clients once it has been declared down.

use std::time::Duration;

use zwerm_broker::{AttachError, Config, Identity};
use zwerm_wire::{QoS, ReasonCode};

use crate::client::{Brokers, WithBrokers as _, connect, publish, sub_filter};
use zwerm_fixture::{soon, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_lease_nothing_is_delivered_or_acknowledged_not_even_afterwards() {
    let config = Config { partition_timeout: Duration::from_secs(600), ..Config::default() };
    let world = Brokers::formed(config).await;
    let mut subscriber = world.client(3, "subscriber").await;
    subscriber.subscribe(vec![sub_filter("t", QoS::AtLeastOnce)], 0).await;
    let mut publisher = world.client(3, "publisher").await;
    publisher.publish_accepted(publish("t", "before", QoS::AtLeastOnce, 1)).await;
    assert_eq!(subscriber.payloads(1).await, ["before"]);

    let incarnation = world.cluster(3).own.incarnation();
    world.isolate(3);
    until("the lease is lost", || !world.cluster(3).lease.is_valid()).await;
    publisher.offer(publish("t", "during", QoS::AtLeastOnce, 2));
    subscriber.take();
    assert_eq!(subscriber.taken_payloads(), ["before"], "the client may have another owner by now");
    // Subscribe on another node. The SUBACK does not wait for a node that is suspended.
    let mut remote = world.client(1, "elsewhere").await;
    remote.subscribe(vec![sub_filter("t", QoS::AtLeastOnce)], 0).await;
    until("the node is declared down", || !world.cluster(1).control.is_up(3, incarnation)).await;
    publisher.offer(publish("t", "missed", QoS::AtLeastOnce, 3));
    publisher.take();
    assert_eq!(publisher.accepted.len(), 1);

    world.rejoin(3);
    assert_eq!(publisher.kicked().await, ReasonCode::UseAnotherServer);
    assert_eq!(subscriber.kicked().await, ReasonCode::UseAnotherServer);
    until("the node is back", || world.cluster(3).lease.is_valid()).await;
    until("the node can route", || world.cluster(3).lease.routing().is_some()).await;
    publisher.take();
    assert_eq!(publisher.accepted.len(), 1, "messages routed with stale routes must not be acknowledged");

    // If this were routed now, it would overtake the earlier messages, which the client resends through another node
    // (P9).
    publisher.offer(publish("t", "overtaking", QoS::AtLeastOnce, 4));
    publisher.take();
    assert_eq!(publisher.accepted.len(), 1);

    let mut next = world.client(3, "next").await;
    assert_eq!(next.publish_accepted(publish("t", "after", QoS::AtLeastOnce, 1)).await, ReasonCode::Success);
    assert_eq!(remote.payloads(1).await, ["after"]);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_redirects_its_clients_after_the_lease_grace_period() {
    let config = Config { partition_timeout: Duration::from_millis(500), ..Config::default() };
    let world = Brokers::formed(config).await;
    let mut client = world.client(2, "c").await;
    world.isolate(2);
    assert_eq!(client.kicked().await, ReasonCode::UseAnotherServer);
    let refused = soon("an immediate rejection", world.app(2).attach(&connect("c"), Identity::default()))
        .await
        .unwrap_err();
    assert_eq!((refused, refused.reason()), (AttachError::Partitioned, ReasonCode::ServerUnavailable));
    world.rejoin(2);
    world.ready().await;
    let accepted = async {
        while world.app(2).attach(&connect("c"), Identity::default()).await.is_err() {
            tokio::time::sleep(Duration::from_millis(3)).await;
        }
    };
    soon("clients are accepted again", accepted).await;
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitioned_peer_delays_acks_until_it_is_declared_down() {
    let world = Brokers::formed(Config::default()).await;
    let mut subscriber = world.client(3, "subscriber").await;
    subscriber.subscribe(vec![sub_filter("t", QoS::AtLeastOnce)], 0).await;
    let mut publisher = world.client(1, "publisher").await;
    world.isolate(3);
    publisher.offer(publish("t", "x", QoS::AtLeastOnce, 1));
    publisher.until("the acknowledgment", |client| !client.accepted.is_empty()).await;
    assert!(
        world.cluster(1).lanes.get(3).is_none(),
        "acknowledged before the subscriber's node was declared down"
    );
    world.rejoin(3);
    world.ready().await;
    world.shutdown().await;
}
