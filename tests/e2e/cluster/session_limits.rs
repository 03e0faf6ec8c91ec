//! The limits of persistent sessions as an operator sees them: full queues, and a lower maximum expiry.

use anyhow::{Result, ensure};
use serde_json::Value;
use zwerm_harness::{Client, Cluster, DEADLINE, Options, QoS, Version};

/// Leaves a persistent session that has subscribed to the topic that is named like its client.
async fn leave_session(cluster: &Cluster, id: &str) -> Result<()> {
    Client::leave_session(Options::new(cluster.mqtt(1), id, Version::V311), id, QoS::One).await
}

fn overflow_lines(cluster: &Cluster, client: &str) -> usize {
    let logs: Vec<_> = cluster.nodes().iter().map(|node| node.log_tail(usize::MAX)).collect();
    let lines = logs.iter().flat_map(|log| log.lines());
    lines.filter(|line| line.contains("dropping messages") && line.contains(client)).count()
}

#[tokio::test]
async fn a_session_that_drops_messages_is_logged_once() -> Result<()> {
    for policy in ["mqtt.session_queue_full=drop_oldest", "mqtt.session_queue_full=drop_newest"] {
        let settings = ["cluster.shards=1", "mqtt.session_queue_messages=5", policy];
        let mut cluster = Cluster::start_with(1, &settings).await?;
        let sessions = [("meter-17", 50, 1), ("meter-18", 5, 0), ("meter-19", 6, 1)];
        let mut publisher = Client::connect(Options::new(cluster.mqtt(1), "publisher", Version::V5)).await?;
        for (id, messages, _) in sessions {
            leave_session(&cluster, id).await?;
            publisher.publish_all(id, vec![b"x".to_vec(); messages], QoS::One).await?;
        }
        // The log of the shard is applied again after a restart, which must not repeat the lines.
        cluster.node_mut(1).kill().await?;
        cluster.run().await?;
        leave_session(&cluster, "after-restart").await?;
        for (id, _, expected) in sessions {
            let lines = overflow_lines(&cluster, id);
            ensure!(lines == expected, "{policy}: {lines} lines name {id}");
        }
        cluster.finish().await?;
    }
    Ok(())
}

/// Returns the sum of one field over all Raft groups in a status.
fn total(status: &Value, field: &str) -> Option<u64> {
    Some(status["groups"].as_array()?.iter().filter_map(|group| group[field].as_u64()).sum())
}

#[tokio::test]
async fn a_lower_maximum_expiry_ends_existing_sessions() -> Result<()> {
    let mut cluster = Cluster::start_with(1, &["cluster.shards=2"]).await?;
    let ids = ["a", "b", "c", "d"];
    for id in ids {
        leave_session(&cluster, id).await?;
    }
    // This one is still connected when the node stops.
    let _online = Client::connect(Options::new(cluster.mqtt(1), "e", Version::V311).durable()).await?;
    cluster
        .node(1)
        .wait_for_status("four offline sessions", DEADLINE, |status| total(status, "offline") == Some(4))
        .await?;
    cluster.node_mut(1).kill().await?;
    cluster.node_mut(1).set_settings(&["cluster.shards=2", "mqtt.session_expiry_maximum=1"]);
    cluster.run().await?;
    cluster
        .node(1)
        .wait_for_status("the end of all sessions", DEADLINE, |status| total(status, "sessions") == Some(0))
        .await?;
    for id in ids.into_iter().chain(["e"]) {
        let client = Client::connect(Options::new(cluster.mqtt(1), id, Version::V311).durable()).await?;
        ensure!(!client.session_present(), "{id} still has its session");
    }
    cluster.finish().await
}
