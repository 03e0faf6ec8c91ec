//! One connection, which acknowledges and records what it receives. Start at [`Client::connect`].
//!
//! It reads only while one of its methods waits, so deliveries stay unacknowledged while other clients act.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;

use anyhow::{Context as _, Result, bail, ensure};
use tokio::io::AsyncWriteExt as _;
use zwerm_harness::raw::{
    self, Connect, Connection, DISCONNECT, Frame, PINGREQ, PINGRESP, PUBACK, PUBCOMP, PUBREC, PUBREL,
    Publish, SUBACK, SUBSCRIBE, UNSUBACK,
};
use zwerm_harness::{QoS, Version};

use super::script::Options;

/// The identifier of the Subscription Identifier property.
const SUBSCRIPTION_IDENTIFIER: u8 = 0x0b;

/// One received copy of a message.
#[derive(Clone)]
pub(super) struct Delivery {
    pub(super) topic: String,
    pub(super) payload: String,
    pub(super) qos: QoS,
    pub(super) retain: bool,
    /// The subscription identifiers, sorted.
    pub(super) identifiers: Vec<u8>,
    /// The index of the last operation whose SUBACK arrived earlier on the same connection.
    pub(super) after_suback: Option<usize>,
}

#[derive(Debug)]
pub(super) struct Client {
    connection: Connection,
    version: Version,
    last_packet_id: u16,
    /// The packet IDs of its own messages whose exchanges are not complete.
    unacknowledged: BTreeSet<u16>,
    /// The packet IDs of received QoS 2 messages whose PUBREL has not arrived.
    unreleased: BTreeSet<u16>,
    /// The value for [`Delivery::after_suback`].
    pub(super) last_suback: Option<usize>,
    pub(super) deliveries: Vec<Delivery>,
}

impl Client {
    /// Returns the client and the Session Present flag.
    pub(super) async fn connect(address: SocketAddr, connect: &Connect<'_>) -> Result<(Self, bool)> {
        let mut connection = Connection::open(address).await?;
        let connack = connection.handshake(connect).await?;
        ensure!(connack.reason_code()? == 0, "the connection was rejected: {connack:x?}");
        let client = Self {
            connection,
            version: connect.version,
            last_packet_id: 0,
            unacknowledged: BTreeSet::new(),
            unreleased: BTreeSet::new(),
            last_suback: None,
            deliveries: Vec::new(),
        };
        Ok((client, connack.session_present()))
    }

    /// Sends DISCONNECT, and waits until the broker has closed the connection.
    pub(super) async fn disconnect(mut self) -> Result<()> {
        self.connection.send(&[DISCONNECT, 0]).await?;
        self.closed().await
    }

    /// Ends the connection without a DISCONNECT, and waits until the broker has noticed.
    pub(super) async fn abort(self) -> Result<()> {
        let mut stream = self.connection.into_stream();
        stream.shutdown().await?;
        Connection::over(stream).until_closed().await.map(drop)
    }

    /// Waits until the broker has closed the connection.
    pub(super) async fn closed(mut self) -> Result<()> {
        self.connection.until_closed().await.map(drop)
    }

    /// Waits until the broker has read everything that was sent.
    pub(super) async fn ping(&mut self) -> Result<()> {
        self.request(&[PINGREQ, 0], PINGRESP).await.map(drop)
    }

    /// Returns the reason code. It reads nothing that follows the SUBACK.
    pub(super) async fn subscribe(&mut self, filter: &str, options: Options) -> Result<u8> {
        let properties = match (self.version, options.identifier) {
            (Version::V311, _) => vec![],
            (Version::V5, None) => vec![0],
            (Version::V5, Some(identifier)) => vec![2, SUBSCRIPTION_IDENTIFIER, identifier],
        };
        let flags = options.qos as u8
            | (u8::from(options.no_local) << 2)
            | (u8::from(options.retain_as_published) << 3)
            | (options.retain_handling << 4);
        let packet_id = self.packet_id().to_be_bytes();
        let packet = raw::packet(SUBSCRIBE, &[&packet_id, &properties, &raw::string(filter), &[flags]]);
        self.request(&packet, SUBACK).await?.body.last().copied().context("the SUBACK is empty")
    }

    /// Returns the reason code, which MQTT 3.1.1 lacks.
    pub(super) async fn unsubscribe(&mut self, filter: &str) -> Result<Option<u8>> {
        let packet = raw::unsubscribe(self.version, self.packet_id(), &[filter]);
        let unsuback = self.request(&packet, UNSUBACK).await?;
        Ok(unsuback.body.last().copied().filter(|_| self.version == Version::V5))
    }

    /// Sends the messages in one write, with new packet IDs, and completes their exchanges.
    pub(super) async fn publish(&mut self, messages: &[Publish<'_>]) -> Result<()> {
        let mut bytes = Vec::new();
        for message in messages {
            let packet_id = self.packet_id();
            bytes.extend(Publish { packet_id, ..*message }.encode(self.version));
            if message.qos != QoS::Zero {
                self.unacknowledged.insert(packet_id);
            }
        }
        self.connection.send(&bytes).await?;
        self.receive_until(|client| client.unacknowledged.is_empty()).await
    }

    pub(super) fn has_open_exchanges(&self) -> bool {
        !self.unreleased.is_empty()
    }

    pub(super) async fn receive_until(&mut self, is_done: impl Fn(&Self) -> bool) -> Result<()> {
        while !is_done(self) {
            let frame = self.connection.next().await?;
            self.handle(&frame).await?;
        }
        Ok(())
    }

    async fn request(&mut self, packet: &[u8], response: u8) -> Result<Frame> {
        self.connection.send(packet).await?;
        loop {
            let frame = self.connection.next().await?;
            if frame.first_byte == response {
                return Ok(frame);
            }
            self.handle(&frame).await?;
        }
    }

    async fn handle(&mut self, frame: &Frame) -> Result<()> {
        match frame.first_byte {
            _ if frame.is_publish() => self.handle_publish(frame).await,
            PUBREL => {
                ensure!(self.unreleased.remove(&frame.packet_id()?), "unexpected PUBREL {frame:x?}");
                self.connection.send(&raw::ack(PUBCOMP, frame.packet_id()?)).await
            }
            PUBACK | PUBREC | PUBCOMP if frame.reason_code()? >= 0x80 => bail!("rejected: {frame:x?}"),
            PUBREC => self.connection.send(&raw::ack(PUBREL, frame.packet_id()?)).await,
            PUBACK | PUBCOMP if self.unacknowledged.remove(&frame.packet_id()?) => Ok(()),
            _ => bail!("unexpected packet {frame:x?}"),
        }
    }

    async fn handle_publish(&mut self, frame: &Frame) -> Result<()> {
        let message = frame.message(self.version)?;
        // The properties and their length lie between the packet ID and the payload.
        let start = 2 + message.topic.len() + if message.qos == QoS::Zero { 0 } else { 2 };
        let properties = &frame.body[start..frame.body.len() - message.payload.len()];
        let mut identifiers = Vec::new();
        for property in properties.get(1..).unwrap_or_default().chunks(2) {
            let &[SUBSCRIPTION_IDENTIFIER, identifier] = property else {
                bail!("unexpected property in {frame:x?}");
            };
            identifiers.push(identifier);
        }
        identifiers.sort_unstable();
        self.deliveries.push(Delivery {
            topic: message.topic,
            payload: String::from_utf8(message.payload.to_vec())?,
            qos: message.qos,
            retain: message.retain,
            identifiers,
            after_suback: self.last_suback,
        });
        match message.qos {
            QoS::Zero => Ok(()),
            QoS::One => self.connection.send(&raw::ack(PUBACK, message.packet_id)).await,
            QoS::Two => {
                self.unreleased.insert(message.packet_id);
                self.connection.send(&raw::ack(PUBREC, message.packet_id)).await
            }
        }
    }

    fn packet_id(&mut self) -> u16 {
        self.last_packet_id += 1;
        self.last_packet_id
    }
}

impl fmt::Debug for Delivery {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?} QoS {}", self.payload, self.qos as u8)?;
        if self.retain {
            write!(formatter, " RETAIN")?;
        }
        if !self.identifiers.is_empty() {
            write!(formatter, " IDs {:?}", self.identifiers)?;
        }
        self.after_suback.map_or(Ok(()), |index| write!(formatter, " after SUBACK {index}"))
    }
}
