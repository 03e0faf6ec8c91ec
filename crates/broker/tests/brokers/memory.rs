//! Tests of shards whose memory is full on another node, and of the traffic that large messages cause.

use std::sync::atomic::AtomicIsize;

use zwerm_broker::{Admission, AttachError, Config, Identity};
use zwerm_cluster::MemoryState;
use zwerm_fixture::until;
use zwerm_runtime::MemoryBudget;
use zwerm_wire::{Connect, Publish, QoS, ReasonCode, Will};

use crate::client::{
    Brokers, Client, WithBrokers as _, connect, connect_durable, numbers, publish, sub_filter, will,
};

/// Starts a cluster whose only shard has one replica. Returns it with the node that has the replica, and one that does not.
async fn one_replica() -> (Brokers, u64, u64) {
    static NOTHING: AtomicIsize = AtomicIsize::new(0);
    let mut world = Brokers::new(3);
    (world.shards, world.replicas) = (1, 1);
    // The cache of messages then holds 32 KiB.
    world.configure = Box::new(|config| zwerm_cluster::Config {
        memory: MemoryBudget::new(1 << 20, 2, &NOTHING),
        max_unwritten_bytes: 1 << 20,
        ..config
    });
    // The outboxes then have room for eight waiting messages.
    world.form(&Config { memory: MemoryBudget::new(1 << 16, 2, &NOTHING), ..Config::default() }).await;
    let host = world.cluster(1).control.state().placement()[0].voters[0];
    (world, host, host % 3 + 1)
}

async fn set_state(world: &Brokers, host: u64, state: MemoryState) {
    world.cluster(host).own.set_memory(state);
    until("all nodes know", || (1..=3).all(|node| world.cluster(node).shards.space.memory(0) == state)).await;
}

fn retained(topic: &str, payload: &str) -> Publish {
    Publish { retain: true, ..publish(topic, payload, QoS::AtLeastOnce, 1) }
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_replica_replaces_values_and_sessions_in_a_full_shard() {
    let (world, host, other) = one_replica().await;
    let mut device = world.durable(other, "device").await;
    assert_eq!(device.publish_accepted(retained("old", "on")).await, ReasonCode::Success);
    device.disconnect().await;
    set_state(&world, host, MemoryState::Full).await;
    let mut device =
        Client::attach(world.app(other), Connect { clean_start: true, ..connect_durable("device") }).await;
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        for (topic, reason) in [("new", ReasonCode::QuotaExceeded), ("old", ReasonCode::Success)] {
            assert_eq!(device.publish_accepted(Publish { qos, ..retained(topic, "off") }).await, reason);
        }
    }
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_due_message_waits_until_its_shard_has_memory_again() {
    let (world, host, other) = one_replica().await;
    let mut device = world.durable(other, "device").await;
    device.subscribe(vec![sub_filter("t", QoS::AtLeastOnce)], 0).await;
    for (state, retain, earlier) in [(MemoryState::Backlogged, false, 0), (MemoryState::Exhausted, true, 1)] {
        assert_eq!(
            device.publish_accepted(Publish { retain, ..retained("$delayed/5/t", "due") }).await,
            ReasonCode::Success
        );
        set_state(&world, host, state).await;
        tokio::time::sleep(std::time::Duration::from_secs(8)).await;
        device.take();
        assert_eq!(device.taken.len(), earlier);
        set_state(&world, host, MemoryState::Full).await;
        assert_eq!(device.payloads(earlier + 1).await.len(), earlier + 1);
        set_state(&world, host, MemoryState::Available).await;
    }
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn long_outboxes_keep_out_new_clients_with_a_will_but_not_those_that_resume() {
    let (world, host, _) = one_replica().await;
    let mut device = world.durable(host, "device").await;
    device.subscribe(vec![sub_filter("t", QoS::AtLeastOnce)], 0).await;
    for _ in 0..5 {
        device.publish_accepted(publish("$delayed/5/t", "due", QoS::AtLeastOnce, 1)).await;
    }
    device.disconnect().await;
    set_state(&world, host, MemoryState::Backlogged).await;
    until("the messages are due", || world.cluster(host).replicas.get(0).unwrap().state().outbox_len() == 5)
        .await;

    let with_will = |connect| Connect { will: Some(will("gone")), ..connect };
    for new in [connect("clean"), connect_durable("persistent")] {
        let outcome = world.app(host).attach(&with_will(new), Identity::default()).await;
        assert_eq!(outcome.err(), Some(AttachError::MemoryFull));
    }
    assert!(Client::attach(world.app(host), with_will(connect_durable("device"))).await.session_present);
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_client_that_publishes_from_its_own_queue_waits_only_for_exhausted_memory() {
    let (world, host, other) = one_replica().await;
    let mut reader = world.durable(other, "reader").await;
    reader.subscribe(vec![sub_filter("copy", QoS::AtLeastOnce)], 0).await;
    let mut relay = world.client(other, "relay").await;
    relay.attachment.publish_from_own_queue();
    set_state(&world, host, MemoryState::Exhausted).await;
    relay.offer(publish("copy", "1", QoS::AtLeastOnce, 1));
    relay.take_accepted();
    assert!(relay.attachment.waits_for_memory());
    set_state(&world, host, MemoryState::Full).await;
    relay.until("it is accepted", |relay| !relay.accepted.is_empty()).await;
    assert_eq!(reader.payloads(1).await, ["1"]);
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_will_that_exceeds_the_cache_is_written_before_it_is_evicted() {
    let (world, _, other) = one_replica().await;
    let mut watcher = world.client(other, "watcher").await;
    watcher.subscribe(vec![sub_filter("gone", QoS::AtLeastOnce)], 0).await;
    let payload = "x".repeat(60_000);
    let will = Some(Will { payload: payload.clone().into(), ..will("gone") });
    let device = Client::attach(world.app(other), Connect { will, ..connect("device") }).await;
    drop(device);
    assert_eq!(watcher.payloads(1).await, [payload]);
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_large_payload_for_all_shards_crosses_each_link_at_most_once() {
    let mut world = Brokers::new(3);
    world.shards = 8;
    world.form(&Config::default()).await;
    let mut devices = Vec::new();
    for number in 0..16 {
        let mut device = world.durable(number % 3 + 1, &format!("device-{number}")).await;
        device.subscribe(vec![sub_filter("firmware", QoS::AtLeastOnce)], 0).await;
        devices.push(device);
    }
    let sent = || (1..=3).map(|node| world.cluster(node).traffic.snapshot().bytes()).sum::<u64>();
    let before = sent();
    let image = "0123456789".repeat(500_000);
    let mut publisher = world.client(1, "publisher").await;
    assert_eq!(publisher.publish(publish("firmware", &image, QoS::AtLeastOnce, 1)), Admission::Busy);
    publisher.until("it is accepted", |publisher| !publisher.accepted.is_empty()).await;
    for device in &mut devices {
        assert!(device.payloads(1).await == [image.as_str()]);
    }
    assert!(sent() - before < 6 * image.len() as u64, "{}", sent() - before);
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn no_message_is_lost_or_repeated_when_streams_are_renewed_after_a_large_one() {
    let (world, host, other) = one_replica().await;
    let mut readers = [world.client(other, "clean").await, world.durable(other, "persistent").await];
    for reader in &mut readers {
        reader.subscribe(vec![sub_filter("t", QoS::AtLeastOnce)], 0).await;
    }
    let mut publisher = world.client(host, "publisher").await;
    let payloads = [vec!["x".repeat(2 << 20)], numbers(0..15)].concat();

    for payload in &payloads {
        publisher.publish_accepted(publish("t", payload, QoS::AtLeastOnce, 1)).await;
        readers.iter_mut().for_each(Client::take);
        tokio::time::sleep(std::time::Duration::from_millis(250)).await;
    }
    for reader in &mut readers {
        assert!(reader.payloads(payloads.len()).await == payloads);
    }

    world.shutdown().await;
}
