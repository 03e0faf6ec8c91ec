//! Streams on a node whose volume is full (P12).

use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tokio::process::Command;
use zwerm_api_types::ReplayStep;
use zwerm_harness::raw::{Connect, Connection, PUBACK, Publish};
use zwerm_harness::{DEADLINE, QoS, Version, skip};

use super::{define, expect_listed, go_offline, messages, publish, queued, run, wait_for_stream};
use crate::connectors::harness::{ConnectorCluster, Observer};

/// Mounts a volume on its first argument, and executes the others.
const MOUNT: &str = r#"mount -t tmpfs -o size=96m none "$0" && exec "$@""#;
pub(super) const NO_VOLUME: &str = "mounting a tmpfs needs root and unshare";
/// The value of `storage.min_free`.
const MIN_FREE: u64 = 32 << 20;
const QUOTA_EXCEEDED: u8 = 0x97;
const MESSAGE_BYTES: usize = 60_000;
/// The number of messages that take 20 MiB.
const BULK: u64 = 350;

/// Starts a node on a small volume, or returns `None` if that cannot be mounted.
pub(super) async fn start_on_small_volume(settings: &[&str]) -> Result<Option<ConnectorCluster>> {
    let min_free = format!("storage.min_free={MIN_FREE}B");
    let mut nodes = ConnectorCluster::configure(1, &[&["cluster.shards=2", &min_free], settings].concat())?;
    let data = nodes.cluster.node(1).data_dir().display().to_string();
    fs::create_dir_all(&data)?;
    let launcher = ["unshare", "--mount", "sh", "-c", MOUNT, &data];
    let trial = Command::new(launcher[0]).args(&launcher[1..]).arg("true").output().await;
    if !trial.is_ok_and(|output| output.status.success()) {
        return Ok(None);
    }
    nodes.cluster.node_mut(1).set_launcher(&launcher);
    nodes.cluster.run().await?;
    wait_for_space(&nodes, "the ballast", |space| space["ballast_bytes"].as_u64() > Some(0)).await?;
    Ok(Some(nodes))
}

async fn wait_for_space(nodes: &ConnectorCluster, what: &str, is_met: impl Fn(&Value) -> bool) -> Result<()> {
    let condition = |status: &Value| is_met(&status["storage"]["space"]);
    nodes.cluster.node(1).wait_for_status(what, 2 * DEADLINE, condition).await.map(drop)
}

async fn wait_until_writable(nodes: &ConnectorCluster) -> Result<()> {
    wait_for_space(nodes, "writable shards", |space| space["full_shards"] == 0).await
}

/// Returns the data directory as the node sees it, so that it includes a volume in the node's mount namespace.
pub(super) fn data_dir(nodes: &ConnectorCluster) -> Result<PathBuf> {
    let node = nodes.cluster.node(1);
    let pid = node.pid().context("the node is not running")?;
    Ok(format!("/proc/{pid}/root{}", node.data_dir().display()).into())
}

/// Takes the free space down to 8 MiB below `storage.min_free`, as another program would. Returns the file that takes it.
fn occupy(nodes: &ConnectorCluster) -> Result<PathBuf> {
    let volume = data_dir(nodes)?;
    let space = rustix::fs::statvfs(&volume)?;
    let excess = (space.f_bavail * space.f_frsize + (8 << 20)).saturating_sub(MIN_FREE);
    let path = volume.join("foreign");
    File::create(&path)?.write_all(&vec![1; excess as usize])?;
    Ok(path)
}

/// Publishes large messages that all differ.
async fn publish_bulk(nodes: &ConnectorCluster, topic: &str, count: u64) -> Result<()> {
    let payloads = (0..count).map(|number| format!("{topic} {number}{}", ".".repeat(MESSAGE_BYTES)));
    nodes.client("bulk").await?.publish_all(topic, payloads.map(String::into_bytes), QoS::One).await
}

/// Returns the reason code with which a message is acknowledged.
async fn try_publish(nodes: &ConnectorCluster, topic: &str) -> Result<u8> {
    let mut connection = Connection::connect(nodes.mqtt()[0], &Connect::new(Version::V5, "probe")).await?;
    connection.send(&Publish::new(topic, topic.as_bytes(), QoS::One, 1).encode(Version::V5)).await?;
    connection.expect(PUBACK).await?.reason_code()
}

/// Full disk (P12): matching messages are rejected and a replay waits. Expiry, a lower `max_bytes` and a purge each free it.
///
/// rabbitmq/rabbitmq-server#4830: retention needed an append, which a full disk blocked.
#[tokio::test]
async fn expiry_a_lower_limit_and_a_purge_each_free_a_full_disk() -> Result<()> {
    let Some(nodes) = start_on_small_volume(&[]).await? else {
        return skip(NO_VOLUME);
    };
    define(&nodes, "small", "").await?;
    publish(&nodes, "small/1", 1..=3).await?;
    go_offline(&nodes, "loader", "small/#").await?;
    let replay = json!({ "from": "earliest", "to_client": "loader", "confirm": true }).to_string();
    let mut live = Observer::start(nodes.mqtt()[0], "+/probe").await?;
    for (name, settings, remedy) in [
        ("aged", "max_age = '1s'", "connector resume aged"),
        ("lowered", "", "connector add-stream lowered lowered/# --max-bytes 1MB --replace"),
        ("purged", "", "connector purge purged --yes"),
    ] {
        define(&nodes, name, settings).await?;
        if name == "aged" {
            nodes.pause_workers(name).await?;
        }
        publish_bulk(&nodes, &format!("{name}/bulk"), BULK).await?;
        let filler = occupy(&nodes)?;
        wait_for_space(&nodes, "full shards", |space| space["full_shards"] == 2).await?;

        let probe = format!("{name}/probe");
        let before = live.payloads().await?.len();
        assert_eq!(try_publish(&nodes, &probe).await?, QUOTA_EXCEEDED, "{name}");
        assert_eq!(try_publish(&nodes, "unmatched/probe").await?, 0, "{name}");
        assert_eq!(live.payloads().await?[before..], ["unmatched/probe"], "{name}");
        let step: ReplayStep = nodes.call("POST", "/connectors/small/replay", &replay).await?;
        let is_waiting = step.waiting.as_ref().is_some_and(|reason| reason.contains("out of disk space"));
        ensure!(is_waiting && (step.messages, step.remaining) == (0, 3), "{step:?}");

        run(&nodes, remedy, 0, &[]).await?;
        wait_for_stream(&nodes, name, "its trimming", |stream| stream.usage.bytes <= 1_000_000).await?;
        wait_until_writable(&nodes).await.with_context(|| format!("after `{remedy}`"))?;
        fs::remove_file(filler)?;
        assert_eq!(try_publish(&nodes, &probe).await?, 0, "{name}");
    }
    assert_eq!(queued(&nodes, "loader").await?, 0);
    let step: ReplayStep = nodes.call("POST", "/connectors/small/replay", &replay).await?;
    assert_eq!((step.messages, queued(&nodes, "loader").await?), (3, 3));
    expect_listed(&nodes, "small", "", 1..=3).await?;
    nodes.finish().await
}

/// Full disk (P12): `trim_largest_queues` takes streams first, although a client's queue is larger.
#[tokio::test]
async fn trimming_takes_from_a_stream_before_a_larger_queue() -> Result<()> {
    let settings = ["storage.when_full=trim_largest_queues"];
    let Some(nodes) = start_on_small_volume(&settings).await? else { return skip(NO_VOLUME) };
    define(&nodes, "orders", "").await?;
    go_offline(&nodes, "away", "queue").await?;
    publish_bulk(&nodes, "queue", BULK + 50).await?;
    // The volume cannot hold all of these.
    publish_bulk(&nodes, "orders/1", 3 * BULK).await?;
    wait_until_writable(&nodes).await?;
    assert_eq!(queued(&nodes, "away").await?, BULK + 50);
    let kept = messages(&nodes, "orders", "payload_bytes=20").await?;
    let first =
        (3 * BULK).checked_sub(kept.len() as u64).filter(|first| *first > 0).context("nothing is trimmed")?;
    for (message, number) in kept.iter().zip(first..) {
        let text = message.payload.text.as_deref().unwrap_or_default();
        assert_eq!(text.trim_end_matches('.'), format!("orders/1 {number}"));
    }
    println!("the stream has kept {} messages", kept.len());
    nodes.finish().await
}
