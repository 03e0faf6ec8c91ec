//! Benchmarks of the bridge, which print their results. `ZWERM_BIN` must name a release build:
//!
//! ```sh
//! ZWERM_BIN=$PWD/target/release/zwerm cargo test --profile system -p zwerm-tests --test e2e bench_bridge -- --ignored --nocapture
//! ```

use std::fs;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::time::timeout;
use tokio::try_join;
use zwerm_api_types::ConnectorState;
use zwerm_harness::{BenchEnvironment, Client, Options, QoS, Signal, Version};

use super::acknowledger::Acknowledger;
use super::load::Load;
use super::message_count;
use super::remote::Remote;
use super::systems::mosquitto;
use crate::connectors::harness::{CONNECTOR_DEADLINE, ConnectorCluster};

const ROUNDS: usize = 5;
/// Settings with which mosquitto is limited neither by its window, which is 20 by default, nor by Nagle's algorithm.
const TUNED: &str = "max_inflight_messages 1000\nset_tcp_nodelay true";

async fn start_mosquitto(settings: &str) -> Result<Remote> {
    Remote::start(|directory, ports| mosquitto(directory, ports, settings)).await
}

/// Starts a mosquitto whose bridge forwards `bench/#`. It keeps its queue in memory, which is the default.
async fn start_mosquitto_bridge(name: &str, settings: &str, remote: SocketAddr) -> Result<Remote> {
    let bridge = format!("connection {name}\naddress {remote}\nnotifications false\ntopic bench/# out 1");
    start_mosquitto(&format!("{settings}\n{bridge}")).await
}

/// Starts a node whose bridge forwards `bench/#`. Everything else has its default, so the queue is synced to disk.
async fn start_zwerm_bridge(remote: SocketAddr) -> Result<ConnectorCluster> {
    let cluster = ConnectorCluster::start(1).await?;
    let definition = format!(
        "[[connector]]\nname = \"bench\"\ntype = \"mqtt\"\naddress = [\"mqtt://{remote}\"]\n\
         client_id = \"zwerm\"\nout = [{{ filter = \"bench/#\", qos = 1 }}]"
    );
    cluster.apply(&definition).await?;
    cluster.wait_for_state("bench", ConnectorState::Running).await?;
    Ok(cluster)
}

/// The broker that the bridges forward to.
enum Destination {
    /// A real broker with one subscriber.
    Mosquitto(Box<Remote>),
    Acknowledger(Acknowledger),
}

impl Destination {
    fn address(&self) -> SocketAddr {
        match self {
            Self::Mosquitto(remote) => remote.address(),
            Self::Acknowledger(remote) => remote.address,
        }
    }

    /// Returns a future that waits for all messages of the load.
    async fn arrivals(&self, load: Load) -> Result<BoxFuture<'_, Result<()>>> {
        Ok(match self {
            Self::Mosquitto(remote) => load.subscribe(remote.address()).await?.boxed(),
            Self::Acknowledger(remote) => remote.expect(load.messages).boxed(),
        })
    }

    fn set_suspended(&self, is_suspended: bool) -> Result<()> {
        match self {
            Self::Mosquitto(remote) => {
                remote.signal(if is_suspended { Signal::STOP } else { Signal::CONT })?
            }
            Self::Acknowledger(remote) => remote.set_reading(!is_suspended),
        }
        Ok(())
    }
}

/// Measures the time from the first publish at `source` to the last arrival at the destination.
async fn end_to_end(load: Load, source: SocketAddr, remote: &Destination) -> Result<Duration> {
    let arrivals = remote.arrivals(load).await?;
    let started = Instant::now();
    try_join!(load.publish(source), arrivals)?;
    Ok(started.elapsed())
}

/// Measures the time to forward a backlog, which builds up while the remote broker is suspended. The bridge stays
/// connected, so its delay before reconnecting is not included.
async fn drain(load: Load, source: SocketAddr, remote: &Destination) -> Result<Duration> {
    let arrivals = remote.arrivals(load).await?;
    remote.set_suspended(true)?;
    load.publish(source).await?;
    let started = Instant::now();
    remote.set_suspended(false)?;
    arrivals.await?;
    Ok(started.elapsed())
}

/// Formats the median rate, and the range.
fn rates(load: Load, durations: &mut [Duration]) -> String {
    durations.sort();
    let rate = |index: usize| load.messages as f64 / durations[index].as_secs_f64();
    format!("{:.0} ({:.0} to {:.0})", rate(durations.len() / 2), rate(durations.len() - 1), rate(0))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark, which needs a release build in ZWERM_BIN"]
async fn bench_bridge_to_mosquitto() -> Result<()> {
    compare_bridges(Destination::Mosquitto(Box::new(start_mosquitto(TUNED).await?))).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark, which needs a release build in ZWERM_BIN"]
async fn bench_bridge_to_an_acknowledger() -> Result<()> {
    compare_bridges(Destination::Acknowledger(Acknowledger::start().await?)).await
}

async fn compare_bridges(remote: Destination) -> Result<()> {
    let load = Load { topic: "bench/load", messages: message_count(50_000)?, payload_bytes: 100 };
    let default = start_mosquitto_bridge("default", "", remote.address()).await?;
    let tuned = start_mosquitto_bridge("tuned", TUNED, remote.address()).await?;
    let cluster = start_zwerm_bridge(remote.address()).await?;
    let bridges = [
        ("zwerm", cluster.mqtt()[0]),
        ("mosquitto", default.address()),
        ("mosquitto, 1,000 in flight", tuned.address()),
    ];
    for (name, source) in bridges {
        let warm_up = end_to_end(Load { messages: 1_000, ..load }, source, &remote);
        timeout(CONNECTOR_DEADLINE, warm_up).await?.with_context(|| format!("warming up {name}"))?;
    }

    let mut direct = Vec::new();
    let mut results = bridges.map(|_| (Vec::new(), Vec::new()));
    for _ in 0..ROUNDS {
        direct.push(end_to_end(load, remote.address(), &remote).await?);
        for ((_, source), (drains, flows)) in bridges.iter().zip(&mut results) {
            drains.push(drain(load, *source, &remote).await?);
            flows.push(end_to_end(load, *source, &remote).await?);
        }
    }

    println!("{:?}", BenchEnvironment::detect());
    println!(
        "QoS 1 messages per second; {ROUNDS} rounds of {} of {} bytes",
        load.messages, load.payload_bytes
    );
    println!("| Bridge | Draining a backlog | End to end |\n|---|---|---|");
    for ((name, _), (drains, flows)) in bridges.iter().zip(&mut results) {
        println!("| {name} | {} | {} |", rates(load, drains), rates(load, flows));
    }
    println!("| None: the limit of the clients and the remote broker | | {} |", rates(load, &mut direct));
    cluster.finish().await
}

/// Returns the node's resident memory in MB, without mapped files, which the kernel can reclaim.
fn memory_mb(cluster: &ConnectorCluster) -> Result<f64> {
    let pid = cluster.cluster.node(1).pid().context("the node is not running")?;
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).context("no RssAnon")?;
    Ok(line.trim_end_matches("kB").trim().parse::<f64>()? * 1024.0 / 1e6)
}

/// Returns by how much the node's memory grows while the messages are queued.
async fn growth_mb(cluster: &ConnectorCluster, load: Load) -> Result<f64> {
    let before = memory_mb(cluster)?;
    load.publish(cluster.mqtt()[0]).await?;
    Ok(memory_mb(cluster)? - before)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark, which needs a release build in ZWERM_BIN"]
async fn bench_stalled_memory() -> Result<()> {
    let load = Load { topic: "bench/load", messages: message_count(200_000)?, payload_bytes: 1_000 };
    println!("{:?}", BenchEnvironment::detect());
    println!(
        "Growth of the node's memory with {} queued messages of {} bytes",
        load.messages, load.payload_bytes
    );

    let cluster = ConnectorCluster::start(1).await?;
    let mut client =
        Client::connect(Options::new(cluster.mqtt()[0], "offline", Version::V5).durable()).await?;
    client.subscribe("bench/#", QoS::One).await?;
    client.close().await?;
    let baseline = growth_mb(&cluster, load).await?;
    println!("an offline persistent session: {baseline:.1} MB");
    cluster.finish().await?;

    for (condition, signal) in [("does not respond", Signal::STOP), ("is down", Signal::KILL)] {
        let remote = start_mosquitto(TUNED).await?;
        let cluster = start_zwerm_bridge(remote.address()).await?;
        remote.signal(signal)?;
        let growth = growth_mb(&cluster, load).await?;
        cluster.wait_for("bench", "the whole backlog", |row| row.lag_messages == load.messages).await?;
        println!("a bridge whose remote broker {condition}: {growth:.1} MB ({:+.1} MB)", growth - baseline);
        cluster.finish().await?;
    }
    Ok(())
}
