//! A connector keeps its queue and its message IDs while it moves between nodes, until it is deleted.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use zwerm_api_types::{ConnectorRow, ConnectorState};
use zwerm_harness::{Client, Options, QoS, Version, post};

use super::{FENCE, connect, delete, publish, republish, subscriber, wait_for_sessions};
use crate::connectors::harness::{CONNECTOR_DEADLINE, ConnectorCluster, Publisher, Subscriber, number_of};

const MESSAGES: u64 = 3_000;

/// Waits until the connector runs on a node other than `node`.
async fn wait_for_move(nodes: &ConnectorCluster, node: usize) -> Result<()> {
    let has_moved = |row: &ConnectorRow| {
        let is_elsewhere = matches!(&row.workers[..], [worker] if worker.node.name != format!("node-{node}"));
        is_elsewhere && row.state == ConnectorState::Running
    };
    nodes.wait_for("copy", "a new node", has_moved).await.map(drop)
}

/// Reads the queue of the client `ids`, and returns the topics of its messages, which contain their IDs.
async fn check_ids(nodes: &ConnectorCluster) -> Result<BTreeSet<String>> {
    let mut client = Client::connect(Options::new(nodes.mqtt()[0], "ids", Version::V5).durable()).await?;
    let mut numbers = BTreeMap::new();
    let mut number = 0;
    while number < MESSAGES {
        let message = client.next().await?;
        number = number_of(&message.payload)?;
        let first = *numbers.entry(message.topic).or_insert(number);
        ensure!(first == number, "the messages {first} and {number} have the same ID");
    }
    // An ID ends with the position in the queue, so a message that was sent again under a new ID would break this.
    let first = numbers.keys().next().context("no ID")?;
    let prefix = first.rsplit_once('-').context("not a UUID")?.0;
    let expected = (1..=numbers.len()).map(|position| format!("{prefix}-{position:012x}"));
    ensure!(numbers.keys().cloned().eq(expected), "the IDs are not consecutive from {first}");
    Ok(numbers.into_keys().collect())
}

#[tokio::test]
async fn a_connector_survives_a_kill_a_drain_and_a_shutdown_and_is_deleted_without_its_owner() -> Result<()> {
    let mut nodes = ConnectorCluster::start_with(3, &["cluster.shards=2"]).await?;
    let mut ids = Client::connect(Options::new(nodes.mqtt()[0], "ids", Version::V5).durable()).await?;
    ids.subscribe("out/#", QoS::One).await?;
    ids.close().await?;
    let mut received = Subscriber::start(&nodes.mqtt(), "subscriber", "out/#").await?;
    let definition = republish("copy", "from = ['in']\ntopic = 'out/{id}'");
    nodes.apply(&definition).await?;
    let owner = nodes.owner("copy").await?;
    let mut publisher = Publisher::start(&[nodes.cluster.mqtt(owner % 3 + 1)], "publisher", "in");

    publisher.release(MESSAGES / 3);
    received.wait_for(100).await?;
    nodes.cluster.node_mut(owner).kill().await?;
    wait_for_move(&nodes, owner).await?;
    received.wait_for(MESSAGES / 3).await?;
    nodes.restart(owner).await?;

    // A backlog keeps the connector busy while its node drains, and then while the next one shuts down.
    nodes.set_paused("copy", true).await?;
    publisher.publish_until(MESSAGES).await?;
    drop(publisher);
    nodes.set_paused("copy", false).await?;
    let owner = nodes.owner("copy").await?;
    let drained = nodes.cluster.node(owner).http();
    ensure!(post(drained, "/api/v1/node/drain", "").await?.status < 300);
    wait_for_move(&nodes, owner).await?;
    ensure!(post(drained, "/api/v1/node/undrain", "").await?.status < 300);
    nodes.cluster.all_ready().await?;
    let owner = nodes.owner("copy").await?;
    ensure!(nodes.cluster.node_mut(owner).terminate(CONNECTOR_DEADLINE).await?.success());
    wait_for_move(&nodes, owner).await?;
    received.wait_for(MESSAGES).await?;
    drop(received);
    nodes.restart(owner).await?;
    let old_ids = check_ids(&nodes).await?;

    nodes.set_paused("copy", true).await?;
    publish(&mut connect(&nodes, "late").await?, &[("in", "deleted with the queue")]).await?;
    nodes.kill_owner("copy").await?;
    delete(&nodes, "copy").await?;
    wait_for_sessions(&nodes, "copy", &[]).await?;
    let mut client = subscriber(&nodes, "reader", "out/#").await?;
    nodes.apply(&definition).await?;
    publish(&mut connect(&nodes, "late").await?, &[("in", FENCE)]).await?;
    let first = client.next().await.context("the connector that was created again")?;
    ensure!(first.text() == FENCE && !old_ids.contains(&first.topic), "{first:?}");
    nodes.finish().await
}
