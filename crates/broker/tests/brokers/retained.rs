//! Tests of retained messages (P5): a new subscription on any node receives the last acknowledged value.

use std::num::NonZeroU16;
use std::pin::pin;
use std::time::Duration;

use zwerm_broker::Config;
use zwerm_cluster::{CaughtUp, Found};
use zwerm_wire::{Publish, QoS, ReasonCode, Subscribe, TopicFilter};

use crate::client::{Brokers, Client, WithBrokers as _, publish, sub_filter};
use zwerm_fixture::{soon, until};

fn retained(topic: &str, payload: &str, id: u16) -> Publish {
    Publish { retain: true, ..publish(topic, payload, QoS::AtLeastOnce, id) }
}

/// Subscribes with a new client and waits for the first message.
async fn first(client: &mut Client, filter: &str) -> (String, bool) {
    client.subscribe(vec![sub_filter(filter, QoS::AtLeastOnce)], 0).await;
    client.payloads(1).await;
    (client.taken_payloads().remove(0), client.taken[0].retain)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscription_right_after_the_acknowledgment_gets_the_value_on_any_node() {
    let world = Brokers::formed(Config::default()).await;
    let mut publisher = world.client(1, "publisher").await;
    for round in 0..60 {
        let topic = format!("r/{}", round % 5);
        let value = round.to_string();
        let reason = publisher.publish_accepted(retained(&topic, &value, round + 1)).await;
        assert_eq!(reason, ReasonCode::Success);
        let mut subscriber = world.client(u64::from(round) % 3 + 1, "subscriber").await;
        assert_eq!(first(&mut subscriber, &topic).await, (value, true), "round {round}");
    }
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_never_go_backward_for_a_client_that_subscribes_midstream() {
    let world = Brokers::formed(Config::default()).await;
    let mut publisher = world.client(1, "publisher").await;
    let mut value: u16 = 0;
    for round in 0..15 {
        let mut subscriber = world.client(round % 3 + 1, "subscriber").await;
        let subscribing = async {
            subscriber.subscribe(vec![sub_filter("s", QoS::AtLeastOnce)], 0).await;
            subscriber
        };
        let subscribing = tokio::spawn(subscribing);
        while !subscribing.is_finished() {
            value += 1;
            publisher.publish_accepted(retained("s", &value.to_string(), value)).await;
        }
        let mut subscriber = subscribing.await.unwrap();
        value += 1;
        publisher.publish_accepted(retained("s", &value.to_string(), value)).await;
        let last = value.to_string();
        subscriber.until("the last value", |client| client.taken_payloads().last() == Some(&last)).await;
        let seen: Vec<u16> = subscriber.taken_payloads().iter().map(|text| text.parse().unwrap()).collect();
        assert!(seen.is_sorted(), "{seen:?}");
        // The retained value may arrive among the live values, because earlier ones may have been delayed.
        let live = seen.iter().zip(&subscriber.taken).filter(|(_, delivery)| !delivery.retain);
        let live: Vec<&u16> = live.map(|(value, _)| value).collect();
        assert!(
            live.windows(2).all(|pair| pair[0] + 1 == *pair[1]),
            "a live value is missing: {live:?} of {seen:?}"
        );
    }
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retained_and_other_messages_of_one_publisher_stay_in_order() {
    let world = Brokers::formed(Config::default()).await;
    let mut subscriber = world.client(2, "subscriber").await;
    subscriber.subscribe(vec![sub_filter("#", QoS::AtLeastOnce)], 0).await;
    let mut publisher = world.client(1, "publisher").await;
    for number in 0..200_u16 {
        let publish =
            publish(&format!("o/{}", number % 3), &number.to_string(), QoS::AtLeastOnce, number + 1);
        publisher.offer(Publish { retain: number % 4 == 0, ..publish });
    }
    publisher.until("all are acknowledged", |client| client.accepted.len() == 200).await;
    assert_eq!(subscriber.payloads(200).await, crate::client::numbers(0..200));
    world.shutdown().await;
}

/// This is more than is queued along with a SUBACK regardless of the queue limits.
const RETAINED: u16 = 1_200;

/// Forms a cluster with tiny mailboxes and [`RETAINED`] messages below `r/`.
async fn with_long_replay() -> Brokers {
    let queue = zwerm_broker::QueueLimits { messages: 2, ..Config::default().queue };
    let world = Brokers::formed(Config { queue, ..Config::default() }).await;
    let mut publisher = world.client(1, "publisher").await;
    for number in 0..RETAINED {
        publisher.offer(retained(&format!("r/{number}"), "v", number + 1));
        if number % 200 == 199 {
            let accepted = |client: &Client| client.accepted.len() > usize::from(number);
            publisher.until("all are acknowledged", accepted).await;
        }
    }
    world
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsubscribing_cancels_the_replay() {
    let world = with_long_replay().await;
    let mut subscriber = world.client(2, "subscriber").await;
    // The client takes nothing, so only cancelled replays can make room for the later ones.
    for _ in 0..6 {
        subscriber.subscribe(vec![sub_filter("r/#", QoS::AtLeastOnce)], 0).await;
        subscriber.unsubscribe("r/#").await;
    }
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_persistent_session_is_not_replayed_a_value_that_a_live_qos_0_message_has_replaced() {
    const TOPICS: u16 = 30;
    let queue = zwerm_broker::QueueLimits { messages: 1, ..Config::default().queue };
    let world = Brokers::formed(Config { queue, ..Config::default() }).await;
    let at_most_once =
        |topic: &str, payload| Publish { retain: true, ..publish(topic, payload, QoS::AtMostOnce, 0) };
    let mut publisher = world.client(1, "publisher").await;
    // Each shard is read in the order of its topics, so the replay stops at the mailbox before it reaches `r/m`.
    for number in 0..TOPICS {
        (0..5).for_each(|part| publisher.offer(at_most_once(&format!("r/a/{number}/{part}"), "first")));
        publisher.publish_accepted(retained(&format!("r/z/{number}"), "last", 1)).await;
    }
    publisher.publish_accepted(retained("r/m", "old", 1)).await;
    let mut subscriber = world.durable(1, "subscriber").await;
    let filters = vec![sub_filter("r/#", QoS::AtLeastOnce)];
    let subscribe =
        Subscribe { packet_id: NonZeroU16::MIN, subscription_id: None, user: Vec::new(), filters };
    let subscribed = tokio::spawn(subscriber.attachment.subscribe(subscribe));
    subscriber.until("the start of the replay", |client| !client.taken.is_empty()).await;
    publisher.offer(at_most_once("r/m", "new"));
    publisher.publish_accepted(retained("other", "routed after the new value", 1)).await;

    let count = |client: &Client, text| client.taken_payloads().iter().filter(|taken| *taken == text).count();
    subscriber.until("the end of the replay", |client| count(client, "last") == usize::from(TOPICS)).await;
    assert_eq!(soon("a SUBACK", subscribed).await.unwrap(), [ReasonCode::GrantedQoS1]);
    assert_eq!(count(&subscriber, "old"), 0, "{:?}", subscriber.taken_payloads());
    world.shutdown().await;
}

#[tokio::test]
async fn read_waits_for_unreachable_shards_however_long_it_takes() {
    let world = Brokers::formed(Config::default()).await;
    let mut publisher = world.client(1, "publisher").await;
    for number in 0..16 {
        publisher.publish_accepted(retained(&format!("r/{number}"), "v", 1)).await;
    }
    world.isolate(3);
    until("the lease is lost", || !world.cluster(3).lease.is_valid()).await;
    let (into, mut batches) = tokio::sync::mpsc::channel(64);
    let (filter, caught_up) = (TopicFilter::new("r/#").unwrap(), CaughtUp::default());
    {
        let mut read =
            pin!(world.cluster(3).data.retained.read(&filter, Found::default(), &caught_up, &into));
        tokio::time::pause();
        for _ in 0..20 {
            assert!(futures::poll!(&mut read).is_pending());
            tokio::time::advance(Duration::from_secs(5)).await;
        }
        tokio::time::resume();
        world.rejoin(3);
        soon("the read ends", read).await.unwrap();
    }
    assert_eq!(std::iter::from_fn(|| batches.try_recv().ok()).flatten().count(), 16);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pending_replays_of_a_stalled_client_are_limited() {
    let world = with_long_replay().await;
    let mut subscriber = world.client(2, "subscriber").await;
    for _ in 0..4 {
        subscriber.subscribe(vec![sub_filter("r/#", QoS::AtLeastOnce)], 0).await;
    }
    let fifth = subscriber.attachment.subscribe(Subscribe {
        packet_id: 1.try_into().unwrap(),
        subscription_id: None,
        user: Vec::new(),
        filters: vec![sub_filter("r/#", QoS::AtLeastOnce)],
    });
    let fifth = tokio::spawn(fifth);
    // The route is already applied, so only the earlier replays can block the fifth subscription.
    let permitted = world.cluster(2).routes.permit().await.unwrap();
    permitted.set(TopicFilter::new("marker").unwrap(), zwerm_routing::Interest::new(1)).await.unwrap();
    assert!(!fifth.is_finished());
    let everything = 5 * usize::from(RETAINED);
    subscriber.until("five complete replays", |client| client.taken.len() == everything).await;
    fifth.await.unwrap();
    world.shutdown().await;
}
