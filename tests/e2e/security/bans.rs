//! A ban added with `zwerm ctl` on any node is in effect on all nodes when the command returns.

use anyhow::{Context, Result, ensure};
use zwerm_harness::ctl::{ctl_fails, ctl_json};
use zwerm_harness::{Client, Cluster, Options, QoS, Version};

#[tokio::test]
async fn a_ban_applies_on_all_nodes_until_it_is_removed() -> Result<()> {
    let cluster = Cluster::start(3).await?;
    let pump = |node| Options::new(cluster.mqtt(node), "pump-7", Version::V5).durable();
    let mut client = Client::connect(pump(2)).await?;
    client.subscribe("home/1", QoS::One).await?;
    let target = ["--client-id", "pump-7"];
    let add = [&["ban", "add", "--for", "1h", "--reason", "floods"], &target[..]].concat();
    let added = ctl_json(&cluster, 1, &add).await?;
    ensure!(added["changed"][0]["name"] == "client id pump-7", "{added}");
    client.expect_closed().await?;
    let mut other = Client::connect(Options::new(cluster.mqtt(3), "other", Version::V311)).await?;
    other.publish("home/1", b"while it was banned", QoS::One, false).await?;
    for node in 1..=3 {
        ensure!(Client::connect(pump(node)).await.is_err(), "node {node} accepted a banned client");
    }
    let listed = ctl_json(&cluster, 3, &["ban", "list"]).await?;
    ensure!(listed[0]["on"]["client_id"] == "pump-7" && listed[0]["reason"] == "floods", "{listed}");

    let audit = ctl_json(&cluster, 2, &["audit"]).await?;
    let newest = audit.as_array().and_then(|changes| changes.last()).context("the audit log is empty")?;
    ensure!(newest["by"] == "local" && newest["what"][0] == "ban on client id pump-7: new", "{audit}");

    let remove = [&["ban", "remove"], &target[..]].concat();
    ctl_json(&cluster, 2, &remove).await?;
    let mut resumed = Client::connect(pump(3)).await?;
    ensure!(resumed.next().await?.text() == "while it was banned", "the offline queue was lost");
    let error = ctl_fails(&cluster, 1, &remove).await?;
    ensure!(error.contains("there is no ban on client id pump-7"), "{error}");
    cluster.finish().await
}
