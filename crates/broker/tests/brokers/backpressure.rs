//! Tests of queue limits and backpressure.

use std::time::Duration;

use zwerm_broker::{Admission, Config, QueueLimits};
use zwerm_cluster::forward::LaneLimits;
use zwerm_wire::{QoS, ReasonCode};

use crate::client::{Brokers, Client, WithBrokers as _, numbers, publish, sub_filter};
use zwerm_fixture::{soon, until};

fn limited(messages: usize, stall_timeout: Duration) -> Config {
    Config { queue: QueueLimits { messages, stall_timeout, ..QueueLimits::default() }, ..Config::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_remote_queue_delays_acks_until_the_subscriber_reads() {
    let world = Brokers::formed(limited(10, Duration::from_secs(60))).await;
    let mut slow = world.client(2, "slow").await;
    slow.subscribe(vec![sub_filter("t", QoS::AtLeastOnce)], 0).await;
    let mut publisher = world.client(1, "publisher").await;
    for number in 0..15_u16 {
        publisher.offer(publish("t", &number.to_string(), QoS::AtLeastOnce, number + 1));
    }
    publisher
        .until("the messages within the limit are acknowledged", |client| client.accepted.len() == 10)
        .await;
    until("the rest has arrived", || world.app(2).counters().queued.get() == 15).await;
    publisher.take();
    assert_eq!(publisher.accepted.len(), 10);
    assert_eq!(slow.payloads(15).await, numbers(0..15));
    publisher.until("all", |client| client.accepted.len() == 15).await;
    assert_eq!(slow.attachment.kicked(), None);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reading_subscriber_gets_everything_that_is_in_flight() {
    let world = Brokers::formed(limited(10, Duration::from_secs(60))).await;
    let mut reader = world.client(2, "reader").await;
    reader.subscribe(vec![sub_filter("t", QoS::AtLeastOnce)], 0).await;
    let mut publishers = Vec::new();
    for (number, node) in (0..).zip([1, 2, 3, 1, 2, 3]) {
        publishers.push(world.client(node, &format!("publisher {number}")).await);
    }
    for publisher in &mut publishers {
        for number in 0..50_u16 {
            publisher.offer(publish("t", &number.to_string(), QoS::AtLeastOnce, number + 1));
        }
    }
    until("all messages are queued", || world.app(2).counters().queued.get() == 300).await;
    reader.payloads(300).await;
    for publisher in &mut publishers {
        publisher.until("all are acknowledged", |client| client.accepted.len() == 50).await;
    }
    assert_eq!(reader.attachment.kicked(), None);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_subscriber_is_disconnected_and_its_messages_are_counted() {
    let world = Brokers::formed(limited(5, Duration::from_millis(300))).await;
    let mut slow = world.client(1, "slow").await;
    slow.subscribe(vec![sub_filter("t", QoS::AtLeastOnce)], 0).await;
    let mut publisher = world.client(1, "publisher").await;
    for number in 0..40_u16 {
        publisher.offer(publish("t", &number.to_string(), QoS::AtLeastOnce, number + 1));
    }
    until("the subscriber is disconnected", || slow.attachment.kicked() == Some(ReasonCode::QuotaExceeded))
        .await;
    assert_eq!(world.app(1).counters().dropped_with_session.get(), 0);
    slow.disconnect().await;
    publisher.until("the publisher is released", |client| client.accepted.len() == 40).await;
    assert_eq!(world.app(1).counters().kicked_slow.get(), 1);
    assert_eq!(world.app(1).counters().dropped_with_session.get(), 40);
    world.shutdown().await;
}

/// Publishes 20 kB messages until the broker applies backpressure, and returns their number.
fn publish_large(publisher: &mut Client, topic: &str) -> usize {
    let payload = "x".repeat(20_000);
    let taken = (1..100_u16).take_while(|number| {
        publisher.publish(publish(topic, &payload, QoS::AtLeastOnce, *number)) == Admission::Ready
    });
    taken.count() + 1
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_subscriber_pauses_a_publisher_of_large_messages() {
    let world = Brokers::formed(limited(1, Duration::from_secs(60))).await;
    let mut slow = world.client(1, "slow").await;
    slow.subscribe(vec![sub_filter("t", QoS::AtLeastOnce)], 0).await;
    for number in 0..3 {
        let mut publisher = world.client(1, &format!("publisher {number}")).await;
        assert!(publish_large(&mut publisher, "t") <= 5);
        slow.take();
        publisher.until("the publisher resumes", |client| client.accepted.len() >= 4).await;
        assert_eq!(publisher.attachment.poll_admission(), Admission::Ready);
        // This leaves the queue over its limit for the next publisher.
        publisher.offer(publish("t", "y", QoS::AtLeastOnce, 200));
    }
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_exchange_large_messages_do_not_deadlock() {
    let world = Brokers::formed(limited(1, Duration::from_secs(60))).await;
    let mut both = [world.client(1, "a").await, world.client(1, "b").await];
    both[0].subscribe(vec![sub_filter("to/a", QoS::AtLeastOnce)], 0).await;
    both[1].subscribe(vec![sub_filter("to/b", QoS::AtLeastOnce)], 0).await;
    assert!(publish_large(&mut both[0], "to/b") <= 5);
    assert_eq!(
        publish_large(&mut both[1], "to/a"),
        100,
        "a client that another one waits for must not be paused"
    );
    // The first client consumes nothing while it is paused, and is woken when it may resume.
    let first = &mut both[0];
    soon("the first client is woken", first.attachment.wait()).await;
    assert_eq!(first.attachment.poll_admission(), Admission::Ready);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_qos_0_queue_drops_the_oldest_without_backpressure() {
    let world = Brokers::formed(limited(10, Duration::from_secs(60))).await;
    let mut slow = world.client(1, "slow").await;
    slow.subscribe(vec![sub_filter("t", QoS::AtMostOnce)], 0).await;
    let mut publisher = world.client(1, "publisher").await;
    for number in 0..50_u16 {
        assert_eq!(
            publisher.publish(publish("t", &number.to_string(), QoS::AtLeastOnce, number + 1)),
            Admission::Ready
        );
    }
    publisher.until("all are acknowledged", |client| client.accepted.len() == 50).await;
    assert_eq!(slow.payloads(10).await, numbers(40..50));
    assert_eq!(world.app(1).counters().dropped_queue_full.get(), 40);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_lane_pauses_the_publisher_until_it_has_capacity() {
    let mut world = Brokers::new(3);
    world.lanes = LaneLimits { messages: 20, ..LaneLimits::default() };
    world.form(&limited(30, Duration::from_secs(60))).await;
    let mut slow = world.client(2, "slow").await;
    slow.subscribe(vec![sub_filter("t", QoS::AtLeastOnce)], 0).await;
    let mut publisher = world.client(1, "publisher").await;
    // Fill the subscriber's queue first. The receiver then withholds all acknowledgments, so a full lane stays full.
    let mut sent: u16 = 0;
    while sent < 30 {
        publisher.publish_accepted(publish("t", &sent.to_string(), QoS::AtLeastOnce, sent + 1)).await;
        sent += 1;
    }
    while publisher.publish(publish("t", &sent.to_string(), QoS::AtLeastOnce, sent + 1)) == Admission::Ready {
        sent += 1;
        assert!(sent < 100, "the lane never fills");
    }
    sent += 1;
    assert_eq!(publisher.attachment.poll_admission(), Admission::Busy);
    until("delivery resumes", || {
        publisher.take();
        slow.take();
        slow.taken.len() == usize::from(sent)
    })
    .await;
    assert_eq!(slow.taken_payloads(), numbers(0..sent));
    publisher.until("all are acknowledged", |client| client.accepted.len() == usize::from(sent)).await;
    assert_eq!(publisher.attachment.poll_admission(), Admission::Ready);
    world.shutdown().await;
}
