//! The memory and the disk space that a full stream takes.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use zwerm_api_types::StreamStatus;
use zwerm_harness::raw::{Connect, Connection, PUBACK, Publish};
use zwerm_harness::{QoS, Version, skip};

use super::disk_space::{NO_VOLUME, data_dir, start_on_small_volume};
use super::{define, page, start, wait_for_stream};
use crate::connectors::harness::ConnectorCluster;

const TURNOVERS: usize = 5;
/// The number of measurements in each turnover, because the log grows and shrinks within one.
const SAMPLES: u64 = 20;
/// With frequent snapshots, the Raft log reaches its size within the first turnover.
const SETTINGS: &[&str] =
    &["cluster.shards=2", "cluster.snapshot_entries=1000", "storage.sync=os", "storage.ballast=0B"];
/// By how much the memory of a node may vary under a constant load, however small its stream is.
const ALLOCATOR_NOISE: u64 = 4 << 20;
/// The memory for checking the journals and replaying the log at a start. It does not depend on the size of a stream.
const STARTUP_BUFFERS: u64 = 64 << 20;

/// Returns a figure of `/proc/PID/status` in bytes.
fn memory(nodes: &ConnectorCluster, field: &str) -> Result<u64> {
    let pid = nodes.cluster.node(1).pid().context("the node is not running")?;
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    Ok(line.with_context(|| format!("no {field}"))?.trim_end_matches("kB").trim().parse::<u64>()? << 10)
}

/// Returns the allocated size of the files below a path. The node may delete them at any time.
fn disk_usage(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| disk_usage(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |metadata| metadata.blocks() * 512),
    }
}

/// Returns a payload that differs from all others.
fn payload(number: u64, size: usize) -> Vec<u8> {
    let mut payload = number.to_string().into_bytes();
    payload.resize(size, b'.');
    payload
}

fn megabytes(bytes: u64) -> String {
    format!("{:.1} MB", bytes as f64 / 1e6)
}

/// Returns by how much the last two turnovers exceed the first two. If nothing were freed, that would be three turnovers.
fn growth(figures: &[u64]) -> u64 {
    let [_filling, first, second, .., fourth, fifth] = *figures else { return u64::MAX };
    fourth.max(fifth).saturating_sub(first.max(second))
}

/// Fills a stream one message at a time, replaces its contents five times, and checks that neither memory nor disk use has
/// grown by as much as one turnover.
async fn expect_to_level_off(nodes: ConnectorCluster, count: u64, size: usize) -> Result<()> {
    define(&nodes, "orders", &format!("max_messages = {count}")).await?;
    let data = data_dir(&nodes)?;
    let mut sensor = Connection::connect(nodes.mqtt()[0], &Connect::new(Version::V5, "sensor")).await?;
    let mut numbers = 0..;
    let (mut memories, mut disks) = (Vec::new(), Vec::new());
    for turnover in 0..=TURNOVERS {
        let (mut least_memory, mut most_disk) = (u64::MAX, 0);
        for _ in 0..SAMPLES {
            for number in numbers.by_ref().take((count / SAMPLES) as usize) {
                let payload = payload(number, size);
                sensor.send(&Publish::new("orders/1", &payload, QoS::One, 1).encode(Version::V5)).await?;
                sensor.expect_ack(PUBACK, 1).await?;
            }
            least_memory = least_memory.min(memory(&nodes, "RssAnon")?);
            most_disk = most_disk.max(disk_usage(&data));
        }
        println!(
            "turnover {turnover}: {} of memory, {} on disk",
            megabytes(least_memory),
            megabytes(most_disk)
        );
        memories.push(least_memory);
        disks.push(most_disk);
    }
    let stream = wait_for_stream(&nodes, "orders", "a full stream", |stream| stream.usage.messages == count);
    let stored = stream.await?.usage.bytes;
    println!("the stream holds {}", megabytes(stored));
    ensure!(growth(&disks) < stored, "the disk use has grown by {}", megabytes(growth(&disks)));
    let memory = growth(&memories);
    ensure!(memory < stored.max(ALLOCATOR_NOISE), "the memory has grown by {}", megabytes(memory));
    nodes.finish().await
}

/// Payloads below 8 KiB are copied to the journal of the queues.
#[tokio::test]
#[ignore = "slow: ./tests/run --full"]
async fn a_full_stream_of_medium_messages_levels_off() -> Result<()> {
    expect_to_level_off(ConnectorCluster::start_with(1, SETTINGS).await?, 6_000, 4_000).await
}

/// Larger payloads stay in the files of the Raft log.
#[tokio::test]
#[ignore = "slow: ./tests/run --full"]
async fn a_full_stream_of_large_messages_levels_off() -> Result<()> {
    expect_to_level_off(ConnectorCluster::start_with(1, SETTINGS).await?, 2_000, 16_000).await
}

/// A small volume has small segments. With the usual ones, the journals would take several minutes to reach their size.
#[tokio::test]
#[ignore = "slow: ./tests/run --full"]
async fn a_full_stream_of_small_messages_levels_off() -> Result<()> {
    let Some(nodes) = start_on_small_volume(&[]).await? else { return skip(NO_VOLUME) };
    expect_to_level_off(nodes, 6_000, 300).await
}

/// nats-io/nats-server#5929: recovering a stream ran out of memory at every start.
#[tokio::test]
#[ignore = "slow: ./tests/run --full"]
async fn a_full_stream_restarts_within_its_steady_memory() -> Result<()> {
    const COUNT: u64 = 60_000;
    const SIZE: usize = 4_000;
    let mut nodes = start(&["storage.sync=os"], &format!("max_messages = {COUNT}")).await?;
    let payloads = (0..COUNT + COUNT / 4).map(|number| payload(number, SIZE));
    nodes.client("sensor").await?.publish_all("orders/1", payloads, QoS::One).await?;
    let oldest = page(&nodes, "orders", "limit=1").await?.items;
    let steady = memory(&nodes, "VmRSS")?;
    nodes.cluster.node_mut(1).kill().await?;
    nodes.restart(1).await?;
    // The worker reports the oldest message once it runs.
    let is_running = |stream: &StreamStatus| stream.usage.oldest_ms.is_some();
    let stream = wait_for_stream(&nodes, "orders", "its worker", is_running).await?;
    assert_eq!((stream.usage.messages, page(&nodes, "orders", "limit=1").await?.items), (COUNT, oldest));
    let peak = memory(&nodes, "VmHWM")?;
    let [stored, before, after] = [stream.usage.bytes, steady, peak].map(megabytes);
    println!(
        "with {stored} in the stream: {before} of memory while running, at most {after} during the restart"
    );
    ensure!(peak <= steady + STARTUP_BUFFERS, "the restart took {after}, instead of {before}");
    nodes.finish().await
}
