//! A clean subscriber that acknowledges slowly stalls an outbox, and the alarm leads to it.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tokio::time::sleep;
use zwerm_harness::ctl::ctl_json;
use zwerm_harness::raw::{Connect, Connection, PUBACK, SUBACK, ack, subscribe};
use zwerm_harness::{Client, Cluster, DEADLINE, Options, QoS, Version};

/// The subscriber's time for each message. If it took none at all, the broker would disconnect it.
const WORK: Duration = Duration::from_secs(1);
/// This keeps the subscriber busy for longer than the test can last.
const MESSAGES: usize = 300;

fn alarm(status: &Value) -> Option<&Value> {
    status["alarms"].as_array()?.iter().find(|alarm| alarm["name"] == "outbox_stalled")
}

/// Acknowledges messages until the connection ends.
async fn consume_slowly(mut subscriber: Connection) -> Result<()> {
    loop {
        let message = subscriber.next().await?.message(Version::V5)?;
        sleep(WORK).await;
        subscriber.send(&ack(PUBACK, message.packet_id)).await?;
    }
}

#[tokio::test]
async fn a_slow_clean_subscriber_raises_the_alarm_until_it_is_disconnected() -> Result<()> {
    let cluster = Cluster::start_with(1, &["cluster.shards=1", "mqtt.max_queued_messages=10"]).await?;
    let node = cluster.node(1);
    let connect = Connect { receive_maximum: Some(1), ..Connect::new(Version::V5, "slow") };
    let mut slow = Connection::connect(node.mqtt(), &connect).await?;
    slow.send(&subscribe(Version::V5, 1, &["jobs"], QoS::One)).await?;
    slow.expect(SUBACK).await?;
    let subscriber = tokio::spawn(consume_slowly(slow));
    let mut publisher =
        Client::connect(Options::new(node.mqtt(), "publisher", Version::V5).durable()).await?;
    for _ in 0..MESSAGES {
        publisher.publish("jobs", b"job", QoS::Two, false).await?;
    }

    let status = node.wait_for_status("the alarm", 3 * DEADLINE, |status| alarm(status).is_some()).await?;
    let message = alarm(&status).and_then(|alarm| alarm["message"].as_str()).context("no message")?;
    ensure!(message.starts_with("The outbox of shard-0 on node-1 holds "), "{message}");
    ensure!(message.ends_with("a slow subscriber with a clean session."), "{message}");
    ensure!(node.metric(r#"zwerm_alarm{name="outbox_stalled"}"#).await? == 1.0);

    let top = ctl_json(&cluster, 1, &["top", "slow"]).await?;
    ensure!(top["slow"][0]["client_id"] == "slow", "{top}");
    ctl_json(&cluster, 1, &["client", "kick", "slow"]).await?;
    node.wait_for_status("the end of the alarm", DEADLINE, |status| alarm(status).is_none()).await?;
    subscriber.abort();
    cluster.finish().await
}
