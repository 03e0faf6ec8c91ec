//! Rolling upgrades to a new feature level under load, the conversion of the routes, and an attempted rollback.
//!
//! `cluster.max_level` simulates the old version by limiting the current binary to that version's feature level.
//! `upgrade_from_release` uses the real binary of the previous release instead.

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use zwerm_harness::ctl::{ctl_fails, ctl_json};
use zwerm_harness::rolling_load::{Load, version};
use zwerm_harness::{Client, Cluster, DEADLINE, Options, get, until};
use zwerm_state_machine::level::NEWEST;

use crate::upgrade_devices::Devices;

const OLD_VERSION: &[&str] = &["cluster.max_level=1", "cluster.shards=4"];
const NEW_VERSION: &[&str] = &["cluster.shards=4"];
const NAMES: [&str; 3] = ["node-1", "node-2", "node-3"];
/// The size of the clusters whose routes are converted. With more than three nodes, each lacks replicas of some shards.
const CONVERTED_NODES: usize = 4;
/// Frequent snapshots make the two versions send snapshots to each other as well as log entries.
const CONVERTED_SETTINGS: [&str; 2] = ["cluster.shards=4", "cluster.snapshot_entries=100"];

/// Waits until a node reports this feature level, and these nodes as blocking the next one.
async fn levels(cluster: &Cluster, node: usize, level: u32, held_back_by: &[&str]) -> Result<()> {
    let is_expected =
        |levels: &Value| levels["cluster"] == level && levels["held_back_by"] == json!(held_back_by);
    until(&format!("node {node} to report feature level {level}"), DEADLINE, async || {
        is_expected(&cluster.node(node).status().await.ok()?["levels"]).then_some(())
    })
    .await
    .map(drop)
}

/// Waits until the leader of each shard reports `replicas` voters.
async fn replicas(cluster: &Cluster, replicas: usize) -> Result<()> {
    until(&format!("{replicas} replicas of each shard"), 4 * DEADLINE, async || {
        let mut led = 0;
        for node in cluster.nodes() {
            let status = node.status().await.ok()?;
            let groups = status["groups"].as_array()?.iter().filter(|group| group["state"] == "leader");
            for shard in groups.filter(|group| group["group"] != "control") {
                led += usize::from(shard["voters"].as_array()?.len() == replicas);
            }
        }
        (led == 4).then_some(())
    })
    .await
    .map(drop)
}

#[tokio::test]
async fn a_rolling_upgrade_under_load_loses_nothing_and_raises_the_feature_level() -> Result<()> {
    let mut cluster = Cluster::start_with(3, OLD_VERSION).await?;
    let load = Load::start((1..=3).map(|node| cluster.mqtt(node)).collect()).await;
    levels(&cluster, 2, 1, &[]).await?;
    let error = ctl_fails(&cluster, 2, &["cluster", "replicas", "1"]).await?;
    ensure!(
        error.contains("feature level 2 is required") && error.contains("node-1, node-2, node-3"),
        "{error}"
    );

    for number in 1..=3 {
        load.wait_for_progress().await?;
        let status = cluster.node_mut(number).terminate(2 * DEADLINE).await?;
        ensure!(status.success(), "node {number} exited with {status}");
        cluster.node_mut(number).set_settings(NEW_VERSION);
        cluster.node_mut(number).start()?;
        cluster.all_ready().await?;
        if number < 3 {
            levels(&cluster, number, 1, &NAMES[number..]).await?;
            let error = ctl_fails(&cluster, 3, &["cluster", "replicas", "1"]).await?;
            let blockers = NAMES[number..].join(", ");
            let verb = if number == 2 { "does" } else { "do" };
            ensure!(error.contains(&format!("{blockers} {verb} not support it")), "{error}");
        }
    }
    for number in 1..=3 {
        levels(&cluster, number, NEWEST, &[]).await?;
    }
    let listed = ctl_json(&cluster, 1, &["node", "list"]).await?;
    for row in listed.as_array().into_iter().flatten() {
        ensure!(row["newest_level"] == NEWEST && row["cluster_level"] == NEWEST, "{row}");
    }
    let metrics = get(cluster.node(3).http(), "/metrics").await?.body;
    let level = format!("zwerm_cluster_level {NEWEST}\n");
    for line in [&*level, "zwerm_cluster_level_held_back 0\n", "zwerm_cluster_replicas 3\n"] {
        ensure!(metrics.contains(line), "no {line} in {metrics}");
    }

    for number in [1, 3] {
        let text = number.to_string();
        let response = ctl_json(&cluster, 2, &["cluster", "replicas", &text]).await?;
        ensure!(response["replicas"] == number && response["nodes"] == 3, "{response}");
        replicas(&cluster, number).await?;
        load.wait_for_progress().await?;
    }
    let error = ctl_fails(&cluster, 2, &["cluster", "replicas", "2"]).await?;
    ensure!(error.contains("invalid replica count 2"), "{error}");

    // A rollback to the old version fails at startup, with an error that states the remedy.
    cluster.node_mut(3).terminate(2 * DEADLINE).await?;
    cluster.node_mut(3).set_settings(OLD_VERSION);
    cluster.node_mut(3).start()?;
    let status = cluster.node_mut(3).wait_for_exit(DEADLINE).await?;
    let log = cluster.node(3).log_tail(5);
    let error = format!("the cluster is at feature level {NEWEST}");
    ensure!(status.code() == Some(1) && log.contains(&error), "{status}: {log}");
    ensure!(log.contains("cluster.max_level limits it"), "{log}");
    cluster.node_mut(3).set_settings(NEW_VERSION);
    cluster.node_mut(3).start()?;
    cluster.all_ready().await?;
    drop(Client::connect(Options::new(cluster.mqtt(3), "back", version(1))).await?);
    load.wait_for_progress().await?;
    println!("rolling upgrade: {}", load.finish().await?);
    cluster.finish().await
}

/// Returns the memory that a node reports for each route.
async fn bytes_per_route(cluster: &Cluster, node: usize) -> Result<f64> {
    let metrics = get(cluster.node(node).http(), "/metrics").await?.body;
    let gauge = |name: &str| -> Result<f64> {
        let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(value.with_context(|| format!("node {node} does not report {name}"))?.parse()?)
    };
    Ok(gauge("zwerm_cluster_route_bytes")? / gauge("zwerm_cluster_routes")?)
}

/// Upgrades a running cluster of feature level 3 node by node. Devices join before, during and after the upgrade, and
/// none of them may miss a message. The last node's return converts the routes.
async fn upgrade_and_convert_routes(cluster: &mut Cluster) -> Result<()> {
    let nodes: Vec<_> = (1..=CONVERTED_NODES).map(|node| cluster.mqtt(node)).collect();
    let load = Load::start(nodes.clone()).await;
    let mut devices = Devices::new(nodes);
    devices.join();
    let mut with_text = 0.0;
    for number in 1..=CONVERTED_NODES {
        devices.wait_for_progress().await?;
        let status = cluster.node_mut(number).terminate(2 * DEADLINE).await?;
        ensure!(status.success(), "node {number} exited with {status}");
        load.wait_for_progress().await?;
        devices.wait_for_progress().await?;
        if number == CONVERTED_NODES {
            levels(cluster, 1, 3, &[&format!("node-{number}")]).await?;
            with_text = bytes_per_route(cluster, 1).await?;
        }
        cluster.node_mut(number).set_settings(&CONVERTED_SETTINGS);
        cluster.node_mut(number).start()?;
        devices.join();
        cluster.all_ready().await?;
    }
    devices.join();
    for number in 1..=CONVERTED_NODES {
        levels(cluster, number, NEWEST, &[]).await?;
        // Most routes are still those of level 3, so compacting only new ones would not be enough.
        let compact = bytes_per_route(cluster, number).await?;
        ensure!(
            compact < with_text / 4.0,
            "a route takes {compact} B on node {number}, and took {with_text} B"
        );
    }
    devices.join();
    load.wait_for_progress().await?;
    println!("{} commands arrived without a gap; {}", devices.finish().await?, load.finish().await?);
    Ok(())
}

#[tokio::test]
// In CI, the rolling upgrade above passes the same feature level under load.
#[ignore = "slow: ./tests/run --full"]
async fn routes_are_converted_under_load_without_loss() -> Result<()> {
    let settings = [&CONVERTED_SETTINGS[..], &["cluster.max_level=3"]].concat();
    let mut cluster = Cluster::start_with(CONVERTED_NODES.try_into()?, &settings).await?;
    upgrade_and_convert_routes(&mut cluster).await?;
    cluster.finish().await
}
