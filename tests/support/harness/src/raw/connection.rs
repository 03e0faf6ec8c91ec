//! A connection that sends bytes and reads packets. Each operation fails after [`DEADLINE`].

use std::io::ErrorKind;
use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{CONNACK, Connect, Frame};
use crate::DEADLINE;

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
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Uses an open stream, such as TLS or a Unix socket.
    pub fn over(stream: S) -> Self {
        Self { stream, buffer: Vec::new() }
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
