//! What an operator changes on a running cluster: the log level, single subscriptions, old sessions and delayed messages.

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use serde_json::Value;
use zwerm_harness::{Client, Cluster, DEADLINE, Options, QoS, Version, send_signal, until_ok};

use super::ctl_inspect::{column, fails, json, run, shows};
use super::retained_dumps::mosquitto;

#[tokio::test]
async fn an_operator_needs_no_restart() -> Result<()> {
    let cluster = Cluster::start_with(3, &["cluster.shards=4"]).await?;
    check_offline_time(&cluster).await?;
    check_unsubscribe(&cluster).await?;
    check_delayed(&cluster).await?;
    check_log_level(&cluster).await?;
    cluster.finish().await
}

async fn check_offline_time(cluster: &Cluster) -> Result<()> {
    mosquitto("mosquitto_sub", cluster.mqtt(2), "-c -i gone -t t -q 1 -E").await?;
    let _online = Client::connect(Options::new(cluster.mqtt(3), "online", Version::V5).durable()).await?;
    shows(cluster, "client list --offline-for 1s", &["gone"]).await?;
    ensure!(json(cluster, "client delete --offline-for 1d --yes").await?["count"] == 0);
    ensure!(
        json(cluster, "client delete --offline-for 1s --yes").await?["examples"] == Value::from(["gone"])
    );
    Ok(())
}

async fn check_unsubscribe(cluster: &Cluster) -> Result<()> {
    let options = |node, id| Options::new(cluster.mqtt(node), id, Version::V5);
    let mut clients = vec![
        Client::connect(options(2, "clean")).await?,
        Client::connect(options(3, "kept").durable()).await?,
    ];
    for client in &mut clients {
        client.subscribe("old/#", QoS::One).await?;
        client.subscribe("fence", QoS::One).await?;
    }
    mosquitto("mosquitto_sub", cluster.mqtt(2), "-c -i away -t old/# -t $share/g/old/# -t fence -q 1 -E")
        .await?;
    for id in ["clean", "kept", "away"] {
        run(cluster, &format!("client unsubscribe {id} old/#"), 0).await?;
        fails(cluster, &format!("client unsubscribe {id} old/#"), "has no subscription").await?;
    }
    run(cluster, "client unsubscribe away $share/g/old/#", 0).await?;
    fails(cluster, "client unsubscribe nobody old/#", "check its ID").await?;
    fails(cluster, "client unsubscribe kept a/#/b", "invalid").await?;
    for line in ["-t old/0 -q 0", "-t old/1 -q 1", "-t fence -q 1"] {
        mosquitto("mosquitto_pub", cluster.mqtt(1), &format!("{line} -m x")).await?;
    }
    clients.push(Client::connect(options(1, "away").durable()).await?);
    for client in &mut clients {
        ensure!(client.next().await?.topic == "fence");
    }
    Ok(())
}

async fn check_delayed(cluster: &Cluster) -> Result<()> {
    for topic in ["3000/valve/1", "2000/valve/2", "1000/valve/2", "4000/light", "5000/valve/3"] {
        mosquitto("mosquitto_pub", cluster.mqtt(2), &format!("-t $delayed/{topic} -m close -q 1")).await?;
    }
    let all = ["valve/2", "valve/2", "valve/1", "light", "valve/3"];
    ensure!(column(cluster, "delayed list", "topic").await? == all);
    let (mut paged, mut after) = (Vec::new(), String::new());
    loop {
        let (_, page) =
            super::pagination::call(cluster.node(3), "GET", &format!("/delayed?limit=1{after}")).await?;
        paged.extend(page["items"].as_array().context("no items")?.iter().map(|item| item["topic"].clone()));
        let Some(next) = page["next"].as_str() else { break };
        after = format!("&after={next}");
    }
    ensure!(paged == all, "{paged:?}");

    let ids = column(cluster, "delayed list valve/2", "id").await?;
    let cancel = format!("delayed cancel --id {} --yes", ids[1].as_str().context("no ID")?);
    ensure!(json(cluster, &cancel).await?["count"] == 1);
    fails(cluster, &cancel, "no delayed message has the ID").await?;
    fails(cluster, "delayed cancel $delayed/3000/valve/1 --yes", "omit the prefix").await?;
    ensure!(column(cluster, "delayed list valve/2", "id").await? == ids[..1]);
    fails(cluster, "delayed cancel valve/+", "add --yes").await?;
    fails(cluster, "delayed cancel --id 7 --yes", "invalid ID").await?;
    ensure!(json(cluster, "delayed cancel valve/+ --yes").await?["count"] == 3);
    ensure!(column(cluster, "delayed list", "topic").await? == ["light"]);
    Ok(())
}

async fn check_log_level(cluster: &Cluster) -> Result<()> {
    let levels = async |expected: [&str; 3]| {
        until_ok("the levels", DEADLINE, async || {
            let levels = column(cluster, "log-level", "level").await?;
            ensure!(levels == expected, "{levels:?}");
            Ok(())
        })
        .await
    };
    let node = cluster.node(2);
    for level in ["verbose", ""] {
        fails(cluster, &format!("log-level {level}"), "invalid log level").await?;
    }
    run(cluster, "log-level warn", 0).await?;
    run(cluster, "log-level warn,zwerm_gateway=debug --node node-2", 0).await?;
    levels(["warn", "warn,zwerm_gateway=debug", "warn"]).await?;
    mosquitto("mosquitto_pub", node.mqtt(), "-i now-visible -t a -m 1").await?;
    node.wait_for_log(&["DEBUG", "CONNECT", "now-visible"]).await?;

    let hang_up = || send_signal(node.pid().context("not running")?, Signal::HUP);
    node.append_config("[log]\nlevel = \"error\"\n")?;
    hang_up()?;
    levels(["warn", "error", "warn"]).await?;
    node.append_config("this is not TOML")?;
    hang_up()?;
    node.wait_for_log(&["failed to reload log.level"]).await?;
    levels(["warn", "error", "warn"]).await.map(drop)
}
