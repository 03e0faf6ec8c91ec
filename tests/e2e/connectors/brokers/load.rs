//! A publisher and a subscriber that cost almost nothing, so that a benchmark measures the brokers between them.
//!
//! They speak just enough MQTT 3.1.1, and count bytes instead of parsing packets, which all have the same size.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::connectors::harness::PATIENCE;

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
    /// Publishes the messages with QoS 1, and waits for all acknowledgements.
    pub(super) async fn publish(self, broker: SocketAddr) -> Result<()> {
        let mut stream = connect(broker, "load-publisher").await?;
        let topic = string(self.topic);
        let payload = vec![b'x'; self.payload_bytes];
        let mut sent = 0;
        let mut received = 0;
        while sent < self.messages {
            let mut batch = Vec::new();
            for _ in 0..BATCH.min(self.messages - sent) {
                let packet_id = u16::try_from(sent % u64::from(u16::MAX) + 1)?;
                batch.extend(packet(0x32, &[&topic, &packet_id.to_be_bytes(), &payload]));
                sent += 1;
            }
            read_until(&mut stream, &mut received, sent.saturating_sub(WINDOW) * PUBACK_BYTES).await?;
            stream.write_all(&batch).await?;
        }
        read_until(&mut stream, &mut received, sent * PUBACK_BYTES).await
    }

    /// Subscribes with QoS 0, which is cheapest for the broker. The returned future waits for all messages.
    pub(super) async fn subscribe(self, broker: SocketAddr) -> Result<impl Future<Output = Result<()>>> {
        let mut stream = connect(broker, "load-subscriber").await?;
        stream.write_all(&packet(0x82, &[&[0, 1], &string(self.topic), &[0]])).await?;
        expect(&mut stream, &[0x90, 3, 0, 1, 0]).await?;
        let size = u64::try_from(packet(0x30, &[&string(self.topic), &vec![0; self.payload_bytes]]).len())?;
        Ok(async move { read_until(&mut stream, &mut 0, self.messages * size).await })
    }
}

async fn connect(broker: SocketAddr, client_id: &str) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(broker).await?;
    stream.set_nodelay(true)?;
    // Protocol level 4, a clean session and no keep alive.
    stream.write_all(&packet(0x10, &[&string("MQTT"), &[4, 2, 0, 0], &string(client_id)])).await?;
    expect(&mut stream, &[0x20, 2, 0, 0]).await?;
    Ok(stream)
}

async fn expect(stream: &mut TcpStream, expected: &[u8]) -> Result<()> {
    let mut received = vec![0; expected.len()];
    timeout(PATIENCE, stream.read_exact(&mut received)).await??;
    ensure!(received == expected, "expected {expected:?}, but received {received:?}");
    Ok(())
}

/// Discards what arrives until the number of bytes `received` has reached `goal`.
async fn read_until(stream: &mut TcpStream, received: &mut u64, goal: u64) -> Result<()> {
    let mut buffer = vec![0; 16 << 10];
    while *received < goal {
        let read = timeout(PATIENCE, stream.read(&mut buffer)).await;
        let length = read.with_context(|| format!("only {received} of {goal} bytes arrived"))??;
        ensure!(length > 0, "the broker closed the connection");
        *received += u64::try_from(length)?;
    }
    Ok(())
}

fn string(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}

fn packet(header: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    let mut packet = vec![header];
    let mut length = body.len();
    while length >= 0x80 {
        packet.push(length as u8 | 0x80);
        length >>= 7;
    }
    packet.push(length as u8);
    packet.extend(body);
    packet
}
