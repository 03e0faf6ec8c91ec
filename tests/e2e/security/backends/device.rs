//! An MQTT 5 client whose operations return their reason codes.

use std::net::SocketAddr;

use anyhow::{Context, Result};
use zwerm_harness::raw::{self, Connect, Connection, PUBACK, Publish, SUBACK};
use zwerm_harness::{QoS, Version, Will};

/// The password of all accounts.
pub(crate) const PASSWORD: &str = "correct horse";
/// Any successful reason code.
pub(crate) const OK: u8 = 0;
pub(crate) const UNDECIDED: u8 = 0x80;
pub(crate) const BAD_PASSWORD: u8 = 0x86;
pub(crate) const DENIED: u8 = 0x87;
pub(crate) const UNAVAILABLE: u8 = 0x88;

/// Returns a CONNECT whose client ID is the user name.
pub(crate) fn login(user: &str) -> Connect<'_> {
    Connect::new(Version::V5, user).with_login(user, PASSWORD)
}

pub(crate) fn will(topic: &str) -> Option<Will> {
    Some(Will { topic: topic.to_owned(), payload: "gone".to_owned(), qos: QoS::One, retain: false })
}

fn outcome(code: u8) -> u8 {
    if code < 0x80 { OK } else { code }
}

/// A connected client. It uses QoS 1, and fails on any packet that it does not expect.
pub(crate) struct Device {
    pub(crate) connection: Connection,
}

impl Device {
    pub(crate) async fn connect(address: SocketAddr, connect: &Connect<'_>) -> Result<Self> {
        Ok(Self { connection: Connection::connect(address, connect).await? })
    }

    /// Sends a PUBLISH without waiting for its acknowledgment.
    pub(crate) async fn send(&mut self, topic: &str, packet_id: u16) -> Result<()> {
        self.connection.send(&Publish::new(topic, b"1", QoS::One, packet_id).encode(Version::V5)).await
    }

    pub(crate) async fn puback(&mut self) -> Result<u8> {
        self.connection.expect(PUBACK).await?.reason_code().map(outcome)
    }

    pub(crate) async fn publish(&mut self, topic: &str) -> Result<u8> {
        self.send(topic, 1).await?;
        self.puback().await.with_context(|| format!("publishing to {topic}"))
    }

    pub(crate) async fn publish_retained(&mut self, topic: &str) -> Result<u8> {
        let publish = Publish { retain: true, ..Publish::new(topic, b"1", QoS::One, 1) };
        self.connection.send(&publish.encode(Version::V5)).await?;
        self.puback().await
    }

    pub(crate) async fn subscribe(&mut self, filter: &str) -> Result<u8> {
        self.connection.send(&raw::subscribe(Version::V5, 1, &[filter], QoS::One)).await?;
        self.connection.expect(SUBACK).await?.body.pop().map(outcome).context("the SUBACK is empty")
    }

    /// Acknowledges the next message, and returns its topic.
    pub(crate) async fn receive(&mut self) -> Result<String> {
        let message = self.connection.next().await?.message(Version::V5)?;
        if message.qos == QoS::One {
            self.connection.send(&raw::ack(PUBACK, message.packet_id)).await?;
        }
        Ok(message.topic)
    }

    pub(crate) async fn disconnect(mut self) -> Result<()> {
        self.connection.send(&[raw::DISCONNECT, 0]).await?;
        self.connection.until_closed().await.map(drop)
    }
}
