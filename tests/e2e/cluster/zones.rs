//! Availability zones. Six nodes learn their zones, lose a whole zone without losing a shard, and regain it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use zwerm_harness::cli::zwerm_json;
use zwerm_harness::{Client, Cluster, DEADLINE, Options, QoS, Version, until};

const SHARDS: usize = 6;
/// Enough topics to use every shard.
const TOPICS: usize = 40;

fn set_zone(cluster: &mut Cluster, number: usize, zone: &str) {
    let settings = [format!("node.zone={zone}"), format!("cluster.shards={SHARDS}")];
    cluster.node_mut(number).set_settings(&settings.each_ref().map(String::as_str));
}

/// Returns the report of `zwerm status`.
async fn report(cluster: &Cluster, node: usize) -> Result<Value> {
    zwerm_json(&["status", "--http", &format!("http://{}", cluster.node(node).http())]).await
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn has_zone_alarm(report: &Value) -> bool {
    list(&report["alarms"]).any(|alarm| alarm["name"] == "zone_dependency")
}

/// Returns whether the Raft groups themselves have one voter in each zone, and all nodes the same number of shards.
fn is_spread(report: &Value) -> bool {
    let zones: BTreeMap<_, _> =
        list(&report["nodes"]).map(|node| (node["id"].as_str(), node["member"]["zone"].as_str())).collect();
    let shards: Vec<&Value> = list(&report["groups"]).filter(|group| group["group"] != "control").collect();
    let has_each_zone = |shard: &&Value| {
        let found: Vec<_> = list(&shard["voters"]).map(|id| zones.get(&id.as_str())).collect();
        found.len() == 3 && BTreeSet::from_iter(found).len() == 3
    };
    let load = |id: &Option<&str>| {
        shards.iter().filter(|shard| list(&shard["voters"]).any(|voter| voter.as_str() == *id)).count()
    };
    shards.len() == SHARDS
        && shards.iter().all(has_each_zone)
        && zones.keys().all(|id| load(id) == SHARDS / 2)
}

fn control_leader(report: &Value) -> Option<usize> {
    list(&report["nodes"]).position(|node| node["member"]["role"] == "leader")
}

/// Returns the first report in which the cluster survives any zone. A move may still be running.
async fn wait_until_spread(cluster: &Cluster) -> Result<Value> {
    let zone =
        |name| json!({"name": name, "nodes": 2, "dependent_shards": 0, "control_group_depends": false});
    until("the replicas to be spread over the zones", 4 * DEADLINE, async || {
        let report = report(cluster, 1).await.ok()?;
        let is_safe = report["zones"] == json!(["a", "b", "c"].map(zone)) && !has_zone_alarm(&report);
        let is_healthy = report["shards"]["one_failure_away"] == 0 && control_leader(&report).is_some();
        (is_safe && is_spread(&report) && is_healthy).then_some(report)
    })
    .await
    .map(|(report, _)| report)
}

/// Returns whether two nodes are down, and exactly the shards with a voter on them are at minimum quorum. Those are all
/// shards, unless a move that was still due has replaced such a voter.
fn has_taken_over(report: &Value) -> bool {
    let down: Vec<&Value> = list(&report["nodes"])
        .filter(|node| node["member"]["state"] == "down")
        .map(|node| &node["id"])
        .collect();
    let shards = list(&report["groups"]).filter(|group| group["group"] != "control");
    let weakened = shards.filter(|shard| list(&shard["voters"]).any(|voter| down.contains(&voter))).count();
    let counts = &report["shards"];
    down.len() == 2 && weakened > 0 && counts["unavailable"] == 0 && counts["one_failure_away"] == weakened
}

/// Checks the retained messages of the previous round through one node, and replaces them through another.
async fn use_every_shard(cluster: &Cluster, reader: usize, writer: usize, round: usize) -> Result<()> {
    let connect = async |node| Client::connect(Options::new(cluster.mqtt(node), "client", Version::V5)).await;
    if round > 0 {
        let mut client = connect(reader).await?;
        client.subscribe("kept/#", QoS::One).await?;
        for _ in 0..TOPICS {
            let message = client.next().await?;
            ensure!(message.text() == (round - 1).to_string(), "in round {round}: {message:?}");
        }
        client.close().await?;
    }
    let mut client = connect(writer).await?;
    for topic in 0..TOPICS {
        client.publish(&format!("kept/{topic}"), round.to_string().as_bytes(), QoS::One, true).await?;
    }
    client.close().await
}

#[tokio::test]
async fn six_nodes_in_three_zones_lose_no_shard_with_a_zone() -> Result<()> {
    let mut cluster = Cluster::configure(6, &[])?;
    for (number, zone) in (1..).zip(["a", "a", "b", "b", "b", "b"]) {
        set_zone(&mut cluster, number, zone);
    }
    cluster.run().await?;
    let two_zones = report(&cluster, 1).await?;
    ensure!(has_zone_alarm(&two_zones), "two zones cannot both be dispensable: {}", two_zones["zones"]);
    use_every_shard(&cluster, 1, 2, 0).await?;

    for number in [5, 6] {
        cluster.node_mut(number).terminate(4 * DEADLINE).await?;
        set_zone(&mut cluster, number, "c");
        cluster.node_mut(number).start()?;
        cluster.all_ready().await?;
    }
    let spread = wait_until_spread(&cluster).await?;

    // The zone of the control group's leader is the hardest to lose.
    let mut shards = list(&spread["groups"]).filter(|group| group["group"] != "control");
    ensure!(shards.all(|shard| shard["retained"] != 0), "a shard is unused: {}", spread["groups"]);
    let first = control_leader(&spread).context("the control group has no leader")? / 2 * 2 + 1;
    let lost = [first, first + 1];
    let reader = (first + 1) % 6 + 1;
    let writer = (first + 3) % 6 + 1;
    for number in lost {
        cluster.node_mut(number).kill().await?;
    }
    until("the other zones to take over", 4 * DEADLINE, async || {
        has_taken_over(&report(&cluster, reader).await.ok()?).then_some(())
    })
    .await?;
    cluster.all_ready().await?;
    use_every_shard(&cluster, reader, writer, 1).await?;

    for number in lost {
        cluster.node_mut(number).start()?;
    }
    cluster.all_ready().await?;
    wait_until_spread(&cluster).await?;
    use_every_shard(&cluster, first, first + 1, 2).await?;
    cluster.finish().await
}
