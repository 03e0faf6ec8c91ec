//! An MQTT 5.0 client that reports what a broker allows, instead of treating a denial as an error.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use anyhow::{Context as _, Result, ensure};
use zwerm_harness::raw::{self, Connect, Frame, PUBACK, Publish, SUBACK, UNSUBACK};
use zwerm_harness::{Message, QoS, Version, Will};

/// The fields of a CONNECT packet.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Login<'a> {
    pub(super) client_id: &'a str,
    /// User name and password.
    pub(super) user: Option<(&'a str, &'a str)>,
    pub(super) will_topic: Option<&'a str>,
}

impl<'a> Login<'a> {
    pub(super) fn anonymous(client_id: &'a str) -> Self {
        Self { client_id, ..Self::default() }
    }

    pub(super) fn user(client_id: &'a str, name: &'a str, password: &'a str) -> Self {
        Self { client_id, user: Some((name, password)), will_topic: None }
    }
}

/// Dropping it closes the socket without a DISCONNECT, so that the will is published.
#[derive(Debug)]
pub(super) struct Connection {
    raw: raw::Connection,
    /// The messages that have arrived and have not been returned yet.
    received: Vec<Message>,
}

impl Connection {
    /// Connects, or returns `None` if the broker refuses the client.
    pub(super) async fn open(port: u16, login: Login<'_>) -> Result<Option<Self>> {
        let will = |topic: &str| Will {
            topic: topic.into(),
            payload: "offline".into(),
            qos: QoS::Zero,
            retain: false,
        };
        let mut connect =
            Connect { will: login.will_topic.map(will), ..Connect::new(Version::V5, login.client_id) };
        if let Some((name, password)) = login.user {
            connect = connect.with_login(name, password);
        }
        let mut raw = raw::Connection::open((Ipv4Addr::LOCALHOST, port).into()).await?;
        let reason = raw.handshake(&connect).await?.reason_code()?;
        ensure!(matches!(reason, 0 | 0x85..=0x87), "{login:?} got CONNACK {reason:#x}");
        Ok((reason == 0).then_some(Self { raw, received: Vec::new() }))
    }

    /// Connects a client that must be admitted.
    pub(super) async fn admitted(port: u16, login: Login<'_>) -> Result<Self> {
        Self::open(port, login).await?.with_context(|| format!("{login:?} was refused"))
    }

    /// Publishes to each topic with QoS 1, and returns the topics that were accepted.
    pub(super) async fn publish(&mut self, topics: &[&str], retain: bool) -> Result<BTreeSet<String>> {
        let mut accepted = BTreeSet::new();
        // Both brokers accept this many unacknowledged messages.
        for batch in topics.chunks(16) {
            for (id, topic) in (1..).zip(batch) {
                self.raw
                    .send(&Publish { retain, ..Publish::new(topic, b"x", QoS::One, id) }.encode(Version::V5))
                    .await?;
            }
            for _ in batch {
                let ack = self.expect(PUBACK).await?;
                if ack.reason_code()? < 0x80 {
                    accepted.insert(batch[usize::from(ack.packet_id()?) - 1].to_owned());
                }
            }
        }
        Ok(accepted)
    }

    /// Subscribes with QoS 0, and returns the filters that were granted.
    pub(super) async fn subscribe(&mut self, filters: &[&str]) -> Result<BTreeSet<String>> {
        self.raw.send(&raw::subscribe(Version::V5, 1, filters, QoS::Zero)).await?;
        let ack = self.expect(SUBACK).await?.body;
        let reasons = &ack[ack.len() - filters.len()..];
        let granted = filters.iter().zip(reasons).filter(|(_, reason)| **reason < 0x80);
        Ok(granted.map(|(filter, _)| (*filter).to_owned()).collect())
    }

    /// Ends subscriptions, and returns the topics of the retained messages that they have delivered.
    pub(super) async fn unsubscribe(&mut self, filters: &[&str]) -> Result<BTreeSet<String>> {
        // Both brokers queue retained messages with the SUBACK and send them before they complete an UNSUBSCRIBE.
        self.raw.send(&raw::unsubscribe(Version::V5, 1, filters)).await?;
        self.expect(UNSUBACK).await?;
        Ok(self.received.drain(..).filter(|message| message.retain).map(|message| message.topic).collect())
    }

    /// Waits for a message on a topic, and returns the topics of the messages before it.
    pub(super) async fn before(&mut self, fence: &str) -> Result<Vec<String>> {
        while !self.received.iter().any(|message| message.topic == fence) {
            self.received.push(self.raw.next().await?.message(Version::V5)?);
        }
        Ok(self.received.drain(..).map(|message| message.topic).take_while(|topic| topic != fence).collect())
    }

    /// Returns the next packet with this first byte, and keeps the messages that arrive before it.
    async fn expect(&mut self, first_byte: u8) -> Result<Frame> {
        loop {
            let frame = self.raw.next().await?;
            if frame.first_byte == first_byte {
                return Ok(frame);
            }
            self.received.push(frame.message(Version::V5)?);
        }
    }
}
