//! How subscriptions to streams begin and end, and which ones are rejected.

use anyhow::{Context, Result, bail, ensure};
use zwerm_harness::ctl::ctl_json;
use zwerm_harness::{Cluster, QoS as RawQoS, Version, raw};
use zwerm_wire::{Connect, ConnectProperties, Packet, QoS};

use super::client::{
    Client, DENIED, FAILED, GRANTED, INVALID, OVER_QUOTA, anonymous, at, message, publish_numbers,
    subscription, version_3, with_properties,
};
use super::{add_stream, expect_refusal, find_refusal, run, start, wait_for_readers};

const STREAM_DELETED: u8 = 0x83;
const SHARING_UNSUPPORTED: u8 = 0x9e;

/// Each filter with its reason code and a part of its Reason String.
const REJECTIONS: [(&str, u8, &str); 17] = [
    ("$SYS/stream/#", INVALID, "expected $SYS/stream/NAME/START/FILTER"),
    ("$SYS/stream/orders/#", INVALID, "expected $SYS/stream/NAME/START/FILTER"),
    ("$SYS/stream/orders/earliest", INVALID, "expected $SYS/stream/NAME/START/FILTER"),
    ("$SYS/stream/orders/earliest/$SYS/stream/closed/earliest/#", INVALID, "expected $SYS/stream/NAME"),
    ("$SYS/stream/unknown/earliest/#", INVALID, "no stream with this name"),
    ("$SYS/stream/+/earliest/#", INVALID, "no stream with this name"),
    ("$SYS/stream/orders/+/#", INVALID, "invalid start: expected earliest"),
    ("$SYS/stream/orders/shop/#", INVALID, "invalid start: expected earliest"),
    ("$SYS/stream/orders/2026-05-01T12:00:00/#", INVALID, "invalid start: expected earliest"),
    ("$SYS/stream/orders/1700000000/#", INVALID, "a number without a unit"),
    ("$SYS/stream/orders/0/#", INVALID, "a number without a unit"),
    ("$SYS/stream/orders/-15/#", INVALID, "a number without a unit"),
    ("$SYS/stream/orders/2999-01-01T00:00:00Z/#", INVALID, "in the future"),
    ("$SYS/stream/orders/0000000a-0000-0000-0000-000000000001/#", INVALID, "does not belong to this stream"),
    ("$share/g/$SYS/stream/orders/earliest/#", SHARING_UNSUPPORTED, "a shared subscription cannot"),
    ("$SYS/stream/orders/earliest/$share/g/#", SHARING_UNSUPPORTED, "a shared subscription cannot"),
    ("$SYS/stream/closed/earliest/#", DENIED, "among the readers"),
];

/// This includes rabbitmq/rabbitmq-stream-dotnet-client#254, where seconds were read as milliseconds: a bare number is an error.
#[tokio::test]
async fn each_rejection_names_its_cause() -> Result<()> {
    let cluster = start(&[]).await?;
    let node = cluster.mqtt(1);
    add_stream(&cluster, "orders shop/# --reader everyone").await?;
    add_stream(&cluster, "closed shop/#").await?;
    let mut new = Client::connect(node, anonymous("new")).await?;
    // A subscription that was granted by mistake would deliver this instead of the next SUBACK.
    new.publish("shop/1", "stored").await?;
    let mut old = Client::connect(node, version_3("old")).await?;
    let properties = ConnectProperties { request_problem_information: Some(false), ..Default::default() };
    let mut terse = Client::connect(node, with_properties("terse", properties)).await?;
    for (filter, code, words) in REJECTIONS {
        new.expect_rejection(filter, code, words).await?;
        assert_eq!(old.try_subscribe(filter).await?.codes, [FAILED], "{filter}");
        let reply = terse.try_subscribe(filter).await?;
        assert_eq!((reply.codes, reply.reason), (vec![code], None), "{filter}");
    }
    let refusals = ctl_json(&cluster, 1, &["refusals"]).await?;
    for (filter, _, words) in REJECTIONS {
        for client in ["new", "old", "terse"] {
            find_refusal(&refusals, client, filter, words)?;
        }
    }

    let filter = "$SYS/stream/orders/earliest/#";
    let properties = ConnectProperties { session_expiry: Some(60), ..Default::default() };
    let mut persistent = Client::connect(node, with_properties("persistent", properties)).await?;
    persistent.expect_rejection(filter, INVALID, "a persistent session cannot").await?;
    let mut persistent = Client::connect(node, Connect { clean_start: false, ..version_3("kept") }).await?;
    assert_eq!(persistent.try_subscribe(filter).await?.codes, [FAILED]);
    expect_refusal(&cluster, "kept", filter, "a persistent session cannot").await?;

    wait_for_readers(&cluster, 0).await?;
    assert_eq!(new.try_subscribe(filter).await?.reason, None, "a success has no Reason String");
    new.expect(&["stored"]).await?;
    cluster.finish().await
}

#[tokio::test]
async fn readers_are_limited_per_connection_and_per_node() -> Result<()> {
    let cluster = start(&["limits.stream_readers=5"]).await?;
    let node = cluster.mqtt(1);
    add_stream(&cluster, "s t/# --reader everyone").await?;
    let filter = |number: u32| format!("$SYS/stream/s/earliest/t/{number}");
    let mut first = Client::connect(node, anonymous("first")).await?;
    for number in 1..=4 {
        first.subscribe(&filter(number)).await?;
    }
    first.expect_rejection(&filter(5), OVER_QUOTA, "at most 4").await?;
    expect_refusal(&cluster, "first", &filter(5), "at most 4").await?;
    let mut second = Client::reading(node, anonymous("second"), &filter(1)).await?;
    second.expect_rejection(&filter(2), OVER_QUOTA, "limits.stream_readers").await?;
    expect_refusal(&cluster, "second", &filter(2), "limits.stream_readers").await?;

    // Neither a replacement nor an ordinary subscription needs a place.
    first.subscribe(&filter(4)).await?;
    first.subscribe("t/5").await?;
    wait_for_readers(&cluster, 5).await?;
    first.unsubscribe(&filter(4)).await?;
    second.subscribe(&filter(2)).await?;

    first.disconnect().await?;
    wait_for_readers(&cluster, 2).await?;
    second.subscribe(&filter(3)).await?;
    let mut successor = Client::connect(node, anonymous("second")).await?;
    wait_for_readers(&cluster, 0).await?;
    successor.subscribe(&filter(1)).await?;
    drop(successor);
    wait_for_readers(&cluster, 0).await?;
    cluster.finish().await
}

/// nats-io/nats-server#4174: consumers waited forever after a stream was recreated.
#[tokio::test]
async fn deleting_a_stream_disconnects_its_readers_and_invalidates_its_ids() -> Result<()> {
    let cluster = start(&[]).await?;
    let node = cluster.mqtt(1);
    add_stream(&cluster, "s t --reader everyone").await?;
    let filter = "$SYS/stream/s/earliest/t";
    let mut new = Client::reading(node, anonymous("new"), filter).await?;
    let mut old = Client::reading(node, version_3("old"), filter).await?;
    publish_numbers(node, "t", 1).await?;
    let resume = format!("$SYS/stream/s/{}/t", new.receive().await?.id()?);
    old.expect(&["0"]).await?;

    run(&cluster, "connector delete s").await?;
    add_stream(&cluster, "s t --reader everyone").await?;
    // The position of the old ID exists in the new stream too.
    publish_numbers(node, "t", 3).await?;
    new.expect_disconnect(STREAM_DELETED).await?;
    assert_eq!(old.connection.until_closed().await?, []);
    expect_refusal(&cluster, "old", filter, "the stream was deleted").await?;

    let mut again = Client::connect(node, anonymous("new")).await?;
    again.expect_rejection(&resume, INVALID, "does not belong to this stream").await?;
    again.subscribe(filter).await?;
    again.expect(&["0", "1", "2"]).await?;
    cluster.finish().await
}

#[tokio::test]
async fn streams_and_ordinary_subscriptions_share_a_connection() -> Result<()> {
    let cluster = start(&[]).await?;
    add_stream(&cluster, "s t/# --reader everyone").await?;
    let mut publisher = Client::connect(cluster.mqtt(1), anonymous("publisher")).await?;
    one_packet_has_both_kinds(&cluster, &mut publisher).await.context("a mixed SUBSCRIBE")?;
    pipelined_changes_apply_in_order(&cluster, &mut publisher).await.context("pipelining")?;
    other_topics_are_unchanged(&cluster, &mut publisher).await.context("released programs")?;
    cluster.finish().await
}

async fn one_packet_has_both_kinds(cluster: &Cluster, publisher: &mut Client) -> Result<()> {
    let mut client = Client::connect(cluster.mqtt(1), anonymous("mixed")).await?;
    let filters = ["t/mixed", "$SYS/stream/s/5/#", "$SYS/stream/s/earliest/t/mixed", "$share/g/t/shared"];
    let reply = client.request(subscription(&filters, at(QoS::ExactlyOnce))?).await?;
    assert_eq!(reply.codes, [2, INVALID, GRANTED, 2]);
    ensure!(reply.reason.is_some_and(|reason| reason.contains("a number without a unit")));
    publisher.publish("t/mixed", "1").await?;
    let mut topics = [client.receive().await?.topic, client.receive().await?.topic];
    topics.sort();
    assert_eq!(topics, [filters[2], filters[0]]);
    client.disconnect().await
}

async fn pipelined_changes_apply_in_order(cluster: &Cluster, publisher: &mut Client) -> Result<()> {
    let [gone, kept] = ["$SYS/stream/s/earliest/t/gone", "$SYS/stream/s/earliest/t/kept"];
    let subscribe = |id, filter| raw::subscribe(Version::V5, id, &[filter], RawQoS::One);
    let unsubscribe = |id, filter| raw::unsubscribe(Version::V5, id, &[filter]);
    // There are more subscriptions than a connection may have at once.
    let mut packets: Vec<_> =
        (0..6).flat_map(|n| [subscribe(2 * n + 1, gone), unsubscribe(2 * n + 2, gone)]).collect();
    packets.extend([subscribe(13, kept), unsubscribe(14, kept), subscribe(15, kept), subscribe(16, kept)]);
    let mut client = Client::connect(cluster.mqtt(1), anonymous("pipelining")).await?;
    client.connection.send(&packets.concat()).await?;
    for _ in &packets {
        match client.packet().await? {
            Packet::SubAck(ack) => assert_eq!(ack.reasons[0] as u8, GRANTED, "{ack:?}"),
            Packet::UnsubAck(ack) => assert_eq!(ack.reasons[0] as u8, 0, "{ack:?}"),
            other => bail!("expected an acknowledgment, got {other:?}"),
        }
    }
    wait_for_readers(cluster, 1).await?;
    for (topic, payload) in [("t/gone", "0"), ("t/kept", "1"), ("t/kept", "2")] {
        publisher.publish(topic, payload).await?;
    }
    client.expect(&["1", "2"]).await?;
    client.unsubscribe(kept).await?;
    wait_for_readers(cluster, 0).await
}

/// The row "Released programs". [`each_rejection_names_its_cause`] covers the filters below `$SYS/stream/`.
async fn other_topics_are_unchanged(cluster: &Cluster, publisher: &mut Client) -> Result<()> {
    let node = cluster.mqtt(1);
    let mut ordinary = Client::reading(node, anonymous("ordinary"), "$stream/s/#").await?;
    let mut reader = Client::reading(node, anonymous("reader"), "$SYS/stream/s/earliest/t/sys").await?;
    let mut monitor = Client::reading(node, anonymous("monitor"), "$SYS/#").await?;
    publisher.send(&Packet::Publish(message("$SYS/stream/s/earliest/t/sys", "forged")?)).await?;
    assert_eq!(publisher.connection.expect(raw::PUBACK).await?.reason_code()?, DENIED);
    publisher.publish("t/sys", "stored").await?;
    reader.expect(&["stored"]).await?;
    publisher.publish("$stream/s/t/sys", "live").await?;
    let delivery = ordinary.receive().await?;
    assert_eq!([delivery.topic, delivery.text], ["$stream/s/t/sys", "live"]);

    // `$SYS/#` has the statistics, and nothing from streams. A bridge's state is the only such topic that clients publish to.
    publisher.publish("$SYS/broker/connection/marker/state", "1").await?;
    let (mut has_version, mut has_marker) = (false, false);
    while !(has_version && has_marker) {
        let topic = monitor.receive().await?.topic;
        ensure!(topic.starts_with("$SYS/broker"), "$SYS/# has delivered {topic}");
        has_version |= topic == "$SYS/broker/version";
        has_marker |= topic.ends_with("/marker/state");
    }

    let definition =
        r#"{"name": "copy", "type": "republish", "from": ["$SYS/stream/s/-1h/#"], "topic": "x"}"#;
    let response = cluster.node(1).api("PUT", "/connectors/copy", definition).await?;
    ensure!(response.status == 400 && response.body.contains("stream"), "{response:?}");
    Ok(())
}
