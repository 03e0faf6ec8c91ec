//! Dead letters, skipping and the count of dropped messages (P16).

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use zwerm_api_types::{ConnectorRow, ConnectorState};
use zwerm_harness::ctl::ctl_json;
use zwerm_harness::{DEADLINE, QoS, until};

use super::pipeline;
use crate::connectors::harness::{ConnectorCluster, Counters};

async fn ctl(nodes: &ConnectorCluster, node: usize, command: &str) -> Result<Value> {
    ctl_json(&nodes.cluster, node, &["connector"].into_iter().chain(command.split(' ')).collect::<Vec<_>>())
        .await
}

async fn publish(nodes: &ConnectorCluster, payloads: &[&str]) -> Result<()> {
    let payloads = payloads.iter().map(|payload| payload.as_bytes().to_vec());
    nodes.client("sensor").await?.publish_all("hook/a", payloads, QoS::One).await
}

async fn wait_for_counts(nodes: &ConnectorCluster, lag: u64, dead_letters: u64) -> Result<ConnectorRow> {
    let what = format!("a lag of {lag} and {dead_letters} dead letters");
    nodes.wait_for("hook", &what, |row| (row.lag_messages, row.dead_letters) == (lag, dead_letters)).await
}

#[tokio::test]
async fn a_dead_letter_survives_its_node_and_is_retried_unchanged() -> Result<()> {
    let mut nodes = ConnectorCluster::start(3).await?;
    let (receiver, _) = pipeline(&nodes, "hook", "").await?;
    receiver.respond_with(400);
    publish(&nodes, &["first", "poison"]).await?;
    wait_for_counts(&nodes, 0, 2).await?;
    let original = receiver.requests(1).await?[0].messages().remove(0);
    let other = nodes.kill_owner("hook").await? % 3 + 1;
    let has_alarm = async || {
        let alarms: Value = nodes.call("GET", "/alarms", "").await.ok()?;
        alarms.to_string().contains("connector_dead_letters").then_some(())
    };
    until("the alarm", DEADLINE, has_alarm).await?;
    nodes.wait_for_state("hook", ConnectorState::Running).await?;
    let first = ctl(&nodes, other, "dead-letters list hook --payload").await?[0].take();
    let shown = [&first["payload"]["text"], &first["dead_letter"]["reason"], &first["dead_letter"]["id"]];
    assert_eq!(shown, [&json!("first"), &json!("rejected"), &original["id"]]);

    receiver.respond_with(200);
    assert_eq!(ctl(&nodes, other, "dead-letters retry hook 1").await?["messages"], 1);
    receiver.wait_for("the retry", |all| all.iter().any(|exchange| exchange.status == 200)).await?;
    assert_eq!(receiver.accepted(), [original]);
    wait_for_counts(&nodes, 0, 1).await?;

    ctl(&nodes, other, "delete hook").await?;
    pipeline(&nodes, "hook", "").await?;
    assert_eq!(ctl(&nodes, other, "dead-letters drop hook --all").await?["messages"], 0);
    nodes.finish().await
}

#[tokio::test]
async fn dead_letters_are_selected_by_reason_and_topic_and_read_in_full() -> Result<()> {
    let nodes = ConnectorCluster::start_small().await?;
    let (receiver, _) = pipeline(&nodes, "hook", "").await?;
    nodes.pause_workers("hook").await?;
    let large = "x".repeat(100_000);
    let mut sensor = nodes.client("sensor").await?;
    for (topic, payload) in [
        ("hook/a", &*large),
        ("hook/a", "poison"),
        ("hook/b", "poison"),
        ("hook/b", "poison"),
        ("hook/a", "good"),
    ] {
        sensor.publish(topic, payload.as_bytes(), QoS::One, false).await?;
    }
    ctl(&nodes, 1, "skip hook").await?;
    nodes.set_paused("hook", false).await?;
    wait_for_counts(&nodes, 0, 4).await?;
    let listed = ctl(&nodes, 1, "dead-letters list hook --reason rejected --topic +/a").await?;
    assert_eq!((&listed[0]["position"], &listed[1]), (&json!(2), &Value::Null));
    let shown =
        zwerm_harness::ctl::ctl(&nodes.cluster, 1, &["connector", "dead-letters", "show", "hook", "1"])
            .await?;
    ensure!(shown.stdout == large.as_bytes(), "the payload has {} bytes", shown.stdout.len());
    assert_eq!(
        nodes.request("POST", "/connectors/hook/dead-letters/drop", r##"{"topic":"#/a"}"##).await?.status,
        400
    );

    assert_eq!(ctl(&nodes, 1, "dead-letters drop hook 1-3 --topic hook/b").await?["messages"], 1);
    assert_eq!(ctl(&nodes, 1, "dead-letters retry hook --reason skipped_by_operator").await?["messages"], 1);
    wait_for_counts(&nodes, 0, 2).await?;
    assert_eq!(receiver.accepted().len(), 2);
    assert_eq!(
        ctl(&nodes, 1, "delete hook").await?["warnings"],
        json!(["deleting it discards 2 dead letters"])
    );
    nodes.finish().await
}

#[tokio::test]
async fn full_queues_hold_rejected_messages_and_count_their_drops() -> Result<()> {
    let nodes = ConnectorCluster::start_with(1, &["mqtt.session_queue_messages=3"]).await?;
    let (receiver, _) = pipeline(&nodes, "hook", "").await?;
    publish(&nodes, &["poison"; 3]).await?;
    wait_for_counts(&nodes, 0, 3).await?;
    publish(&nodes, &["poison", "good"]).await?;
    let is_reported =
        |row: &ConnectorRow| json!(row.workers).to_string().contains("the dead letters are full");
    assert_eq!(nodes.wait_for("hook", "the error", is_reported).await?.state, ConnectorState::Failing);
    wait_for_counts(&nodes, 1, 3).await?;
    assert_eq!(ctl(&nodes, 1, "dead-letters drop hook 1-2").await?["messages"], 2);
    wait_for_counts(&nodes, 0, 2).await?;

    nodes.set_paused("hook", true).await?;
    publish(&nodes, &["1", "2", "3", "4", "5"]).await?;
    nodes.wait_for("hook", "two drops", |row| row.workers[0].dropped == Some(2)).await?;
    let refused = nodes.request("POST", "/connectors/hook/dead-letters/retry", "{}").await?;
    ensure!(refused.status == 409 && refused.body.contains("is too full"), "{}", refused.body);

    // The worker is retrying the message when it is skipped.
    let before = receiver.respond_with(503);
    nodes.set_paused("hook", false).await?;
    receiver.requests(before + 1).await?;
    assert_eq!(ctl(&nodes, 1, "skip hook").await?["messages"], 1);
    receiver
        .wait_for("a new head", |all| all.iter().any(|exchange| exchange.messages()[0]["payload"] == "4"))
        .await?;
    receiver.respond_with(200);
    wait_for_counts(&nodes, 0, 3).await?;
    let accepted: Vec<_> = receiver.accepted().iter().map(|message| message["payload"].clone()).collect();
    assert_eq!(accepted, ["good", "4", "5"]);
    nodes.finish().await
}

#[tokio::test]
async fn more_rejected_messages_than_a_worker_holds_do_not_block_the_rest() -> Result<()> {
    let nodes = ConnectorCluster::start(1).await?;
    let (receiver, _) = pipeline(&nodes, "hook", "").await?;
    nodes.set_paused("hook", true).await?;
    let large = "poison".repeat(70_000);
    publish(&nodes, &[large.as_str(); 25]).await?;
    publish(&nodes, &["good"]).await?;
    nodes.set_paused("hook", false).await?;
    wait_for_counts(&nodes, 0, 25).await?;
    assert_eq!(receiver.accepted()[0]["payload"], "good");
    nodes.finish().await
}

#[tokio::test]
async fn an_explicit_skip_keeps_no_dead_letter_and_every_drop_is_shown() -> Result<()> {
    let nodes =
        ConnectorCluster::start_with(1, &["cluster.shards=2", "mqtt.session_queue_messages=3"]).await?;
    let _pipeline = pipeline(&nodes, "hook", "on_rejected = 'skip'").await?;
    nodes.pause_workers("hook").await?;
    publish(&nodes, &["1", "2", "3", "poison", "5"]).await?;
    nodes.set_paused("hook", false).await?;
    nodes
        .wait_for_counters("hook", Counters { delivered: 2, skipped: 1, dropped: 2, ..Counters::default() })
        .await?;
    let shown = zwerm_harness::ctl::ctl(&nodes.cluster, 1, &["connector", "show", "hook"]).await?;
    let shown = String::from_utf8(shown.stdout)?;
    ensure!(shown.lines().any(|line| line.split_whitespace().take(2).eq(["Dropped", "2"])), "{shown}");
    nodes.finish().await
}
