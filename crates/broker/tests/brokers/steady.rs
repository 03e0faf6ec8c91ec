//! Tests of what messages cost when they arrive one at a time, and of how long they wait.
//!
//! The clock is paused and syncs are simulated, so the counts and times do not depend on the machine.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};
use zwerm_broker::{Config, QueueFull, SessionQueue};
use zwerm_cluster::{LeaseConfig, RaftConfig};
use zwerm_raft::DiskWork;
use zwerm_wire::{Publish, QoS, ReasonCode};

use crate::client::{Brokers, Client, WithBrokers as _, publish, sub_filter};

const SYNC: Duration = Duration::from_millis(1);
const INTERVAL: Duration = Duration::from_millis(16);

/// Returns three nodes whose leaders have settled, and the number of their syncs.
async fn start(config: &Config) -> (Brokers, Arc<AtomicU64>) {
    let began = Instant::now();
    let syncs = Arc::<AtomicU64>::default();
    let counted = Arc::clone(&syncs);
    let disk_work = DiskWork::Inline(Arc::new(move || {
        counted.fetch_add(1, Ordering::Relaxed);
        SYNC
    }));
    let mut world = Brokers::new(3);
    world.configure = Box::new(move |config| zwerm_cluster::Config {
        commit_interval: INTERVAL,
        raft: RaftConfig { disk_work: disk_work.clone(), ..RaftConfig::default() },
        lease: LeaseConfig::default(),
        clock: Arc::new(move || 1_000_000 + u64::try_from(began.elapsed().as_millis()).unwrap()),
        ..config
    });
    world.form(config).await;
    sleep(Duration::from_secs(30)).await;
    (world, syncs)
}

async fn subscribed(world: &Brokers, node: u64, topic: &str) -> Client {
    let mut subscriber = world.durable(node, topic).await;
    subscriber.subscribe(vec![sub_filter(topic, QoS::AtLeastOnce)], 0).await;
    subscriber
}

/// Publishes one message, lets the subscriber acknowledge it, and returns how long that took.
async fn exchange(publisher: &mut Client, subscriber: &mut Client, topic: &str) -> Duration {
    let began = Instant::now();
    assert_eq!(
        publisher.publish_accepted(publish(topic, "on", QoS::AtLeastOnce, 1)).await,
        ReasonCode::Success
    );
    assert_eq!(subscriber.payloads(1).await, ["on"]);
    subscriber.acknowledge(1);
    subscriber.taken.clear();
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn acknowledgments_share_the_next_commit_and_no_delivery_waits_for_a_notification() {
    let (world, _) = start(&Config::default()).await;
    // The session is at its shard's leader once, and at each follower.
    for node in 1..=3 {
        let mut subscriber = subscribed(&world, node, "lamp").await;
        let mut publisher = world.client(node, &format!("switch-{node}")).await;
        let batches = || world.cluster(node).shards.counters.batches.load(Ordering::Relaxed);
        let before = batches();
        for _ in 0..20 {
            let took = exchange(&mut publisher, &mut subscriber, "lamp").await;
            assert!(took <= 3 * SYNC, "{took:?} at node {node}");
            sleep(Duration::from_millis(50)).await;
        }
        assert_eq!(batches() - before, 20);
        sleep(Duration::from_millis(100)).await;
        assert_eq!(batches() - before, 21, "the last acknowledgment is committed by itself");
        subscriber.disconnect().await;
    }
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn deferred_acknowledgments_do_not_fill_a_small_queue() {
    for (messages, bytes) in [(3, 0), (0, 20)] {
        let session_queue = SessionQueue { messages, bytes, full: QueueFull::DropNewest };
        let (world, _) = start(&Config { session_queue, ..Config::default() }).await;
        let mut subscriber = subscribed(&world, 1, "lamp").await;
        let mut publisher = world.client(2, "switch").await;
        for _ in 0..20 {
            exchange(&mut publisher, &mut subscriber, "lamp").await;
        }
        assert_eq!(world.cluster(2).shards.counters.dropped_full.load(Ordering::Relaxed), 0);
        world.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_as_large_as_the_queue_fits_after_an_acknowledgment() {
    let session_queue = SessionQueue { messages: 100, bytes: 0, full: QueueFull::DropNewest };
    let (world, _) = start(&Config { session_queue, ..Config::default() }).await;
    let mut subscriber = subscribed(&world, 1, "lamp").await;
    let connect = async |number| world.client(2, &format!("switch-{number}")).await;
    let mut publishers = join_all((0..100).map(connect)).await;
    exchange(&mut publishers[0], &mut subscriber, "lamp").await;
    sleep(10 * SYNC).await;
    let message = || publish("lamp", "off", QoS::AtLeastOnce, 1);
    join_all(publishers.iter_mut().map(|publisher| publisher.publish_accepted(message()))).await;
    assert_eq!(world.cluster(2).shards.counters.dropped_full.load(Ordering::Relaxed), 0);
    assert_eq!(subscriber.payloads(100).await.len(), 100);
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_fleet_shares_syncs_and_does_not_delay_a_publisher_that_waits_for_each_acknowledgment() {
    const DEVICES: u64 = 600;
    let (world, syncs) = start(&Config::default()).await;
    let connect = async |number| world.client(number % 3 + 1, &format!("device-{number}")).await;
    let mut devices = join_all((0..DEVICES).map(connect)).await;
    let mut subscriber = subscribed(&world, 1, "lamp").await;
    let mut publisher = world.client(2, "switch").await;
    sleep(Duration::from_secs(3)).await;
    let report = async |(device, number): (&mut Client, u64)| {
        sleep(Duration::from_millis(number)).await;
        let began = Instant::now();
        let state = publish(&format!("state/{number}"), "on", QoS::AtLeastOnce, 1);
        assert_eq!(device.publish_accepted(Publish { retain: true, ..state }).await, ReasonCode::Success);
        began.elapsed()
    };
    let mut round =
        async || join_all(devices.iter_mut().zip(0..).map(&report)).await.into_iter().max().unwrap();
    round().await;
    syncs.store(0, Ordering::Relaxed);
    let longest = round().await;
    let syncs = syncs.load(Ordering::Relaxed);
    println!("{syncs} syncs for {DEVICES} messages, which took at most {longest:?}");
    assert!(syncs <= DEVICES / 2 && longest <= 2 * INTERVAL, "{syncs} {longest:?}");

    let one_at_a_time = async {
        let mut times = Vec::new();
        for _ in 0..100 {
            times.push(exchange(&mut publisher, &mut subscriber, "lamp").await);
        }
        // Its first messages look like those of a device.
        times.into_iter().skip(10).max().unwrap()
    };
    let (_, longest) = tokio::join!(round(), one_at_a_time);
    assert!(longest <= 4 * SYNC, "{longest:?}");
    world.shutdown().await;
}
