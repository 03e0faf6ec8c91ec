//! Defining a stream, and how it appears in alarms, metrics and logs.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use zwerm_api_types::ConnectorState;
use zwerm_harness::ctl::ctl_json;
use zwerm_harness::{DEADLINE, QoS, until_ok};

use super::{define, expect_listed, expect_refusal, go_offline, messages, publish, run, start};

/// Publishers (P1, P15): `apply` warns about `#`. What would consume the history is refused.
#[tokio::test]
async fn costly_definitions_get_a_warning_and_destructive_ones_an_error() -> Result<()> {
    let nodes = start(&[], "").await?;
    publish(&nodes, "orders/1", 1..=3).await?;
    let copy = json!({ "type": "republish", "from": ["orders/#"], "topic": "copy" }).to_string();
    nodes.call::<Value>("PUT", "/connectors/copy", &copy).await?;
    let stream = json!({ "type": "stream", "from": ["orders/#"] }).to_string();
    for (path, definition) in [("/connectors/orders", &copy), ("/connectors/copy", &stream)] {
        expect_refusal(&nodes, ("PUT", path, definition), 400, "cannot become a stream or stop being one")
            .await?;
    }
    run(&nodes, "connector skip orders", 1, &["no message to skip"]).await?;
    run(&nodes, "connector purge copy --yes", 1, &["is not a stream"]).await?;
    run(&nodes, "client delete $connector/orders", 1, &["connector"]).await?;
    let abandoned = ["client", "list", "--offline-for", "1s", "--prefix", "$connector/orders"];
    until_ok("the stream has been offline for a second", DEADLINE, async || {
        let list =
            ctl_json(&nodes.cluster, 1, &[&abandoned[..], &["--protocol", "connector"]].concat()).await?;
        ensure!(list[0]["id"] == "$connector/orders", "{list}");
        Ok(())
    })
    .await?;
    assert_eq!(ctl_json(&nodes.cluster, 1, &abandoned).await?, json!([]));
    expect_listed(&nodes, "orders", "", 1..=3).await?;

    let file = nodes.secrets_dir().join("connectors.toml");
    std::fs::write(&file, "[[connector]]\nname = 'all'\ntype = 'stream'\nfrom = ['#']")?;
    run(&nodes, &format!("connector apply {}", file.display()), 0, &["warning", "with the filter #"]).await?;
    run(&nodes, "connector add-stream typo typo/# --reader analist", 0, &["which is not a role"]).await?;
    let warnings = define(&nodes, "huge", "max_messages = 1000000000000\nmax_bytes = '1000000GiB'").await?;
    let warns_of = |words| warnings.iter().any(|warning| warning.contains(words));
    ensure!(warns_of("of memory") && warns_of("of disk"), "{warnings:?}");
    nodes.finish().await
}

/// Alarms and metrics: a full stream is healthy, and only a message that exceeds `max_bytes` is reported as lost.
#[tokio::test]
async fn a_full_stream_is_healthy() -> Result<()> {
    let nodes = start(&["mqtt.session_queue_messages=10"], "max_messages = 20\nmax_bytes = '10kB'").await?;
    let node = nodes.cluster.node(1);
    publish(&nodes, "orders/1", 1..=100).await?;
    // The alarm names only the fullest queue. Once it names this one, it has examined the fuller stream too.
    go_offline(&nodes, "laggard", "news").await?;
    publish(&nodes, "news", 1..=8).await?;
    let has_alarm = async || run(&nodes, "alarms --json", 0, &["session_queue_near_limit", "laggard"]).await;
    let (alarms, _) = until_ok("the alarm about the other queue", DEADLINE, has_alarm).await?;
    ensure!(!alarms.contains("orders") && !alarms.contains("messages_dropped"), "{alarms}");
    let slow = ctl_json(&nodes.cluster, 1, &["top", "slow"]).await?["slow"].to_string();
    ensure!(slow.contains("laggard") && !slow.contains("orders"), "{slow}");
    let log = node.log()?;
    ensure!(!log.contains("dropping messages") && !log.contains("did not store"), "{log}");

    let row = nodes.wait_for("orders", "the report of its worker", |row| {
        row.workers.iter().any(|worker| worker.stream.is_some_and(|usage| usage.messages == 20))
    });
    let row = row.await?;
    assert_eq!((row.state, row.lag_messages), (ConnectorState::Running, 0));
    let full = r#"zwerm_messages_dropped_total{reason="session_queue_full"}"#;
    let dropped = r#"zwerm_connector_dropped_messages{connector="orders"}"#;
    for (name, expected) in [
        (full, 0),
        (dropped, 0),
        (r#"zwerm_connector_lag_messages{connector="orders"}"#, 0),
        (r#"zwerm_stream_messages{stream="orders"}"#, 20),
        (r#"zwerm_stream_skipped_messages_total{reason="retention"}"#, 0),
    ] {
        assert_eq!(node.metric(name).await? as u64, expected, "{name}");
    }
    ensure!(node.metric(r#"zwerm_connector_queue_usage_ratio{connector="orders"}"#).await? <= 0.0);
    let has_size_and_age = async || {
        let stream = nodes.connector("orders").await?.stream;
        let bytes = node.metric(r#"zwerm_stream_bytes{stream="orders"}"#).await? as u64;
        let age = node.metric(r#"zwerm_stream_oldest_age_seconds{stream="orders"}"#).await?;
        let oldest_ms = messages(&nodes, "orders", "").await?[0].received_ms;
        let is_reported =
            stream.is_some_and(|it| it.usage.bytes == bytes && it.usage.oldest_ms == Some(oldest_ms));
        ensure!(is_reported && age > 0.0 && age < 3_600.0, "{bytes} bytes and {age} s in {stream:?}");
        Ok(())
    };
    until_ok("the size and the age", DEADLINE, has_size_and_age).await?;

    nodes.client("camera").await?.publish("orders/photo", &[0; 10_001], QoS::One, false).await?;
    node.wait_for_log(&["larger than its max_bytes", "$connector/orders"]).await?;
    assert_eq!((node.metric(dropped).await? as u64, node.metric(full).await? as u64), (1, 0));
    run(&nodes, "connector show orders", 0, &["1 message, above max_bytes"]).await?;
    expect_listed(&nodes, "orders", "", 81..=100).await?;
    nodes.finish().await
}
