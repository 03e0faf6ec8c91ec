//! Measures the lists with many persistent sessions and retained messages on three nodes. Times are only printed.
//!
//! Run it with `cargo build --release -p zwerm && cargo test --release -p zwerm-tests --test e2e inspect_scale -- --ignored
//! --nocapture --test-threads 1`. `ZWERM_SESSIONS` and `ZWERM_RETAINED` set the sizes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use tokio::time::sleep;
use zwerm_harness::raw::{CONNACK, Connect, Connection, DISCONNECT, SUBACK, subscribe};
use zwerm_harness::{Client, Cluster, Node, Options, QoS, Version, get, percentile};

use crate::admin::pagination::{all_items, fetch};

const DEFAULT_SESSIONS: usize = 200_000;
const DEFAULT_RETAINED: usize = 1_000_000;
const CONCURRENT_CONNECTIONS: usize = 256;
const ALL_DEVICES: &str = "/clients?limit=1000&prefix=device-";
const TIMED_REQUESTS: usize = 50;

/// The publish rate is compared in this many pairs of windows. One window of each pair includes a complete listing.
const WINDOW_PAIRS: usize = 5;
const WINDOW: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement that takes minutes and needs an optimized build"]
async fn bench_lists_of_many_sessions() -> Result<()> {
    let sessions = size("ZWERM_SESSIONS", DEFAULT_SESSIONS)?;
    let cluster = Cluster::start_with(3, &["limits.connect_rate=0"]).await?;
    let created = (0..sessions).map(|number| create_session(cluster.mqtt(number % 3 + 1), number));
    stream::iter(created).buffer_unordered(CONCURRENT_CONNECTIONS).try_collect::<()>().await?;
    let node = cluster.node(1);
    let prefix = format!("/clients?prefix=device-{:05}", sessions / 200);
    for (what, path) in [
        ("a page of 100 (target 100 ms)", "/clients?limit=100"),
        ("a prefix search (target 300 ms)", &prefix),
        ("a filter that matches nothing", "/clients?min_queued=1"),
    ] {
        time(node, &format!("{sessions} sessions, {what}"), path).await?;
    }
    let listed = all_items(node, ALL_DEVICES).await?.len();
    ensure!(listed == sessions, "listed {listed} of {sessions} sessions");
    list_all(node).await?;
    compare_publish_rates(&cluster).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement that takes minutes and needs an optimized build"]
async fn bench_tree_of_many_retained_messages() -> Result<()> {
    let topics = size("ZWERM_RETAINED", DEFAULT_RETAINED)?;
    let cluster = Cluster::start(3).await?;
    let mut client = Client::connect(Options::new(cluster.mqtt(1), "planter", Version::V5)).await?;
    for number in 1..=topics {
        // An occasional acknowledgment keeps the client from running ahead.
        let qos = if number % 500 == 0 || number == topics { QoS::One } else { QoS::Zero };
        client.publish(&format!("site/{}/{}", number / 1000, number % 1000), b"1", qos, true).await?;
    }
    for path in ["/retained/tree", "/retained/tree?under=site", "/retained", "/retained?filter=%2B/none"] {
        time(cluster.node(2), &format!("{topics} topics, {path}"), path).await?;
    }
    cluster.finish().await
}

fn size(variable: &str, default: usize) -> Result<usize> {
    let size = std::env::var(variable).map_or(Ok(default), |number| number.parse());
    size.with_context(|| format!("invalid {variable}: expected a number"))
}

async fn time(node: &Node, what: &str, path: &str) -> Result<()> {
    let mut times = Vec::new();
    for _ in 0..TIMED_REQUESTS {
        let started = Instant::now();
        fetch(node, path).await?;
        times.push(started.elapsed());
    }
    let [median, slowest] = [50, 100].map(|percent| percentile(&mut times, percent).unwrap_or_default());
    println!("{what}: median {median:.1?}, slowest {slowest:.1?}");
    Ok(())
}

/// Connects with MQTT 3.1.1 and a persistent session, subscribes and disconnects. A client library would be the
/// bottleneck.
async fn create_session(address: SocketAddr, number: usize) -> Result<()> {
    let id = format!("device-{number:07}");
    let connect = Connect::new(Version::V311, &id).durable().encode();
    let mut client = Connection::open(address).await?;
    client.send(&[connect, subscribe(Version::V311, 1, &["fleet"], QoS::One)].concat()).await?;
    let connack = client.expect(CONNACK).await?;
    let suback = client.expect(SUBACK).await?;
    ensure!(connack.body == [0, 0] && suback.body == [0, 1, 1], "{id}: {connack:?}, {suback:?}");
    client.send(&[DISCONNECT, 0]).await?;
    // The node closes first, so that this side does not run out of ports.
    client.until_closed().await.map(drop)
}

async fn compare_publish_rates(cluster: &Cluster) -> Result<()> {
    let mut subscriber = Client::connect(Options::new(cluster.mqtt(2), "sink", Version::V5)).await?;
    subscriber.subscribe("load", QoS::One).await?;
    let publisher = Client::connect(Options::new(cluster.mqtt(1), "source", Version::V5)).await?;
    let published = Arc::new(AtomicU64::new(0));
    let receiving = tokio::spawn(async move { while subscriber.next().await.is_ok() {} });
    let publishing = tokio::spawn(publish(publisher, Arc::clone(&published)));
    let mut idle = 0.0;
    let mut listing = 0.0;
    for _ in 0..WINDOW_PAIRS {
        let without = rate(&published, async { Ok(()) }).await?;
        let with = rate(&published, list_all(cluster.node(1))).await?;
        println!("{without:.0} messages/s without listing, {with:.0} with one listing in {WINDOW:?}");
        idle += without;
        listing += with;
    }
    ensure!(!publishing.is_finished(), "the publisher has failed");
    println!("listing all clients costs the publisher {:.1}% (target 5%)", 100.0 * (1.0 - listing / idle));
    publishing.abort();
    receiving.abort();
    Ok(())
}

async fn publish(mut publisher: Client, published: Arc<AtomicU64>) -> Result<()> {
    const BATCH: u64 = 256;
    loop {
        publisher.publish_all("load", (0..BATCH).map(|_| vec![0; 64]), QoS::One).await?;
        published.fetch_add(BATCH, Ordering::Relaxed);
    }
}

/// Returns the publish rate during one window in which `work` runs.
async fn rate(published: &AtomicU64, work: impl Future<Output = Result<()>>) -> Result<f64> {
    let started = Instant::now();
    let before = published.load(Ordering::Relaxed);
    tokio::join!(work, sleep(WINDOW)).0?;
    Ok((published.load(Ordering::Relaxed) - before) as f64 / started.elapsed().as_secs_f64())
}

/// Follows the cursors without parsing the items, because this client shares the processors with the nodes.
async fn list_all(node: &Node) -> Result<()> {
    let started = Instant::now();
    let cpu_before = node.metric("process_cpu_seconds_total").await?;
    let mut path = format!("/api/v1{ALL_DEVICES}");
    loop {
        let response = get(node.http(), &path).await?;
        ensure!(response.status == 200, "{response:?}");
        let (_, rest) = response.body.rsplit_once(r#""next":"#).context("the page has no cursor")?;
        let Some((next, _)) = rest.strip_prefix('"').and_then(|rest| rest.split_once('"')) else { break };
        path = format!("/api/v1{ALL_DEVICES}&after={next}");
    }
    let cpu = node.metric("process_cpu_seconds_total").await? - cpu_before;
    println!("listed all clients in {:.2?}, while the node used {cpu:.2} s of CPU time", started.elapsed());
    Ok(())
}
