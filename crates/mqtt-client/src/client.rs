//! The client side of an MQTT connection: packet I/O and keep alive.
//!
//! It enforces the connection-level rules (CONNECT first, DISCONNECT last), and leaves session state to the caller.
//! Reading, writing and pinging are driven by [`Client::transfer`], which is cancel-safe.

use std::time::Duration;

use bytes::BytesMut;
use bytestring::ByteString;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::time::{Instant, sleep_until, timeout};
use zwerm_wire::{
    ConnAck, Connect, DecodeError, Decoder, Disconnect, EncodeError, MAX_REMAINING_LENGTH, Packet, Protocol,
    ReasonCode, Role, encode, encoded_len,
};

use super::size_refusal::take_size_refusal;
use super::tracer::PacketTracer;

/// The maximum size of an incoming packet, which is the protocol's limit.
const MAX_PACKET_SIZE: u32 = MAX_REMAINING_LENGTH + 5;
/// The buffer space reserved for each read, in bytes.
const READ_BUFFER_BYTES: usize = 64 << 10;
/// A buffer is used until less than this is free, so that a small packet does not keep a whole buffer alive.
const MIN_READ_BYTES: usize = 4 << 10;

/// A byte stream over any transport.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// An error on a client connection.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The broker sent a CONNACK with an error code and an optional reason string.
    #[error("the broker refused the connection: {}", describe_reason(*.0, .1.as_deref()))]
    Refused(ReasonCode, Option<ByteString>),
    /// The broker sent DISCONNECT with a code and an optional reason string.
    #[error("the broker sent DISCONNECT: {}", describe_reason(*.0, .1.as_deref()))]
    Disconnected(ReasonCode, Option<ByteString>),
    /// The broker closed the connection without sending DISCONNECT.
    #[error("the broker closed the connection")]
    Closed,
    /// Nothing arrived within the keep alive interval after a PINGREQ.
    #[error("keep alive timed out: no response from the broker for {0:?}")]
    PingTimeout(Duration),
    /// A read or write failed.
    #[error("the connection failed")]
    Io(#[from] std::io::Error),
    /// The broker sent a malformed packet.
    #[error("the broker sent a malformed packet")]
    Decode(#[from] DecodeError),
    /// The broker sent a packet that is not allowed at this point.
    #[error("protocol error: the broker sent {0}")]
    Unexpected(&'static str),
    /// An outgoing packet cannot be encoded.
    #[error("failed to encode the packet")]
    Encode(#[from] EncodeError),
    /// An outgoing packet exceeds the broker's Maximum Packet Size.
    #[error("a packet of {size} bytes exceeds the broker's limit of {limit} bytes")]
    TooLarge {
        /// The size of the packet in bytes.
        size: usize,
        /// The broker's limit in bytes.
        limit: usize,
    },
}

/// Formats a reason code with its name, its number and the broker's reason string.
#[must_use]
pub fn describe_reason(reason: ReasonCode, reason_string: Option<&str>) -> String {
    let mut name = String::new();
    for letter in format!("{reason:?}").replace("QoS", "Qos").chars() {
        if letter.is_uppercase() && !name.is_empty() {
            name.push(' ');
        }
        name.extend(letter.to_lowercase());
    }
    let name = name.replace("qos", "QoS");
    let reason_string = reason_string.map(|reason_string| format!(": {reason_string}")).unwrap_or_default();
    format!("{name} (0x{:02x}){reason_string}", reason as u8)
}

/// An open connection over a byte stream.
#[derive(Debug)]
pub struct Client<S> {
    reader: ReadHalf<S>,
    writer: WriteHalf<S>,
    decoder: Decoder,
    protocol: Protocol,
    input: BytesMut,
    output: BytesMut,
    /// The broker's Maximum Packet Size.
    limit: usize,
    /// The keep alive interval, or `None` if it is disabled.
    keep_alive: Option<Duration>,
    last_sent: Instant,
    /// When the broker last showed that it is alive.
    last_heard: Instant,
    /// The time of the first PINGREQ since then, if there is one.
    pinged: Option<Instant>,
    pings: u64,
    ping_responses: u64,
    /// Whether the stream may still hold written bytes, as TLS and WebSocket do.
    needs_flush: bool,
    tracer: Option<PacketTracer>,
    /// The packet that ends the connection.
    pub(super) disconnect: Box<Disconnect>,
}

impl<S: AsyncRead + AsyncWrite> Client<S> {
    /// Sends CONNECT and waits for a successful CONNACK, without a timeout.
    ///
    /// # Errors
    /// Fails if the connection fails or the broker refuses it.
    pub async fn open(stream: S, connect: Connect) -> Result<(Self, ConnAck), ClientError> {
        Self::connect(stream, connect, None).await
    }

    /// Works like [`open`](Self::open), and can trace the packets.
    pub(super) async fn connect(
        stream: S,
        connect: Connect,
        tracer: Option<PacketTracer>,
    ) -> Result<(Self, ConnAck), ClientError> {
        let protocol = connect.protocol;
        let seconds = connect.keep_alive;
        let mut decoder = Decoder::new(Role::Client, MAX_PACKET_SIZE);
        decoder.set_protocol(protocol);
        let (reader, writer) = tokio::io::split(stream);
        let mut client = Self {
            reader,
            writer,
            decoder,
            protocol,
            input: BytesMut::new(),
            output: BytesMut::new(),
            limit: MAX_PACKET_SIZE as usize,
            keep_alive: None,
            last_sent: Instant::now(),
            last_heard: Instant::now(),
            pinged: None,
            pings: 0,
            ping_responses: 0,
            needs_flush: false,
            tracer,
            disconnect: Box::new(Disconnect::with_reason(ReasonCode::Success)),
        };
        client.queue(&Packet::Connect(Box::new(connect)))?;
        while client.input.len() < 4 {
            client.transfer(true).await?;
        }
        // A broker without MQTT 5 refuses in the format of 3.1.1. It may have misread the packet, so its code means nothing.
        if let (Protocol::V5, [0x20, 2, _, 1..=5, ..]) = (protocol, &*client.input) {
            return Err(ClientError::Refused(ReasonCode::UnsupportedProtocolVersion, None));
        }
        let Packet::ConnAck(connack) = client.receive().await? else {
            return Err(ClientError::Unexpected("a packet before CONNACK"));
        };
        let properties = &connack.properties;
        if connack.reason.is_error() {
            return Err(ClientError::Refused(connack.reason, properties.reason_string.clone()));
        }
        let seconds = properties.server_keep_alive.unwrap_or(seconds);
        client.keep_alive = (seconds > 0).then(|| Duration::from_secs(seconds.into()));
        if let Some(limit) = properties.maximum_packet_size {
            client.limit = limit.get() as usize;
        }
        Ok((client, *connack))
    }

    /// Returns the protocol version.
    pub(super) fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Appends a packet to the output buffer, which [`transfer`](Self::transfer) writes.
    ///
    /// # Errors
    /// Fails if the packet cannot be encoded, or is too large for the broker.
    pub fn queue(&mut self, packet: &Packet) -> Result<(), ClientError> {
        let size = encoded_len(packet, self.protocol)?;
        if size > self.limit {
            return Err(ClientError::TooLarge { size, limit: self.limit });
        }
        encode(packet, self.protocol, &mut self.output)?;
        if let Some(tracer) = &self.tracer {
            tracer.sending(packet);
        }
        Ok(())
    }

    /// Returns the number of bytes in the output buffer.
    pub fn queued(&self) -> usize {
        self.output.len()
    }

    /// Returns the next packet from the broker. It is cancel-safe.
    ///
    /// # Errors
    /// Fails if the connection has ended.
    pub async fn receive(&mut self) -> Result<Packet, ClientError> {
        loop {
            if let Some(packet) = self.step().await? {
                return Ok(packet);
            }
        }
    }

    /// Returns a buffered packet, or otherwise performs one read, write or ping. It is cancel-safe.
    pub(super) async fn step(&mut self) -> Result<Option<Packet>, ClientError> {
        let ping_responses = self.ping_responses;
        let packet = self.buffered_packet()?;
        // The caller may be waiting for that PINGRESP.
        if packet.is_none() && self.ping_responses == ping_responses {
            self.transfer(true).await?;
        }
        Ok(packet)
    }

    /// Returns the next packet that has already been read, other than PINGRESP.
    ///
    /// # Errors
    /// Fails if it is malformed or a DISCONNECT.
    pub fn buffered_packet(&mut self) -> Result<Option<Packet>, ClientError> {
        while let Some(packet) = self.decode()? {
            if let Some(tracer) = &self.tracer {
                tracer.received(&packet);
            }
            match packet {
                Packet::PingResp => self.ping_responses += 1,
                Packet::Disconnect(Disconnect { reason, reason_string, .. }) => {
                    return Err(ClientError::Disconnected(reason, reason_string));
                }
                other => return Ok(Some(other)),
            }
        }
        Ok(None)
    }

    fn decode(&mut self) -> Result<Option<Packet>, DecodeError> {
        take_size_refusal(&mut self.input)
            .map_or_else(|| self.decoder.decode(&mut self.input), |packet| Ok(Some(packet)))
    }

    /// Performs one read, write or ping. It is cancel-safe, because bytes move between the socket and the buffers in single
    /// calls that either complete or have no effect.
    ///
    /// A caller that has no room for more packets passes `false`. The client then keeps pinging, but expects no response.
    ///
    /// # Errors
    /// Fails if the connection has ended or the broker does not respond.
    pub async fn transfer(&mut self, is_reading: bool) -> Result<(), ClientError> {
        if !is_reading {
            self.note_sign_of_life();
        }
        let deadline = self.deadline();
        if self.input.capacity() - self.input.len() < MIN_READ_BYTES {
            self.input.reserve(READ_BUFFER_BYTES);
        }
        let has_output = !self.output.is_empty();
        let is_writing = !self.output.is_empty() || self.needs_flush;
        let write = async {
            if has_output {
                self.writer.write_buf(&mut self.output).await.map(drop)
            } else {
                self.writer.flush().await
            }
        };
        tokio::select! {
            read = self.reader.read_buf(&mut self.input), if is_reading => {
                if read? == 0 {
                    return Err(ClientError::Closed);
                }
                self.note_sign_of_life();
            }
            wrote = write, if is_writing => {
                wrote?;
                self.needs_flush = has_output;
                self.last_sent = Instant::now();
                // On a slow link, a PINGREQ waits behind the output. A full socket takes more only if the broker reads.
                if !self.output.is_empty() {
                    self.note_sign_of_life();
                }
            }
            () = sleep_until(deadline.unwrap_or(self.last_sent)), if deadline.is_some() => {
                if self.pinged.is_some() {
                    return Err(ClientError::PingTimeout(self.keep_alive.unwrap_or_default()));
                }
                self.ping()?;
            }
        }
        Ok(())
    }

    fn note_sign_of_life(&mut self) {
        (self.last_heard, self.pinged) = (Instant::now(), None);
    }

    /// Returns when to send the next PINGREQ, or when the outstanding one times out.
    fn deadline(&self) -> Option<Instant> {
        let start = self.pinged.unwrap_or(self.last_sent.min(self.last_heard));
        self.keep_alive.map(|keep_alive| start + keep_alive)
    }

    /// Queues a PINGREQ, and returns its number for [`has_answered`](Self::has_answered).
    ///
    /// # Errors
    /// Fails if the broker's Maximum Packet Size is too small even for that.
    pub fn ping(&mut self) -> Result<u64, ClientError> {
        self.queue(&Packet::PingReq)?;
        self.last_sent = Instant::now();
        self.pinged.get_or_insert(self.last_sent);
        self.pings += 1;
        Ok(self.pings)
    }

    /// Returns whether the broker has answered a PINGREQ, and has therefore received everything before it.
    pub fn has_answered(&self, ping: u64) -> bool {
        self.ping_responses >= ping
    }

    /// Flushes the queued packets, sends DISCONNECT and closes the connection.
    pub(super) async fn finish(mut self) -> Result<(), ClientError> {
        self.disconnect().await
    }

    /// Sends the queued packets and DISCONNECT, and waits until the broker has closed the connection, without a timeout.
    /// Closing a socket with unread input would reset the connection, and the broker might then miss those packets.
    ///
    /// # Errors
    /// Fails if the connection fails first.
    pub async fn close(mut self) -> Result<(), ClientError> {
        self.disconnect().await?;
        tokio::io::copy(&mut self.reader, &mut tokio::io::sink()).await?;
        Ok(())
    }

    /// Works like [`close`](Self::close), but waits only for `limit`, and ignores how the broker ends the connection.
    pub(super) async fn close_within(mut self, limit: Duration) -> Result<(), ClientError> {
        self.disconnect().await?;
        let _ = timeout(limit, tokio::io::copy(&mut self.reader, &mut tokio::io::sink())).await;
        Ok(())
    }

    async fn disconnect(&mut self) -> Result<(), ClientError> {
        self.queue(&Packet::Disconnect((*self.disconnect).clone()))?;
        self.writer.write_all_buf(&mut self.output).await?;
        // The broker may close first once it has read DISCONNECT.
        let _ = self.writer.shutdown().await;
        Ok(())
    }
}
