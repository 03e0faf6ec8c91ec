//! Tests of shared subscriptions across nodes.

use bytes::Bytes;
use zwerm_broker::{Config, SharedStrategy};
use zwerm_cluster::ack::{AckWaiter, Notifier};
use zwerm_cluster::forward::{Body, Provenance, Record, Target};
use zwerm_wire::{PacketId, QoS, TopicFilter, TopicName};

use crate::client::{Brokers, Client, WithBrokers as _, numbers, publish, sub_filter};
use zwerm_fixture::{address, until};

const MESSAGES: u16 = 300;

/// The node of each member: two are on the first node, one is on the second and three are on the third.
const MEMBERS: [u64; 6] = [1, 1, 2, 3, 3, 3];

/// Publishes each message to its own topic on node 1, and returns the number that each member received.
async fn spread(strategy: SharedStrategy) -> Vec<usize> {
    let world = Brokers::formed(Config { shared_strategy: strategy, ..Config::default() }).await;
    let mut members: Vec<Client> = Vec::new();
    for (number, node) in MEMBERS.into_iter().enumerate() {
        let mut member = world.client(node, &format!("member-{number}")).await;
        member.subscribe(vec![sub_filter("$share/g/t/+", QoS::AtLeastOnce)], 0).await;
        members.push(member);
    }
    let mut publisher = world.client(1, "publisher").await;
    for number in 0..MESSAGES {
        let topic = format!("t/{number}");
        publisher.offer(publish(&topic, &number.to_string(), QoS::AtLeastOnce, number + 1));
    }
    publisher.until("all are acknowledged", |client| client.accepted.len() == usize::from(MESSAGES)).await;
    until("all have arrived", || {
        members.iter_mut().for_each(Client::take);
        members.iter().map(|member| member.taken.len()).sum::<usize>() >= MESSAGES.into()
    })
    .await;
    let mut all: Vec<String> = members.iter().flat_map(Client::taken_payloads).collect();
    all.sort_unstable_by_key(|text| text.parse::<u16>().unwrap());
    assert_eq!(all, numbers(0..MESSAGES), "each message must arrive exactly once");
    world.shutdown().await;
    members.iter().map(|member| member.taken.len()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn round_robin_is_even_over_members_of_all_nodes_whatever_the_topics() {
    let counts = spread(SharedStrategy::RoundRobin).await;
    // Each of the two lanes has its own round-robin position.
    assert!(counts.iter().all(|count| (48..=52).contains(count)), "{counts:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_and_topic_hash_weigh_all_members_equally() {
    for strategy in [SharedStrategy::Random, SharedStrategy::HashTopic] {
        let counts = spread(strategy).await;
        // Each of the 6 members expects 50 of the 300 messages, with a standard deviation of about 6.5.
        assert!(counts.iter().all(|count| (15..=95).contains(count)), "{strategy:?}: {counts:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn local_rotates_over_members_on_the_publishers_node() {
    assert_eq!(spread(SharedStrategy::Local).await, [150, 150, 0, 0, 0, 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sticky_and_client_hash_pick_one_member() {
    for strategy in [SharedStrategy::Sticky, SharedStrategy::HashClient] {
        let counts = spread(strategy).await;
        assert_eq!(counts.iter().filter(|count| **count > 0).count(), 1, "{strategy:?}: {counts:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inflight_message_is_redispatched_when_the_members_node_fails() {
    let world = Brokers::formed(Config::default()).await;
    let group = || vec![sub_filter("$share/g/t", QoS::AtLeastOnce)];
    let mut dying = world.client(3, "dying").await;
    dying.subscribe(group(), 0).await;
    let mut offline = world.durable(2, "away").await;
    offline.subscribe(group(), 0).await;
    offline.disconnect().await;
    let mut publisher = world.client(1, "p").await;
    world.isolate(3);
    publisher.offer(publish("t", "x", QoS::AtLeastOnce, 1));
    publisher.until("the acknowledgment", |client| !client.accepted.is_empty()).await;
    let mut offline = world.durable(2, "away").await;
    assert_eq!(offline.payloads(1).await, ["x"]);
    world.rejoin(3);
    world.ready().await;
    world.shutdown().await;
}

/// A message assigned to a node that has just failed could be lost with the shard's leader, because only the leader
/// knows that it never arrived.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn persistent_qos_2_prefers_an_offline_member_to_an_unreachable_node() {
    const PUBLISHERS: usize = 6;
    let world = Brokers::formed(Config::default()).await;
    let group = || vec![sub_filter("$share/g/t", QoS::ExactlyOnce)];
    let mut offline = world.durable(2, "away").await;
    offline.subscribe(group(), 0).await;
    offline.disconnect().await;
    let mut partitioned = world.client(3, "beyond").await;
    partitioned.subscribe(group(), 0).await;
    // Use several shards, so that not all of them are led by the partitioned node.
    let mut publishers = Vec::new();
    for number in 0..PUBLISHERS {
        publishers.push(world.durable(1, &format!("p{number}")).await);
    }
    [1, 2].into_iter().for_each(|node| world.net.cut(&address(3), &address(node)));
    let is_reachable = |node| world.cluster(node).lanes.get(3).is_some_and(|lane| lane.is_connected());
    until("the lanes are broken", || ![1, 2].into_iter().any(is_reachable)).await;
    for publisher in &mut publishers {
        publisher.publish_accepted(publish("t", "x", QoS::ExactlyOnce, 1)).await;
        publisher.attachment.complete(PacketId::new(1).unwrap());
    }
    let mut offline = world.durable(2, "away").await;
    assert_eq!(offline.payloads(PUBLISHERS).await, ["x"; PUBLISHERS]);
    world.rejoin(3);
    world.ready().await;
    world.shutdown().await;
}

/// Sends the record as a node would that has not yet learned that the last member on the target node has left.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn qos_2_without_a_local_member_is_committed_before_it_is_confirmed() {
    let world = Brokers::formed(Config::default()).await;
    let mut offline = world.durable(2, "away").await;
    offline.subscribe(vec![sub_filter("$share/g/t", QoS::ExactlyOnce)], 0).await;
    offline.disconnect().await;
    let target = Target { plain: false, groups: vec![TopicFilter::new("$share/g/t").unwrap().into()] };
    let record = Record {
        target: target.clone(),
        publisher: "p".into(),
        topic: TopicName::new("t").unwrap(),
        qos: QoS::ExactlyOnce,
        retain: false,
        origin: None,
        version: 0,
        follows_queued: false,
        expires_in_ms: None,
        properties: None,
        payload: Bytes::from_static(b"x"),
    };
    let notifier = Notifier::new();
    let lane = world.cluster(1).lanes.get(3).unwrap();
    let waiter = AckWaiter::new(notifier.clone());
    lane.push(QoS::ExactlyOnce, &target, Body::encode(&record.outgoing()), Provenance::default(), || {
        Some(waiter.guard())
    })
    .unwrap();
    lane.wake();
    while !waiter.is_complete() {
        notifier.wait().await;
    }
    world.isolate(3);
    let mut offline = world.durable(2, "away").await;
    assert_eq!(offline.payloads(1).await, ["x"]);
    world.rejoin(3);
    world.ready().await;
    world.shutdown().await;
}
