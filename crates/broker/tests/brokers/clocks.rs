//! Tests that clock skew between nodes does not expire short-lived messages early.

use std::collections::BTreeMap;

use zwerm_broker::Config;
use zwerm_wire::{Publish, QoS};

use crate::client::{Brokers, WithBrokers as _, publish, sub_filter};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_survive_clock_skew_larger_than_their_expiry() {
    let mut world = Brokers::new(3);
    world.clock_skews = BTreeMap::from([(1, -900_000), (3, 900_000)]);
    world.form(&Config::default()).await;
    let mut offline = world.durable(2, "away").await;
    offline.subscribe(vec![sub_filter("t/#", QoS::AtLeastOnce)], 0).await;
    offline.disconnect().await;
    // Each node publishes to several topics, so that the messages reach shards with leaders on every node.
    for node in 1..=3 {
        let mut publisher = world.client(node, &format!("publisher {node}")).await;
        for number in 1..=8 {
            let topic = format!("t/{node}/{number}");
            let message = Publish { retain: true, ..publish(&topic, &topic, QoS::AtLeastOnce, number) };
            publisher.publish_expiring(message, 300);
        }
        publisher.until("all are committed", |client| client.accepted.len() == 8).await;
    }
    for node in 1..=3 {
        let mut late = world.client(node, &format!("late {node}")).await;
        late.subscribe(vec![sub_filter("t/#", QoS::AtLeastOnce)], 0).await;
        late.payloads(24).await;
    }
    let mut resumed = world.durable(3, "away").await;
    resumed.payloads(24).await;
    world.shutdown().await;
}
