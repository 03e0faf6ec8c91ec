//! Tests `/cluster`, `/history` and `/alarms` on a cluster that loses one node, then its quorum, and then recovers.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tokio::process::Command;
use zwerm_harness::{Client, Cluster, DEADLINE, Options, QoS, Version, get, until_ok, zwerm_binary};

use crate::admin::pagination::fetch;

/// Polls a route of node 1 until its response meets a condition.
async fn wait_for(cluster: &Cluster, route: &str, condition: impl Fn(&Value) -> bool) -> Result<Value> {
    let check = async || {
        let response = fetch(cluster.node(1), &format!("/{route}")).await?;
        ensure!(condition(&response), "the last response was {response}");
        Ok(response)
    };
    Ok(until_ok(route, 2 * DEADLINE, check).await?.0)
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn names(items: &Value) -> Vec<&str> {
    list(items).iter().filter_map(|item| item["name"].as_str()).collect()
}

/// Returns the alarms with a name. Others, such as `disk_slow`, depend on the machine.
fn named<'a>(alarms: &'a Value, name: &str) -> Vec<&'a Value> {
    list(alarms).iter().filter(|alarm| alarm["name"] == name).collect()
}

fn summary_begins(report: &Value, text: &str) -> bool {
    report["summary"].as_str().is_some_and(|summary| summary.starts_with(text))
}

async fn zwerm_status(cluster: &Cluster) -> Result<String> {
    let http = format!("http://{}", cluster.node(1).http());
    let output = Command::new(zwerm_binary()?).args(["status", "--http", &http]).output().await?;
    Ok(String::from_utf8(output.stdout)?)
}

#[tokio::test]
async fn the_report_follows_a_cluster_through_the_loss_of_a_node_and_of_its_quorum() -> Result<()> {
    let mut cluster = Cluster::start_with(3, &["cluster.shards=4", "mqtt.session_queue_messages=10"]).await?;
    overflow_a_queue(&cluster).await?;
    check_totals_and_history(&cluster).await?;
    cluster.node_mut(3).kill().await?;
    check_one_node_down(&cluster).await?;
    cluster.node_mut(2).kill().await?;
    check_quorum_lost(&cluster).await?;

    cluster.node_mut(2).start()?;
    cluster.node_mut(3).start()?;
    cluster.all_ready().await?;
    let ended = ["node_down", "quorum_lost", "shard_unavailable", "shard_at_min_quorum"];
    wait_for(&cluster, "cluster", |report| {
        summary_begins(report, "All 3 nodes are up.")
            && !names(&report["alarms"]).iter().any(|name| ended.contains(name))
    })
    .await?;
    cluster.finish().await
}

/// Retains one message, and sends twelve to an offline session whose queue holds ten.
async fn overflow_a_queue(cluster: &Cluster) -> Result<()> {
    let mut away = Client::connect(Options::new(cluster.mqtt(2), "away", Version::V5).durable()).await?;
    away.subscribe("jobs", QoS::One).await?;
    away.close().await?;
    let mut publisher = Client::connect(Options::new(cluster.mqtt(1), "publisher", Version::V5)).await?;
    publisher.publish("state", b"on", QoS::One, true).await?;
    publisher.publish_all("jobs", vec![b"job".to_vec(); 12], QoS::One).await?;
    publisher.close().await
}

async fn check_totals_and_history(cluster: &Cluster) -> Result<()> {
    let full = "The queue of client \"away\" is 100% full.";
    let report = wait_for(cluster, "cluster", |report| {
        summary_begins(report, "All 3 nodes are up. ")
            && list(&report["missing"]).is_empty()
            && list(&report["shards"]).iter().all(|group| group["leader"].is_string())
            && report["totals"]["offline_sessions"] == 1
            && matches!(named(&report["alarms"], "session_queue_near_limit")[..], [alarm] if alarm["message"] == full)
    })
    .await?;
    let totals = &report["totals"];
    let counted = ["persistent_sessions", "retained", "queued_messages"].map(|name| totals[name].as_u64());
    ensure!(
        counted == [1, 1, 10].map(Some),
        "each shard counts once, although it has three replicas: {totals}"
    );
    ensure!(
        totals["drops_per_s"]["session_queue_full"].is_f64() && totals["publish_ack_p99_ms"].is_f64(),
        "{totals}"
    );
    ensure!(named(&report["alarms"], "messages_dropped").len() == 1, "{}", report["alarms"]);
    ensure!(names(&report["nodes"]) == ["node-1", "node-2", "node-3"] && report["served_by"] == "node-1");
    ensure!(
        list(&report["nodes"]).iter().all(|node| node["status"]["storage"]["sync_p99_ms"].is_f64()),
        "{report}"
    );
    let replicas: Vec<usize> =
        list(&report["shards"]).iter().map(|group| list(&group["replicas"]).len()).collect();
    ensure!(replicas == [3; 5] && report["shards"][0]["group"] == "control", "{}", report["shards"]);

    let history = wait_for(cluster, "history", |history| {
        let latest: Vec<&Value> =
            list(&history["nodes"]).iter().filter_map(|node| list(&node["samples"]).last()).collect();
        latest.len() == 3
            && latest.iter().all(|sample| sample["at_ms"] == latest[0]["at_ms"])
            && latest.iter().filter_map(|sample| sample["queued_messages"].as_u64()).sum::<u64>() == 10
    })
    .await?;
    let samples = list(&history["nodes"][0]["samples"]);
    ensure!(
        samples.iter().all(|sample| sample["at_ms"].as_u64().is_some_and(|at| at % 5_000 == 0)),
        "{history}"
    );
    let is_busy = |sample: &Value| sample["messages_in_per_s"].as_f64() > Some(0.0);
    ensure!(
        samples.iter().any(is_busy) && samples.iter().any(|sample| sample["publish_ack_p99_ms"].is_f64())
    );
    ensure!(get(cluster.node(1).http(), "/api/v1/history?minutes=16").await?.status == 400);
    Ok(())
}

async fn check_one_node_down(cluster: &Cluster) -> Result<()> {
    let first = wait_for(cluster, "cluster", |_| true).await?;
    ensure!(first["summary"].as_str().is_some_and(|text| text.contains("node-3")), "{}", first["summary"]);
    let summary = "node-3 is down. One more failure would make 4 of 4 shards unavailable.";
    let report = wait_for(cluster, "cluster", |report| report["summary"] == summary).await?;
    ensure!(report["health"] == "warning" && report["totals"]["queued_messages"] == 10, "{report}");
    ensure!(names(&report["missing"]) == ["node-3"] && report["nodes"][2]["status"].is_null(), "{report}");

    let alarms = wait_for(cluster, "alarms", |alarms| names(&alarms["missing"]) == ["node-3"]).await?;
    let down = named(&alarms["items"], "node_down");
    ensure!(down.len() == 1 && named(&alarms["items"], "shard_at_min_quorum").len() == 1, "{alarms}");
    ensure!(down[0]["node"] == "node-3" && down[0]["since_ms"] == report["nodes"][2]["since_ms"], "{alarms}");
    ensure!(down[0]["docs"] == "operations/monitoring.md#node_down", "{alarms}");
    let history =
        wait_for(cluster, "history?minutes=1", |history| list(&history["nodes"]).len() == 2).await?;
    ensure!(names(&history["missing"]) == ["node-3"], "{history}");
    let status = zwerm_status(cluster).await?;
    ensure!(status.matches("ALARM node_down: node-3 is down.").count() == 1, "{status}");
    Ok(())
}

async fn check_quorum_lost(cluster: &Cluster) -> Result<()> {
    // The survivor must notice by itself, because no other node can tell it.
    wait_for(cluster, "status", |status| !named(&status["alarms"], "quorum_lost").is_empty()).await?;
    let metrics = get(cluster.node(1).http(), "/metrics").await?.body;
    for line in [
        "zwerm_shards_unavailable 4",
        "zwerm_alarm{name=\"quorum_lost\"} 1",
        "zwerm_alarm{name=\"fsync_disabled\"} 0",
    ] {
        ensure!(metrics.lines().any(|found| found == line), "{line} is missing from {metrics}");
    }
    let report = wait_for(cluster, "cluster", |_| true).await?;
    let summary =
        "node-3 is down, and node-2 does not respond. The cluster has lost its quorum and serves no clients.";
    ensure!(report["summary"] == summary && report["health"] == "critical", "{report}");
    ensure!(report["quorum"]["unavailable"] == 4 && report["totals"]["queued_messages"] == 10, "{report}");
    ensure!(list(&report["shards"]).iter().all(|group| group["leader"].is_null()), "{}", report["shards"]);
    let alarms = wait_for(cluster, "alarms", |_| true).await?;
    let first = &alarms["items"][0];
    ensure!(
        json!([first["name"], first["severity"], first["node"]]) == json!(["quorum_lost", "critical", null])
    );
    ensure!(
        named(&alarms["items"], "quorum_lost").len() == 1 && named(&alarms["items"], "node_down").len() == 2
    );
    let status = zwerm_status(cluster).await?;
    ensure!(
        status.contains("4 of 4 shards are UNAVAILABLE") && status.contains("CRITICAL ALARM quorum_lost"),
        "{status}"
    );
    Ok(())
}
