//! A publisher that shows reason codes and can leave messages unacknowledged, which the usual test client hides.

use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;
use zwerm_harness::{DEADLINE, Version};

/// The first bytes of PUBLISH packets.
pub(super) const QOS_1: u8 = 0x32;
pub(super) const RETAINED: u8 = 0x33;
pub(super) const QOS_2: u8 = 0x34;

/// The flag that marks a retransmission.
pub(super) const DUP: u8 = 0x08;

pub(super) const QUOTA_EXCEEDED: u8 = 0x97;

pub(super) struct Publisher {
    stream: BufReader<TcpStream>,
    is_v5: bool,
    packet_id: u16,
}

fn string(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}

impl Publisher {
    pub(super) async fn connect(
        address: SocketAddr,
        id: &str,
        version: Version,
        is_persistent: bool,
    ) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let is_v5 = version == Version::V5;
        let mut publisher = Self { stream: BufReader::new(stream), is_v5, packet_id: 0 };
        let header = [if is_v5 { 5 } else { 4 }, if is_persistent { 0 } else { 2 }, 0, 0];
        let session_expiry = [5, 0x11, 0, u8::from(is_persistent), 0, 0];
        let properties = if is_v5 { &session_expiry[..] } else { &[] };
        publisher.write(0x10, &[&string("MQTT")[..], &header, properties, &string(id)].concat()).await?;
        let (kind, body) = publisher.read().await?;
        ensure!(kind == 0x20 && body[1] == 0, "{id} was refused: {body:x?}");
        Ok(publisher)
    }

    /// Sends a PUBLISH without waiting for its acknowledgement.
    pub(super) async fn send(&mut self, kind: u8, topic: &str, payload: &[u8]) -> Result<()> {
        self.packet_id = self.packet_id % u16::MAX + 1;
        let properties: &[u8] = if self.is_v5 { &[0] } else { &[] };
        self.write(kind, &[&string(topic)[..], &self.packet_id.to_be_bytes(), properties, payload].concat())
            .await
    }

    /// Waits for the next PUBACK or PUBREC and returns its reason code. A successful QoS 2 exchange is completed.
    pub(super) async fn acknowledgement(&mut self) -> Result<u8> {
        let (kind, body) = self.read().await?;
        ensure!(kind == 0x40 || kind == 0x50, "expected an acknowledgement, got {kind:#x} {body:x?}");
        let reason = body.get(2).copied().unwrap_or(0);
        if kind == 0x50 && reason < 0x80 {
            self.write(0x62, &body[..2]).await?;
            ensure!(self.read().await?.0 == 0x70, "expected PUBCOMP");
        }
        Ok(reason)
    }

    pub(super) async fn publish(&mut self, kind: u8, topic: &str, payload: &[u8]) -> Result<u8> {
        self.send(kind, topic, payload).await?;
        self.acknowledgement().await
    }

    /// Checks that the broker still reads this connection and has acknowledged nothing.
    pub(super) async fn expect_only_pings(&mut self) -> Result<()> {
        for _ in 0..2 {
            self.write(0xc0, &[]).await?;
            let (kind, _) = self.read().await?;
            ensure!(kind == 0xd0, "expected PINGRESP, got {kind:#x}");
        }
        Ok(())
    }

    async fn write(&mut self, kind: u8, body: &[u8]) -> Result<()> {
        let mut packet = vec![kind];
        let mut length = body.len();
        while length >= 0x80 {
            packet.push(length as u8 | 0x80);
            length >>= 7;
        }
        packet.push(length as u8);
        packet.extend_from_slice(body);
        Ok(timeout(DEADLINE, self.stream.write_all(&packet)).await.context("the broker does not read")??)
    }

    async fn read(&mut self) -> Result<(u8, Vec<u8>)> {
        let kind = timeout(DEADLINE, self.stream.read_u8()).await.context("the broker does not answer")??;
        let length = self.stream.read_u8().await?;
        ensure!(length < 0x80, "the packet {kind:#x} is unexpectedly long");
        let mut body = vec![0; length.into()];
        self.stream.read_exact(&mut body).await?;
        Ok((kind, body))
    }
}
