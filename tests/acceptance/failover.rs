//! What a node has acknowledged survives `kill -9`.

use anyhow::{Result, ensure};
use zwerm_harness::{Client, Cluster, QoS};

use crate::{expect_retained, expect_sequence, options, publish_sequence};

/// Connects like a device, which retries while the cluster elects new leaders.
async fn reconnect(cluster: &Cluster, node: usize, client_id: &str) -> Result<Client> {
    Client::connect_to_any(&[cluster.mqtt(node)], 0, options(cluster, node, client_id).durable()).await
}

/// Uses node 1 to store a persistent session with a queue, and a retained message.
async fn store_state(cluster: &Cluster) -> Result<()> {
    Client::leave_session(options(cluster, 1, "worker"), "jobs/#", QoS::Two).await?;
    let mut publisher = Client::connect(options(cluster, 1, "planner")).await?;
    publisher.publish("lamp", b"on", QoS::One, true).await?;
    publish_sequence(&mut publisher, "jobs/1", QoS::One).await?;
    publish_sequence(&mut publisher, "jobs/2", QoS::Two).await
}

/// Checks that node 3 serves that state, and that the stored subscription receives new messages from node 2.
async fn expect_state(cluster: &Cluster) -> Result<()> {
    let mut worker = reconnect(cluster, 3, "worker").await?;
    ensure!(worker.session_present(), "the session is gone");
    expect_sequence(&mut worker, "jobs/1", QoS::One).await?;
    expect_sequence(&mut worker, "jobs/2", QoS::Two).await?;
    expect_retained(&mut worker, "lamp", "on").await?;

    let mut publisher = reconnect(cluster, 2, "second-planner").await?;
    publish_sequence(&mut publisher, "jobs/new", QoS::Two).await?;
    expect_sequence(&mut worker, "jobs/new", QoS::Two).await
}

#[tokio::test]
async fn a_persistent_session_continues_on_another_node_after_a_kill() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    store_state(&cluster).await?;
    cluster.node_mut(1).kill().await?;
    expect_state(&cluster).await?;

    cluster.node_mut(1).start()?;
    cluster.all_ready().await?;
    expect_retained(&mut reconnect(&cluster, 1, "reader").await?, "lamp", "on").await?;
    cluster.finish().await
}

#[tokio::test]
async fn a_persistent_session_survives_a_kill_of_all_nodes() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    store_state(&cluster).await?;
    for node in 1..=3 {
        cluster.node_mut(node).kill().await?;
    }
    cluster.run().await?;
    expect_state(&cluster).await?;
    cluster.finish().await
}
