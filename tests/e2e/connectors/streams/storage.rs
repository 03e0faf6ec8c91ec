//! What a stream keeps through crashes, and how its limits remove messages.

use anyhow::{Result, ensure};
use serde_json::json;
use tokio::time::Instant;
use zwerm_api_types::{ConnectorState, StreamLimit};
use zwerm_harness::{DEADLINE, QoS, until_ok};

use super::{
    define, expect_foreign, expect_listed, messages, numbers, page, publish, run, start, wait_for_stream,
    wait_until_readable,
};
use crate::connectors::harness::{ConnectorCluster, Publisher, Sequence};

/// Publishers (P1): an acknowledged message is in the stream, although no session waits for it and the node that runs the
/// stream is killed.
#[tokio::test]
async fn acknowledged_messages_and_their_ids_survive_the_death_of_a_node() -> Result<()> {
    let mut nodes = ConnectorCluster::start_with(3, &["cluster.shards=2"]).await?;
    define(&nodes, "orders", "").await?;
    let mut publisher = Publisher::start(&nodes.mqtt(), "shop", "orders/1");
    publisher.publish_until(100).await?;
    let before = messages(&nodes, "orders", "").await?;
    ensure!(before.len() >= 100, "only {} messages are listed", before.len());
    let owner = nodes.owner("orders").await?;
    publisher.publish_until(200).await?;
    nodes.cluster.node_mut(owner).kill().await?;
    publisher.publish_until(300).await?;

    let after = wait_until_readable(&nodes, "orders").await?;
    ensure!(after.starts_with(&before), "the history has changed");
    let mut sequence = Sequence::default();
    numbers(&after)?.into_iter().try_for_each(|number| sequence.record(number))?;
    assert_eq!(sequence.highest, 300);

    // Another node has taken over the retention.
    define(&nodes, "orders", "max_age = '1s'").await?;
    wait_for_stream(&nodes, "orders", "the expiry", |stream| stream.usage.messages == 0).await?;
    nodes.finish().await
}

/// nats-io/nats-server#2068: an empty stream restarted at zero after `kill -9`.
///
/// nats-io/nats-server#4174: consumers waited forever after a stream was recreated.
#[tokio::test]
async fn the_last_id_outlives_a_purge_and_a_crash_but_not_the_stream() -> Result<()> {
    let mut nodes = start(&[], "").await?;
    publish(&nodes, "orders/1", 1..=5).await?;
    let old = expect_listed(&nodes, "orders", "", 1..=5).await?;
    let after_last = format!("from={}", old[4].id);
    run(&nodes, "connector purge orders", 1, &["would delete 5 messages", "add --yes"]).await?;
    run(&nodes, "connector purge orders --yes", 0, &["deleted 5 messages"]).await?;
    nodes.cluster.node_mut(1).kill().await?;
    nodes.restart(1).await?;

    assert_eq!(wait_until_readable(&nodes, "orders").await?, []);
    let empty = page(&nodes, "orders", &after_last).await?;
    ensure!(empty.items.is_empty() && empty.missing.is_empty(), "{empty:?}");
    publish(&nodes, "orders/1", 6..=7).await?;
    let new = expect_listed(&nodes, "orders", &after_last, 6..=7).await?;
    ensure!(old.iter().all(|old| new.iter().all(|new| new.id != old.id)), "an ID was reused");

    run(&nodes, "connector delete orders", 0, &[]).await?;
    define(&nodes, "orders", "").await?;
    expect_foreign(&nodes, &old[4].id).await?;
    // The new stream now has a message at the position of the old ID.
    publish(&nodes, "orders/1", 11..=20).await?;
    expect_listed(&nodes, "orders", "", 11..=20).await?;
    expect_foreign(&nodes, &old[4].id).await?;
    nodes.finish().await
}

/// rabbitmq/rabbitmq-server#4383: messages outlived `max-age`, because nothing was appended.
#[tokio::test]
async fn a_quiet_stream_empties_after_max_age() -> Result<()> {
    let nodes = start(&[], "max_age = '3s'").await?;
    define(&nodes, "archive", "max_age = '1h'").await?;
    publish(&nodes, "archive/1", 1..=3).await?;
    let published = Instant::now();
    publish(&nodes, "orders/1", 1..=1_500).await?;
    let is_empty = async || {
        ensure!(page(&nodes, "orders", "limit=1").await?.items.is_empty(), "a message is left");
        Ok(())
    };
    until_ok("an empty stream", 2 * DEADLINE, is_empty).await?;
    // The node's clock has whole milliseconds, and need not run at exactly the same rate.
    ensure!(published.elapsed().as_millis() >= 2_900, "it was empty after {:?}", published.elapsed());
    let gap = page(&nodes, "orders", "from=-1h").await?.missing;
    ensure!(gap.len() == 1, "expected the report of a gap, got {gap:?}");
    expect_listed(&nodes, "archive", "", 1..=3).await?;
    nodes.finish().await
}

#[tokio::test]
async fn replacing_keeps_a_limit_that_the_messages_need_and_updating_keeps_all() -> Result<()> {
    let nodes = start(&[], "max_age = '365d'\nmax_bytes = '1GiB'").await?;
    let settings = async || anyhow::Ok(serde_json::to_value(nodes.connector("orders").await?.definition)?);
    let mut expected = settings().await?;
    run(&nodes, "connector add-stream orders --reader everyone --update", 0, &["changed"]).await?;
    expected["readers"] = json!(["everyone"]);
    assert_eq!(settings().await?, expected);
    run(&nodes, "connector add-stream other --max-age 1d --update", 1, &["there is no stream other"]).await?;

    // 257 MiB exceed the default of `max_bytes`, and none of the messages that of `max_age`.
    let payloads = std::iter::repeat_n(vec![0; 512 << 10], 514);
    nodes.client("camera").await?.publish_all("orders/1", payloads, QoS::One).await?;
    let parts = ["kept max_bytes = \"1GiB\"", "reset max_age = \"365d\"", "reset readers"];
    run(&nodes, "connector add-stream orders orders/# --replace", 0, &parts).await?;
    assert_eq!(
        settings().await?,
        json!({ "name": "orders", "type": "stream", "from": ["orders/#"], "max_bytes": "1GiB" })
    );
    nodes.finish().await
}

/// The limits on size remove the oldest messages, when one arrives and when they are lowered.
#[tokio::test]
async fn the_limits_on_size_keep_the_newest_messages() -> Result<()> {
    // The limits of the node's queues do not apply.
    let node = ["mqtt.session_queue_messages=5", "mqtt.session_queue_full=drop_newest"];
    let nodes = start(&node, "max_messages = 100").await?;
    publish(&nodes, "orders/1", 101..=350).await?;
    let kept = expect_listed(&nodes, "orders", "", 251..=350).await?;
    run(&nodes, "connector show orders", 0, &["100 of 100", "max_messages"]).await?;

    let lower = "connector add-stream orders orders/# --max-messages 50";
    run(&nodes, lower, 1, &["add --replace"]).await?;
    run(&nodes, &format!("{lower} --replace"), 0, &["changed", "oldest of its 100 stored messages"]).await?;
    let half = wait_for_stream(&nodes, "orders", "50 messages", |stream| stream.usage.messages == 50).await?;
    assert_eq!(half.limited_by, Some(StreamLimit::Messages));
    assert_eq!(messages(&nodes, "orders", "").await?, kept[50..]);

    // All messages have the same size.
    let max_bytes = half.usage.bytes / 5;
    define(&nodes, "orders", &format!("max_bytes = {max_bytes}")).await?;
    let fifth = wait_for_stream(&nodes, "orders", "less data", |stream| stream.usage.bytes <= max_bytes);
    assert_eq!(fifth.await?.limited_by, Some(StreamLimit::Bytes));
    expect_listed(&nodes, "orders", "", 341..=350).await?;
    nodes.wait_for_state("orders", ConnectorState::Running).await?;
    publish(&nodes, "orders/1", 351..=353).await?;
    expect_listed(&nodes, "orders", "", 344..=353).await?;

    // A publisher cannot exceed `max_bytes` with its client ID, which ordinary queues do not count.
    let mut verbose = nodes.client(&"v".repeat(max_bytes as usize / 2)).await?;
    verbose.publish_all("orders/1", vec![Vec::new(); 3], QoS::One).await?;
    assert_eq!(messages(&nodes, "orders", "").await?.len(), 1);
    nodes.finish().await
}
