//! Changes the replication factor of a cluster under load.

use anyhow::{Result, ensure};
use zwerm_harness::ctl::{ctl_fails, ctl_json};
use zwerm_harness::rolling_load::Load;
use zwerm_harness::{Cluster, DEADLINE, Node, until};

/// Waits until the leader of each shard reports `replicas` voters.
async fn wait_for_voters(cluster: &Cluster, replicas: usize) -> Result<()> {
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
async fn the_replication_factor_changes_under_load_without_loss() -> Result<()> {
    let cluster = Cluster::start_with(3, &["cluster.shards=4"]).await?;
    let load = Load::start(cluster.nodes().iter().map(Node::mqtt).collect()).await;
    assert_eq!(cluster.node(3).metric("zwerm_cluster_replicas").await?.to_string(), "3");
    for replicas in [1, 3] {
        load.wait_for_progress().await?;
        let response = ctl_json(&cluster, 2, &["cluster", "replicas", &replicas.to_string()]).await?;
        ensure!(response["replicas"] == replicas && response["nodes"] == 3, "{response}");
        wait_for_voters(&cluster, replicas).await?;
    }
    let error = ctl_fails(&cluster, 2, &["cluster", "replicas", "2"]).await?;
    ensure!(error.contains("invalid replica count 2"), "{error}");
    load.wait_for_progress().await?;
    println!("{}", load.finish().await?);
    cluster.finish().await
}
