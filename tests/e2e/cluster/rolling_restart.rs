//! A rolling restart under load, with many persistent sessions whose clients reconnect to any node that accepts them.
//!
//! The test asserts that no session is lost, and that every acknowledged message is delivered in order. It also
//! measures each client's longest gap: the time from a disconnect to the resumed session, or from publish to delivery,
//! whichever is longer. Set `ZWERM_ROLLING_CLIENTS=1000` for a larger run.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};
use zwerm_harness::{Client, Cluster, DEADLINE, Options, QoS, Version, percentile, until};

/// The default number of subscribers, which is kept small for CI.
const CLIENTS: usize = 150;
/// The interval between messages to the same subscriber.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(2);
/// The number of subscribers that each publisher sends to.
const PER_PUBLISHER: usize = 50;
/// The timeout for the remaining messages to arrive after the restarts.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// The state shared by all publishers and subscribers.
struct Shared {
    nodes: Vec<SocketAddr>,
    started: Instant,
    /// Set when the publishers should stop.
    is_done: AtomicBool,
    /// The sequence number of the last acknowledged message for each subscriber, or 0 if there is none.
    acknowledged: Vec<AtomicU64>,
}

impl Shared {
    /// Waits until another message for each subscriber is acknowledged.
    async fn wait_for_progress(&self) -> Result<()> {
        let current = || self.acknowledged.iter().map(|last| last.load(Ordering::Acquire));
        let before: Vec<u64> = current().collect();
        until("another message for each subscriber", 2 * DEADLINE, async || {
            current().zip(&before).all(|(now, before)| now > *before).then_some(())
        })
        .await
        .map(drop)
    }
}

/// What one subscriber measured.
#[derive(Default)]
struct SubscriberStats {
    longest_gap: Duration,
    reconnects: u32,
    duplicates: u64,
}

fn clients() -> Result<usize> {
    match std::env::var("ZWERM_ROLLING_CLIENTS") {
        Ok(number) => number.parse().context("invalid ZWERM_ROLLING_CLIENTS: expected a number"),
        Err(_) => Ok(CLIENTS),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn persistent_sessions_lose_nothing_during_a_rolling_restart() -> Result<()> {
    let number = clients()?;
    let mut cluster = Cluster::start(3).await?;
    let shared = Arc::new(Shared {
        nodes: (1..=3).map(|node| cluster.mqtt(node)).collect(),
        started: Instant::now(),
        is_done: AtomicBool::new(false),
        acknowledged: (0..number).map(|_| AtomicU64::new(0)).collect(),
    });
    let mut subscribers = JoinSet::new();
    let ready = Arc::new(Semaphore::new(0));
    for client in 0..number {
        subscribers.spawn(subscribe(Arc::clone(&shared), client, Arc::clone(&ready)));
    }
    let all = ready.acquire_many(u32::try_from(number)?);
    tokio::select! {
        ready = all => drop(ready?),
        ended = subscribers.join_next() => {
            ended.context("no subscribers were started")??.context("a subscriber exited early")?;
        }
    }
    let mut publishers = JoinSet::new();
    for first in (0..number).step_by(PER_PUBLISHER) {
        publishers.spawn(publish(Arc::clone(&shared), first, number.min(first + PER_PUBLISHER)));
    }
    shared.wait_for_progress().await?;
    let restarts = Instant::now();
    for node in 1..=3 {
        let node = cluster.node_mut(node);
        ensure!(node.terminate(STOP_TIMEOUT).await?.success());
        node.start()?;
        cluster.all_ready().await?;
    }
    let restarts = restarts.elapsed();
    shared.wait_for_progress().await?;
    shared.is_done.store(true, Ordering::Release);
    while let Some(publisher) = publishers.join_next().await {
        publisher??;
    }
    let mut all_stats = Vec::new();
    while let Some(subscriber) =
        timeout(DRAIN_TIMEOUT, subscribers.join_next()).await.context("messages are missing")?
    {
        all_stats.push(subscriber??);
    }
    let mut gaps: Vec<Duration> = all_stats.iter().map(|stats| stats.longest_gap).collect();
    let mut seconds = |percent| percentile(&mut gaps, percent).unwrap_or_default().as_secs_f64();
    let acknowledged: u64 = shared.acknowledged.iter().map(|last| last.load(Ordering::Acquire)).sum();
    println!(
        "rolling restart of 3 nodes in {:.1} s with {number} durable clients: {acknowledged} messages acknowledged, none \
         lost; {} reconnects, {} repeated deliveries; longest gap of a client p50 {:.2} s, p99 {:.2} s, worst {:.2} s",
        restarts.as_secs_f64(),
        all_stats.iter().map(|stats| stats.reconnects).sum::<u32>(),
        all_stats.iter().map(|stats| stats.duplicates).sum::<u64>(),
        seconds(50),
        seconds(99),
        seconds(100),
    );
    ensure!(all_stats.iter().any(|stats| stats.reconnects > 0), "no client had to reconnect");
    cluster.finish().await
}

/// Receives messages until all acknowledged ones have arrived.
async fn subscribe(shared: Arc<Shared>, number: usize, ready: Arc<Semaphore>) -> Result<SubscriberStats> {
    let mut stats = SubscriberStats::default();
    let (mut client, _) = connect(&shared, &format!("durable-{number}"), number, true).await?;
    client.subscribe(&topic(number), QoS::One).await?;
    ready.add_permits(1);
    let mut last = 0;
    loop {
        if shared.is_done.load(Ordering::Acquire)
            && last >= shared.acknowledged[number].load(Ordering::Acquire)
        {
            return Ok(stats);
        }
        // The timeout lets the loop check periodically whether the test is done.
        let Ok(next) = timeout(PUBLISH_INTERVAL, client.next()).await else { continue };
        let Ok(message) = next else {
            let lost = Instant::now();
            let (reconnected, session_present) =
                connect(&shared, &format!("durable-{number}"), number + 1, true).await?;
            ensure!(session_present, "client {number} has lost its session");
            client = reconnected;
            stats.reconnects += 1;
            stats.longest_gap = stats.longest_gap.max(lost.elapsed());
            continue;
        };
        let (sequence, sent) = parse(&message.payload)?;
        let latency = shared.started.elapsed().saturating_sub(sent);
        stats.longest_gap = stats.longest_gap.max(latency);
        if sequence <= last {
            stats.duplicates += 1;
            continue;
        }
        ensure!(sequence == last + 1, "client {number}: received {sequence} after {last}");
        last = sequence;
    }
}

/// Publishes to subscribers `first..end` in turn, and resends any message that is not acknowledged.
async fn publish(shared: Arc<Shared>, first: usize, end: usize) -> Result<()> {
    let id = format!("publisher-{first}");
    let (mut client, _) = connect(&shared, &id, first, false).await?;
    let mut ticker = interval(PUBLISH_INTERVAL);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for sequence in 1_u64.. {
        ticker.tick().await;
        if shared.is_done.load(Ordering::Acquire) {
            break;
        }
        for number in first..end {
            let sent = u64::try_from(shared.started.elapsed().as_millis())?;
            let payload = [sequence.to_be_bytes(), sent.to_be_bytes()].concat();
            while client.publish(&topic(number), &payload, QoS::One, false).await.is_err() {
                (client, _) = connect(&shared, &id, first + 1, false).await?;
            }
            shared.acknowledged[number].store(sequence, Ordering::Release);
        }
    }
    Ok(())
}

/// Connects to node `first`, or to the next one that accepts the client. Also returns the Session Present flag.
async fn connect(shared: &Shared, id: &str, first: usize, is_durable: bool) -> Result<(Client, bool)> {
    let options = Options::new(shared.nodes[0], id, Version::V5);
    let options = if is_durable { options.durable() } else { options };
    let client = Client::connect_to_any(&shared.nodes, first, options).await?;
    let session_present = client.session_present();
    Ok((client, session_present))
}

fn topic(number: usize) -> String {
    format!("rolling/{number}")
}

/// Returns the sequence number and send time of a message.
fn parse(payload: &[u8]) -> Result<(u64, Duration)> {
    let (sequence, sent) = payload.split_at_checked(8).context("payload too short")?;
    let sent = u64::from_be_bytes(sent.try_into()?);
    Ok((u64::from_be_bytes(sequence.try_into()?), Duration::from_millis(sent)))
}
