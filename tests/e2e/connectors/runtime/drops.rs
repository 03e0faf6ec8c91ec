//! QoS 0 messages that never reach the queue of a connector are counted for that connector.

use anyhow::Result;
use zwerm_api_types::{ConnectorState, ConnectorWorker};
use zwerm_harness::{DEADLINE, QoS, until};

use super::{connect, republish};
use crate::connectors::harness::ConnectorCluster;

#[tokio::test]
async fn messages_that_a_full_disk_or_mailbox_drops_are_counted() -> Result<()> {
    let settings = ["cluster.shards=1", "storage.min_free=1000000GiB", "mqtt.max_queued_messages=10"];
    let nodes = ConnectorCluster::start_with(1, &settings).await?;
    for (name, extra) in [("single", ""), ("shared", "workers = 2"), ("memory", "queue_qos0 = false")] {
        nodes.apply(&republish(name, &format!("from = ['{name}/#']\ntopic = 'copy'\n{extra}"))).await?;
        nodes.set_paused(name, true).await?;
        let is_paused = |worker: &ConnectorWorker| worker.state == ConnectorState::Paused;
        nodes.wait_for(name, "paused workers", |row| row.workers.iter().all(is_paused)).await?;
    }
    let mut sensor = connect(&nodes, "sensor").await?;
    // A message is dropped only after the node has measured its disk.
    let is_full = async || {
        sensor.publish("single/probe", b"", QoS::Zero, false).await.ok()?;
        nodes.connector("single").await.ok().filter(|row| row.not_queued > 0)
    };
    until("a dropped message", DEADLINE, is_full).await?;
    for (name, dropped) in [("shared", 30), ("memory", 20)] {
        sensor.publish_all(name, vec![Vec::new(); 30], QoS::Zero).await?;
        nodes.wait_for(name, "the count of its drops", |row| row.not_queued == dropped).await?;
    }
    nodes.finish().await
}
