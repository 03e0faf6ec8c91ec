//! The operations that depend on one node, through a round-robin nginx with a path prefix.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use zwerm_harness::cli::{zwerm, zwerm_json};
use zwerm_harness::raw::{Connect, Connection, subscribe, try_connect};
use zwerm_harness::{Client, Cluster, DEADLINE, Options, QoS, Version, until_ok};

use super::ctl_inspect::{column, fails, json, run, shows};
use super::pagination::{call, fetch};

/// Asks each node directly, and returns the names of those that are draining or drained.
async fn drained(cluster: &Cluster) -> Result<Vec<Value>> {
    let mut names = Vec::new();
    for node in cluster.nodes() {
        let status = node.status().await?;
        names.extend((status["drain"]["state"] != "serving").then(|| status["node"]["name"].clone()));
    }
    Ok(names)
}

/// Sends requests until the given node has answered one, so that the next goes to its successor.
async fn turn_to(cluster: &Cluster, name: &str) -> Result<()> {
    until_ok(name, DEADLINE, async || {
        ensure!(fetch(cluster.node(1), "/status").await?["node"]["name"] == name);
        Ok(())
    })
    .await
    .map(drop)
}

#[tokio::test]
async fn node_operations_reach_the_named_node() -> Result<()> {
    let mut cluster = Cluster::start_with(3, &["cluster.shards=2"]).await?;
    let balancer = cluster.start_balancer().await?;
    for name in ["node-1", "node-2", "node-3"] {
        turn_to(&cluster, name).await?;
        ensure!(json(&cluster, "node drain node-2").await?["state"] == "drained");
        ensure!(drained(&cluster).await? == ["node-2"]);
        turn_to(&cluster, name).await?;
        ensure!(call(cluster.node(1), "POST", "/nodes/node-2/undrain").await?.0 == 200);
        ensure!(drained(&cluster).await?.is_empty());
        ensure!(fetch(cluster.node(1), "/nodes/node-2/status").await?["node"]["name"] == "node-2");
    }
    for operation in ["drain", "leave"] {
        fails(&cluster, &format!("node {operation}"), "leads to several nodes").await?;
        ensure!(call(cluster.node(1), "POST", &format!("/nodes/node-9/{operation}")).await?.0 == 404);
    }
    ensure!(json(&cluster, "node verify node-3").await?["intact"] == true);
    check_encoded_ids(&cluster).await?;
    check_access(&cluster).await?;

    run(&cluster, "node leave node-2", 0).await?;
    ensure!(cluster.node_mut(2).wait_for_exit(DEADLINE).await?.success());
    until_ok("two members", DEADLINE, async || {
        let nodes = zwerm_json(&["status", "--http", &balancer.url()]).await?["nodes"].take();
        ensure!(nodes[0]["name"] == "node-1" && nodes[1]["name"] == "node-3" && nodes[2].is_null());
        Ok(())
    })
    .await?;
    shows(&cluster, "audit --all", &["/nodes/{node}/drain", "node-2"]).await?;
    cluster.finish().await
}

async fn check_encoded_ids(cluster: &Cluster) -> Result<()> {
    for id in ["dev", "/dev"] {
        Client::leave_session(Options::new(cluster.mqtt(1), id, Version::V5).durable(), "t", QoS::One)
            .await?;
    }
    ensure!(call(cluster.node(1), "DELETE", "/clients/%2Fdev").await?.1["client_id"] == "/dev");
    shows(cluster, "client show dev", &["offline"]).await
}

async fn check_access(cluster: &Cluster) -> Result<()> {
    run(cluster, "role deny anonymous subscribe safe", 0).await?;
    for node in cluster.nodes() {
        let connect = Connect::new(Version::V311, "curious");
        until_ok("a subscription", DEADLINE, async || {
            let mut client = Connection::connect(node.mqtt(), &connect).await?;
            client.send(&subscribe(Version::V311, 1, &["safe"], QoS::Zero)).await?;
            client.next().await
        })
        .await?;
    }
    let mut nodes = column(cluster, "refusals", "node").await?;
    nodes.sort_by_key(Value::to_string);
    ensure!(nodes == ["node-1", "node-2", "node-3"], "{nodes:?}");

    let change = json!({ "changes": [{ "add_user": { "name": "anna", "password": "correct horse" } }] });
    let response = cluster.node(1).api("POST", "/access/change", &change.to_string()).await?;
    ensure!(response.status == 200, "{response:?}");
    for (password, is_accepted) in [("correct horse", true), ("wrong", false)] {
        let connect = Connect::new(Version::V311, "phone").with_login("anna", password);
        ensure!((try_connect(cluster.mqtt(3), &connect).await? == 0) == is_accepted, "{password}");
    }
    Ok(())
}

/// Waits until `zwerm status` with this option exits with `code`.
async fn check_exits_with(url: &str, option: &str, code: i32) -> Result<()> {
    until_ok(option, DEADLINE, async || {
        let output = zwerm(&["status", option, "--http", url]).await?;
        ensure!(output.status.code() == Some(code), "expected exit code {code}: {output:?}");
        Ok(())
    })
    .await
    .map(drop)
}

#[tokio::test]
async fn an_outage_is_reported_while_it_lasts_and_afterward() -> Result<()> {
    let mut cluster = Cluster::start_with(3, &["cluster.shards=2"]).await?;
    let url = cluster.start_balancer().await?.url();
    check_exits_with(&url, "--check=critical", 0).await?;
    let options = |id| Options::new(cluster.mqtt(1), id, Version::V5);
    let clients =
        [Client::connect(options("clean")).await?, Client::connect(options("kept").durable()).await?];

    cluster.node_mut(3).kill().await?;
    check_exits_with(&url, "--check", 1).await?;
    cluster
        .node(1)
        .wait_for_status("the alarm", DEADLINE, |status| status["alarms"].to_string().contains("node_down"))
        .await?;
    ensure!(call(cluster.node(1), "POST", "/nodes/node-3/drain").await?.0 == 503);
    ensure!(run(&cluster, "refusals", 0).await?.1.contains("node-3"));

    cluster.node_mut(2).kill().await?;
    check_exits_with(&url, "--check=critical", 1).await?;
    drop(clients);
    until_ok("the clients to be listed as closed", DEADLINE, async || {
        let page = fetch(cluster.node(1), "/clients?connected=false").await?;
        ensure!(page["items"][0]["id"] == "kept" && page["missing"].to_string().contains("quorum"), "{page}");
        ensure!(fetch(cluster.node(1), "/clients?connected=true").await?["items"] == json!([]));
        ensure!(fetch(cluster.node(1), "/clients/kept").await?["connected"] == false);
        Ok(())
    })
    .await?;
    ensure!(run(&cluster, "retained delete # --yes", 1).await?.1.contains("quorum"));

    (2..=3).try_for_each(|node| cluster.node_mut(node).start())?;
    cluster.all_ready().await?;
    shows(&cluster, "alarms --recent", &["node_down", "node-3"]).await?;
    check_exits_with(&format!("{url}elsewhere"), "--check", 2).await?;
    cluster.finish().await
}
