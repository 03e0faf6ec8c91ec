//! A node whose disk hangs exits after SIGTERM when its grace period is over, and reports the failure.

use anyhow::{Result, ensure};
use zwerm_harness::raw::{Connect, Connection, Publish};
use zwerm_harness::{Client, Cluster, DEADLINE, Node, Options, QoS, Version, get, skip, until};

use super::faulty_disk::{FaultyDisk, NOT_LINUX};

/// The wait for a quorum must not delay the exit either.
const SETTINGS: [&str; 2] = ["node.shutdown_grace=3", "cluster.quorum_grace=3600"];

async fn ensure_gives_up(node: &mut Node, reason: &str) -> Result<()> {
    let status = node.terminate(DEADLINE).await?;
    ensure!(status.code() == Some(1), "the node exited with {status}");
    node.wait_for_log(&["node.shutdown_grace expired", reason]).await
}

#[tokio::test]
async fn sigterm_does_not_wait_for_a_hung_disk_while_serving_or_starting() -> Result<()> {
    if !cfg!(target_os = "linux") {
        return skip(NOT_LINUX);
    }
    let mut cluster = Cluster::configure(1, &SETTINGS)?;
    let disk = FaultyDisk::attach(cluster.node_mut(1)).await?;
    cluster.run().await?;
    let node = cluster.node_mut(1);
    let mut client = Client::connect(Options::new(node.mqtt(), "before", Version::V5)).await?;
    client.publish("kept", b"acknowledged", QoS::One, true).await?;
    let mut writer = Connection::connect(node.mqtt(), &Connect::new(Version::V5, "writer")).await?;

    disk.inject("hung")?;
    let unfinished = Publish { retain: true, ..Publish::new("unfinished", b"x", QoS::One, 1) };
    writer.send(&unfinished.encode(Version::V5)).await?;
    ensure_gives_up(node, "a disk write or sync has been running").await?;

    node.start()?;
    until("the HTTP port", DEADLINE, async || get(node.http(), "/healthz").await.ok()).await?;
    ensure_gives_up(node, "has not opened its storage").await?;

    disk.repair("hung")?;
    node.set_settings(&[]);
    cluster.run().await?;
    let mut reader = Client::connect(Options::new(cluster.mqtt(1), "after", Version::V5)).await?;
    reader.subscribe("kept", QoS::One).await?;
    ensure!(reader.next().await?.text() == "acknowledged");
    cluster.finish().await
}

#[tokio::test]
async fn sigterm_does_not_wait_for_the_hung_disk_of_a_cluster_member() -> Result<()> {
    if !cfg!(target_os = "linux") {
        return skip(NOT_LINUX);
    }
    let mut cluster = Cluster::configure(3, &["cluster.shards=4"])?;
    cluster.node_mut(3).set_settings(&[&SETTINGS[..], &["cluster.shards=4"]].concat());
    let disk = FaultyDisk::attach(cluster.node_mut(3)).await?;
    cluster.run().await?;
    let _client =
        Connection::connect(cluster.mqtt(3), &Connect::new(Version::V5, "device").durable()).await?;

    disk.inject("hung")?;
    ensure_gives_up(cluster.node_mut(3), "a disk write or sync has been running").await?;
    cluster.finish().await
}
