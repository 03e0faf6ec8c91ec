//! A reader is told about the messages that the stream's limits have removed before it reached them.

use std::num::NonZeroU32;

use anyhow::{Context, Result, ensure};
use zwerm_harness::cli;
use zwerm_harness::ctl::ctl_json;
use zwerm_wire::ConnectProperties;

use super::client::{Client, anonymous, publish_numbers, version_3, with_properties};
use super::{add_stream, dropped, list, skipped_metric, start};
use crate::security::backends::expect_ctl;

/// rabbitmq/osiris#24: a reader hung when retention overtook it.
#[tokio::test]
async fn an_overtaken_reader_continues_and_learns_how_much_it_missed() -> Result<()> {
    // This is more than the stream, a client's window and the batches of its reader hold together.
    const COUNT: u32 = 2_000;
    let cluster = start(&["mqtt.max_inflight=4"]).await?;
    let node = cluster.mqtt(1);
    add_stream(&cluster, "short t --max-messages 10 --reader everyone").await?;
    let filter = "$SYS/stream/short/earliest/t";
    let mut new = Client::reading(node, anonymous("new"), filter).await?;
    let mut old = Client::reading(node, version_3("old"), filter).await?;
    Client::connect(node, anonymous("publisher")).await?.publish("t", "first").await?;
    new.expect(&["first"]).await?;
    old.expect(&["first"]).await?;
    publish_numbers(node, "t", COUNT).await?;

    let (mut next, mut reported) = (0, 0);
    while next < COUNT {
        let delivery = new.receive().await?;
        let skipped: u32 = delivery.property("zwerm-skipped").map_or(Ok(0), str::parse)?;
        ensure!(delivery.text == (next + skipped).to_string(), "expected {next}, got {delivery:?}");
        next += skipped + 1;
        reported += skipped;
    }
    ensure!(reported > 0, "the reader was not overtaken");

    // MQTT 3.1.1 has no properties, so the operator is told instead.
    let (mut next, mut missed) = (0, 0);
    while next < COUNT {
        let number: u32 = old.receive().await?.text.parse()?;
        missed += number.checked_sub(next).context("the messages are out of order")?;
        next = number + 1;
    }
    assert_eq!(dropped(&cluster, "old", "stream_gap").await?, u64::from(missed));
    let events = ctl_json(&cluster, 1, &["client", "events", "old"]).await?;
    ensure!(list(&events).any(|event| event["cause"] == "stream_gap"), "{events}");
    expect_ctl(&cluster, "why old t", true, "missed").await?;
    assert_eq!(skipped_metric(&cluster, "retention").await?, f64::from(reported + missed));
    cluster.finish().await
}

#[tokio::test]
async fn a_start_that_the_stream_no_longer_reaches_is_reported_once() -> Result<()> {
    let cluster = start(&[]).await?;
    let node = cluster.mqtt(1);
    add_stream(&cluster, "short t/# --max-messages 4 --reader everyone").await?;
    let mut publisher = Client::connect(node, anonymous("publisher")).await?;
    publisher.publish("t/a", "first").await?;
    let first = Client::reading(node, anonymous(""), "$SYS/stream/short/-1h/t/a").await?.receive().await?;
    assert_eq!(first.property("zwerm-truncated"), None, "nothing has been removed yet");
    publish_numbers(node, "t/a", 5).await?;
    for (topic, payload) in [("t/b", "other"), ("t/a", &"x".repeat(1_000)), ("t/a", "1"), ("t/a", "2")] {
        publisher.publish(topic, payload).await?;
    }

    // The report passes over a message that does not match, and one that is too large for the client.
    let properties = ConnectProperties { maximum_packet_size: NonZeroU32::new(500), ..Default::default() };
    for (start, expected) in
        [(first.id()?, [Some("5"), None]), ("-1h", [None, Some("true")]), ("earliest", [None; 2])]
    {
        let filter = format!("$SYS/stream/short/{start}/t/a");
        let mut reader = Client::reading(node, with_properties("", properties.clone()), &filter).await?;
        for (payload, expected) in [("1", expected), ("2", [None; 2])] {
            let delivery = reader.receive().await?;
            let report = ["zwerm-skipped", "zwerm-truncated"].map(|name| delivery.property(name));
            assert_eq!((&*delivery.text, report), (payload, expected), "{start}");
        }
    }
    // The SUBACK has the report too, because no message may ever match.
    for (start, warning) in [(first.id()?, "removed 5 of its messages"), ("-1h", "does not reach back")] {
        let line = format!("sub -p {} -V 5 -E -t $SYS/stream/short/{start}/t/silent", node.port());
        let output = cli::zwerm(&line.split(' ').collect::<Vec<_>>()).await?;
        ensure!(
            output.status.success() && String::from_utf8_lossy(&output.stderr).contains(warning),
            "{output:?}"
        );
    }
    cluster.finish().await
}

#[tokio::test]
async fn a_gap_is_reported_before_messages_that_nearly_fill_a_packet() -> Result<()> {
    let cluster = start(&[]).await?;
    let node = cluster.mqtt(1);
    add_stream(&cluster, "short t --max-messages 2 --reader everyone").await?;
    let mut publisher = Client::connect(node, anonymous("publisher")).await?;
    publisher.publish("t", "first").await?;
    let first = Client::reading(node, anonymous(""), "$SYS/stream/short/earliest/t").await?.receive().await?;
    // The large message makes a packet of about 450 bytes, which has room for the report.
    for payload in ["lost", "lost", &"x".repeat(300), "small"] {
        publisher.publish("t", payload).await?;
    }
    let properties = ConnectProperties { maximum_packet_size: NonZeroU32::new(500), ..Default::default() };
    let filter = format!("$SYS/stream/short/{}/t", first.id()?);
    let delivery = Client::reading(node, with_properties("", properties), &filter).await?.receive().await?;
    assert_eq!(delivery.property("zwerm-skipped"), Some("2"), "the first delivery after the gap");
    cluster.finish().await
}
