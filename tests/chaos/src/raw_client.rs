//! An MQTT client that can send requests before the CONNACK and reuses its packet IDs at once, which rumqttc cannot.
//!
//! It records every packet in the history. Its owner decides when to read, publish and give up. Start at
//! `RawClient::open`.

use std::rc::Rc;
use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use zwerm_harness::raw::{
    self, CONNACK, Connect, DISCONNECT, Frame, PINGREQ, PUBACK, PUBCOMP, PUBREC, PUBREL, Publish, SUBACK,
};
use zwerm_harness::{QoS, Version};
use zwerm_oracle::{Ending, EventKind, Filter, Granted, RetainedRead, Stage, Will};

use crate::client::message_number;
use crate::network::Side;
use crate::small_queue;
use crate::world::World;

const KEEP_ALIVE_SECS: u16 = 10;
/// The packet ID of every SUBSCRIBE, which no PUBLISH uses.
const SUBSCRIBE_ID: u16 = u16::MAX;
/// The lowest reason code that indicates a failure.
const MIN_ERROR_CODE: u8 = 0x80;
const SESSION_TAKEN_OVER: u8 = 0x8e;

/// The options of all connections of a client.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RawOptions {
    pub(crate) version: Version,
    /// The session expiry interval in seconds. With MQTT 3.1.1, it is 0 or `u32::MAX`.
    pub(crate) expiry: u32,
    /// The number of packet IDs that its messages share.
    pub(crate) packet_ids: u16,
    pub(crate) receive_maximum: Option<u16>,
    /// Whether it logs in as the user of [`small_queue`].
    pub(crate) has_small_queue: bool,
    /// The filter of its only subscription, which has QoS 2.
    pub(crate) filter: &'static str,
}

/// A message that has not been acknowledged completely.
#[derive(Debug)]
struct Inflight {
    message: u64,
    packet_id: u16,
    topic: Arc<str>,
    qos: QoS,
    retain: bool,
    /// Whether its PUBREC has arrived.
    is_received: bool,
}

/// A client and its side of the session.
pub(crate) struct RawClient {
    world: Rc<World>,
    id: Arc<str>,
    options: RawOptions,
    /// The number of the latest connection.
    connection: u32,
    /// The in-flight messages, in publish order.
    inflight: Vec<Inflight>,
    is_subscribed: bool,
}

/// A connection that may not have been accepted yet.
pub(crate) struct Socket {
    stream: raw::Connection,
    is_accepted: bool,
    has_sent_subscribe: bool,
}

impl Socket {
    /// Returns whether the CONNACK has arrived.
    pub(crate) fn is_accepted(&self) -> bool {
        self.is_accepted
    }

    /// Returns the next packet. It is cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Frame> {
        self.stream.next().await
    }

    pub(crate) async fn ping(&mut self) -> Result<()> {
        self.stream.send(&[PINGREQ, 0]).await
    }
}

impl RawClient {
    /// Creates a client that has not connected yet.
    pub(crate) fn new(world: Rc<World>, id: &str, options: RawOptions) -> Self {
        Self { world, id: id.into(), options, connection: 0, inflight: Vec::new(), is_subscribed: false }
    }

    /// Returns whether the subscription is acknowledged and no message is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.is_subscribed && self.inflight.is_empty()
    }

    fn record(&self, what: EventKind) {
        self.world.record(&self.id, self.connection, what);
    }

    /// Opens a TCP connection. It is cancel safe, and `RawClient::close` must follow if it succeeds.
    ///
    /// # Errors
    /// The node refuses the connection.
    pub(crate) async fn open(&mut self, node: Side) -> Result<Socket> {
        let stream = raw::Connection::open(self.world.address(node)?).await?;
        self.connection += 1;
        self.world.record_target(&self.id, self.connection, node);
        Ok(Socket { stream, is_accepted: false, has_sent_subscribe: false })
    }

    /// Sends CONNECT, the unfinished exchanges of the session and any SUBSCRIBE, without waiting for an answer.
    ///
    /// # Errors
    /// The connection has closed.
    pub(crate) async fn connect(
        &mut self,
        socket: &mut Socket,
        clean: bool,
        will: Option<Will>,
    ) -> Result<()> {
        let RawOptions { version, expiry, receive_maximum, has_small_queue, .. } = self.options;
        if clean {
            self.inflight.clear();
            self.is_subscribed = false;
        }
        let mut connect = Connect {
            clean_start: clean,
            keep_alive: KEEP_ALIVE_SECS,
            session_expiry: Some(expiry),
            receive_maximum,
            will: will.as_ref().map(encodable_will).transpose()?,
            ..Connect::new(version, &self.id)
        };
        self.record(EventKind::Connect { clean, expiry, will });
        if let Some(limit) = receive_maximum {
            self.record(EventKind::ReceiveMaximum(limit));
        }
        if has_small_queue {
            connect = connect.with_login(small_queue::USER, small_queue::PASSWORD);
            self.record(EventKind::QueueLimit(small_queue::LIMIT));
        }
        let mut packets = connect.encode();
        for sent in &self.inflight {
            packets.extend(match sent.is_received {
                true => raw::ack(PUBREL, sent.packet_id),
                false => self.record_publish(sent, true),
            });
        }
        socket.stream.send(&packets).await?;
        self.subscribe(socket).await
    }

    async fn subscribe(&self, socket: &mut Socket) -> Result<()> {
        if self.is_subscribed || socket.has_sent_subscribe {
            return Ok(());
        }
        socket.has_sent_subscribe = true;
        let RawOptions { version, filter, .. } = self.options;
        let recorded =
            Filter { filter: filter.into(), qos: 2, no_local: false, retained: RetainedRead::Always };
        self.record(EventKind::Subscribe { packet_id: SUBSCRIBE_ID, filters: vec![recorded] });
        socket.stream.send(&raw::subscribe(version, SUBSCRIBE_ID, &[filter], QoS::Two)).await
    }

    /// Publishes a new message with the lowest free packet ID. Returns `false` if there is none.
    ///
    /// # Errors
    /// The connection has closed.
    pub(crate) async fn publish(
        &mut self,
        socket: &mut Socket,
        topic: &Arc<str>,
        qos: QoS,
        retain: bool,
    ) -> Result<bool> {
        let is_free = |id: &u16| self.inflight.iter().all(|sent| sent.packet_id != *id);
        let Some(packet_id) = (1..=self.options.packet_ids).find(is_free) else { return Ok(false) };
        let message = self.world.next_message_number();
        let sent = Inflight { message, packet_id, topic: Arc::clone(topic), qos, retain, is_received: false };
        let packet = self.record_publish(&sent, false);
        self.inflight.push(sent);
        socket.stream.send(&packet).await.map(|()| true)
    }

    /// Records a PUBLISH, and returns its bytes.
    fn record_publish(&self, sent: &Inflight, dup: bool) -> Vec<u8> {
        let Inflight { message, packet_id, ref topic, qos, retain, .. } = *sent;
        self.record(EventKind::Publish {
            message,
            packet_id: Some(packet_id),
            topic: Arc::clone(topic),
            qos: qos as u8,
            retain,
            empty: false,
            expires: false,
        });
        let payload = message.to_string();
        Publish { topic, payload: payload.as_bytes(), qos, packet_id, retain, dup }
            .encode(self.options.version)
    }

    /// Records a packet and answers it.
    ///
    /// # Errors
    /// The packet ends the connection or is malformed, or the connection has closed.
    pub(crate) async fn handle(&mut self, socket: &mut Socket, frame: &Frame) -> Result<()> {
        let answer = match frame.first_byte {
            CONNACK => return self.connected(socket, frame).await,
            DISCONNECT => {
                let reason = frame.reason_code()?;
                if reason == SESSION_TAKEN_OVER {
                    self.record(EventKind::TakenOver);
                }
                bail!("disconnected by the server: {reason:#04x}")
            }
            SUBACK => {
                let code = *frame.body.last().context("the SUBACK is empty")?;
                self.is_subscribed = code < MIN_ERROR_CODE;
                let granted = if self.is_subscribed { Granted::QoS(code) } else { Granted::Refused };
                self.record(EventKind::SubAck { packet_id: frame.packet_id()?, granted: vec![granted] });
                if !self.is_subscribed {
                    bail!("subscription refused: {code:#04x}");
                }
                None
            }
            PUBACK => self.acknowledged(frame, Stage::PubAck)?,
            PUBREC => self.acknowledged(frame, Stage::PubRec)?,
            PUBCOMP => self.acknowledged(frame, Stage::PubComp)?,
            PUBREL => {
                let packet_id = frame.packet_id()?;
                self.record(EventKind::Released { packet_id });
                Some(raw::ack(PUBCOMP, packet_id))
            }
            _ if frame.is_publish() => self.delivered(frame)?,
            _ => None,
        };
        socket.stream.send(&answer.unwrap_or_default()).await
    }

    async fn connected(&mut self, socket: &mut Socket, connack: &Frame) -> Result<()> {
        let reason = connack.reason_code()?;
        if reason != 0 {
            self.record(EventKind::Refused { reason });
            bail!("refused: {reason:#04x}");
        }
        let present = connack.session_present();
        self.record(EventKind::ConnAck { present, expiry: None });
        socket.is_accepted = true;
        self.is_subscribed &= present;
        self.subscribe(socket).await
    }

    /// Records an acknowledgment, and returns the answer to it.
    fn acknowledged(&mut self, frame: &Frame, stage: Stage) -> Result<Option<Vec<u8>>> {
        let packet_id = frame.packet_id()?;
        // A PUBCOMP has an error code if an earlier one was lost with its connection.
        let success = stage == Stage::PubComp || frame.reason_code()? < MIN_ERROR_CODE;
        self.record(EventKind::Acknowledged { packet_id, stage, success });
        if stage != Stage::PubRec || !success {
            self.inflight.retain(|sent| sent.packet_id != packet_id);
            return Ok(None);
        }
        if let Some(sent) = self.inflight.iter_mut().find(|sent| sent.packet_id == packet_id) {
            sent.is_received = true;
        }
        Ok(Some(raw::ack(PUBREL, packet_id)))
    }

    /// Records a delivery, and returns its acknowledgment.
    fn delivered(&self, frame: &Frame) -> Result<Option<Vec<u8>>> {
        let message = frame.message(self.options.version)?;
        let packet_id = (message.qos != QoS::Zero).then_some(message.packet_id);
        self.record(EventKind::Delivered {
            message: message_number(&message.payload),
            topic: message.topic.as_str().into(),
            qos: message.qos as u8,
            retain: message.retain,
            dup: message.dup,
            packet_id,
        });
        let kind = if message.qos == QoS::Two { PUBREC } else { PUBACK };
        Ok(packet_id.map(|packet_id| raw::ack(kind, packet_id)))
    }

    /// Closes a connection without a DISCONNECT. `how` describes the cause for the report.
    pub(crate) fn close(&self, socket: Socket, how: String) {
        drop(socket);
        self.world.record_ending(how);
        self.record(EventKind::End(Ending::Lost));
    }
}

fn encodable_will(will: &Will) -> Result<zwerm_harness::Will> {
    let qos = *QoS::ALL.get(usize::from(will.qos)).context("invalid QoS")?;
    Ok(zwerm_harness::Will {
        topic: will.topic.to_string(),
        payload: will.message.to_string(),
        qos,
        retain: will.retain,
    })
}
