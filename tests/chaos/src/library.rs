//! A common interface to rumqttc's MQTT 3.1.1 and 5.0 clients that exposes the packets on the wire.
//!
//! All workarounds for rumqttc's handling of persistent sessions are in `Library::prepare`:
//! * When a connection closes, rumqttc forgets which QoS 2 messages it has received, and then treats the server's
//!   PUBREL as an error on every reconnect. The packet IDs are restored.
//! * In MQTT 5.0 it resends unacknowledged messages in packet ID order rather than publish order. They are sorted.
//! * It sends requests that were queued on a broken connection on the next one, regardless of the session. All except
//!   PUBLISH and PUBREL are dropped.
//!
//! Start at `Library::poll`.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use rumqttc::v5::mqttbytes::{self as m5, v5 as p5};
use rumqttc::{self as v4, v5};
use zwerm_oracle::{Granted, Stage, Will};

/// rumqttc's in-flight limit, which is higher than any client's window.
const MAX_INFLIGHT: u16 = 200;
/// The capacity of rumqttc's request queue.
const REQUEST_CAPACITY: usize = 256;
/// The timeout for the CONNACK, in seconds.
const CONNECT_TIMEOUT_SECS: u64 = 5;

/// The MQTT protocol version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Version {
    V311,
    V5,
}

/// The options of a connection.
#[derive(Debug, Clone)]
pub(crate) struct Options {
    pub(crate) id: Arc<str>,
    pub(crate) version: Version,
    pub(crate) clean: bool,
    /// The session expiry interval in seconds. It applies only to MQTT 5.0.
    pub(crate) expiry: u32,
    /// A connection that is silent for twice this long is closed.
    pub(crate) keep_alive: Duration,
    pub(crate) will: Option<Will>,
}

/// A packet that was sent or received.
#[derive(Debug)]
pub(crate) enum Packet {
    ConnAck { present: bool, expiry: Option<u32> },
    SentPublish(u16),
    SentSubscribe(u16),
    SentDisconnect,
    SubAck { packet_id: u16, granted: Vec<Granted> },
    Acknowledged { packet_id: u16, stage: Stage, success: bool },
    Publish(Incoming),
    PubRel(u16),
}

/// A received PUBLISH.
#[derive(Debug)]
pub(crate) struct Incoming {
    pub(crate) topic: String,
    pub(crate) payload: Bytes,
    pub(crate) qos: u8,
    pub(crate) retain: bool,
    pub(crate) dup: bool,
    pub(crate) packet_id: u16,
}

/// The reason why a connection closed or could not be established.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The CONNACK had an error code, given by its name in rumqttc.
    Refused(String),
    /// The server closed the connection.
    Closed,
    /// Any other error, with rumqttc's message.
    Broken(String),
}

/// The event loop of a rumqttc client.
pub(crate) enum Library {
    V311(Box<v4::EventLoop>),
    V5(Box<v5::EventLoop>),
}

/// A handle for sending requests to a `Library` while another task polls it.
#[derive(Debug, Clone)]
pub(crate) enum Requests {
    V311(v4::AsyncClient),
    V5(v5::AsyncClient),
}

impl Library {
    /// Creates a client that is not connected yet.
    pub(crate) fn new(options: &Options, address: SocketAddr) -> (Self, Requests) {
        match options.version {
            Version::V311 => {
                let (client, mut eventloop) =
                    v4::AsyncClient::new(options_v311(options, address), REQUEST_CAPACITY);
                eventloop.network_options.set_connection_timeout(CONNECT_TIMEOUT_SECS);
                (Self::V311(Box::new(eventloop)), Requests::V311(client))
            }
            Version::V5 => {
                let (client, eventloop) =
                    v5::AsyncClient::new(options_v5(options, address), REQUEST_CAPACITY);
                (Self::V5(Box::new(eventloop)), Requests::V5(client))
            }
        }
    }

    /// Drops the current connection, if any, and prepares the next one to `address`. `order` maps the packet ID of an
    /// unacknowledged message to its position in publish order. `received` contains the QoS 2 packet IDs for which the
    /// server may send or resend a PUBREL.
    pub(crate) fn prepare(
        &mut self,
        options: &Options,
        address: SocketAddr,
        order: impl Fn(u16) -> Option<usize>,
        received: &BTreeSet<u16>,
    ) {
        let position = |packet_id: u16| order(packet_id).unwrap_or(usize::MAX);
        match self {
            Self::V311(eventloop) => {
                eventloop.clean();
                eventloop.mqtt_options = options_v311(options, address);
                let pending = std::mem::take(&mut eventloop.pending);
                let mut retries: Vec<_> =
                    pending.into_iter().filter_map(|it| Some((position(id_v311(&it)?), it))).collect();
                retries.sort_by_key(|(position, _)| *position);
                eventloop.pending = retries.into_iter().map(|(_, request)| request).collect();
                for packet_id in received {
                    let mut publish = v4::Publish::new("", v4::QoS::ExactlyOnce, []);
                    publish.pkid = *packet_id;
                    let _ = eventloop.state.handle_incoming_packet(v4::Packet::Publish(publish));
                }
                eventloop.state.events.clear();
            }
            Self::V5(eventloop) => {
                eventloop.clean();
                eventloop.options = options_v5(options, address);
                let pending = std::mem::take(&mut eventloop.pending);
                let mut retries: Vec<_> =
                    pending.into_iter().filter_map(|it| Some((position(id_v5(&it)?), it))).collect();
                retries.sort_by_key(|(position, _)| *position);
                eventloop.pending = retries.into_iter().map(|(_, request)| request).collect();
                for packet_id in received {
                    let mut publish = p5::Publish::new("", m5::QoS::ExactlyOnce, Bytes::new(), None);
                    publish.pkid = *packet_id;
                    let _ = eventloop.state.handle_incoming_packet(p5::Packet::Publish(publish));
                }
                eventloop.state.events.clear();
            }
        }
    }

    /// Returns the next packet, or `None` for an irrelevant one. Connects first if necessary.
    ///
    /// # Errors
    /// The connection has closed. `Library::drain_packets` returns the packets that were read before that.
    pub(crate) async fn poll(&mut self) -> Result<Option<Packet>, Failure> {
        match self {
            Self::V311(eventloop) => eventloop.poll().await.map(from_v311).map_err(|error| match error {
                v4::ConnectionError::ConnectionRefused(code) => Failure::Refused(format!("{code:?}")),
                v4::ConnectionError::MqttState(v4::StateError::ConnectionAborted) => Failure::Closed,
                other => Failure::Broken(other.to_string()),
            }),
            Self::V5(eventloop) => eventloop.poll().await.map(from_v5).map_err(|error| match error {
                v5::ConnectionError::ConnectionRefused(code) => Failure::Refused(format!("{code:?}")),
                v5::ConnectionError::MqttState(v5::StateError::ConnectionAborted) => Failure::Closed,
                other => Failure::Broken(other.to_string()),
            }),
        }
    }

    /// Closes the socket, if any, without a DISCONNECT.
    pub(crate) fn close(&mut self) {
        match self {
            Self::V311(eventloop) => eventloop.clean(),
            Self::V5(eventloop) => eventloop.clean(),
        }
    }

    /// Returns the packets of a closed connection that were read but not yet returned.
    pub(crate) fn drain_packets(&mut self) -> Vec<Packet> {
        match self {
            Self::V311(eventloop) => eventloop.state.events.drain(..).filter_map(from_v311).collect(),
            Self::V5(eventloop) => eventloop.state.events.drain(..).filter_map(from_v5).collect(),
        }
    }
}

impl Requests {
    /// Queues a PUBLISH.
    ///
    /// # Errors
    /// The request queue is full.
    pub(crate) fn publish(&self, topic: &str, qos: u8, retain: bool, payload: String) -> Result<()> {
        match self {
            Self::V311(client) => client.try_publish(topic, qos_v311(qos), retain, payload)?,
            Self::V5(client) => client.try_publish(topic, qos_v5(qos), retain, payload)?,
        }
        Ok(())
    }

    /// Queues a SUBSCRIBE with one filter.
    ///
    /// # Errors
    /// The request queue is full.
    pub(crate) fn subscribe(&self, filter: &str, qos: u8) -> Result<()> {
        match self {
            Self::V311(client) => client.try_subscribe(filter, qos_v311(qos)).context("subscribing"),
            Self::V5(client) => client.try_subscribe(filter, qos_v5(qos)).context("subscribing"),
        }
    }

    /// Queues a DISCONNECT that discards the will.
    ///
    /// # Errors
    /// The request queue is full.
    pub(crate) fn disconnect(&self) -> Result<()> {
        match self {
            Self::V311(client) => client.try_disconnect().context("disconnecting"),
            Self::V5(client) => client.try_disconnect().context("disconnecting"),
        }
    }
}

fn options_v311(options: &Options, address: SocketAddr) -> v4::MqttOptions {
    let mut raw = v4::MqttOptions::new(&*options.id, address.ip().to_string(), address.port());
    raw.set_keep_alive(options.keep_alive).set_clean_session(options.clean).set_inflight(MAX_INFLIGHT);
    if let Some(will) = &options.will {
        let payload = will.message.to_string();
        raw.set_last_will(v4::LastWill::new(&*will.topic, payload, qos_v311(will.qos), will.retain));
    }
    raw
}

fn options_v5(options: &Options, address: SocketAddr) -> v5::MqttOptions {
    let mut raw = v5::MqttOptions::new(&*options.id, address.ip().to_string(), address.port());
    raw.set_keep_alive(options.keep_alive)
        .set_clean_start(options.clean)
        .set_connection_timeout(CONNECT_TIMEOUT_SECS);
    raw.set_session_expiry_interval(Some(options.expiry)).set_outgoing_inflight_upper_limit(MAX_INFLIGHT);
    if let Some(will) = &options.will {
        let properties = p5::LastWillProperties {
            delay_interval: Some(will.delay),
            payload_format_indicator: None,
            message_expiry_interval: None,
            content_type: None,
            response_topic: None,
            correlation_data: None,
            user_properties: Vec::new(),
        };
        let topic = &*will.topic;
        let payload = will.message.to_string();
        raw.set_last_will(p5::LastWill::new(topic, payload, qos_v5(will.qos), will.retain, Some(properties)));
    }
    raw
}

fn qos_v311(qos: u8) -> v4::QoS {
    match qos {
        0 => v4::QoS::AtMostOnce,
        1 => v4::QoS::AtLeastOnce,
        _ => v4::QoS::ExactlyOnce,
    }
}

fn qos_v5(qos: u8) -> m5::QoS {
    match qos {
        0 => m5::QoS::AtMostOnce,
        1 => m5::QoS::AtLeastOnce,
        _ => m5::QoS::ExactlyOnce,
    }
}

/// Returns the packet ID of a request that is resent on the next connection, which is 0 if it has none yet.
fn id_v311(request: &v4::Request) -> Option<u16> {
    match request {
        v4::Request::Publish(publish) => Some(publish.pkid),
        v4::Request::PubRel(pubrel) => Some(pubrel.pkid),
        _ => None,
    }
}

fn id_v5(request: &v5::Request) -> Option<u16> {
    match request {
        v5::Request::Publish(publish) => Some(publish.pkid),
        v5::Request::PubRel(pubrel) => Some(pubrel.pkid),
        _ => None,
    }
}

fn from_v311(event: v4::Event) -> Option<Packet> {
    let packet = match event {
        v4::Event::Outgoing(v4::Outgoing::Publish(id)) => return Some(Packet::SentPublish(id)),
        v4::Event::Outgoing(v4::Outgoing::Subscribe(id)) => return Some(Packet::SentSubscribe(id)),
        v4::Event::Outgoing(v4::Outgoing::Disconnect) => return Some(Packet::SentDisconnect),
        v4::Event::Outgoing(_) => return None,
        v4::Event::Incoming(packet) => packet,
    };
    let acknowledged = |packet_id, stage| Some(Packet::Acknowledged { packet_id, stage, success: true });
    match packet {
        v4::Packet::ConnAck(ack) => Some(Packet::ConnAck { present: ack.session_present, expiry: None }),
        v4::Packet::SubAck(ack) => {
            let granted = ack.return_codes.iter().map(|code| match code {
                v4::SubscribeReasonCode::Success(qos) => Granted::QoS(*qos as u8),
                v4::SubscribeReasonCode::Failure => Granted::Refused,
            });
            Some(Packet::SubAck { packet_id: ack.pkid, granted: granted.collect() })
        }
        v4::Packet::PubAck(ack) => acknowledged(ack.pkid, Stage::PubAck),
        v4::Packet::PubRec(ack) => acknowledged(ack.pkid, Stage::PubRec),
        v4::Packet::PubComp(ack) => acknowledged(ack.pkid, Stage::PubComp),
        v4::Packet::PubRel(pubrel) => Some(Packet::PubRel(pubrel.pkid)),
        v4::Packet::Publish(publish) => Some(Packet::Publish(Incoming {
            topic: publish.topic,
            payload: publish.payload,
            qos: publish.qos as u8,
            retain: publish.retain,
            dup: publish.dup,
            packet_id: publish.pkid,
        })),
        _ => None,
    }
}

fn from_v5(event: v5::Event) -> Option<Packet> {
    let packet = match event {
        v5::Event::Outgoing(v4::Outgoing::Publish(id)) => return Some(Packet::SentPublish(id)),
        v5::Event::Outgoing(v4::Outgoing::Subscribe(id)) => return Some(Packet::SentSubscribe(id)),
        v5::Event::Outgoing(v4::Outgoing::Disconnect) => return Some(Packet::SentDisconnect),
        v5::Event::Outgoing(_) => return None,
        v5::Event::Incoming(packet) => packet,
    };
    let acknowledged = |packet_id, stage, success| Some(Packet::Acknowledged { packet_id, stage, success });
    match packet {
        p5::Packet::ConnAck(ack) => {
            let expiry = ack.properties.and_then(|properties| properties.session_expiry_interval);
            Some(Packet::ConnAck { present: ack.session_present, expiry })
        }
        p5::Packet::SubAck(ack) => {
            let granted = ack.return_codes.iter().map(|code| match code {
                p5::SubscribeReasonCode::Success(qos) => Granted::QoS(*qos as u8),
                _ => Granted::Refused,
            });
            Some(Packet::SubAck { packet_id: ack.pkid, granted: granted.collect() })
        }
        p5::Packet::PubAck(ack) => {
            let success =
                matches!(ack.reason, p5::PubAckReason::Success | p5::PubAckReason::NoMatchingSubscribers);
            acknowledged(ack.pkid, Stage::PubAck, success)
        }
        p5::Packet::PubRec(ack) => {
            let success =
                matches!(ack.reason, p5::PubRecReason::Success | p5::PubRecReason::NoMatchingSubscribers);
            acknowledged(ack.pkid, Stage::PubRec, success)
        }
        // 0x92, Packet Identifier Not Found: the server had sent PUBCOMP before, and it was lost with a connection.
        p5::Packet::PubComp(ack) => acknowledged(ack.pkid, Stage::PubComp, true),
        p5::Packet::PubRel(pubrel) => Some(Packet::PubRel(pubrel.pkid)),
        p5::Packet::Publish(publish) => Some(Packet::Publish(Incoming {
            topic: String::from_utf8_lossy(&publish.topic).into_owned(),
            payload: publish.payload,
            qos: publish.qos as u8,
            retain: publish.retain,
            dup: publish.dup,
            packet_id: publish.pkid,
        })),
        _ => None,
    }
}
