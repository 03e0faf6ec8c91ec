//! The synchronization of retained messages, in the cases that need an exact order of packets.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::{BoxFuture, ready};
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _};
use serde_json::{Value, json};
use zwerm_connector::{Event, Filter, Message, Metadata, RetainedSource, RetainedState, RetainedValue};
use zwerm_wire::{ConnAckProperties, Packet, Publish, QoS, ReasonCode, RetainHandling, SubAck, Unsubscribe};

use super::fixture::{Fixture, Remote, ack, advance, metadata, numbered, soon};

/// The retained values of a cluster, and the bridge's checkpoint. The payload of each value is its ID.
#[derive(Debug)]
struct Values {
    values: Vec<Metadata>,
    checkpoint: Mutex<String>,
}

impl Values {
    fn new(values: Vec<Metadata>, checkpoint: &str) -> Arc<Self> {
        Arc::new(Self { values, checkpoint: Mutex::new(checkpoint.to_owned()) })
    }
}

impl RetainedSource for Values {
    fn queued(self: Arc<Self>) -> BoxStream<'static, Message> {
        stream::empty().boxed()
    }

    fn wait_for_backlog(&self) -> BoxFuture<'_, u64> {
        ready(u64::MAX).boxed()
    }

    fn stored(self: Arc<Self>, _: Vec<Filter>) -> BoxStream<'static, RetainedValue> {
        let value = |metadata: Metadata| {
            let payload = metadata.id.0.to_string().into();
            RetainedValue { message: Message::new(metadata, payload), is_own: false, meets_conditions: true }
        };
        stream::iter(self.values.clone()).map(value).boxed()
    }

    fn restored_until_ms(&self) -> BoxFuture<'_, u64> {
        ready(0).boxed()
    }

    fn now_ms(&self) -> u64 {
        0
    }

    fn dropped(&self) -> Option<u64> {
        None
    }

    fn checkpoint(&self) -> Option<String> {
        Some(self.checkpoint.lock().unwrap().clone())
    }

    fn save(&self, checkpoint: String) -> BoxFuture<'_, bool> {
        *self.checkpoint.lock().unwrap() = checkpoint;
        ready(true).boxed()
    }
}

fn retained(number: u16, topic: &str) -> Metadata {
    Metadata { retain: true, received_ms: number.into(), ..metadata(number, topic) }
}

fn change(number: u16, topic: &str, qos: QoS) -> Packet {
    Packet::Publish(Publish { retain: true, ..numbered(number, topic, qos) })
}

async fn start(settings: Value, values: Vec<Metadata>) -> Fixture {
    Fixture::start_with(settings, Some(Values::new(values, ""))).await
}

/// Accepts the probe and then the reader.
async fn accept_reader(bridge: &Fixture) -> Remote {
    bridge.accept(false).await.expect_disconnect().await;
    bridge.accept(false).await
}

async fn end_lookup(reader: &mut Remote) {
    let Some(Packet::Unsubscribe(request)) = reader.receive().await else { panic!("expected UNSUBSCRIBE") };
    let reasons = vec![ReasonCode::Success; request.filters.len()];
    reader.send(Packet::UnsubAck(SubAck { packet_id: request.packet_id, reasons, properties: None })).await;
}

async fn problem(bridge: &mut Fixture) -> RetainedState {
    let select = |event: &Event| match event {
        Event::Retained(state) if state.problem.is_some() => Some(state.clone()),
        _ => None,
    };
    bridge.event(select).await
}

#[tokio::test]
async fn a_message_that_crosses_a_local_change_is_published_but_not_retained() {
    let mut bridge = Fixture::start(json!({ "out": [{ "filter": "#" }], "in": [{ "filter": "#" }] })).await;
    bridge.offer_message(retained(1, "lamp"), "1");
    let mut remote = bridge.accept(false).await;
    remote.grant().await;
    let ack = remote.expect(1).await;
    for packet in
        [change(2, "lamp", QoS::AtMostOnce), Packet::PubAck(ack), change(3, "lamp", QoS::AtMostOnce)]
    {
        remote.send(packet).await;
    }
    for (payload, retain) in [("2", false), ("3", true)] {
        let inbound = soon(bridge.runtime.inbound.recv()).await.unwrap();
        assert_eq!((inbound.payload, inbound.retain), (payload.into(), retain));
    }
}

#[tokio::test]
async fn other_messages_pass_a_change_that_waits_for_the_backlog_and_neither_side_of_a_conflict_is_retained()
{
    let both = json!([{ "filter": "#" }]);
    let mut bridge = start(json!({ "out": both, "in": both, "protocol": "3.1.1" }), Vec::new()).await;
    bridge.offer_message(retained(1, "lamp"), "1");
    bridge.offer(2, "alarm");
    let mut remote = bridge.accept(true).await;
    // The backlog is not over while this is unanswered.
    assert_eq!(remote.next().await, Some(Packet::PingReq));
    advance(Duration::from_secs(3)).await;
    remote.answer(2, ReasonCode::Success).await;
    remote.send(change(3, "lamp", QoS::AtMostOnce)).await;
    assert!(!soon(bridge.runtime.inbound.recv()).await.unwrap().retain);
    remote.send(Packet::PingResp).await;
    let mut sent = None;
    while sent.is_none() {
        match remote.receive().await {
            Some(Packet::Subscribe(subscribe)) => remote.suback(&subscribe, ReasonCode::GrantedQoS1).await,
            Some(Packet::Publish(publish)) => sent = Some((publish.payload, publish.retain)),
            other => panic!("unexpected {other:?}"),
        }
    }
    assert_eq!(sent, Some(("1".into(), false)));
    assert_eq!(problem(&mut bridge).await.conflicts, ["lamp"]);
}

#[tokio::test]
async fn a_new_filter_sends_the_values_that_are_not_visibly_equal() {
    let values = vec![retained(1, "equal"), retained(2, "different"), retained(3, "missing")];
    let bridge = start(json!({ "out": [{ "filter": "#" }], "sync_retained": true }), values).await;
    let mut remote = bridge.accept(false).await;
    let mut reader = accept_reader(&bridge).await;
    reader.grant().await;
    reader.send(change(1, "equal", QoS::AtMostOnce)).await;
    reader.send(change(4, "different", QoS::AtMostOnce)).await;
    end_lookup(&mut reader).await;
    remote.answer(2, ReasonCode::Success).await;
    remote.answer(3, ReasonCode::Success).await;
    remote.expect_silence().await;
}

#[tokio::test]
async fn an_unreadable_checkpoint_is_reported_and_no_value_is_sent_again() {
    let settings = json!({ "out": [{ "filter": "#" }], "sync_retained": true });
    let values = Values::new(vec![retained(1, "cleared")], "{\"outbound\":");
    let mut bridge = Fixture::start_with(settings, Some(values)).await;
    let mut remote = bridge.accept(false).await;
    let mut reader = accept_reader(&bridge).await;
    reader.grant().await;
    end_lookup(&mut reader).await;
    assert_eq!(problem(&mut bridge).await.conflicts, ["cleared"]);
    assert!(bridge.events.contains(&Event::Counted("retained_checkpoint_unreadable")));
    remote.expect_silence().await;
}

#[tokio::test]
async fn a_fetched_value_does_not_replace_one_that_has_arrived_meanwhile() {
    let mut bridge = start(json!({ "in": [{ "filter": "#" }], "sync_retained": true }), Vec::new()).await;
    let mut remote = bridge.accept(false).await;
    assert_eq!(remote.grant().await.filters[0].options.retain_handling, RetainHandling::DoNotSend);
    let mut reader = tokio::select! {
        reader = accept_reader(&bridge) => reader,
        other = remote.receive() => panic!("unexpected {other:?}"),
    };
    reader.grant().await;
    remote.send(change(2, "door", QoS::AtMostOnce)).await;
    reader.send(change(1, "door", QoS::AtMostOnce)).await;
    reader.send(change(3, "fence", QoS::AtMostOnce)).await;
    tokio::spawn(async move {
        tokio::join!(remote.receive(), async { while reader.receive().await.is_some() {} })
    });
    for payload in ["2", "3"] {
        assert_eq!(soon(bridge.runtime.inbound.recv()).await.unwrap().payload, payload);
    }
}

#[tokio::test]
async fn a_broker_that_gives_the_probe_the_session_of_the_bridge_never_gets_a_clean_start() {
    let settings = json!({ "out": [{ "filter": "#" }], "sync_retained": true });
    let mut bridge = start(settings, vec![retained(1, "config")]).await;
    let mut remote = bridge.accept(false).await;
    let (mut probe, connect) = bridge.incoming().await;
    assert!(!connect.clean_start && connect.will.is_none());
    probe.connack(ReasonCode::Success, true, ConnAckProperties::default()).await;
    remote.answer(1, ReasonCode::Success).await;
    assert!(problem(&mut bridge).await.problem.unwrap().contains("the same session"));
    remote.expect_silence().await;
    assert!(bridge.listener.accept().now_or_never().is_none());
}

#[tokio::test]
async fn a_replay_that_fills_the_window_is_not_over_until_fewer_messages_are_in_flight() {
    let both = json!([{ "filter": "#" }]);
    let settings = json!({ "in": both, "out": both, "protocol": "3.1.1" });
    let mut bridge = start(settings, vec![retained(1, "a"), retained(2, "b")]).await;
    let mut remote = bridge.accept(false).await;
    remote.grant().await;
    // This broker has a window of one message.
    assert_eq!(remote.next().await, Some(Packet::PingReq));
    remote.send(change(1, "a", QoS::AtLeastOnce)).await;
    remote.send(Packet::PingResp).await;
    assert_eq!(remote.next().await, Some(Packet::PubAck(ack(1))));
    remote.send(change(9, "b", QoS::AtLeastOnce)).await;
    assert_eq!(problem(&mut bridge).await.conflicts, ["b"]);
    assert!(bridge.runtime.inbound.is_empty());
}

#[tokio::test]
async fn over_mqtt_311_the_bridge_subscribes_again_only_if_a_connack_was_lost() {
    let mut bridge =
        Fixture::start(json!({ "in": [{ "filter": "#" }], "protocol": "3.1.1", "bridge_bit": false })).await;
    let mut remote = bridge.accept(false).await;
    remote.grant().await;
    bridge.connected().await;
    drop(remote);
    bridge.skip_backoff().await;
    bridge.accept(true).await.expect_silence().await;
    bridge.skip_backoff().await;
    // This attempt may have replaced a lost session with an empty one.
    drop(bridge.incoming().await);
    bridge.skip_backoff().await;
    bridge.accept(true).await.grant().await;
}

#[tokio::test]
async fn the_rest_of_an_interrupted_replay_is_not_taken_for_live_messages() {
    let mut bridge =
        start(json!({ "in": [{ "filter": "#" }], "protocol": "3.1.1" }), vec![retained(1, "gate")]).await;
    bridge.accept(false).await.grant().await;
    bridge.skip_backoff().await;
    let mut remote = bridge.accept(true).await;
    remote.send(change(1, "gate", QoS::AtLeastOnce)).await;
    remote.send(change(2, "fence", QoS::AtLeastOnce)).await;
    assert_eq!(soon(bridge.runtime.inbound.recv()).await.unwrap().payload, "2");
}

#[tokio::test]
async fn a_command_that_the_previous_worker_has_stored_during_a_replay_is_still_delivered() {
    for protocol in ["3.1.1", "5"] {
        let settings = json!({ "in": [{ "filter": "#" }], "protocol": protocol, "sync_retained": true });
        let values = Values::new(vec![retained(1, "gate")], "");
        let mut bridge = Fixture::start_with(settings, Some(values.clone())).await;
        let address = format!("mqtt://{}", bridge.listener.local_addr().unwrap());
        // The bridge has not run yet, because this test has not yielded.
        *values.checkpoint.lock().unwrap() =
            json!({ "cluster": "here", "address": address, "is_replaying": true, "repeats_values": true })
                .to_string();
        let mut remote = bridge.accept(true).await;
        let command = Publish { retain: true, dup: true, ..numbered(1, "gate", QoS::AtLeastOnce) };
        remote.send(Packet::Publish(command)).await;
        remote.send(change(2, "fence", QoS::AtLeastOnce)).await;
        assert_eq!(soon(bridge.runtime.inbound.recv()).await.unwrap().payload, "1", "MQTT {protocol}");
    }
}

/// Returns a cluster in which a bridge has been subscribed to these filters.
async fn after_a_run_with(filters: Value) -> Arc<Values> {
    let values = Values::new(Vec::new(), "");
    let mut bridge = Fixture::start_with(json!({ "in": filters }), Some(values.clone())).await;
    let mut remote = bridge.accept(false).await;
    remote.grant().await;
    bridge.connected().await;
    bridge.task.abort();
    values
}

async fn expect_unsubscribe(remote: &mut Remote, filter: &str) -> Unsubscribe {
    let Some(Packet::Unsubscribe(request)) = remote.receive().await else { panic!("expected UNSUBSCRIBE") };
    assert_eq!(request.filters.iter().map(|filter| filter.as_str()).collect::<Vec<_>>(), [filter]);
    request
}

async fn unsuback(remote: &mut Remote, request: &Unsubscribe) {
    let reasons = vec![ReasonCode::Success];
    remote.send(Packet::UnsubAck(SubAck { packet_id: request.packet_id, reasons, properties: None })).await;
}

#[tokio::test]
async fn a_replaced_filter_is_removed_after_the_backlog_and_once_its_successor_is_accepted() {
    let values = after_a_run_with(json!([{ "filter": "a/#" }, { "filter": "b" }])).await;
    let mut bridge = Fixture::start_with(json!({ "in": [{ "filter": "a/1" }] }), Some(values)).await;
    let mut remote = bridge.accept(true).await;
    let request = expect_unsubscribe(&mut remote, "b").await;
    unsuback(&mut remote, &request).await;
    assert_eq!(remote.next().await, Some(Packet::PingReq));
    remote.send(Packet::PingResp).await;
    let refused = remote.subscribe().await;
    remote.suback(&refused, ReasonCode::NotAuthorized).await;
    remote.grant().await;
    let request = expect_unsubscribe(&mut remote, "a/#").await;
    unsuback(&mut remote, &request).await;
    bridge.connected().await;

    drop(remote);
    bridge.skip_backoff().await;
    let mut remote = bridge.accept(true).await;
    remote.grant().await;
    remote.expect_silence().await;
}

#[tokio::test]
async fn a_broker_that_closes_the_connection_for_an_unsubscribe_keeps_the_filter() {
    let values = after_a_run_with(json!([{ "filter": "old" }])).await;
    let mut bridge = Fixture::start_with(json!({ "in": [{ "filter": "new" }] }), Some(values)).await;
    for _ in 0..4 {
        expect_unsubscribe(&mut bridge.accept(true).await, "old").await;
        bridge.skip_backoff().await;
    }
    bridge.accept(true).await.grant().await;
    assert!(bridge.events.contains(&Event::Counted("unsubscribe_failed")));
}

#[tokio::test]
async fn the_checkpoint_of_a_definition_with_many_long_filters_fits_in_the_cluster() {
    let filters: Vec<_> = (0..200).map(|number| json!({ "filter": format!("{number:064}") })).collect();
    let values = after_a_run_with(filters.into()).await;
    let filters: Vec<_> = (200..400).map(|number| json!({ "filter": format!("{number:064}") })).collect();
    let bridge = Fixture::start_with(json!({ "in": filters }), Some(values.clone())).await;
    bridge.incoming().await;
    let checkpoint = values.checkpoint().unwrap();
    assert!(checkpoint.len() <= 16 << 10 && checkpoint.contains(&format!("{:064}", 399)), "{checkpoint}");
}

#[tokio::test]
async fn an_entry_that_a_checkpoint_without_filters_does_not_know_replaces_no_value() {
    let settings = json!({ "out": [{ "filter": "#" }], "sync_retained": true });
    let values = Values::new(vec![retained(1, "gate")], "");
    let mut bridge = Fixture::start_with(settings, Some(values.clone())).await;
    let address = format!("mqtt://{}", bridge.listener.local_addr().unwrap());
    // The bridge has not run yet, because this test has not yielded.
    *values.checkpoint.lock().unwrap() =
        json!({ "cluster": "here", "address": address, "outbound": [7] }).to_string();
    let mut remote = bridge.accept(true).await;
    let mut reader = accept_reader(&bridge).await;
    reader.grant().await;
    reader.send(change(2, "gate", QoS::AtMostOnce)).await;
    end_lookup(&mut reader).await;
    assert_eq!(problem(&mut bridge).await.conflicts, ["gate"]);
    remote.expect_silence().await;
}

#[tokio::test]
async fn a_second_lost_session_in_a_row_over_mqtt_311_sends_only_a_probe() {
    let settings = json!({ "out": [{ "filter": "#" }], "sync_retained": true, "protocol": "3.1.1" });
    let mut bridge = start(settings, vec![retained(1, "a"), retained(2, "b")]).await;
    for _ in 0..2 {
        let mut remote = bridge.accept(false).await;
        let mut reader = accept_reader(&bridge).await;
        reader.grant().await;
        end_lookup(&mut reader).await;
        remote.answer(1, ReasonCode::Success).await;
        remote.answer(2, ReasonCode::Success).await;
        reader.expect_disconnect().await;
        bridge.event(|event| (*event == Event::Counted("retained_compared")).then_some(())).await;
        drop(remote);
        bridge.skip_backoff().await;
    }
    let mut remote = bridge.accept(false).await;
    let mut reader = accept_reader(&bridge).await;
    reader.grant().await;
    end_lookup(&mut reader).await;
    assert_eq!(reader.grant().await.filters.len(), 1);
    remote.answer(1, ReasonCode::Success).await;
    end_lookup(&mut reader).await;
    assert!(problem(&mut bridge).await.problem.unwrap().contains("were not sent"));
    remote.expect_silence().await;
}
