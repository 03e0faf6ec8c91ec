//! Readers on every kind of node: the shard's leader, its followers, and one without a replica.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use zwerm_harness::{Cluster, DEADLINE, Signal, send_signal, until_ok};

use super::client::{Client, anonymous};
use super::{add_stream, list};

const NODES: usize = 4;
const FILTER: &str = "$SYS/stream/s/earliest/t";

#[tokio::test]
async fn readers_on_all_nodes_follow_a_stream_through_pauses_and_a_crash() -> Result<()> {
    // With this timeout, a paused node is suspended and never declared down.
    let settings = ["cluster.shards=1", "cluster.replicas=3", "cluster.failure_timeout=3600"];
    let mut cluster = Cluster::start_with(NODES as u16, &settings).await?;
    add_stream(&cluster, "s t --reader everyone").await?;
    let (mut publishers, mut readers) = (Vec::new(), Vec::new());
    for node in 1..=NODES {
        publishers.push(Client::connect(cluster.mqtt(node), anonymous("")).await?);
        readers.push(Client::reading(cluster.mqtt(node), anonymous(""), FILTER).await?);
    }
    lone_messages_arrive(&mut publishers, &mut readers).await.context("lone messages")?;
    for node in 1..=NODES {
        let outcome = a_pause_loses_nothing(&cluster, node, &mut publishers, &mut readers).await;
        outcome.with_context(|| format!("pausing node {node}"))?;
    }
    a_reader_resumes_elsewhere(&mut cluster, &mut publishers, &mut readers).await.context("a crash")?;
    cluster.finish().await
}

/// The row "Commit cycle": followers get no notice for readers, and must still deliver without further traffic.
async fn lone_messages_arrive(publishers: &mut [Client], readers: &mut [Client]) -> Result<()> {
    for publisher in publishers {
        publisher.publish("t", "lone").await?;
        let mut ids = Vec::new();
        for reader in &mut *readers {
            ids.push(reader.receive().await?.id()?.to_owned());
        }
        ensure!(ids.iter().all(|id| *id == ids[0]), "the nodes disagree on the ID: {ids:?}");
    }
    Ok(())
}

/// The row "Suspension". Every node has its turn, so one of them is the replica from which the node without one reads.
async fn a_pause_loses_nothing(
    cluster: &Cluster,
    paused: usize,
    publishers: &mut [Client],
    readers: &mut [Client],
) -> Result<()> {
    let other = paused % NODES + 1;
    let pid = cluster.node(paused).pid().context("the node is not running")?;
    let name = format!("node-{paused}");
    let wait_for = async |suspended: bool| {
        let is_met = |status: &Value| {
            list(&status["nodes"]).any(|row| row["name"] == name && row["suspended"] == suspended)
        };
        cluster.node(other).wait_for_status(&format!("suspended = {suspended}"), DEADLINE, is_met).await
    };
    send_signal(pid, Signal::STOP)?;
    wait_for(true).await?;
    publishers[other - 1].publish("t", "during").await?;
    for (reader, node) in readers.iter_mut().zip(1..).filter(|(_, node)| *node != paused) {
        reader.expect(&["during"]).await.with_context(|| format!("the reader on node {node}"))?;
    }
    send_signal(pid, Signal::CONT)?;
    readers[paused - 1].expect(&["during"]).await?;
    wait_for(false).await?;
    publishers[paused - 1].publish("t", "after").await?;
    for reader in readers {
        reader.expect(&["after"]).await?;
    }
    Ok(())
}

/// Kills the shard's leader, whose reader then resumes by its last ID on the node without a replica.
async fn a_reader_resumes_elsewhere(
    cluster: &mut Cluster,
    publishers: &mut [Client],
    readers: &mut [Client],
) -> Result<()> {
    let ((leader, outsider), _) =
        until_ok("the shard's placement", DEADLINE, async || placement(cluster).await).await?;
    publishers[outsider - 1].publish("t", "before").await?;
    let last = readers[leader - 1].receive().await?;
    cluster.node_mut(leader).kill().await?;
    publishers[outsider - 1].publish("t", "missed").await?;
    let filter = format!("$SYS/stream/s/{}/t", last.id()?);
    let mut resumed = Client::reading(cluster.mqtt(outsider), anonymous(""), &filter).await?;
    publishers[outsider - 1].publish("t", "new").await?;
    resumed.expect(&["missed", "new"]).await?;
    readers[outsider - 1].expect(&["before", "missed", "new"]).await?;

    // The search for a time also works without a replica.
    let time = last.property("zwerm-time").context("the message has no time")?;
    resumed.subscribe(&format!("$SYS/stream/s/{time}/t")).await?;
    // The previous message may have been stored in the same millisecond.
    let mut first = resumed.receive().await?;
    while first.text != "before" && first.property("zwerm-time") == Some(time) {
        first = resumed.receive().await?;
    }
    assert_eq!(first.id()?, last.id()?);
    Ok(())
}

/// Returns the numbers of the shard's leader and of the node without a replica.
async fn placement(cluster: &Cluster) -> Result<(usize, usize)> {
    let mut states = Vec::new();
    for node in cluster.nodes() {
        let status = node.status().await?;
        let shard = list(&status["groups"]).find(|group| group["group"] != "control");
        states.push(shard.map(|group| group["state"].clone()));
    }
    let leader = states.iter().position(|state| state.as_ref().is_some_and(|state| state == "leader"));
    let found = leader.zip(states.iter().position(Option::is_none));
    found.map(|(leader, outsider)| (leader + 1, outsider + 1)).with_context(|| format!("{states:?}"))
}
