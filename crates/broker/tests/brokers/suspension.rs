//! Tests of a suspended node, which keeps its clients, and of what it does with their input once it has resumed.

use std::time::Duration;

use zwerm_broker::{Admission, Config, QueueLimits, SharedStrategy};
use zwerm_wire::{PacketId, Publish, QoS, ReasonCode, Subscribe};

use crate::acl::WithPolicy as _;
use crate::client::{Brokers, Client, WithBrokers as _, numbers, publish, sub_filter};
use zwerm_fixture::{soon, until};

/// Longer than any test runs.
const NEVER: Duration = Duration::from_secs(600);

/// Forms a cluster that never declares a node down, and whose nodes never give up on their clients.
async fn formed(config: Config) -> Brokers {
    let mut world = Brokers::new(3);
    world.lease.failure_timeout = NEVER;
    world.form(&Config { partition_timeout: NEVER, ..config }).await;
    world
}

/// Isolates node 3 until the others have suspended it.
async fn suspend(world: &Brokers) {
    world.isolate(3);
    let is_suspended = |node| world.cluster(node).control.is_suspended(3);
    until("node 3 is suspended", || is_suspended(1) && is_suspended(2) && !world.cluster(3).lease.is_valid())
        .await;
}

async fn resume(world: &Brokers) {
    world.rejoin(3);
    until("node 3 has its lease again", || world.cluster(3).lease.is_valid()).await;
}

fn reasons(client: &Client) -> Vec<ReasonCode> {
    client.accepted.iter().map(|accepted| accepted.reason).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_messages_reach_a_subscription_that_was_confirmed_without_their_node() {
    let world = formed(Config::default()).await;
    let mut publisher = world.client(3, "publisher").await;
    suspend(&world).await;
    let mut subscriber = world.client(1, "subscriber").await;
    subscriber.subscribe(vec![sub_filter("t", QoS::AtLeastOnce)], 0).await;
    for number in 0..20 {
        let message = publish("t", &number.to_string(), QoS::AtLeastOnce, number + 1);
        publisher.offer(Publish { retain: number % 5 == 2, ..message });
    }
    resume(&world).await;
    // This one arrives with a lease, but must not overtake the others (P9).
    publisher.offer(publish("t", "20", QoS::AtLeastOnce, 21));
    publisher.until("all are acknowledged", |client| client.accepted.len() == 21).await;
    assert_eq!(reasons(&publisher), [ReasonCode::Success; 21]);
    assert_eq!(subscriber.payloads(21).await, numbers(0..21));
    assert_eq!(publisher.attachment.kicked(), None);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_input_and_deliveries_obey_the_rules_that_were_confirmed_without_their_node() {
    let world = formed(Config::default()).await;
    let allow = |topic| format!("[role.everyone]\nrules = [{{ allow = \"all\", topic = \"{topic}\" }}]");
    world.set_policy(&allow("old")).await;
    let mut reader = world.client(3, "reader").await;
    reader.subscribe(vec![sub_filter("old", QoS::AtLeastOnce)], 0).await;
    let mut clean = world.client(3, "clean").await;
    clean.publish_accepted(publish("old", "queued", QoS::AtLeastOnce, 1)).await;
    let mut persistent = world.durable(3, "persistent").await;
    suspend(&world).await;
    world.set_policy(&allow("new")).await;
    let mut subscriber = world.client(1, "subscriber").await;
    subscriber.subscribe(vec![sub_filter("new", QoS::AtLeastOnce)], 0).await;

    for (client, qos) in [(&mut clean, QoS::AtLeastOnce), (&mut persistent, QoS::ExactlyOnce)] {
        client.accepted.clear();
        client.offer(publish("old", "denied", qos, 2));
        client.offer(publish("new", "allowed", qos, 3));
    }
    let filters = vec![sub_filter("old", QoS::AtLeastOnce), sub_filter("new", QoS::AtMostOnce)];
    let subscribe = Subscribe { packet_id: PacketId::MIN, subscription_id: None, user: Vec::new(), filters };
    let mut late = reader.attachment.subscribe(subscribe);
    assert!(futures::poll!(&mut late).is_pending());
    resume(&world).await;

    assert_eq!(reader.await_reply("a SUBACK", late).await, [ReasonCode::NotAuthorized, ReasonCode::Success]);
    reader.take();
    assert!(reader.taken.is_empty(), "{:?}", reader.taken_payloads());
    for client in [&mut clean, &mut persistent] {
        client.until("both are acknowledged", |client| client.accepted.len() == 2).await;
        assert_eq!(reasons(client), [ReasonCode::NotAuthorized, ReasonCode::Success]);
    }
    persistent.attachment.complete(PacketId::new(3).unwrap());
    assert_eq!(subscriber.payloads(2).await, ["allowed"; 2]);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_input_is_bounded_in_messages_and_bytes() {
    let world = formed(Config::default()).await;
    let mut publishers =
        [(world.client(3, "small").await, 1, 1_024), (world.client(3, "large").await, 300_000, 4)];
    suspend(&world).await;
    for (publisher, size, limit) in &mut publishers {
        let message = publish("t", &"x".repeat(*size), QoS::AtMostOnce, 0);
        let taken = (1..5_000).find(|_| publisher.publish(message.clone()) == Admission::Busy);
        assert_eq!(taken, Some(*limit));
    }
    resume(&world).await;
    for (publisher, ..) in &mut publishers {
        while publisher.attachment.poll_admission() == Admission::Busy {
            soon("the publisher is woken", publisher.attachment.wait()).await;
        }
    }
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn takeover_drops_the_input_that_waits_on_the_suspended_node() {
    let world = formed(Config::default()).await;
    let mut subscriber = world.client(1, "subscriber").await;
    subscriber.subscribe(vec![sub_filter("t", QoS::AtLeastOnce)], 0).await;
    let mut old = world.client(3, "device").await;
    suspend(&world).await;
    old.offer(publish("t", "old", QoS::AtLeastOnce, 1));
    let mut new = world.client(2, "device").await;
    new.publish_accepted(publish("t", "new", QoS::AtLeastOnce, 1)).await;

    // The old connection does not run until the lease is back.
    resume(&world).await;
    assert_eq!(old.attachment.kicked(), Some(ReasonCode::SessionTakenOver));
    assert!(old.attachment.check_fence() && !old.attachment.is_serving());
    old.offer(publish("t", "unread", QoS::AtLeastOnce, 2));
    old.take();
    assert!(old.accepted.is_empty() && old.attachment.is_flushed());

    // This takes the same lane as anything that the old connection has routed.
    let mut marker = world.client(3, "marker").await;
    marker.publish_accepted(publish("t", "last", QoS::AtLeastOnce, 1)).await;
    assert_eq!(subscriber.payloads(2).await, ["new", "last"]);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shared_subscription_passes_over_members_on_a_suspended_node() {
    let world = formed(Config { shared_strategy: SharedStrategy::RoundRobin, ..Config::default() }).await;
    let mut members = [
        world.client(2, "served").await,
        world.client(3, "clean").await,
        world.durable(3, "persistent").await,
    ];
    for member in &mut members {
        member.subscribe(vec![sub_filter("$share/g/t", QoS::AtLeastOnce)], 0).await;
    }
    let mut publisher = world.client(1, "publisher").await;
    suspend(&world).await;
    for number in 0..12 {
        publisher.publish_accepted(publish("t", &number.to_string(), QoS::AtLeastOnce, 1)).await;
    }
    assert_eq!(members[0].payloads(12).await, numbers(0..12));
    resume(&world).await;
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn time_without_a_lease_does_not_make_a_client_slow() {
    let stall_timeout = Duration::from_secs(4);
    let queue = QueueLimits { messages: 1, stall_timeout, ..QueueLimits::default() };
    let world = formed(Config { queue, ..Config::default() }).await;
    let mut subscriber = world.client(3, "subscriber").await;
    subscriber.subscribe(vec![sub_filter("t", QoS::AtLeastOnce)], 0).await;
    let mut publisher = world.client(3, "publisher").await;
    (0..3).for_each(|number| publisher.offer(publish("t", "x", QoS::AtLeastOnce, number + 1)));
    let congested = tokio::time::Instant::now();
    suspend(&world).await;
    until("the timeout has passed", || world.app(3).lost_time(congested) > stall_timeout).await;
    assert_eq!(subscriber.attachment.kicked(), None);
    resume(&world).await;
    until("the timer runs again", || subscriber.attachment.kicked() == Some(ReasonCode::QuotaExceeded)).await;
    world.shutdown().await;
}
