//! A publisher and a subscriber that cost almost nothing, so that a benchmark measures the brokers between them.
//!
//! After the handshake, they count bytes instead of parsing packets, which all have the same size.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use zwerm_harness::raw::{self, Connect, Connection, Publish};
use zwerm_harness::{QoS, Version};

use crate::connectors::harness::CONNECTOR_DEADLINE;

/// The most messages that the publisher has in flight, and the number that it writes at once.
const WINDOW: u64 = 2_000;
const BATCH: u64 = 100;
const PUBACK_BYTES: u64 = 4;

/// A number of equal messages on one topic.
#[derive(Clone, Copy)]
pub(super) struct Load {
    pub(super) topic: &'static str,
    pub(super) messages: u64,
    pub(super) payload_bytes: usize,
}

impl Load {
    /// Publishes the messages with QoS 1, and waits for all acknowledgments.
    pub(super) async fn publish(self, broker: SocketAddr) -> Result<()> {
        let mut stream = connect(broker, "load-publisher").await?.into_stream();
        let payload = vec![b'x'; self.payload_bytes];
        let mut sent = 0;
        let mut received = 0;
        while sent < self.messages {
            let mut batch = Vec::new();
            for _ in 0..BATCH.min(self.messages - sent) {
                let packet_id = u16::try_from(sent % u64::from(u16::MAX) + 1)?;
                batch.extend(Publish::new(self.topic, &payload, QoS::One, packet_id).encode(Version::V311));
                sent += 1;
            }
            read_until(&mut stream, &mut received, sent.saturating_sub(WINDOW) * PUBACK_BYTES).await?;
            stream.write_all(&batch).await?;
        }
        read_until(&mut stream, &mut received, sent * PUBACK_BYTES).await
    }

    /// Subscribes with QoS 0, which is cheapest for the broker. The returned future waits for all messages.
    pub(super) async fn subscribe(self, broker: SocketAddr) -> Result<impl Future<Output = Result<()>>> {
        let mut connection = connect(broker, "load-subscriber").await?;
        connection.send(&raw::subscribe(Version::V311, 1, &[self.topic], QoS::Zero)).await?;
        let suback = connection.expect(raw::SUBACK).await?;
        ensure!(suback.body.last() == Some(&0), "the subscription was rejected: {suback:?}");
        let mut stream = connection.into_stream();
        let payload = vec![0; self.payload_bytes];
        let size =
            u64::try_from(Publish::new(self.topic, &payload, QoS::Zero, 0).encode(Version::V311).len())?;
        Ok(async move { read_until(&mut stream, &mut 0, self.messages * size).await })
    }
}

async fn connect(broker: SocketAddr, client_id: &str) -> Result<Connection> {
    Connection::connect(broker, &Connect::new(Version::V311, client_id)).await
}

/// Discards what arrives until the number of bytes `received` has reached `goal`.
async fn read_until(stream: &mut TcpStream, received: &mut u64, goal: u64) -> Result<()> {
    let mut buffer = vec![0; 16 << 10];
    while *received < goal {
        let read = timeout(CONNECTOR_DEADLINE, stream.read(&mut buffer)).await;
        let length = read.with_context(|| format!("only {received} of {goal} bytes arrived"))??;
        ensure!(length > 0, "the broker closed the connection");
        *received += u64::try_from(length)?;
    }
    Ok(())
}
