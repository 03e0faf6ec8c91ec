//! Tests of persistent sessions that also queue QoS 0 messages.

use zwerm_broker::Config;
use zwerm_wire::{Publish, QoS};

use crate::client::{Brokers, Client, WithBrokers as _, publish, sub_filter};
use zwerm_fixture::until;

/// Publishes two messages with QoS 0, and then one with QoS 1, whose acknowledgment shows that all three are queued.
async fn publish_three(publisher: &mut Client) {
    publisher.offer(publish("t", "a", QoS::AtMostOnce, 0));
    publisher.offer(publish("t", "b", QoS::AtMostOnce, 0));
    publisher.publish_accepted(publish("t", "c", QoS::AtLeastOnce, 1)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn qos0_arrives_once_and_in_order_whether_the_client_is_offline_or_connected() {
    for filter in ["t", "$share/g/t"] {
        let world = Brokers::formed(Config { queue_qos0: true, ..Config::default() }).await;
        let mut subscriber = world.durable(1, "s").await;
        subscriber.subscribe(vec![sub_filter(filter, QoS::AtLeastOnce)], 0).await;
        subscriber.disconnect().await;
        let mut publisher = world.client(2, "p").await;
        publish_three(&mut publisher).await;

        let mut subscriber = world.durable(2, "s").await;
        publish_three(&mut publisher).await;
        assert_eq!(subscriber.payloads(6).await, ["a", "b", "c", "a", "b", "c"], "{filter}");
        let first = &subscriber.taken[0];
        assert_eq!((first.qos, first.packet_id, first.dup), (QoS::AtMostOnce, None, false));
        let queued = || {
            world.cluster(1).replicas.all().values().map(|view| view.state().queued_messages()).sum::<u64>()
        };
        until("only the unacknowledged QoS 1 messages are left", || queued() == 2).await;
        world.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retained_qos0_message_precedes_the_live_ones() {
    let world = Brokers::formed(Config { queue_qos0: true, ..Config::default() }).await;
    let mut publisher = world.client(2, "p").await;
    publisher.offer(Publish { retain: true, ..publish("t", "old", QoS::AtMostOnce, 0) });
    publisher.publish_accepted(publish("fence", "", QoS::AtLeastOnce, 1)).await;
    let mut subscriber = world.durable(1, "s").await;
    subscriber.subscribe(vec![sub_filter("t", QoS::AtLeastOnce)], 0).await;
    publish_three(&mut publisher).await;
    assert_eq!(subscriber.payloads(4).await, ["old", "a", "b", "c"]);
    assert_eq!((subscriber.taken[0].qos, subscriber.taken[0].retain), (QoS::AtMostOnce, true));
    world.shutdown().await;
}
