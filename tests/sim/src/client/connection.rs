//! One non-blocking MQTT connection of a simulated client. Start at [`Connection::receive`].

use std::collections::VecDeque;

use bytes::BytesMut;
use zwerm_oracle::Will;
use zwerm_wire::{Decoder, Packet, Protocol, Role, encode};

use crate::net::Socket;

/// The maximum size of one read.
const READ_BYTES: usize = 64 * 1024;

/// The client side of an MQTT connection.
pub(crate) struct Connection {
    pub(crate) number: u32,
    pub(crate) phase: Phase,
    pub(crate) will: Option<Will>,
    /// Whether the client has published its status on this connection.
    pub(crate) is_announced: bool,
    /// When data was last received.
    pub(crate) last_received_ms: u64,
    /// When the unanswered PINGREQ was sent, if there is one.
    pub(crate) ping_sent_ms: Option<u64>,
    protocol: Protocol,
    socket: Socket,
    decoder: Decoder,
    input: BytesMut,
    output: BytesMut,
    /// Acknowledgments that the client delays, in order, each with the time at which it is due.
    delayed_acks: VecDeque<(u64, Packet)>,
    closed: bool,
}

/// The state of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// CONNECT was sent.
    Connecting {
        /// When it was sent.
        since_ms: u64,
    },
    /// CONNACK was received.
    Open,
    /// DISCONNECT was sent.
    Disconnecting {
        /// When it was sent.
        since_ms: u64,
    },
}

impl Connection {
    pub(crate) fn new(number: u32, protocol: Protocol, socket: Socket, now_ms: u64) -> Self {
        let mut decoder = Decoder::new(Role::Client, u32::MAX);
        decoder.set_protocol(protocol);
        Self {
            number,
            phase: Phase::Connecting { since_ms: now_ms },
            will: None,
            is_announced: false,
            last_received_ms: now_ms,
            ping_sent_ms: None,
            protocol,
            socket,
            decoder,
            input: BytesMut::new(),
            output: BytesMut::new(),
            delayed_acks: VecDeque::new(),
            closed: false,
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.phase == Phase::Open && !self.closed
    }

    pub(crate) fn is_connecting(&self) -> bool {
        matches!(self.phase, Phase::Connecting { .. }) && !self.closed
    }

    /// Returns whether the connection was closed or has failed.
    pub(crate) fn is_closed(&self) -> bool {
        self.closed
    }

    /// Closes the connection without a DISCONNECT.
    pub(crate) fn abort(&mut self) {
        self.closed = true;
    }

    /// Flushes and closes the connection after a DISCONNECT. Returns `false` if some output could not be sent.
    pub(crate) fn close(&mut self, now_ms: u64) -> bool {
        self.flush(now_ms);
        let is_sent = self.output.is_empty() && !self.closed;
        self.phase = Phase::Disconnecting { since_ms: now_ms };
        self.closed = true;
        is_sent
    }

    /// Returns whether no acknowledgments or bytes are waiting to be sent.
    pub(crate) fn is_flushed(&self) -> bool {
        self.delayed_acks.is_empty() && self.output.is_empty()
    }

    /// Returns the packets that have arrived.
    pub(crate) fn receive(&mut self, now_ms: u64) -> Vec<Packet> {
        loop {
            match self.socket.try_read(READ_BYTES) {
                Ok(None) => break,
                Ok(Some(bytes)) if !bytes.is_empty() => {
                    self.input.extend_from_slice(&bytes);
                    self.last_received_ms = now_ms;
                }
                Ok(Some(_)) | Err(_) => {
                    self.closed = true;
                    break;
                }
            }
        }
        let mut packets = Vec::new();
        while let Some(packet) = self.decode() {
            packets.push(packet);
        }
        packets
    }

    fn decode(&mut self) -> Option<Packet> {
        if self.input.is_empty() {
            return None;
        }
        self.decoder.decode(&mut self.input).unwrap_or_else(|error| {
            tracing::error!(%error, "received a malformed packet from the server");
            self.closed = true;
            None
        })
    }

    /// Queues a packet for the next [`flush`](Self::flush).
    pub(crate) fn send(&mut self, packet: &Packet) {
        if let Err(error) = encode(packet, self.protocol, &mut self.output) {
            tracing::error!(%error, "failed to encode a client packet");
        }
    }

    /// Queues an acknowledgment to be sent at `at_ms`, but not before the ones queued earlier.
    pub(crate) fn send_at(&mut self, at_ms: u64, packet: Packet) {
        let last = self.delayed_acks.back().map_or(0, |(at, _)| *at);
        self.delayed_acks.push_back((at_ms.max(last), packet));
    }

    /// Writes the acknowledgments that are due and all buffered output.
    pub(crate) fn flush(&mut self, now_ms: u64) {
        while let Some((_, packet)) = self.delayed_acks.pop_front_if(|(at, _)| *at <= now_ms) {
            self.send(&packet);
        }
        while !self.output.is_empty() && !self.closed {
            match self.socket.try_write(&self.output) {
                Ok(count) => drop(self.output.split_to(count)),
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => return,
                // The connection stays open for reading, so that data received before the failure is not lost.
                Err(_) => self.output.clear(),
            }
        }
    }
}
