//! A connection that sends bytes and reads packets. Each operation fails after [`DEADLINE`].

use std::io::ErrorKind;
use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{CONNACK, Connect, Frame, PINGREQ, PINGRESP, PUBCOMP, PUBREL, ack};
use crate::{DEADLINE, Version};

/// Sends `connect` on a new connection, closes it, and returns the reason code of CONNACK.
///
/// # Errors
/// Fails if no CONNACK arrives.
pub async fn try_connect(address: SocketAddr, connect: &Connect<'_>) -> Result<u8> {
    Connection::open(address).await?.handshake(connect).await?.reason_code()
}

/// One connection. Dropping it closes the socket without a DISCONNECT, so its will is published.
#[derive(Debug)]
pub struct Connection<S = TcpStream> {
    stream: S,
    /// Received bytes that have not been returned as a packet yet.
    buffer: Vec<u8>,
}

impl Connection {
    /// Opens a TCP connection and sends nothing.
    ///
    /// # Errors
    /// Fails if the connection is refused or times out.
    pub async fn open(address: SocketAddr) -> Result<Self> {
        let stream = timeout(DEADLINE, TcpStream::connect(address))
            .await
            .with_context(|| format!("timed out connecting to {address}"))??;
        stream.set_nodelay(true)?;
        Ok(Self::over(stream))
    }

    /// Opens a TCP connection, sends `connect`, and waits until the broker accepts it.
    ///
    /// # Errors
    /// Fails if the broker does not respond or rejects the client.
    pub async fn connect(address: SocketAddr, connect: &Connect<'_>) -> Result<Self> {
        let mut connection = Self::open(address).await?;
        let reason = connection.handshake(connect).await?.reason_code()?;
        ensure!(reason == 0, "client {:?} was rejected with reason code {reason:#x}", connect.client_id);
        Ok(connection)
    }

    /// Connects to a persistent session that must already exist.
    ///
    /// # Errors
    /// Fails if the broker does not respond, rejects the client, or has no such session.
    pub async fn resume(address: SocketAddr, version: Version, client_id: &str) -> Result<Self> {
        let mut connection = Self::open(address).await?;
        let connack = connection.handshake(&Connect::new(version, client_id).durable()).await?;
        ensure!(
            connack.reason_code()? == 0 && connack.session_present(),
            "the session of {client_id:?} was not resumed: {connack:x?}"
        );
        Ok(connection)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Uses an open stream, such as TLS or a Unix socket.
    pub fn over(stream: S) -> Self {
        Self { stream, buffer: Vec::new() }
    }

    /// Returns the stream.
    pub fn stream(&self) -> &S {
        &self.stream
    }

    /// Returns the stream, and discards the bytes that were received but not returned.
    pub fn into_stream(self) -> S {
        self.stream
    }

    /// Sends `connect` and returns the CONNACK, whatever its reason code.
    ///
    /// # Errors
    /// Fails if the next packet is not a CONNACK.
    pub async fn handshake(&mut self, connect: &Connect<'_>) -> Result<Frame> {
        self.send(&connect.encode()).await?;
        self.expect(CONNACK).await
    }

    /// Sends bytes, which need not be a whole or valid packet.
    ///
    /// # Errors
    /// Fails if the connection is closed, or the broker does not read in time.
    pub async fn send(&mut self, bytes: &[u8]) -> Result<()> {
        let write = async {
            self.stream.write_all(bytes).await?;
            self.stream.flush().await
        };
        timeout(DEADLINE, write).await.context("timed out sending to the broker")?.context("failed to send")
    }

    /// Returns the next packet. It is cancel safe.
    ///
    /// # Errors
    /// Fails if none arrives in time, or the connection closes.
    pub async fn next(&mut self) -> Result<Frame> {
        self.next_or_closed().await?.context("the broker closed the connection")
    }

    /// Returns the next packet, which must start with `first_byte`.
    ///
    /// # Errors
    /// Fails like [`Connection::next`], and if another packet arrives.
    pub async fn expect(&mut self, first_byte: u8) -> Result<Frame> {
        let frame = self.next().await.with_context(|| format!("waiting for packet {first_byte:#x}"))?;
        ensure!(frame.first_byte == first_byte, "expected packet {first_byte:#x}, got {frame:x?}");
        Ok(frame)
    }

    /// Waits for a successful acknowledgment with this first byte and packet ID.
    ///
    /// # Errors
    /// Fails like [`Connection::expect`], and if it has another packet ID or reports a failure.
    pub async fn expect_ack(&mut self, first_byte: u8, packet_id: u16) -> Result<()> {
        let frame = self.expect(first_byte).await?;
        ensure!(
            frame.packet_id()? == packet_id && frame.reason_code()? < 0x80,
            "expected success for packet ID {packet_id}, got {frame:x?}"
        );
        Ok(())
    }

    /// Completes a QoS 2 exchange: sends PUBREL and waits for PUBCOMP.
    ///
    /// # Errors
    /// Fails like [`Connection::expect_ack`].
    pub async fn release(&mut self, packet_id: u16) -> Result<()> {
        self.send(&ack(PUBREL, packet_id)).await?;
        self.expect_ack(PUBCOMP, packet_id).await
    }

    /// Sends PINGREQ and waits for PINGRESP.
    ///
    /// # Errors
    /// Fails like [`Connection::expect`].
    pub async fn ping(&mut self) -> Result<()> {
        self.send(&[PINGREQ, 0]).await?;
        self.expect(PINGRESP).await.map(drop)
    }

    /// Waits until the broker closes the connection, and returns the packets that arrived before.
    ///
    /// # Errors
    /// Fails if the connection stays open and silent.
    pub async fn until_closed(&mut self) -> Result<Vec<Frame>> {
        let mut frames = Vec::new();
        while let Some(frame) = self.next_or_closed().await.context("waiting for the connection to close")? {
            frames.push(frame);
        }
        Ok(frames)
    }

    /// Returns the next packet, or `None` if the broker closes or resets the connection between two packets. It is cancel
    /// safe.
    ///
    /// # Errors
    /// Fails if neither happens in time, or the connection ends within a packet.
    pub async fn next_or_closed(&mut self) -> Result<Option<Frame>> {
        loop {
            if let Some(frame) = Frame::take(&mut self.buffer)? {
                return Ok(Some(frame));
            }
            let read = timeout(DEADLINE, self.stream.read_buf(&mut self.buffer)).await;
            match read.context("timed out waiting for a packet")? {
                Ok(0) => break,
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::ConnectionReset => break,
                Err(error) => return Err(error).context("failed to receive"),
            }
        }
        ensure!(self.buffer.is_empty(), "the connection ended within a packet: {:x?}", self.buffer);
        Ok(None)
    }
}
