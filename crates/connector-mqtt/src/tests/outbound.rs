//! Delivery to the remote broker: mapping, limits, order, refusals and harmful messages.

use std::num::{NonZeroU16, NonZeroU32};

use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use zwerm_connector::{FailureKind, Metadata};
use zwerm_wire::ReasonCode::{NotAuthorized, QuotaExceeded, Success, TopicNameInvalid, UnspecifiedError};
use zwerm_wire::{Ack, ConnAckProperties, Packet, QoS, ReasonCode};

use super::fixture::{Fixture, Remote, ack, metadata, soon, via};

async fn forwarding_everything() -> Fixture {
    Fixture::start(json!({ "out": [{ "filter": "#" }] })).await
}

#[tokio::test]
async fn messages_are_mapped_and_fitted_to_the_limits() {
    let out = json!([
        { "filter": "alarm/+", "local": "plant/", "remote_topic": "alarms/{topic[3]}" },
        { "filter": "#", "local": "plant/", "remote": "site/", "qos": 2 },
        { "filter": "", "local": "one", "remote": "other", "qos": 0 },
    ]);
    let mut bridge = Fixture::start(json!({ "out": out, "max_topic_levels": 3 })).await;
    bridge.offer_message(
        Metadata { retain: true, properties: via("a,here:in"), ..metadata(1, "plant/x") },
        "1",
    );
    bridge.offer(2, "plant/alarm/fire");
    bridge.offer(3, "plant");
    bridge.offer(4, "plant/a/b/c");
    bridge.offer_message(metadata(5, "plant/large"), vec![0; 100]);
    bridge.offer_message(Metadata { properties: via("here,b"), ..metadata(6, "plant/x") }, "6");
    bridge.offer(7, "removed");
    bridge.offer(8, "one");
    let limits = ConnAckProperties {
        receive_maximum: NonZeroU16::new(2),
        maximum_qos: Some(QoS::AtLeastOnce),
        retain_available: Some(false),
        maximum_packet_size: NonZeroU32::new(100),
        ..ConnAckProperties::default()
    };
    let (mut remote, connect) = bridge.incoming().await;
    assert_eq!((connect.clean_start, connect.properties.session_expiry), (false, Some(604_800)));
    remote.connack(Success, false, limits).await;
    let first = remote.publish().await;
    let second = remote.publish().await;
    assert_eq!((first.topic.as_deref(), first.qos, first.retain), (Some("site/x"), QoS::AtLeastOnce, false));
    assert_eq!(first.properties.as_ref().unwrap().user[..1], via("a,here").unwrap().user);
    assert_eq!(second.topic.as_deref(), Some("alarms/fire"));
    remote.expect_silence().await;
    for publish in [first, second] {
        remote.send(Packet::PubAck(Ack::success(publish.packet_id.unwrap()))).await;
    }
    let parent = remote.publish().await;
    let last = remote.publish().await;
    assert_eq!(parent.topic.as_deref(), Some("site"));
    assert_eq!((last.topic.as_deref(), last.qos), (Some("other"), QoS::AtMostOnce));
    remote.send(Packet::PubAck(Ack::success(parent.packet_id.unwrap()))).await;
    let expected = [
        "delivered",
        "delivered",
        "delivered",
        "topic_too_deep",
        "too_large",
        "filtered",
        "no_route",
        "unconfirmed",
    ];
    assert_eq!(bridge.outcomes(8).await, expected);
}

#[tokio::test]
async fn everything_after_an_unacknowledged_message_is_resent_in_order() {
    let mut bridge = Fixture::start(json!({ "out": [{ "filter": "#" }], "ack_timeout_s": 2 })).await;
    (1..=3).for_each(|number| bridge.offer(number, "a"));
    let mut remote = bridge.accept(false).await;
    remote.answer(1, Success).await;
    remote.expect(2).await;
    remote.answer(3, Success).await;
    assert_eq!(remote.receive().await, None);
    assert!(bridge.failure().await.message.contains("did not acknowledge a message"));
    assert_eq!(bridge.outcomes(1).await, ["delivered"]);
    let mut remote = bridge.accept(true).await;
    remote.answer(2, Success).await;
    remote.answer(3, Success).await;
    assert_eq!(bridge.outcomes(3).await, ["delivered"; 3]);
}

#[tokio::test]
async fn qos2_ids_of_an_earlier_node_are_released_before_they_are_reused() {
    let mut bridge = Fixture::start(json!({ "out": [{ "filter": "#", "qos": 2 }] })).await;
    (1..=17).for_each(|number| bridge.offer(number, "a"));
    bridge.offer_message(Metadata { qos: QoS::AtLeastOnce, ..metadata(18, "a") }, "18");
    let mut remote = bridge.accept(true).await;
    for id in 1..=16 {
        assert_eq!(remote.receive().await, Some(Packet::PubRel(ack(id))));
    }
    for id in 1..=16 {
        remote.send(Packet::PubComp(ack(id))).await;
    }
    for (numbers, ids) in [(1..=16, 1..=16), (17..=17, 1..=1)] {
        for (number, id) in numbers.zip(ids.clone()) {
            assert_eq!(remote.expect(number).await, ack(id));
        }
        for id in ids {
            remote.send(Packet::PubRec(ack(id))).await;
            assert_eq!(remote.receive().await, Some(Packet::PubRel(ack(id))));
            remote.expect_silence().await;
            remote.send(Packet::PubComp(ack(id))).await;
        }
    }
    remote.answer(18, Success).await;
    assert_eq!(bridge.outcomes(18).await, ["delivered"; 18]);
}

#[tokio::test]
async fn exceeded_quota_resends_from_the_refused_message_one_at_a_time() {
    let mut bridge = forwarding_everything().await;
    (1..=3).for_each(|number| bridge.offer(number, "a"));
    let mut remote = bridge.accept(false).await;
    for (number, reason) in [(1, Success), (2, QuotaExceeded), (3, Success)] {
        remote.answer(number, reason).await;
    }
    assert_eq!(bridge.failure().await.kind, FailureKind::Temporary);
    bridge.offer(4, "a");
    for number in 2..=4 {
        let ack = remote.expect(number).await;
        remote.expect_silence().await;
        remote.send(Packet::PubAck(ack)).await;
    }
    bridge.connected().await;
    assert_eq!(bridge.outcomes(4).await, ["delivered"; 4]);
}

/// Refuses all messages except `last`, until that one has been accepted `times` times.
async fn serve(remote: &mut Remote, refusal: ReasonCode, last: &str, times: usize) {
    let mut accepted = 0;
    while accepted < times {
        let publish = remote.publish().await;
        let reason = if publish.payload == last { Success } else { refusal };
        accepted += usize::from(reason == Success);
        remote.send(Packet::PubAck(Ack { reason, ..Ack::success(publish.packet_id.unwrap()) })).await;
    }
}

#[tokio::test]
async fn denied_messages_are_skipped_only_when_another_topic_succeeds() {
    let mut bridge = forwarding_everything().await;
    bridge.offer(1, "invalid");
    bridge.offer(2, "denied");
    bridge.offer(3, "denied/too");
    let mut remote = bridge.accept(false).await;
    for (number, reason) in [(1, TopicNameInvalid), (2, NotAuthorized), (3, NotAuthorized)] {
        remote.answer(number, reason).await;
    }
    assert_eq!(bridge.failure().await.kind, FailureKind::Configuration);
    remote.answer(2, NotAuthorized).await;
    remote.answer(3, NotAuthorized).await;
    bridge.offer(4, "allowed");
    serve(&mut remote, NotAuthorized, "4", 1).await;
    assert_eq!(bridge.outcomes(4).await, ["refused", "not_authorized", "not_authorized", "delivered"]);
}

#[tokio::test]
async fn an_unspecified_refusal_skips_a_message_after_three_comparisons() {
    let mut bridge = forwarding_everything().await;
    (1..=2).for_each(|number| bridge.offer(number, "a"));
    let mut remote = bridge.accept(false).await;
    serve(&mut remote, UnspecifiedError, "2", 3).await;
    assert_eq!(bridge.outcomes(2).await, ["refused", "delivered"]);
}

#[tokio::test]
async fn a_message_that_always_closes_the_connection_is_skipped() {
    let mut bridge = forwarding_everything().await;
    (1..=3).for_each(|number| bridge.offer(number, "a"));
    let mut remote = bridge.accept(false).await;
    remote.answer(1, Success).await;
    remote.expect(2).await;
    remote.expect(3).await;
    drop(remote);
    bridge.skip_backoff().await;
    bridge.accept(true).await.expect(2).await;
    for has_probe in [false, true, false] {
        bridge.skip_backoff().await;
        let mut remote = bridge.accept(true).await;
        if has_probe {
            remote.answer(1, Success).await;
        }
        remote.expect(2).await;
        remote.expect_silence().await;
    }
    let mut remote = bridge.accept(true).await;
    remote.answer(3, Success).await;
    assert_eq!(bridge.outcomes(3).await, ["delivered", "breaks_connection", "delivered"]);
}

#[tokio::test]
async fn a_topic_that_closes_the_connection_is_learned_from_two_messages() {
    let mut bridge = forwarding_everything().await;
    for (number, topic) in (1..).zip(["a", "denied", "a", "denied", "denied", "denied", "a"]) {
        bridge.offer(number, topic);
    }
    let mut suspects = Vec::new();
    loop {
        let mut remote = bridge.accept(true).await;
        let denied = loop {
            let publish = remote.publish().await;
            if publish.topic.as_deref() == Some("denied") {
                break publish.payload;
            }
            remote.send(Packet::PubAck(Ack::success(publish.packet_id.unwrap()))).await;
            if publish.payload == "7" {
                let outcomes = bridge.outcomes(7).await;
                assert_eq!(outcomes.iter().filter(|outcome| **outcome == "breaks_connection").count(), 4);
                suspects.dedup();
                return assert_eq!(suspects, ["2", "4"]);
            }
        };
        suspects.push(denied);
        // Closing with unread input would discard the acknowledgments.
        remote.stream.shutdown().await.unwrap();
        bridge.skip_backoff().await;
    }
}

#[tokio::test]
async fn a_broker_that_closes_on_every_message_causes_no_skipping() {
    let mut bridge = forwarding_everything().await;
    (1..=3).for_each(|number| bridge.offer(number, "a"));
    let mut remote = bridge.accept(false).await;
    remote.answer(1, Success).await;
    remote.expect(2).await;
    remote.expect(3).await;
    drop(remote);
    for number in [2, 2, 1, 2, 1, 2, 1] {
        bridge.skip_backoff().await;
        bridge.accept(true).await.expect(number).await;
    }
    bridge.skip_backoff().await;
    let mut remote = bridge.accept(true).await;
    remote.answer(2, Success).await;
    remote.answer(3, Success).await;
    assert_eq!(bridge.outcomes(3).await, ["delivered"; 3]);
}

#[tokio::test]
async fn a_rejection_stops_the_bridge_after_the_earlier_messages() {
    let settings = json!({ "out": [{ "filter": "#" }], "on_rejected": "stop", "max_topic_levels": 1 });
    let mut bridge = Fixture::start(settings).await;
    bridge.offer(1, "a");
    bridge.offer(2, "too/deep");
    bridge.offer(3, "a");
    let mut remote = bridge.accept(false).await;
    remote.answer(1, Success).await;
    assert_eq!(remote.receive().await, None);
    assert_eq!(bridge.outcomes(1).await, ["delivered"]);
    assert_eq!(soon(bridge.task).await.unwrap().kind, FailureKind::Stop);
}

#[tokio::test]
async fn min_qos_makes_a_qos0_message_survive_a_lost_connection() {
    let mut bridge = Fixture::start(json!({ "out": [{ "filter": "#", "min_qos": 1 }] })).await;
    bridge.offer_message(Metadata { qos: QoS::AtMostOnce, ..metadata(1, "a") }, "1");
    bridge.accept(false).await.expect(1).await;
    bridge.skip_backoff().await;
    let mut remote = bridge.accept(true).await;
    remote.answer(1, Success).await;
    assert_eq!(bridge.outcomes(1).await, ["delivered"]);
}

#[tokio::test]
async fn qos0_messages_can_be_dropped_during_an_outage_unless_they_are_retained() {
    let out = json!([{ "filter": "command", "qos": 0 }, { "filter": "#" }]);
    let mut bridge = Fixture::start(json!({ "out": out, "drop_qos0_offline": true })).await;
    drop(bridge.accept(false).await);
    bridge.failure().await;
    bridge.offer(1, "command");
    bridge.offer_message(Metadata { retain: true, ..metadata(2, "command") }, "2");
    bridge.offer(3, "reading");
    assert_eq!(bridge.outcomes(1).await, ["filtered"]);
    let mut remote = bridge.accept(true).await;
    assert_eq!(remote.publish().await.payload, "2");
    remote.expect(3).await;
}
