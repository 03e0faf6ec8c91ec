//! The probes and alarms of a node whose disk hangs or is full.

use anyhow::{Result, ensure};
use zwerm_harness::{Client, Cluster, DEADLINE, Node, Options, QoS, Version, get, skip, until, until_ok};

use super::faulty_disk::{FaultyDisk, NOT_LINUX};

async fn ensure_alive(node: &Node) -> Result<()> {
    let answer = get(node.http(), "/healthz").await?;
    ensure!(answer.status == 200, "{answer:?}");
    Ok(())
}

async fn wait_until_unready(node: &Node, reason: &str) -> Result<()> {
    let check = async || {
        let answer = get(node.http(), "/readyz").await?;
        ensure!(answer.status == 503 && answer.body.contains(reason), "{answer:?}");
        Ok(())
    };
    until_ok(&format!("readiness to report {reason:?}"), DEADLINE, check).await.map(drop)
}

/// Waits for a condition, and fails if a single liveness probe fails meanwhile.
async fn stay_alive_until(node: &Node, what: &str, condition: impl AsyncFn() -> bool) -> Result<()> {
    let check = async || match ensure_alive(node).await {
        Ok(()) => condition().await.then_some(Ok(())),
        Err(error) => Some(Err(error)),
    };
    until(what, 2 * DEADLINE, check).await?.0
}

async fn stay_alive_until_ready(node: &Node) -> Result<()> {
    let is_ready = async || get(node.http(), "/readyz").await.is_ok_and(|answer| answer.status == 200);
    stay_alive_until(node, "readiness", is_ready).await
}

#[tokio::test]
async fn a_node_is_alive_while_its_disk_hangs_at_startup_and_later() -> Result<()> {
    if !cfg!(target_os = "linux") {
        return skip(NOT_LINUX);
    }
    let mut cluster = Cluster::configure(1, &[])?;
    let disk = FaultyDisk::attach(cluster.node_mut(1)).await?;
    disk.inject("hung")?;
    cluster.node_mut(1).start()?;
    let node = cluster.node(1);
    wait_until_unready(node, "this node is starting").await?;
    ensure_alive(node).await?;
    disk.repair("hung")?;
    stay_alive_until_ready(node).await?;

    let mut client = Client::connect(Options::new(node.mqtt(), "writer", Version::V5)).await?;
    disk.inject("hung")?;
    let diagnosis = async {
        let is_named = async || {
            get(node.http(), "/api/v1/alarms").await.is_ok_and(|answer| answer.body.contains("disk_slow"))
        };
        stay_alive_until(node, "the alarm disk_slow", is_named).await?;
        disk.repair("hung")
    };
    tokio::try_join!(client.publish("retained", b"value", QoS::One, true), diagnosis)?;
    cluster.finish().await
}

#[tokio::test]
async fn a_node_is_alive_while_it_restarts_for_lack_of_space() -> Result<()> {
    if !cfg!(target_os = "linux") {
        return skip(NOT_LINUX);
    }
    let mut cluster = Cluster::configure(1, &[])?;
    let disk = FaultyDisk::attach(cluster.node_mut(1)).await?;
    disk.inject("full")?;
    cluster.node_mut(1).start()?;
    let node = cluster.node(1);
    wait_until_unready(node, "the volume of this node is full").await?;
    let has_restarted =
        async || node.log().is_ok_and(|log| log.matches("the ballast file is used up").count() >= 3);
    stay_alive_until(node, "two restarts", has_restarted).await?;
    disk.repair("full")?;
    stay_alive_until_ready(node).await?;
    cluster.finish().await
}
