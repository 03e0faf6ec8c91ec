//! Re-replication. When a node stays down, its replicas move to the other nodes, so that the next failure causes no
//! outage. It is assigned replicas again when it returns.

use anyhow::{Context, Result};
use zwerm_harness::{Client, Cluster, DEADLINE, Options, QoS, Version, until};

/// Returns the numbers of unavailable shards and of shards at minimum quorum, as reported by node `number`.
async fn quorum_health(cluster: &Cluster, number: usize) -> Option<(u64, u64)> {
    let shards = cluster.node(number).status().await.ok()?["shards"].clone();
    Some((shards["unavailable"].as_u64()?, shards["one_failure_away"].as_u64()?))
}

/// Returns the number of shards in which the node is a voter.
async fn replica_count(cluster: &Cluster, number: usize) -> Option<usize> {
    let status = cluster.node(number).status().await.ok()?;
    let own = &status["node"]["id"];
    let groups = status["groups"].as_array()?;
    let is_voter = |group: &&serde_json::Value| {
        group["group"] != "control" && group["voters"].as_array().is_some_and(|voters| voters.contains(own))
    };
    Some(groups.iter().filter(is_voter).count())
}

#[tokio::test]
async fn four_nodes_survive_two_failures_with_rereplication_in_between() -> Result<()> {
    let mut cluster = Cluster::start_with(4, &["cluster.replace_after=1", "cluster.shards=4"]).await?;
    let hosted = replica_count(&cluster, 4).await.context("failed to get the status of node 4")?;
    cluster.node_mut(4).kill().await?;
    until("the shards of node 4 to be at minimum quorum", DEADLINE, async || {
        quorum_health(&cluster, 1).await.filter(|margins| *margins == (0, hosted as u64))
    })
    .await?;
    until("re-replication of the shards of node 4", DEADLINE, async || {
        quorum_health(&cluster, 1).await.filter(|margins| *margins == (0, 0))
    })
    .await?;
    cluster.node_mut(3).kill().await?;
    let mut client = Client::connect(Options::new(cluster.mqtt(1), "publisher", Version::V5)).await?;
    for number in 0..20 {
        client.publish(&format!("kept/{number}"), b"1", QoS::One, true).await?;
    }
    until("all shards to be at minimum quorum", DEADLINE, async || {
        quorum_health(&cluster, 2).await.filter(|margins| *margins == (0, 4))
    })
    .await?;
    cluster.node_mut(4).start()?;
    until("node 4 to host replicas again", DEADLINE, async || {
        quorum_health(&cluster, 4).await.filter(|margins| *margins == (0, 0))?;
        replica_count(&cluster, 4).await.filter(|held| *held > 0)
    })
    .await?;
    cluster.node_mut(3).start()?;
    cluster.all_ready().await?;
    client.close().await?;
    cluster.finish().await
}
