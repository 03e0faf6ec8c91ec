//! Tests of cluster-wide session takeover and of wills.

use std::time::Duration;

use zwerm_broker::{Config, Detach, Identity};
use zwerm_wire::{Connect, QoS, ReasonCode};

use crate::client::{Brokers, Client, WithBrokers as _, connect, publish, sub_filter, will};
use zwerm_fixture::{soon, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_connection_takes_over_on_any_node() {
    let world = Brokers::formed(Config::default()).await;
    let mut before = world.client(1, "c").await;
    for node in [2, 2, 3, 1] {
        let after = world.client(node, "c").await;
        assert_eq!(before.kicked().await, ReasonCode::SessionTakenOver);
        let gone = std::mem::replace(&mut before, after);
        soon("the client detaches", gone.attachment.detach(Detach { fire_will: true, ..Detach::default() }))
            .await;
    }
    assert_eq!(before.attachment.kicked(), None);
    assert_eq!((1..=3).map(|node| world.app(node).connections()).sum::<usize>(), 1);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_connections_with_one_id_leave_one_owner() {
    // These connections never close, so each takeover waits for its whole timeout, one after the other.
    let world =
        Brokers::formed(Config { attach_timeout: Duration::from_secs(60), ..Config::default() }).await;
    let attaching: Vec<_> = (0..12_u64)
        .map(|number| {
            let broker = world.app(number % 3 + 1).clone();
            tokio::spawn(async move { broker.attach(&connect("c"), Identity::default()).await })
        })
        .collect();
    let mut attached = Vec::new();
    for task in attaching {
        attached.extend(soon("the result of the CONNECT", task).await.unwrap().ok());
    }
    let owners = || attached.iter().filter(|one| one.attachment.kicked().is_none()).count();
    until("one owner is left", || owners() == 1).await;
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wills_are_published_only_for_abnormal_disconnects() {
    let world = Brokers::formed(Config::default()).await;
    let mut subscriber = world.client(3, "subscriber").await;
    subscriber.subscribe(vec![sub_filter("will/#", QoS::AtLeastOnce)], 0).await;
    let with_will = |id: &str| Connect { will: Some(will(&format!("will/{id}"))), ..connect(id) };
    let dropped = Client::attach(world.app(1), with_will("dropped")).await;
    let bad = Client::attach(world.app(2), with_will("bad")).await;
    let good = Client::attach(world.app(1), with_will("good")).await;
    let taken_over = Client::attach(world.app(2), with_will("taken-over")).await;
    let end = |fire_will| Detach { fire_will, ..Detach::default() };
    soon("the client detaches", good.attachment.detach(end(false))).await;
    drop(dropped);
    soon("the client detaches", bad.attachment.detach(end(true))).await;
    let newer = world.client(1, "taken-over").await;
    drop((taken_over, newer));
    // All wills have been published once the outboxes of their shards are empty.
    subscriber.until("three wills", |client| client.taken.len() == 3).await;
    let drained = || {
        let views =
            (1..=3).flat_map(|node| world.cluster(node).replicas.all().values().cloned().collect::<Vec<_>>());
        views.into_iter().all(|view| view.state().outbox_len() == 0)
    };
    until("the outboxes are empty", drained).await;
    subscriber.take();
    let mut topics: Vec<_> = subscriber.taken.iter().map(|taken| taken.message.topic().to_string()).collect();
    topics.sort_unstable();
    assert_eq!(topics, ["will/bad", "will/dropped", "will/taken-over"]);
    let mut publisher = world.client(2, "publisher").await;
    let reason = publisher.publish_accepted(publish("will/x", "x", QoS::AtLeastOnce, 1)).await;
    assert_eq!(reason, ReasonCode::Success);
    world.shutdown().await;
}
