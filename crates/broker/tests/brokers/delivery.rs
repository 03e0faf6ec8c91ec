//! Tests of message delivery between clients on different nodes.

use std::num::NonZeroU32;

use bytes::Bytes;
use tokio::time::Instant;
use zwerm_broker::{Admission, Config, Expiry, Overlapping};
use zwerm_wire::{MessageProperties, Publish, QoS, ReasonCode, SubscribeFilter};

use crate::client::{Brokers, WithBrokers as _, numbers, publish, sub_filter};

const QOS_LEVELS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_quality_of_service_crosses_nodes_in_order_and_is_acknowledged_in_order() {
    let world = Brokers::formed(Config::default()).await;
    let mut publisher = world.client(1, "publisher").await;
    let mut subscribers = Vec::new();
    for (node, qos) in (1..).zip(QOS_LEVELS) {
        let mut subscriber = world.client(node, &format!("subscriber-{node}")).await;
        let granted = subscriber.subscribe(vec![sub_filter("t/+", qos)], 0).await;
        assert_eq!(granted, [ReasonCode::from_byte(qos as u8).unwrap()]);
        subscribers.push((subscriber, qos));
    }
    for (sent, qos) in QOS_LEVELS.into_iter().enumerate() {
        let sent = u16::try_from(sent).unwrap() * 300;
        for number in sent..sent + 300 {
            publisher.offer(publish("t/x", &number.to_string(), qos, number + 1));
        }
    }
    publisher.until("all are acknowledged", |client| client.accepted.len() == 600).await;
    let ids: Vec<u16> = publisher.accepted.iter().map(|accepted| accepted.packet_id.get()).collect();
    assert_eq!(ids, (301..=900).collect::<Vec<u16>>());
    assert!(publisher.accepted.iter().all(|accepted| accepted.reason == ReasonCode::Success));
    for (subscriber, qos) in &mut subscribers {
        assert_eq!(subscriber.payloads(900).await, numbers(0..900));
        for (delivery, published) in
            subscriber.taken.iter().zip(QOS_LEVELS.iter().flat_map(|qos| [*qos; 300]))
        {
            assert_eq!(delivery.qos, published.min(*qos));
        }
    }
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mixed_batch_crosses_nodes_in_order() {
    let world = Brokers::formed(Config::default()).await;
    let mut all = world.client(2, "all").await;
    all.subscribe(vec![sub_filter("t/#", QoS::ExactlyOnce)], 0).await;
    let mut some = world.client(3, "some").await;
    some.subscribe(vec![sub_filter("t/both", QoS::ExactlyOnce)], 0).await;
    let mut publisher = world.client(1, "publisher").await;
    // Publish runs of each QoS, alternately for one node and for two. Some of the messages have an expiry.
    for number in 0..900_u16 {
        let topic = if number / 70 % 2 == 0 { "t/one" } else { "t/both" };
        let qos = QOS_LEVELS[usize::from(number / 30 % 3)];
        let mut message = publish(topic, &number.to_string(), qos, number + 1);
        let expiry = MessageProperties { message_expiry: Some(600), ..MessageProperties::default() };
        message.properties = (number % 40 == 0).then(|| Box::new(expiry));
        assert_eq!(publisher.attachment.publish(message, Instant::now()), Admission::Ready);
    }
    publisher.take_accepted();
    assert_eq!(all.payloads(900).await, numbers(0..900));
    let both = numbers(0..900).into_iter().zip(0..).filter(|(_, number)| number / 70 % 2 == 1);
    let both: Vec<String> = both.map(|(text, _)| text).collect();
    assert_eq!(some.payloads(both.len()).await, both);
    publisher.until("all are acknowledged", |client| client.accepted.len() == 600).await;
    assert!(publisher.accepted.is_sorted_by_key(|accepted| accepted.packet_id));
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_matching_subscribers_and_no_local_work_across_nodes() {
    let world = Brokers::formed(Config::default()).await;
    let mut local = world.client(1, "here").await;
    let mut remote = world.client(2, "there").await;
    let reason = local.publish_accepted(publish("t", "0", QoS::AtLeastOnce, 1)).await;
    assert_eq!(reason, ReasonCode::NoMatchingSubscribers);
    for client in [&mut local, &mut remote] {
        let mut own = sub_filter("t", QoS::AtLeastOnce);
        own.options.no_local = true;
        client.subscribe(vec![own], 0).await;
    }
    assert_eq!(local.publish_accepted(publish("t", "here", QoS::AtLeastOnce, 2)).await, ReasonCode::Success);
    assert_eq!(
        remote.publish_accepted(publish("t", "there", QoS::AtLeastOnce, 2)).await,
        ReasonCode::Success
    );
    assert_eq!(local.payloads(1).await, ["there"]);
    assert_eq!(remote.payloads(1).await, ["here"]);
    remote.unsubscribe("t").await;
    world.shutdown().await;
}

async fn overlapping(overlapping: Overlapping) -> Vec<(QoS, Vec<u32>)> {
    let world = Brokers::formed(Config { overlapping, ..Config::default() }).await;
    let mut subscriber = world.client(2, "subscriber").await;
    let filters: [(SubscribeFilter, u32); 2] =
        [(sub_filter("a/#", QoS::AtMostOnce), 7), (sub_filter("a/+", QoS::AtLeastOnce), 8)];
    for (filter, id) in filters {
        subscriber.subscribe(vec![filter], id).await;
    }
    let mut publisher = world.client(1, "publisher").await;
    publisher.publish_accepted(publish("a/b", "x", QoS::AtLeastOnce, 1)).await;
    // The marker message arrives after all copies of the first message.
    subscriber.subscribe(vec![sub_filter("end", QoS::AtLeastOnce)], 9).await;
    publisher.publish_accepted(publish("end", "end", QoS::AtLeastOnce, 2)).await;
    subscriber.until("the end marker", |client| client.taken_payloads().contains(&"end".to_owned())).await;
    let ids = |ids: &[NonZeroU32]| ids.iter().map(|id| id.get()).collect();
    let mut copies: Vec<(QoS, Vec<u32>)> = subscriber.taken[..subscriber.taken.len() - 1]
        .iter()
        .map(|delivery| (delivery.qos, ids(&delivery.subscription_ids)))
        .collect();
    copies.iter_mut().for_each(|(_, ids)| ids.sort_unstable());
    copies.sort_unstable_by_key(|(_, ids)| ids.clone());
    world.shutdown().await;
    copies
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overlapping_subscriptions_deliver_separate_or_merged_copies() {
    let each = overlapping(Overlapping::Each).await;
    assert_eq!(each, [(QoS::AtMostOnce, vec![7]), (QoS::AtLeastOnce, vec![8])]);
    let merged = overlapping(Overlapping::Merged).await;
    assert_eq!(merged, [(QoS::AtLeastOnce, vec![7, 8])]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_of_a_batch_stay_in_order() {
    let world = Brokers::formed(Config::default()).await;
    let mut subscriber = world.client(1, "subscriber").await;
    for filter in ["a/#", "a/+"] {
        subscriber.subscribe(vec![sub_filter(filter, QoS::AtLeastOnce)], 0).await;
    }
    let mut publisher = world.client(1, "publisher").await;
    for (id, text) in (1..).zip(["1", "2", "3"]) {
        let admission =
            publisher.attachment.publish(publish("a/b", text, QoS::AtLeastOnce, id), Instant::now());
        assert_eq!(admission, Admission::Ready);
    }
    publisher.take_accepted();
    assert_eq!(subscriber.payloads(6).await, ["1", "1", "2", "2", "3", "3"]);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expiry_crosses_nodes_as_the_only_property() {
    let world = Brokers::formed(Config::default()).await;
    let mut subscriber = world.client(2, "subscriber").await;
    subscriber.subscribe(vec![sub_filter("t", QoS::AtMostOnce)], 0).await;
    let mut publisher = world.client(1, "publisher").await;
    publisher.publish_expiring(publish("t", "x", QoS::AtMostOnce, 1), 100);
    subscriber.payloads(1).await;
    let message = &subscriber.taken[0].message;
    let expiry = message.properties().and_then(|properties| properties.message_expiry).unwrap();
    assert!((50..=100).contains(&expiry), "{expiry}");
    assert!(matches!(message.expiry(Instant::now()), Expiry::Remaining(50..=100)));
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn payload_format_validation_rejects_invalid_utf8() {
    let world = Brokers::formed(Config { validate_payload_format: true, ..Config::default() }).await;
    let mut subscriber = world.client(2, "subscriber").await;
    subscriber.subscribe(vec![sub_filter("t", QoS::ExactlyOnce)], 0).await;
    let mut transient = world.client(1, "transient").await;
    let mut durable = world.durable(3, "durable").await;
    let as_utf8 = |payload: &'static [u8], qos, id| {
        let properties = MessageProperties { payload_format: Some(true), ..MessageProperties::default() };
        let properties = Some(Box::new(properties));
        Publish { payload: Bytes::from_static(payload), properties, ..publish("t", "", qos, id) }
    };
    for client in [&mut transient, &mut durable] {
        client.offer(as_utf8(b"\xff", QoS::AtMostOnce, 0));
        for (id, qos) in [(1, QoS::AtLeastOnce), (2, QoS::ExactlyOnce)] {
            let reason = client.publish_accepted(as_utf8(b"\xff", qos, id)).await;
            assert_eq!(reason, ReasonCode::PayloadFormatInvalid);
        }
    }
    let reason = transient.publish_accepted(as_utf8("gr\u{fc}n".as_bytes(), QoS::AtLeastOnce, 3)).await;
    assert_eq!(reason, ReasonCode::Success);
    subscriber.payloads(1).await;
    assert_eq!(subscriber.taken_payloads(), ["gr\u{fc}n"]);
    world.shutdown().await;
}
