//! The synchronization of retained messages, in the cases that need an exact order of packets.

use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use serde_json::json;
use zwerm_connector::{Event, Filter, Message, Metadata, RetainedSource, RetainedValue};
use zwerm_wire::{Packet, Publish, QoS, ReasonCode, RetainHandling};

use super::fixture::{Fixture, metadata, numbered, soon, via};

/// The retained values of the cluster. The payload of each is its ID.
#[derive(Debug)]
struct Values(Vec<Metadata>);

impl RetainedSource for Values {
    fn queued(self: Arc<Self>) -> BoxStream<'static, Message> {
        stream::empty().boxed()
    }

    fn stored(self: Arc<Self>, _: Vec<Filter>) -> BoxStream<'static, RetainedValue> {
        self.values()
    }

    fn values(self: Arc<Self>) -> BoxStream<'static, RetainedValue> {
        let value = |metadata: Metadata| {
            let payload = metadata.id.0.to_string().into();
            RetainedValue { message: Message::new(metadata, payload), is_own: false }
        };
        stream::iter(self.0.clone()).map(value).boxed()
    }
}

fn retained(number: u16, topic: &str) -> Metadata {
    Metadata { retain: true, ..metadata(number, topic) }
}

async fn outbound_bridge(values: Vec<Metadata>) -> Fixture {
    let settings = json!({ "out": [{ "filter": "#" }], "sync_retained": true, "on_rejected": "stop" });
    Fixture::start_with(settings, Some(Arc::new(Values(values)))).await
}

#[tokio::test]
async fn a_message_that_crosses_a_local_change_is_published_but_not_retained() {
    let mut bridge = Fixture::start(json!({ "out": [{ "filter": "#" }], "in": [{ "filter": "#" }] })).await;
    bridge.offer_message(retained(1, "lamp"), "1");
    let mut remote = bridge.accept(false).await;
    remote.grant().await;
    let ack = remote.expect(1).await;
    let change =
        |number| Packet::Publish(Publish { retain: true, ..numbered(number, "lamp", QoS::AtMostOnce) });
    for packet in [change(2), Packet::PubAck(ack), change(3)] {
        remote.send(packet).await;
    }
    for (payload, retain) in [("2", false), ("3", true)] {
        let inbound = soon(bridge.runtime.inbound.recv()).await.unwrap();
        assert_eq!((inbound.payload, inbound.retain), (payload.into(), retain));
    }
}

#[tokio::test]
async fn a_bridged_value_is_sent_only_to_a_broker_that_has_lost_the_session() {
    let bridged = Metadata { properties: via("there"), ..retained(1, "a") };
    for (is_session_present, first) in [(true, 2), (false, 1)] {
        let bridge = outbound_bridge(vec![bridged.clone(), retained(2, "b")]).await;
        bridge.accept(is_session_present).await.expect(first).await;
    }
}

#[tokio::test]
async fn values_that_the_broker_refuses_do_not_block_the_bridge() {
    let mut bridge = outbound_bridge(vec![retained(1, "harmful"), retained(2, "denied")]).await;
    for _ in 0..2 {
        bridge.accept(true).await.expect(1).await;
        bridge.skip_backoff().await;
    }
    let mut remote = bridge.accept(true).await;
    remote.answer(2, ReasonCode::NotAuthorized).await;
    bridge.offer(3, "denied");
    remote.answer(3, ReasonCode::Success).await;
    assert_eq!(bridge.outcomes(1).await, ["delivered"]);
    assert!(bridge.events.contains(&Event::Counted("retained_refused")));
}

#[tokio::test]
async fn a_replayed_value_is_published_only_if_the_session_can_have_missed_it() {
    let both = json!([{ "filter": "#" }]);
    let settings = json!({ "out": both, "in": both, "sync_retained": true, "protocol": "3.1.1" });
    let values = Values(vec![retained(1, "equal"), retained(2, "changed"), retained(3, "stale")]);
    let mut bridge = Fixture::start_with(settings, Some(Arc::new(values))).await;
    let mut remote = bridge.accept(true).await;
    remote.grant().await;
    let replay =
        [(1, "equal", QoS::AtMostOnce), (4, "stale", QoS::AtLeastOnce), (5, "changed", QoS::AtMostOnce)];
    for (number, topic, qos) in replay {
        remote.send(Packet::Publish(Publish { retain: true, ..numbered(number, topic, qos) })).await;
    }
    assert_eq!(soon(bridge.runtime.inbound.recv()).await.unwrap().payload, "5");
    bridge.runtime.accepted.send_replace(1);
    assert!(matches!(remote.receive().await, Some(Packet::PubAck(_))));
    remote.expect(3).await;
}

#[tokio::test]
async fn too_many_two_way_values_are_neither_fetched_nor_overwritten() {
    let settings = json!({
        "out": [{ "filter": "#" }], "in": [{ "filter": "both" }], "sync_retained": true, "max_retained_fetch": 0,
    });
    let values = Values(vec![retained(1, "both"), retained(2, "out")]);
    let mut bridge = Fixture::start_with(settings, Some(Arc::new(values))).await;
    let mut remote = bridge.accept(true).await;
    remote.grant().await;
    remote.expect(2).await;
    bridge.event(|event| (*event == Event::Counted("retained_fetch_skipped")).then_some(())).await;
}

#[tokio::test]
async fn no_local_is_off_only_while_two_way_values_are_fetched() {
    let both = json!([{ "filter": "#" }]);
    let bridge = Fixture::start(json!({ "out": both, "in": both, "sync_retained": true })).await;
    let mut remote = bridge.accept(true).await;
    for is_fetch in [false, true, false] {
        let options = remote.grant().await.filters[0].options;
        assert_eq!(
            (options.retain_handling == RetainHandling::Send, options.no_local),
            (is_fetch, !is_fetch)
        );
    }
}
