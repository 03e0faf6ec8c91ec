//! Storage does not grow with history. Disk usage, Raft log length and replay at restart depend on the live data, and a
//! node that falls behind the purged log catches up by snapshot.
//!
//! The tests check only state, not timing: log positions from `/api/v1/status`, and file sizes.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tokio::task::JoinSet;
use zwerm_harness::{Client, Cluster, DEADLINE, Options, QoS, Version, until};

/// Frequent snapshots purge the log many times per test, and few shards give each shard many entries.
const SETTINGS: [&str; 2] = ["cluster.snapshot_entries=200", "cluster.shards=2"];
const SNAPSHOT_ENTRIES: u64 = 200;
const PAYLOAD_BYTES: usize = 1_000;
const QUEUED: usize = 20_000;
/// The number of rounds after which the messages outweigh the fluctuation of the database's size.
const ROUNDS: usize = 8;
/// The number of messages published one at a time, so that each has its own log entry.
const ENTRIES: usize = 700;

#[tokio::test]
async fn the_log_stays_short_and_a_drained_queue_is_empty() -> Result<()> {
    fill_drain_and_restart(1).await.map(drop)
}

#[tokio::test]
#[ignore = "slow: ./tests/run --full"]
async fn disk_usage_and_log_length_depend_only_on_live_data() -> Result<()> {
    let sizes = fill_drain_and_restart(ROUNDS).await?;
    println!(
        "after each of {ROUNDS} rounds of {QUEUED} messages of {PAYLOAD_BYTES} bytes: {sizes:?} bytes on disk"
    );
    let total_bytes = (ROUNDS * QUEUED * PAYLOAD_BYTES) as u64;
    // The database grows and shrinks in segments of 16 MiB, and a few of them await reclamation at any time.
    let largest = sizes.iter().copied().max().unwrap_or_default();
    let grown = largest.saturating_sub(sizes[0]);
    ensure!(grown < total_bytes / 2, "disk usage grew by {grown} bytes for {total_bytes} bytes of messages");
    Ok(())
}

/// Fills and drains a queue in each round, checks the length of the log after a restart, and returns the disk usage.
async fn fill_drain_and_restart(rounds: usize) -> Result<Vec<u64>> {
    let mut cluster = Cluster::start_with(1, &SETTINGS).await?;
    let mut reader = reader(&cluster, 1).await?;
    reader.subscribe("history/+", QoS::One).await?;
    reader.close().await?;
    let mut sizes = Vec::new();
    for round in 0..rounds {
        fill(&cluster, 1, round).await?;
        drain(&cluster, 1, round, QUEUED).await?;
        wait_until_queue_is_empty(&cluster).await?;
        cluster.node_mut(1).terminate(DEADLINE).await?;
        sizes.push(bytes_under(&cluster.node(1).data_dir())?);
        cluster.node_mut(1).start()?;
        cluster.all_ready().await?;
        check_log_is_short(&cluster).await?;
    }
    cluster.finish().await?;
    Ok(sizes)
}

#[tokio::test]
async fn a_node_behind_the_purged_log_catches_up_by_snapshot_and_serves_the_queue() -> Result<()> {
    let mut cluster = Cluster::start_with(3, &SETTINGS).await?;
    let mut reader = reader(&cluster, 1).await?;
    reader.subscribe("history/+", QoS::One).await?;
    reader.close().await?;
    cluster.node_mut(3).kill().await?;
    let at_kill = positions(&cluster.node(1).status().await?)?;
    fill(&cluster, 1, 0).await?;
    let mut slow = Client::connect(Options::new(cluster.mqtt(2), "slow", Version::V5)).await?;
    for number in 0..ENTRIES {
        slow.publish("history/slow", &payload(0, number), QoS::One, false).await?;
    }
    slow.close().await?;
    wait_until_log_is_purged(&cluster, &at_kill).await?;
    cluster.node_mut(3).start()?;
    cluster.all_ready().await?;
    until("node 3 to apply all committed entries", 2 * DEADLINE, async || {
        let reference = positions(&cluster.node(1).status().await.ok()?).ok()?;
        let restarted = positions(&cluster.node(3).status().await.ok()?).ok()?;
        restarted
            .iter()
            .zip(&reference)
            .all(|(restarted, reference)| restarted.applied >= reference.applied)
            .then_some(())
    })
    .await?;
    // Node 3 can have this data only from the snapshot, and one of the two nodes that stored it originally is now down.
    cluster.node_mut(1).kill().await?;
    drain(&cluster, 3, 0, QUEUED + ENTRIES).await?;
    cluster.node_mut(1).start()?;
    cluster.all_ready().await?;
    cluster.finish().await
}

async fn reader(cluster: &Cluster, node: usize) -> Result<Client> {
    Client::connect(Options::new(cluster.mqtt(node), "historian", Version::V5).durable()).await
}

/// Publishes `QUEUED` messages from several clients, so that they create many log entries concurrently.
async fn fill(cluster: &Cluster, node: usize, round: usize) -> Result<()> {
    const WRITERS: usize = 10;
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let address = cluster.mqtt(node);
        writers.spawn(async move {
            let id = format!("writer-{writer}");
            let mut client = Client::connect(Options::new(address, &id, Version::V5)).await?;
            let payloads = (0..QUEUED / WRITERS).map(|number| payload(round, number));
            client.publish_all(&format!("history/{writer}"), payloads, QoS::One).await?;
            client.close().await
        });
    }
    while let Some(done) = writers.join_next().await {
        done??;
    }
    Ok(())
}

fn payload(round: usize, number: usize) -> Vec<u8> {
    let mut payload = format!("{round} {number} ").into_bytes();
    payload.resize(PAYLOAD_BYTES, b'.');
    payload
}

/// Receives the messages queued in one round, and checks that each publisher's messages are in order.
async fn drain(cluster: &Cluster, node: usize, round: usize, count: usize) -> Result<()> {
    let mut reader = reader(cluster, node).await?;
    ensure!(reader.session_present(), "the session is gone");
    let mut next = std::collections::BTreeMap::new();
    for got in 0..count {
        let message =
            reader.next().await.with_context(|| format!("round {round}: received only {got} messages"))?;
        let expected: &mut usize = next.entry(message.topic.clone()).or_default();
        ensure!(
            message.payload == payload(round, *expected),
            "{}: expected message {expected}, got {message:?}",
            message.topic
        );
        *expected += 1;
    }
    reader.close().await
}

async fn wait_until_queue_is_empty(cluster: &Cluster) -> Result<()> {
    let is_empty = |status: &Value| {
        status["groups"].as_array().is_some_and(|groups| {
            groups.iter().all(|group| group["queued_messages"].as_u64().unwrap_or(0) == 0)
        })
    };
    cluster.node(1).wait_for_status("the last acknowledgments", DEADLINE, is_empty).await.map(drop)
}

/// The log indexes of one shard on one node.
#[derive(Debug)]
struct Position {
    last: u64,
    applied: u64,
    snapshot: u64,
}

/// Returns the positions of all shards, in order.
fn positions(status: &Value) -> Result<Vec<Position>> {
    let groups = status["groups"].as_array().context("no groups")?;
    let shards = groups.iter().filter(|group| group["group"].as_str().is_some_and(|name| name != "control"));
    let at = |group: &Value, field: &str| group[field].as_u64().unwrap_or(0);
    let positions: Vec<_> = shards
        .map(|group| Position {
            last: at(group, "last_log"),
            applied: at(group, "applied"),
            snapshot: at(group, "snapshot"),
        })
        .collect();
    ensure!(!positions.is_empty(), "no shard in {status}");
    Ok(positions)
}

/// Waits until some shard's snapshot is so far past the position in `at_kill` that its log no longer reaches back to it.
async fn wait_until_log_is_purged(cluster: &Cluster, at_kill: &[Position]) -> Result<()> {
    until("a snapshot past the log of the killed node", 2 * DEADLINE, async || {
        let now = positions(&cluster.node(1).status().await.ok()?).ok()?;
        let is_past = |(now, at_kill): (&Position, &Position)| now.snapshot > at_kill.last + SNAPSHOT_ENTRIES;
        now.iter().zip(at_kill).any(is_past).then_some(())
    })
    .await?;
    Ok(())
}

/// Checks that a restart would replay at most twice the configured number of entries between snapshots.
async fn check_log_is_short(cluster: &Cluster) -> Result<()> {
    for position in positions(&cluster.node(1).status().await?)? {
        let behind = position.applied.saturating_sub(position.snapshot);
        ensure!(behind <= 2 * SNAPSHOT_ENTRIES, "{behind} entries to replay at a restart: {position:?}");
    }
    Ok(())
}

fn bytes_under(dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(dir).with_context(|| dir.display().to_string())? {
        let (entry, path) = entry.map(|entry| (entry.metadata(), entry.path()))?;
        let metadata = entry?;
        bytes += if metadata.is_dir() { bytes_under(&path)? } else { metadata.len() };
    }
    Ok(bytes)
}
