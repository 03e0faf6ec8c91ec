//! What a reader receives, and with which flags and properties.

use std::num::{NonZeroU16, NonZeroU32};

use anyhow::{Context, Result, ensure};
use zwerm_harness::{Cluster, DEADLINE, until_ok};
use zwerm_wire::{
    ConnectProperties, MessageProperties, Packet, Publish, QoS, Subscribe, SubscribeOptions, TopicName,
};

use super::client::{
    Client, GRANTED, anonymous, at, message, publish_numbers, subscription, version_3, with_properties,
};
use super::{add_stream, dropped, skipped_metric, start};

#[tokio::test]
async fn a_reader_gets_the_history_from_its_start_and_then_new_messages() -> Result<()> {
    let cluster = start(&[]).await?;
    let node = cluster.mqtt(1);
    add_stream(&cluster, "orders shop/# --reader everyone").await?;
    let mut publisher = Client::connect(node, anonymous("publisher")).await?;
    for (topic, payload) in [("shop/1/order", "a"), ("shop/1/visit", "other"), ("shop/2/order", "b")] {
        publisher.publish(topic, payload).await?;
    }
    let mut first =
        Client::reading(node, anonymous("first"), "$SYS/stream/orders/earliest/shop/+/order").await?;
    let (a, b) = (first.receive().await?, first.receive().await?);
    assert_eq!([&a.topic, &a.text], ["$SYS/stream/orders/earliest/shop/1/order", "a"]);
    assert_eq!([&b.topic, &b.text], ["$SYS/stream/orders/earliest/shop/2/order", "b"]);
    ensure!(a.id()? != b.id()?);

    let time = a.property("zwerm-time").context("the message has no time")?;
    let mut readers = vec![first];
    for (start, history) in [("-1h", &["a", "b"][..]), (time, &["a", "b"]), (a.id()?, &["b"]), (b.id()?, &[])]
    {
        for connect in [anonymous(""), version_3("")] {
            let filter = format!("$SYS/stream/orders/{start}/shop/+/order");
            let mut reader = Client::reading(node, connect, &filter).await?;
            reader.expect(history).await.context(filter)?;
            readers.push(reader);
        }
    }
    publisher.publish("shop/3/order", "new").await?;
    for reader in &mut readers {
        reader.expect(&["new"]).await?;
    }
    cluster.finish().await
}

#[tokio::test]
async fn deliveries_follow_the_options_of_the_subscription_and_the_connection() -> Result<()> {
    let cluster = start(&["mqtt.max_inflight=4"]).await?;
    add_stream(&cluster, "all t/# --reader everyone").await?;
    let mut publisher = Client::connect(cluster.mqtt(1), anonymous("publisher")).await?;
    qos_is_at_most_1_and_nothing_is_retained(&cluster, &mut publisher).await.context("QoS and retain")?;
    qos_0_needs_no_acknowledgments(&cluster).await.context("QoS 0")?;
    history_with_qos_0_is_acknowledged(&cluster, &mut publisher).await.context("QoS 0 history")?;
    each_reader_has_its_identifier(&cluster, &mut publisher).await.context("identifiers")?;
    no_local_hides_own_messages(&cluster, &mut publisher).await.context("No Local")?;
    the_properties_of_the_broker_come_last(&cluster, &mut publisher).await.context("properties")?;
    oversized_messages_are_skipped(&cluster, &mut publisher).await.context("oversized messages")?;
    expired_messages_are_skipped(&cluster, &mut publisher).await.context("expired messages")?;
    cluster.finish().await
}

async fn qos_is_at_most_1_and_nothing_is_retained(cluster: &Cluster, publisher: &mut Client) -> Result<()> {
    publisher
        .publish_message(Publish { qos: QoS::ExactlyOnce, retain: true, ..message("t/qos", "1")? })
        .await?;
    let mut reader = Client::connect(cluster.mqtt(1), anonymous("qos")).await?;
    let options = SubscribeOptions { retain_as_published: true, ..at(QoS::ExactlyOnce) };
    let reply = reader.request(subscription(&["$SYS/stream/all/earliest/t/qos"], options)?).await?;
    assert_eq!(reply.codes, [GRANTED]);
    let delivery = reader.receive().await?;
    assert_eq!((delivery.packet.qos, delivery.packet.retain), (QoS::AtLeastOnce, false));
    // The retained message is not sent as well.
    publisher.publish("t/qos", "2").await?;
    reader.expect(&["2"]).await
}

/// emqx/emqx#17489: a QoS 0 subscriber stopped when its window was full.
async fn qos_0_needs_no_acknowledgments(cluster: &Cluster) -> Result<()> {
    const COUNT: u32 = 1_500;
    publish_numbers(cluster.mqtt(1), "t/many", COUNT).await?;
    let properties = ConnectProperties { receive_maximum: Some(NonZeroU16::MIN), ..Default::default() };
    for connect in [with_properties("window", properties), version_3("old")] {
        let mut reader = Client::connect(cluster.mqtt(1), connect).await?;
        let request = subscription(&["$SYS/stream/all/earliest/t/many"], at(QoS::AtMostOnce))?;
        assert_eq!(reader.request(request).await?.codes, [0]);
        for number in 0..COUNT {
            let delivery = reader.hold().await?;
            assert_eq!((delivery.text, delivery.packet.qos), (number.to_string(), QoS::AtMostOnce));
        }
    }
    Ok(())
}

async fn history_with_qos_0_is_acknowledged(cluster: &Cluster, publisher: &mut Client) -> Result<()> {
    let reading = Publish { qos: QoS::AtMostOnce, packet_id: None, ..message("t/sensor", "21")? };
    publisher.send(&Packet::Publish(reading)).await?;
    let filter = "$SYS/stream/all/earliest/t/sensor";
    let delivery = Client::reading(cluster.mqtt(1), anonymous("sensor"), filter).await?.receive().await?;
    assert_eq!(delivery.packet.qos, QoS::AtLeastOnce);
    Ok(())
}

/// emqx/emqx#17175: deliveries lacked their subscription identifier.
async fn each_reader_has_its_identifier(cluster: &Cluster, publisher: &mut Client) -> Result<()> {
    publisher.publish("t/id", "stored").await?;
    let mut reader = Client::connect(cluster.mqtt(1), anonymous("identifiers")).await?;
    let filters = [("$SYS/stream/all/-1h/t/id", 7), ("$SYS/stream/all/earliest/t/id", 300)];
    let identifiers =
        |packet: &Publish| packet.subscription_ids.iter().map(|id| id.get()).collect::<Vec<_>>();
    for (filter, id) in filters {
        let request = subscription(&[filter], at(QoS::AtLeastOnce))?;
        reader.request(Subscribe { subscription_id: NonZeroU32::new(id), ..request }).await?;
        assert_eq!(identifiers(&reader.receive().await?.packet), [id]);
    }
    publisher.publish("t/id", "new").await?;
    let both = [reader.receive().await?, reader.receive().await?];
    let mut found = both.map(|delivery| (delivery.topic, identifiers(&delivery.packet)));
    found.sort();
    assert_eq!(found, filters.map(|(filter, id)| (filter.to_owned(), vec![id])));
    Ok(())
}

async fn no_local_hides_own_messages(cluster: &Cluster, publisher: &mut Client) -> Result<()> {
    let mut reader = Client::connect(cluster.mqtt(1), anonymous("local")).await?;
    reader.publish("t/local", "own").await?;
    publisher.publish("t/local", "foreign").await?;
    let filter = "$SYS/stream/all/earliest/t/local";
    reader
        .request(subscription(&[filter], SubscribeOptions { no_local: true, ..at(QoS::AtLeastOnce) })?)
        .await?;
    reader.expect(&["foreign"]).await?;
    // Replacing the subscription reads from the start again.
    reader.subscribe(filter).await?;
    reader.expect(&["own", "foreign"]).await
}

async fn the_properties_of_the_broker_come_last(cluster: &Cluster, publisher: &mut Client) -> Result<()> {
    let names = ["zwerm-id", "zwerm-time", "zwerm-skipped", "zwerm-truncated", "unit"];
    let sent = MessageProperties {
        payload_format: Some(true),
        message_expiry: None,
        content_type: Some("text/plain".into()),
        response_topic: Some(TopicName::new("replies/1")?),
        correlation_data: Some("42".into()),
        user: names.iter().map(|name| ((*name).into(), "own".into())).collect(),
    };
    publisher.publish_with("t/properties", "1", sent.clone()).await?;
    publisher.publish("t/properties", "2").await?;
    let filter = "$SYS/stream/all/earliest/t/properties";
    let mut reader = Client::reading(cluster.mqtt(1), anonymous("properties"), filter).await?;
    let delivery = reader.receive().await?;
    for name in ["zwerm-id", "zwerm-time"] {
        ensure!(matches!(delivery.values(name)[..], ["own", last] if last != "own"), "{delivery:?}");
    }
    assert_eq!(delivery.values("zwerm-skipped"), ["own", "0"]);
    assert_eq!(delivery.values("zwerm-truncated"), ["own", "false"]);
    let mut received = *delivery.packet.properties.context("there are no properties")?;
    received.user.truncate(names.len());
    assert_eq!(received, sent);

    let plain = reader.receive().await?.packet.properties.context("there are no properties")?;
    assert_eq!(plain.user.iter().map(|(name, _)| &**name).collect::<Vec<_>>(), ["zwerm-id", "zwerm-time"]);
    Ok(())
}

async fn oversized_messages_are_skipped(cluster: &Cluster, publisher: &mut Client) -> Result<()> {
    // The second one fits only without the prefix and the properties of the stream.
    for payload in [&"x".repeat(1_000), &"x".repeat(450), "small"] {
        publisher.publish("t/size", payload).await?;
    }
    let properties = ConnectProperties {
        maximum_packet_size: NonZeroU32::new(500),
        receive_maximum: Some(NonZeroU16::MIN),
        ..Default::default()
    };
    let connect = with_properties("small", properties);
    let mut reader = Client::reading(cluster.mqtt(1), connect, "$SYS/stream/all/earliest/t/size").await?;
    reader.expect(&["small"]).await?;
    assert_eq!(dropped(cluster, "small", "too_large").await?, 2);
    Ok(())
}

async fn expired_messages_are_skipped(cluster: &Cluster, publisher: &mut Client) -> Result<()> {
    for (payload, seconds) in [("brief", 1), ("lasting", 3_600)] {
        let properties = MessageProperties { message_expiry: Some(seconds), ..Default::default() };
        publisher.publish_with("t/expiry", payload, properties).await?;
    }
    let has_expired = async || {
        let filter = "$SYS/stream/all/earliest/t/expiry";
        let delivery = Client::reading(cluster.mqtt(1), anonymous(""), filter).await?.receive().await?;
        let remaining = delivery.packet.properties.as_ref().and_then(|properties| properties.message_expiry);
        ensure!(delivery.text == "lasting" && matches!(remaining, Some(3_000..3_600)), "{delivery:?}");
        ensure!(skipped_metric(cluster, "expired").await? > 0.0, "it was not counted");
        Ok(delivery)
    };
    let (delivery, _) = until_ok("the first message to expire", DEADLINE, has_expired).await?;
    assert_eq!(delivery.property("zwerm-skipped"), None, "expiry is not a gap");
    let filter = "$SYS/stream/all/earliest/t/expiry";
    let mut reader = Client::reading(cluster.mqtt(1), anonymous("late"), filter).await?;
    reader.expect(&["lasting"]).await?;
    assert_eq!(dropped(cluster, "late", "expired").await?, 1);
    Ok(())
}
