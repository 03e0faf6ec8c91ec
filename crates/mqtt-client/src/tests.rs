//! Tests of the clients against a scripted in-process broker, using the real codec.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use zwerm_wire::*;

use super::client::Client;
use super::publish::{Template, send};
use super::retained::copy;
use super::source::Source;
use super::subscriber::{Printer, Subscriber, SubscriberOptions};

/// The broker's end of a connection.
struct Broker {
    stream: DuplexStream,
    decoder: Decoder,
    input: BytesMut,
}

impl Broker {
    async fn recv(&mut self) -> Option<Packet> {
        loop {
            if let Some(packet) = self.decoder.decode(&mut self.input).unwrap() {
                return Some(packet);
            }
            if self.stream.read_buf(&mut self.input).await.unwrap() == 0 {
                return None;
            }
        }
    }

    async fn send_packet(&mut self, packet: Packet) {
        let mut out = BytesMut::new();
        encode(&packet, self.decoder.protocol().unwrap(), &mut out).unwrap();
        self.stream.write_all(&out).await.unwrap();
    }

    /// Reads CONNECT and responds with CONNACK.
    async fn accept(&mut self, properties: ConnAckProperties) -> Connect {
        let Some(Packet::Connect(connect)) = self.recv().await else { panic!("no CONNECT") };
        let answer = ConnAck { session_present: false, reason: ReasonCode::Success, properties };
        self.send_packet(Packet::ConnAck(Box::new(answer))).await;
        *connect
    }

    async fn expect(&mut self, wanted: Packet) {
        assert_eq!(self.recv().await, Some(wanted));
    }

    async fn expect_end(mut self) {
        self.expect(Packet::Disconnect(Disconnect::with_reason(ReasonCode::Success))).await;
        assert_eq!(self.recv().await, None);
    }
}

fn connection() -> (DuplexStream, Broker) {
    let (ours, stream) = duplex(1 << 20);
    (ours, Broker { stream, decoder: Decoder::new(Role::Server, 1 << 20), input: BytesMut::new() })
}

fn connect(protocol: Protocol) -> Connect {
    Connect {
        protocol,
        bridge: false,
        clean_start: true,
        keep_alive: 0,
        client_id: "tester".into(),
        will: None,
        username: None,
        password: None,
        properties: ConnectProperties::default(),
    }
}

fn template(qos: QoS) -> Template {
    Template {
        topic: TopicName::new("a/b").unwrap(),
        qos,
        retain: false,
        properties: None,
        topic_alias: None,
        max_inflight: None,
    }
}

fn publish(qos: QoS, id: u16, payload: &'static str) -> Packet {
    Packet::Publish(Publish {
        dup: false,
        qos,
        retain: false,
        packet_id: PacketId::new(id),
        topic: Some(TopicName::new("a/b").unwrap()),
        topic_alias: None,
        subscription_ids: vec![],
        properties: None,
        payload: Bytes::from_static(payload.as_bytes()),
    })
}

fn ack(id: u16) -> Ack {
    Ack::success(PacketId::new(id).unwrap())
}

async fn publish_lines(
    stream: DuplexStream,
    protocol: Protocol,
    qos: QoS,
    lines: &'static str,
) -> anyhow::Result<()> {
    let (client, consent) = Client::connect(stream, connect(protocol), None).await?;
    send((client, consent), async |error| Err(error), &template(qos), &mut Source::lines(lines.as_bytes()))
        .await
}

const ALL: [Protocol; 3] = [Protocol::V31, Protocol::V311, Protocol::V5];

#[tokio::test]
async fn qos_0_is_sent_in_full_before_the_connection_ends() {
    for protocol in ALL {
        let (stream, mut broker) = connection();
        let script = async {
            assert_eq!(broker.accept(ConnAckProperties::default()).await.protocol, protocol);
            broker.expect(publish(QoS::AtMostOnce, 0, "one")).await;
            broker.expect(Packet::PingReq).await;
            broker.expect(publish(QoS::AtMostOnce, 0, "two")).await;
            broker.send_packet(Packet::PingResp).await;
            broker.expect(Packet::PingReq).await;
            broker.send_packet(Packet::PingResp).await;
            broker.expect_end().await;
        };
        let (done, ()) = tokio::join!(publish_lines(stream, protocol, QoS::AtMostOnce, "one\ntwo\n"), script);
        done.unwrap();
    }
}

#[tokio::test]
async fn after_a_lost_connection_the_end_of_the_input_ends_the_run_and_reports_unconfirmed_lines() {
    for (is_confirmed, expected) in [(true, None), (false, Some("1 line with QoS 0 may have been lost"))] {
        let (stream, mut broker) = connection();
        let (mut input, lines) = duplex(64);
        let (has_failed, reconnecting) = tokio::sync::oneshot::channel();
        let script = async move {
            broker.accept(ConnAckProperties::default()).await;
            input.write_all(b"one\n").await.unwrap();
            broker.expect(publish(QoS::AtMostOnce, 0, "one")).await;
            broker.expect(Packet::PingReq).await;
            if is_confirmed {
                broker.send_packet(Packet::PingResp).await;
            }
            broker
                .send_packet(Packet::Disconnect(Disconnect::with_reason(ReasonCode::ServerShuttingDown)))
                .await;
            reconnecting.await.unwrap();
        };
        let mut has_failed = Some(has_failed);
        let reopen = async |_| {
            has_failed.take().unwrap().send(()).unwrap();
            std::future::pending().await
        };
        let work = async {
            let opened = Client::connect(stream, connect(Protocol::V5), None).await.unwrap();
            send(opened, reopen, &template(QoS::AtMostOnce), &mut Source::lines(lines)).await
        };
        let (done, ()) = tokio::join!(work, script);
        let error = done.err().map(|error| error.to_string());
        assert_eq!(error.as_deref().and_then(|error| error.split(" with a connection").next()), expected);
    }
}

#[tokio::test]
async fn qos_1_waits_for_every_puback() {
    for protocol in ALL {
        let (stream, mut broker) = connection();
        let script = async {
            broker.accept(ConnAckProperties::default()).await;
            broker.expect(publish(QoS::AtLeastOnce, 1, "one")).await;
            broker.expect(publish(QoS::AtLeastOnce, 2, "two")).await;
            broker.send_packet(Packet::PubAck(ack(1))).await;
            broker.send_packet(Packet::PubAck(ack(2))).await;
            broker.expect_end().await;
        };
        let (done, ()) =
            tokio::join!(publish_lines(stream, protocol, QoS::AtLeastOnce, "one\ntwo\n"), script);
        done.unwrap();
    }
}

#[tokio::test]
async fn qos_2_goes_through_all_four_packets() {
    for protocol in ALL {
        let (stream, mut broker) = connection();
        let script = async {
            broker.accept(ConnAckProperties::default()).await;
            broker.expect(publish(QoS::ExactlyOnce, 1, "one")).await;
            broker.send_packet(Packet::PubRec(ack(1))).await;
            broker.expect(Packet::PubRel(ack(1))).await;
            broker.send_packet(Packet::PubComp(ack(1))).await;
            broker.expect_end().await;
        };
        let (done, ()) = tokio::join!(publish_lines(stream, protocol, QoS::ExactlyOnce, "one"), script);
        done.unwrap();
    }
}

#[tokio::test]
async fn receive_maximum_is_respected_and_packet_ids_are_reused() {
    let (stream, mut broker) = connection();
    let script = async {
        let properties = ConnAckProperties {
            receive_maximum: std::num::NonZeroU16::new(1),
            ..ConnAckProperties::default()
        };
        broker.accept(properties).await;
        for (id, payload) in [(1, "one"), (2, "two"), (3, "three")] {
            broker.expect(publish(QoS::AtLeastOnce, id, payload)).await;
            // With a Receive Maximum of 1, the next message must not have been sent yet.
            assert!(broker.input.is_empty());
            broker.send_packet(Packet::PubAck(ack(id))).await;
        }
        broker.expect_end().await;
    };
    let (done, ()) =
        tokio::join!(publish_lines(stream, Protocol::V5, QoS::AtLeastOnce, "one\ntwo\nthree"), script);
    done.unwrap();
}

#[tokio::test]
async fn rejected_message_fails_with_reason_code_and_string() {
    let (stream, mut broker) = connection();
    let script = async {
        broker.accept(ConnAckProperties::default()).await;
        broker.recv().await;
        let reason = ReasonProperties { reason_string: Some("not yours".into()), user: vec![] };
        let refusal = Ack { reason: ReasonCode::NotAuthorized, properties: Some(Box::new(reason)), ..ack(1) };
        broker.send_packet(Packet::PubAck(refusal)).await;
    };
    let (done, ()) = tokio::join!(publish_lines(stream, Protocol::V5, QoS::AtLeastOnce, "one"), script);
    assert_eq!(
        done.unwrap_err().to_string(),
        "the broker rejected the message: not authorized (0x87): not yours"
    );
}

#[tokio::test]
async fn no_matching_subscribers_is_success() {
    let (stream, mut broker) = connection();
    let script = async {
        broker.accept(ConnAckProperties::default()).await;
        broker.recv().await;
        broker.send_packet(Packet::PubAck(Ack { reason: ReasonCode::NoMatchingSubscribers, ..ack(1) })).await;
        broker.expect_end().await;
    };
    let (done, ()) = tokio::join!(publish_lines(stream, Protocol::V5, QoS::AtLeastOnce, "one"), script);
    done.unwrap();
}

#[tokio::test]
async fn a_connection_that_ends_before_the_acknowledgment_is_a_failure() {
    let (stream, mut broker) = connection();
    let script = async {
        broker.accept(ConnAckProperties::default()).await;
        broker.recv().await;
        drop(broker);
    };
    let (done, ()) = tokio::join!(publish_lines(stream, Protocol::V5, QoS::AtLeastOnce, "one"), script);
    assert_eq!(done.unwrap_err().to_string(), "the broker closed the connection");
}

#[tokio::test]
async fn unacknowledged_lines_are_repeated_on_a_new_session_only_with_qos_1() {
    for (qos, connections, expected) in
        [(QoS::AtLeastOnce, 11, "in 10 retries"), (QoS::ExactlyOnce, 2, "1 QoS 2 messages in flight")]
    {
        let mut brokers = tokio::task::JoinSet::new();
        let mut open = async || {
            let (stream, mut broker) = connection();
            brokers.spawn(async move {
                broker.accept(ConnAckProperties::default()).await;
                broker.recv().await
            });
            Ok(Client::connect(stream, connect(Protocol::V5), None).await?)
        };
        let first = open().await.unwrap();
        let done = send(first, async |_| open().await, &template(qos), &mut Source::lines(&b"one"[..])).await;
        assert!(done.unwrap_err().to_string().contains(expected));
        assert_eq!(brokers.len(), connections);
    }
}

#[tokio::test]
async fn a_disconnect_of_the_broker_is_explained() {
    let (stream, mut broker) = connection();
    let script = async {
        broker.accept(ConnAckProperties::default()).await;
        broker.recv().await;
        broker.send_packet(Packet::Disconnect(Disconnect::with_reason(ReasonCode::ServerShuttingDown))).await;
    };
    let (done, ()) = tokio::join!(publish_lines(stream, Protocol::V5, QoS::AtLeastOnce, "one"), script);
    assert_eq!(done.unwrap_err().to_string(), "the broker sent DISCONNECT: server shutting down (0x8b)");
}

#[tokio::test]
async fn a_refused_connection_is_explained_for_every_version() {
    for protocol in ALL {
        let (stream, mut broker) = connection();
        let script = async {
            broker.recv().await;
            let answer = ConnAck {
                session_present: false,
                reason: ReasonCode::NotAuthorized,
                properties: ConnAckProperties::default(),
            };
            broker.send_packet(Packet::ConnAck(Box::new(answer))).await;
        };
        let (done, ()) = tokio::join!(Client::connect(stream, connect(protocol), None), script);
        assert_eq!(done.unwrap_err().to_string(), "the broker refused the connection: not authorized (0x87)");
    }
}

#[tokio::test]
async fn limits_from_connack_are_respected() {
    let cases = [
        (
            ConnAckProperties { maximum_qos: Some(QoS::AtLeastOnce), ..ConnAckProperties::default() },
            "the broker's maximum QoS is 1; use a lower -q",
        ),
        (
            ConnAckProperties {
                maximum_packet_size: std::num::NonZeroU32::new(16),
                ..ConnAckProperties::default()
            },
            "a packet of 24 bytes exceeds the broker's limit of 16 bytes",
        ),
    ];
    for (properties, wanted) in cases {
        let (stream, mut broker) = connection();
        let work = publish_lines(stream, Protocol::V5, QoS::ExactlyOnce, "fourteen bytes");
        let (done, _) = tokio::join!(work, broker.accept(properties));
        assert_eq!(done.unwrap_err().to_string(), wanted);
    }
}

#[tokio::test(start_paused = true)]
async fn client_pings_and_times_out_on_a_silent_broker() {
    let (stream, mut broker) = connection();
    let script = async {
        let properties = ConnAckProperties { server_keep_alive: Some(10), ..ConnAckProperties::default() };
        broker.accept(properties).await;
        broker.expect(Packet::PingReq).await;
        broker.send_packet(Packet::PingResp).await;
        broker.expect(Packet::PingReq).await;
        tokio::time::timeout(Duration::from_secs(60), broker.recv()).await.unwrap()
    };
    let work = async {
        let (mut client, _) = Client::connect(stream, connect(Protocol::V5), None).await.unwrap();
        let error = client.receive().await.unwrap_err();
        error.to_string()
    };
    let (error, last) = tokio::join!(work, script);
    assert_eq!(error, "keep alive timed out: no response from the broker for 10s");
    assert_eq!(last, None);
}

fn subscriber_options(count: u64) -> SubscriberOptions {
    SubscriberOptions {
        subscribe: Subscribe {
            packet_id: PacketId::MIN,
            subscription_id: None,
            user: vec![],
            filters: vec![SubscribeFilter {
                filter: TopicFilter::new("a/#").unwrap(),
                options: SubscribeOptions { qos: QoS::ExactlyOnce, ..SubscribeOptions::default() },
            }],
        },
        unsubscribe: Unsubscribe { packet_id: PacketId::MAX, user: vec![], filters: vec![] },
        remove_retained: false,
        filter_out: vec![],
        count: Some(count),
        end_when_subscribed: false,
        no_retained: false,
        retained_only: false,
    }
}

/// Runs a subscriber until it exits, and returns its output.
async fn printed(
    stream: DuplexStream,
    protocol: Protocol,
    subscriber_options: SubscriberOptions,
) -> anyhow::Result<String> {
    let (client, connack) = Client::connect(stream, connect(protocol), None).await?;
    let print = Printer {
        out: Vec::new(),
        verbose: true,
        format: None,
        line_feed: true,
        probability: 1.0,
        quiet: false,
    };
    let mut subscriber = Subscriber::new(client, &connack, subscriber_options, print)?;
    subscriber.receive().await?;
    let out = String::from_utf8(subscriber.print.out.clone())?;
    subscriber.finish().await?;
    Ok(out)
}

fn suback(reason: ReasonCode) -> Packet {
    Packet::SubAck(SubAck { packet_id: PacketId::MIN, reasons: vec![reason], properties: None })
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_acknowledges_every_qos_and_prints_qos_2_once() {
    for protocol in ALL {
        let (stream, mut broker) = connection();
        let script = async {
            broker.accept(ConnAckProperties::default()).await;
            broker.expect(Packet::Subscribe(subscriber_options(3).subscribe)).await;
            broker.send_packet(suback(ReasonCode::GrantedQoS2)).await;
            broker.send_packet(publish(QoS::AtMostOnce, 0, "zero")).await;
            broker.send_packet(publish(QoS::ExactlyOnce, 7, "two")).await;
            broker.expect(Packet::PubRec(ack(7))).await;
            let Packet::Publish(again) = publish(QoS::ExactlyOnce, 7, "two") else { unreachable!() };
            broker.send_packet(Packet::Publish(Publish { dup: true, ..again })).await;
            broker.expect(Packet::PubRec(ack(7))).await;
            broker.send_packet(publish(QoS::AtLeastOnce, 8, "one")).await;
            broker.expect(Packet::PubAck(ack(8))).await;
            broker.send_packet(Packet::PubRel(ack(7))).await;
            broker.expect(Packet::PubComp(ack(7))).await;
            broker.expect_end().await;
        };
        let (out, ()) = tokio::join!(printed(stream, protocol, subscriber_options(3)), script);
        assert_eq!(out.unwrap(), "a/b zero\na/b two\na/b one\n");
    }
}

#[tokio::test(start_paused = true)]
async fn a_count_acknowledges_only_what_it_prints() {
    let (stream, mut broker) = connection();
    let script = async {
        broker.accept(ConnAckProperties::default()).await;
        broker.recv().await;
        broker.send_packet(publish_with_retain(QoS::ExactlyOnce, 1, "a/old", true)).await;
        for (qos, id, payload) in
            [(QoS::ExactlyOnce, 2, "two"), (QoS::AtLeastOnce, 3, "three"), (QoS::ExactlyOnce, 4, "four")]
        {
            broker.send_packet(publish(qos, id, payload)).await;
        }
        for id in [1, 2] {
            broker.expect(Packet::PubRec(ack(id))).await;
        }
        for id in [1, 2] {
            broker.send_packet(Packet::PubRel(ack(id))).await;
            broker.expect(Packet::PubComp(ack(id))).await;
        }
        broker.expect_end().await;
    };
    let options = SubscriberOptions { no_retained: true, ..subscriber_options(1) };
    let (out, ()) = tokio::join!(printed(stream, Protocol::V5, options), script);
    assert_eq!(out.unwrap(), "a/b two\n");
}

#[tokio::test(start_paused = true)]
async fn an_early_end_prints_what_it_has_acknowledged_and_nothing_else() {
    for (end_when_subscribed, last) in
        [(true, suback(ReasonCode::GrantedQoS2)), (false, publish(QoS::AtLeastOnce, 8, "live"))]
    {
        let (stream, mut broker) = connection();
        let script = async {
            broker.accept(ConnAckProperties::default()).await;
            broker.recv().await;
            broker.send_packet(publish_with_retain(QoS::ExactlyOnce, 7, "a/old", true)).await;
            broker.send_packet(last).await;
            broker.expect(Packet::PubRec(ack(7))).await;
            broker.send_packet(Packet::PubRel(ack(7))).await;
            broker.expect(Packet::PubComp(ack(7))).await;
            broker.expect_end().await;
        };
        let options = SubscriberOptions { end_when_subscribed, retained_only: true, ..subscriber_options(9) };
        let (out, ()) = tokio::join!(printed(stream, Protocol::V5, options), script);
        assert_eq!(out.unwrap(), "a/old x\n");
    }
}

#[tokio::test]
async fn unknown_pubrel_is_answered_with_pubcomp() {
    let (stream, mut broker) = connection();
    let script = async {
        broker.accept(ConnAckProperties::default()).await;
        broker.recv().await;
        broker.send_packet(Packet::PubRel(ack(9))).await;
        broker.expect(Packet::PubComp(Ack { reason: ReasonCode::PacketIdentifierNotFound, ..ack(9) })).await;
        broker.send_packet(publish(QoS::AtMostOnce, 0, "last")).await;
        broker.expect_end().await;
    };
    let (out, ()) = tokio::join!(printed(stream, Protocol::V5, subscriber_options(1)), script);
    assert_eq!(out.unwrap(), "a/b last\n");
}

#[tokio::test]
async fn retained_and_filtered_messages_are_left_out_as_asked() {
    let (stream, mut broker) = connection();
    let script = async {
        broker.accept(ConnAckProperties::default()).await;
        broker.recv().await;
        for (topic, retain, payload) in
            [("a/old", true, "1"), ("a/noise/x", false, "2"), ("a/new", false, "3")]
        {
            let Packet::Publish(message) = publish(QoS::AtMostOnce, 0, payload) else { unreachable!() };
            let topic = Some(TopicName::new(topic).unwrap());
            broker.send_packet(Packet::Publish(Publish { topic, retain, ..message })).await;
        }
        broker.expect_end().await;
    };
    let subscriber_options = SubscriberOptions {
        no_retained: true,
        filter_out: vec![TopicFilter::new("a/noise/#").unwrap()],
        ..subscriber_options(1)
    };
    let (out, ()) = tokio::join!(printed(stream, Protocol::V5, subscriber_options), script);
    assert_eq!(out.unwrap(), "a/new 3\n");
}

#[tokio::test]
async fn topic_aliases_are_resolved() {
    let (stream, mut broker) = connection();
    let script = async {
        broker.accept(ConnAckProperties::default()).await;
        broker.recv().await;
        let Packet::Publish(first) = publish(QoS::AtMostOnce, 0, "1") else { unreachable!() };
        let alias = std::num::NonZeroU16::new(3);
        broker.send_packet(Packet::Publish(Publish { topic_alias: alias, ..first.clone() })).await;
        broker.send_packet(Packet::Publish(Publish { topic_alias: alias, topic: None, ..first })).await;
        broker.expect_end().await;
    };
    let (out, ()) = tokio::join!(printed(stream, Protocol::V5, subscriber_options(2)), script);
    assert_eq!(out.unwrap(), "a/b 1\na/b 1\n");
}

#[tokio::test]
async fn a_refused_subscription_is_a_failure_that_names_the_filter() {
    let (stream, mut broker) = connection();
    let script = async {
        broker.accept(ConnAckProperties::default()).await;
        broker.recv().await;
        broker.send_packet(suback(ReasonCode::QuotaExceeded)).await;
    };
    let (out, ()) = tokio::join!(printed(stream, Protocol::V5, subscriber_options(1)), script);
    let wanted = "the broker rejected the subscription to a/#: quota exceeded (0x97)";
    assert_eq!(out.unwrap_err().to_string(), wanted);
}

/// Builds a PUBLISH for a retained or a live message.
fn publish_with_retain(qos: QoS, id: u16, topic: &str, retain: bool) -> Packet {
    Packet::Publish(Publish {
        dup: false,
        qos,
        retain,
        packet_id: PacketId::new(id),
        topic: Some(TopicName::new(topic.to_owned()).unwrap()),
        topic_alias: None,
        subscription_ids: Vec::new(),
        properties: Some(Box::new(MessageProperties {
            content_type: Some("text".into()),
            ..MessageProperties::default()
        })),
        payload: Bytes::from_static(b"x"),
    })
}

#[tokio::test(start_paused = true)]
async fn deletions_respect_receive_maximum_and_continue_after_a_rejection() {
    let (stream, mut broker) = connection();
    let script = async {
        let receive_maximum = std::num::NonZeroU16::new(1);
        broker.accept(ConnAckProperties { receive_maximum, ..ConnAckProperties::default() }).await;
        broker.recv().await;
        let Packet::Publish(empty) = publish(QoS::AtMostOnce, 0, "") else { unreachable!() };
        broker.send_packet(Packet::Publish(Publish { retain: true, ..empty })).await;
        for (topic, retain) in [("a/live", false), ("a/1", true), ("a/2", true)] {
            broker.send_packet(publish_with_retain(QoS::AtMostOnce, 0, topic, retain)).await;
        }
        for (topic, reason) in [("a/1", ReasonCode::NotAuthorized), ("a/2", ReasonCode::Success)] {
            let Some(Packet::Publish(deletion)) = broker.recv().await else { panic!("no PUBLISH") };
            assert_eq!(deletion.topic.as_deref(), Some(topic));
            assert!(deletion.retain && deletion.payload.is_empty());
            assert!(tokio::time::timeout(Duration::from_secs(1), broker.recv()).await.is_err());
            broker
                .send_packet(Packet::PubAck(Ack { reason, ..Ack::success(deletion.packet_id.unwrap()) }))
                .await;
        }
        broker.expect_end().await;
    };
    let options = SubscriberOptions { remove_retained: true, ..subscriber_options(4) };
    let (out, ()) = tokio::join!(printed(stream, Protocol::V5, options), script);
    let expected = "the broker rejected 1 of the deletions, starting with \"a/1\": not authorized (0x87)";
    assert_eq!(out.unwrap_err().to_string(), expected);
}

#[tokio::test(start_paused = true)]
async fn returning_deletions_neither_end_nor_block_the_removal() {
    // The first run ends with its count, and the second when no more retained messages arrive.
    for count in [2, 9] {
        let (stream, mut broker) = connection();
        let script = async {
            broker.accept(ConnAckProperties::default()).await;
            broker.recv().await;
            for topic in ["a/1", "a/2"] {
                tokio::time::sleep(Duration::from_secs(1)).await;
                broker.send_packet(publish_with_retain(QoS::AtMostOnce, 0, topic, true)).await;
                let Some(Packet::Publish(deletion)) = broker.recv().await else { panic!("no PUBLISH") };
                let puback = Packet::PubAck(Ack::success(deletion.packet_id.unwrap()));
                broker.send_packet(Packet::Publish(Publish { retain: false, ..deletion })).await;
                broker.expect(puback.clone()).await;
                broker.send_packet(puback).await;
            }
            broker.expect_end().await;
        };
        let options =
            SubscriberOptions { remove_retained: true, retained_only: true, ..subscriber_options(count) };
        let (out, ()) = tokio::join!(printed(stream, Protocol::V5, options), script);
        assert_eq!(out.unwrap(), "a/1 x\na/2 x\n");
    }
}

#[tokio::test(start_paused = true)]
async fn qos_2_over_mqtt_3_stays_within_the_limit_of_mosquitto() {
    let (stream, mut broker) = connection();
    let script = async {
        broker.accept(ConnAckProperties::default()).await;
        for id in 1..=20 {
            broker.expect(publish(QoS::ExactlyOnce, id, "")).await;
        }
        assert!(tokio::time::timeout(Duration::from_secs(1), broker.recv()).await.is_err());
        drop(broker);
    };
    let lines = "\n".repeat(21).leak();
    let (done, ()) = tokio::join!(publish_lines(stream, Protocol::V311, QoS::ExactlyOnce, lines), script);
    assert!(done.is_err());
}

#[tokio::test(start_paused = true)]
async fn max_inflight_lowers_the_window() {
    let (stream, mut broker) = connection();
    let script = async {
        broker.accept(ConnAckProperties::default()).await;
        for (id, payload) in [(1, "one"), (2, "two")] {
            broker.expect(publish(QoS::AtLeastOnce, id, payload)).await;
            assert!(tokio::time::timeout(Duration::from_secs(1), broker.recv()).await.is_err());
            broker.send_packet(Packet::PubAck(ack(id))).await;
        }
        broker.expect_end().await;
    };
    let work = async {
        let (client, connack) = Client::connect(stream, connect(Protocol::V311), None).await.unwrap();
        let template = Template { max_inflight: std::num::NonZeroU16::new(1), ..template(QoS::AtLeastOnce) };
        send((client, connack), async |error| Err(error), &template, &mut Source::lines(&b"one\ntwo"[..]))
            .await
            .unwrap();
    };
    tokio::join!(work, script);
}

#[tokio::test(start_paused = true)]
async fn retained_messages_are_copied_unchanged() {
    let (ours, mut old) = connection();
    let (theirs, mut new) = connection();
    let copying = async {
        let (source, _) = Client::connect(ours, connect(Protocol::V5), None).await.unwrap();
        let (target, consent) = Client::connect(theirs, connect(Protocol::V5), None).await.unwrap();
        copy(source, TopicFilter::new("#").unwrap(), target, &consent).await
    };
    let brokers = async {
        old.accept(ConnAckProperties::default()).await;
        new.accept(ConnAckProperties::default()).await;
        let Some(Packet::Subscribe(subscribe)) = old.recv().await else { panic!("no SUBSCRIBE") };
        assert_eq!(subscribe.filters[0].options.qos, QoS::ExactlyOnce);
        let reasons = vec![ReasonCode::GrantedQoS2];
        old.send_packet(Packet::SubAck(SubAck { packet_id: subscribe.packet_id, reasons, properties: None }))
            .await;
        old.send_packet(publish_with_retain(QoS::ExactlyOnce, 7, "a", true)).await;
        old.send_packet(publish_with_retain(QoS::AtMostOnce, 0, "now", false)).await;
        old.send_packet(publish_with_retain(QoS::AtMostOnce, 0, "b", true)).await;
        old.expect(Packet::PubRec(ack(7))).await;
        old.send_packet(Packet::PubRel(ack(7))).await;
        old.expect(Packet::PubComp(ack(7))).await;
        new.expect(publish_with_retain(QoS::ExactlyOnce, 1, "a", true)).await;
        new.expect(publish_with_retain(QoS::AtMostOnce, 0, "b", true)).await;
        new.send_packet(Packet::PubRec(ack(1))).await;
        new.expect(Packet::PubRel(ack(1))).await;
        new.send_packet(Packet::PubComp(ack(1))).await;
        old.expect_end().await;
        new.expect_end().await;
    };
    let (copied, ()) = tokio::join!(copying, brokers);
    assert_eq!(copied.unwrap(), 2);
}
