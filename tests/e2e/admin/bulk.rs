//! Finding, banning, disconnecting and deleting clients, purging queues and clearing retained trees, through a balancer.

use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::time::timeout;
use zwerm_harness::raw::{Connect, try_connect};
use zwerm_harness::{Client, Cluster, DEADLINE, Options, QoS, Version, until_ok, zwerm_binary};

use super::ctl_inspect::{column, fails, json, run, shows};
use super::pagination::call;

/// Waits until every node counts `expected` objects for a command, because a replica may lag.
async fn counts(cluster: &Cluster, line: &str, expected: u64) -> Result<()> {
    until_ok(line, DEADLINE, async || {
        for _ in cluster.nodes() {
            let result = json(cluster, &format!("{line} --dry-run")).await?;
            ensure!(result["count"] == expected && result["confirmed"] == false, "{result}");
        }
        Ok(())
    })
    .await
    .map(drop)
}

/// Runs a command on a pseudo-terminal, answers its question, and returns what it wrote.
pub(crate) async fn answer(cluster: &Cluster, line: &str, text: &str) -> Result<String> {
    let line = format!(
        "exec '{}' ctl {line} {}",
        zwerm_binary()?.display(),
        cluster.node(1).ctl_options().join(" ")
    );
    let mut script = Command::new("script");
    script.args(["-qec", &line, "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut child = script.spawn()?;
    let mut input = child.stdin.take().context("no standard input")?;
    input.write_all(text.as_bytes()).await?;
    Ok(String::from_utf8(timeout(DEADLINE, child.wait_with_output()).await??.stdout)?)
}

#[tokio::test]
async fn an_operator_cleans_up() -> Result<()> {
    let mut cluster = Cluster::start_with(3, &["cluster.shards=4"]).await?;
    cluster.start_balancer().await?;
    check_clients(&cluster).await?;
    check_retained(&cluster).await?;
    check_purge(&cluster).await?;
    check_bans(&cluster).await?;
    cluster.finish().await
}

async fn check_clients(cluster: &Cluster) -> Result<()> {
    let options = |node, id| Options::new(cluster.mqtt(node), id, Version::V5).durable();
    let pumps = [
        Client::connect(options(1, "hall/Pump-1")).await?,
        Client::connect(options(2, "yard/pump-2")).await?,
    ];
    let mut valve = Client::connect(options(3, "valve")).await?;
    Client::leave_session(options(3, "old-pump"), "t", QoS::One).await?;
    counts(cluster, "client delete --contains PUMP", 3).await?;
    counts(cluster, "client kick --contains PUMP", 2).await?;
    counts(cluster, "client delete --address 127.0.0.0/8", 3).await?;
    ensure!(column(cluster, "client list --address 192.0.2.7", "id").await?.is_empty());
    fails(cluster, "client list --address hall", "invalid address").await?;

    run(cluster, "client delete --yes", 2).await?;
    run(cluster, "client delete valve --dry-run", 2).await?;
    fails(cluster, "client delete --all", "add --yes").await?;
    for selection in ["limit=5", "prefix=", "contains=&connected=1", "min_queued=0", "all=0", "prefx=a"] {
        let path = format!("/bulk/clients/delete?confirm=1&{selection}");
        ensure!(call(cluster.node(1), "POST", &path).await?.0 == 400, "{selection}");
    }
    let declined = answer(cluster, "client delete --all", "\n").await?;
    ensure!(
        declined.contains("would delete 4 sessions") && declined.contains("nothing was changed"),
        "{declined}"
    );

    let confirmed = answer(cluster, "client kick --contains pump", "y\n").await?;
    ensure!(confirmed.contains("disconnected 2 clients"), "{confirmed}");
    for mut pump in pumps {
        pump.expect_closed().await?;
    }
    ensure!(json(cluster, "client delete --contains pump --yes").await?["count"] == 3);
    counts(cluster, "client delete --all", 1).await?;
    valve.subscribe("still/connected", QoS::One).await
}

async fn check_retained(cluster: &Cluster) -> Result<()> {
    let topics = (0..700).map(|number| format!("old/{number}/config")).chain(["older".to_owned()]);
    let messages: Vec<_> =
        topics.map(|topic| json!({ "topic": topic, "payload": "x", "qos": 1, "retain": true })).collect();
    ensure!(cluster.node(1).api("POST", "/publish", &json!(messages).to_string()).await?.status == 200);
    fails(cluster, "retained delete old/#", "add --yes").await?;
    fails(cluster, "retained delete $share/g/# --yes", "remove the prefix").await?;
    counts(cluster, "retained delete old/+/config", 700).await?;
    ensure!(run(cluster, "retained delete old/# --yes", 0).await?.0 == "deleted 700 retained messages\n");
    counts(cluster, "retained delete #", 1).await?;
    shows(cluster, "retained list", &["older"]).await
}

async fn check_purge(cluster: &Cluster) -> Result<()> {
    /// More than one command of the shard deletes.
    const BACKLOG: u64 = 10_050;
    let options = Options::new(cluster.mqtt(2), "..", Version::V5).durable();
    let mut worker = Client::connect(options.manual_acks().with_receive_maximum(1)).await?;
    worker.subscribe("jobs/#", QoS::One).await?;
    let mut planner = Client::connect(Options::new(cluster.mqtt(1), "planner", Version::V5)).await?;
    planner.publish_all("jobs/old", (0..BACKLOG).map(|_| vec![0]), QoS::One).await?;
    let in_flight = worker.next().await?;
    counts(cluster, "client purge ..", BACKLOG).await?;
    ensure!(json(cluster, "client purge .. --yes").await?["count"] == BACKLOG);
    counts(cluster, "client purge ..", 0).await?;

    planner.publish("jobs/new", b"new", QoS::One, false).await?;
    worker.acknowledge(&in_flight).await?;
    ensure!(worker.next().await?.text() == "new");
    shows(cluster, "why .. jobs/old", &["purged"]).await?;
    fails(cluster, "client purge planner --yes", "no persistent queue").await
}

async fn check_bans(cluster: &Cluster) -> Result<()> {
    let may_connect = async |id: &str| {
        anyhow::Ok(try_connect(cluster.mqtt(3), &Connect::new(Version::V311, id)).await? == 0)
    };
    for id in ["pump-7\n".to_owned(), "x".repeat(65_000)] {
        run(cluster, &format!("ban add --client-id {id}"), 0).await?;
        ensure!(!may_connect(&id).await? && may_connect(&format!("{id}x")).await?);
        run(cluster, &format!("ban remove --client-id {id}"), 0).await?;
        ensure!(may_connect(&id).await?);
    }
    Ok(())
}
