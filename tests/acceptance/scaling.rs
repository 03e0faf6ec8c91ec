//! A running cluster grows.

use anyhow::{Result, ensure};
use serde_json::Value;
use zwerm_harness::{Client, Cluster, DEADLINE, QoS};

use crate::{expect_retained, expect_sequence, options, publish_sequence};

fn is_voter_of_a_shard(status: &Value) -> bool {
    let shards = status["groups"].as_array().into_iter().flatten().filter(|row| row["group"] != "control");
    shards.filter_map(|shard| shard["voters"].as_array()).flatten().any(|id| *id == status["node"]["id"])
}

#[tokio::test]
async fn a_fourth_node_takes_over_replicas_and_serves_the_existing_state() -> Result<()> {
    let mut cluster = Cluster::configure(4, &["cluster.bootstrap_expect=3"])?;
    for node in 1..=3 {
        cluster.node_mut(node).start()?;
    }
    cluster.all_ready().await?;
    Client::leave_session(options(&cluster, 2, "worker"), "jobs", QoS::Two).await?;
    let mut planner = Client::connect(options(&cluster, 1, "planner")).await?;
    planner.subscribe("results", QoS::One).await?;
    planner.publish("lamp", b"on", QoS::One, true).await?;
    publish_sequence(&mut planner, "jobs", QoS::Two).await?;

    cluster.node_mut(4).start()?;
    cluster.all_ready().await?;
    cluster.node(4).wait_for_status("a replica of a shard", 4 * DEADLINE, is_voter_of_a_shard).await?;

    let mut worker = Client::connect(options(&cluster, 4, "worker").durable()).await?;
    ensure!(worker.session_present(), "the session is gone");
    expect_sequence(&mut worker, "jobs", QoS::Two).await?;
    expect_retained(&mut worker, "lamp", "on").await?;
    publish_sequence(&mut worker, "results", QoS::One).await?;
    expect_sequence(&mut planner, "results", QoS::One).await?;
    drop((worker, planner));
    cluster.finish().await
}
