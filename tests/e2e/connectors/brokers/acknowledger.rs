//! A remote broker that only acknowledges and counts QoS 1 messages, so that it does not limit the rate of a bridge.

use std::net::SocketAddr;

use anyhow::{Result, bail};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::connectors::harness::CONNECTOR_DEADLINE;

/// A running server. Dropping it stops it.
pub(super) struct Acknowledger {
    pub(super) address: SocketAddr,
    received: watch::Sender<u64>,
    is_reading: watch::Sender<bool>,
    _accepting: JoinSet<()>,
}

impl Acknowledger {
    pub(super) async fn start() -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let received = watch::Sender::new(0);
        let is_reading = watch::Sender::new(true);
        let counter = received.clone();
        let gate = is_reading.subscribe();
        let mut accepting = JoinSet::new();
        accepting.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(serve(stream, counter.clone(), gate.clone()));
            }
        });
        Ok(Self { address, received, is_reading, _accepting: accepting })
    }

    /// Suspends or resumes the processing of all connections.
    pub(super) fn set_reading(&self, is_reading: bool) {
        self.is_reading.send_replace(is_reading);
    }

    /// Waits for this many messages, and then starts counting from zero again.
    pub(super) async fn expect(&self, messages: u64) -> Result<()> {
        timeout(CONNECTOR_DEADLINE, self.received.subscribe().wait_for(|received| *received >= messages))
            .await??;
        self.received.send_replace(0);
        Ok(())
    }
}

async fn serve(
    mut stream: TcpStream,
    received: watch::Sender<u64>,
    mut gate: watch::Receiver<bool>,
) -> Result<()> {
    stream.set_nodelay(true)?;
    let mut input = Vec::with_capacity(256 << 10);
    while stream.read_buf(&mut input).await? > 0 {
        gate.wait_for(|is_reading| *is_reading).await?;
        let mut rest = input.as_slice();
        let mut replies = Vec::new();
        let mut messages = 0;
        while let Some((header, body, after)) = split_packet(rest) {
            match header >> 4 {
                // The protocol level follows the name "MQTT".
                1 if body[6] == 5 => replies.extend_from_slice(&[0x20, 3, 0, 0, 0]),
                1 => replies.extend_from_slice(&[0x20, 2, 0, 0]),
                3 => {
                    let id = 2 + usize::from(u16::from_be_bytes([body[0], body[1]]));
                    replies.extend_from_slice(&[0x40, 2, body[id], body[id + 1]]);
                    messages += 1;
                }
                10 => replies.extend_from_slice(&[0xb0, 2, body[0], body[1]]),
                12 => replies.extend_from_slice(&[0xd0, 0]),
                other => bail!("unexpected packet type {other}"),
            }
            rest = after;
        }
        input.drain(..input.len() - rest.len());
        stream.write_all(&replies).await?;
        received.send_modify(|received| *received += messages);
    }
    Ok(())
}

/// Returns the first byte and the body of a complete packet, and what follows it.
fn split_packet(input: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let mut length = 0;
    let mut index = 1;
    loop {
        let byte = *input.get(index)?;
        length |= usize::from(byte & 0x7f) << (7 * (index - 1));
        index += 1;
        if byte < 0x80 {
            let (body, rest) = input[index..].split_at_checked(length)?;
            return Some((input[0], body, rest));
        }
    }
}
