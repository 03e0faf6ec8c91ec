//! A raw client that sends the given bytes and reads packets one at a time.
//!
//! It keeps no session state and acknowledges nothing on its own. All traffic is recorded for the report of a failed
//! case. Start at [`Client::connect`] and [`Client::next`].

use std::collections::VecDeque;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result, bail, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use zwerm_harness::DEADLINE;

use crate::packet::{self, Connect, Property, Publish, Version, first};
use crate::response::{self, Ack, Auth, Codes, ConnAck, Disconnect, ServerPacket};

/// The traffic of all clients of one case, in order.
#[derive(Debug, Clone, Default)]
pub(crate) struct Transcript(Arc<Mutex<Vec<String>>>);

/// The number of transcript lines in a failure report.
const TAIL_LINES: usize = 40;

impl Transcript {
    fn record(&self, line: String) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(line);
    }

    /// Its last lines.
    pub(crate) fn tail(&self) -> String {
        let lines = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n    ")
    }
}

/// One connection. Dropping it closes the socket without a DISCONNECT.
pub(crate) struct Client {
    name: String,
    pub(crate) version: Version,
    stream: TcpStream,
    buffer: Vec<u8>,
    /// Messages that arrived while the client was waiting for another packet.
    messages: VecDeque<Publish>,
    /// The response to CONNECT.
    pub(crate) connack: ConnAck,
    last_id: u16,
    transcript: Transcript,
}

impl Client {
    /// Opens the connection; sends nothing.
    pub(crate) async fn open(
        address: SocketAddr,
        version: Version,
        name: String,
        transcript: Transcript,
    ) -> Result<Self> {
        let stream = TcpStream::connect(address).await.with_context(|| format!("connecting to {address}"))?;
        stream.set_nodelay(true)?;
        transcript.record(format!("{name} opens a connection to {address}"));
        let buffer = Vec::new();
        let messages = VecDeque::new();
        let connack = ConnAck::default();
        Ok(Self { name, version, stream, buffer, messages, connack, last_id: 0, transcript })
    }

    /// Sends a CONNECT that must be accepted.
    pub(crate) async fn connect(&mut self, connect: &Connect) -> Result<()> {
        self.send(connect.bytes()).await?;
        let connack = self.connack().await?;
        ensure!(connack.code == 0, "CONNECT was refused: {connack:?}");
        self.connack = connack;
        Ok(())
    }

    /// Sends bytes as they are.
    pub(crate) async fn send(&mut self, bytes: impl AsRef<[u8]>) -> Result<()> {
        let bytes = bytes.as_ref();
        self.transcript.record(format!("{} > {}", self.name, hex(bytes)));
        timeout(DEADLINE, self.stream.write_all(bytes))
            .await
            .context("timed out writing to the broker")??;
        Ok(())
    }

    /// Sends bytes and ignores write errors, because the server may close the connection partway through.
    pub(crate) async fn try_send(&mut self, bytes: impl AsRef<[u8]>) {
        // The caller checks the outcome by reading.
        self.send(bytes).await.unwrap_or_default();
    }

    /// Closes the write half of the connection.
    pub(crate) async fn finish(&mut self) -> Result<()> {
        Ok(self.stream.shutdown().await?)
    }

    /// The next packet; `None` at the end of the connection.
    async fn packet(&mut self) -> Result<Option<ServerPacket>> {
        loop {
            if let Some((answer, size)) = self.parse_buffered()? {
                self.buffer.drain(..size);
                self.transcript.record(format!("{} < {answer:?}", self.name));
                return Ok(Some(answer));
            }
            let read = timeout(DEADLINE, self.stream.read_buf(&mut self.buffer))
                .await
                .with_context(|| format!("{}: timed out waiting for a packet", self.name))?;
            // A reset also counts as a close, because the server need not read data that is still in flight.
            if read.unwrap_or(0) == 0 {
                self.transcript.record(format!("{} < end of the connection", self.name));
                ensure!(self.buffer.is_empty(), "{}: closed inside a packet: {:?}", self.name, self.buffer);
                return Ok(None);
            }
        }
    }

    fn parse_buffered(&self) -> Result<Option<(ServerPacket, usize)>> {
        let Some((&first, rest)) = self.buffer.split_first() else { return Ok(None) };
        let illegal = |error| anyhow::anyhow!("{}: received an invalid packet: {error}", self.name);
        let Some((length, width)) = response::varint(rest).map_err(illegal)? else { return Ok(None) };
        let size = 1 + width + length;
        if self.buffer.len() < size {
            return Ok(None);
        }
        let body = &self.buffer[1 + width..size];
        Ok(Some((response::read(self.version, first, body, size).map_err(illegal)?, size)))
    }

    /// The next packet, in order of arrival.
    pub(crate) async fn next(&mut self) -> Result<ServerPacket> {
        if let Some(message) = self.messages.pop_front() {
            return Ok(ServerPacket::Publish(message));
        }
        self.packet().await?.with_context(|| format!("{}: the connection was closed", self.name))
    }

    /// The next packet must be this one.
    pub(crate) async fn expect(&mut self, expected: &ServerPacket) -> Result<()> {
        let actual = self.next().await?;
        ensure!(actual == *expected, "{}: expected {expected:?}, got {actual:?}", self.name);
        Ok(())
    }

    fn unexpected<T>(&self, expected: &str, actual: impl Debug) -> Result<T> {
        bail!("{}: expected {expected}, got {actual:?}", self.name)
    }

    /// The next packet must be a CONNACK.
    pub(crate) async fn connack(&mut self) -> Result<ConnAck> {
        match self.next().await? {
            ServerPacket::ConnAck(connack) => Ok(connack),
            other => self.unexpected("CONNACK", other),
        }
    }

    /// The next packet must be a message.
    pub(crate) async fn message(&mut self) -> Result<Publish> {
        match self.next().await? {
            ServerPacket::Publish(publish) => Ok(publish),
            other => self.unexpected("PUBLISH", other),
        }
    }

    /// Returns the next packet other than PUBLISH. Messages are buffered for later.
    async fn next_control(&mut self) -> Result<ServerPacket> {
        loop {
            match self.packet().await?.with_context(|| format!("{}: the connection was closed", self.name))? {
                ServerPacket::Publish(publish) => self.messages.push_back(publish),
                other => return Ok(other),
            }
        }
    }

    /// Expects the acknowledgment with this first byte and packet ID. Messages before it are buffered.
    pub(crate) async fn ack(&mut self, first: u8, id: u16) -> Result<Ack> {
        match self.next_control().await? {
            ServerPacket::Ack(ack) if (ack.first, ack.id) == (first, id) => Ok(ack),
            other => self.unexpected(&format!("acknowledgment {first:#04x} of {id}"), other),
        }
    }

    /// Expects an acknowledgment with this reason code. In 3.x the code is always 0.
    pub(crate) async fn acked(&mut self, first: u8, id: u16, code: u8) -> Result<()> {
        let ack = self.ack(first, id).await?;
        ensure!(ack.code == code, "{}: expected code {code:#04x}, got {ack:?}", self.name);
        Ok(())
    }

    /// Expects an AUTH. Messages before it are buffered.
    pub(crate) async fn auth(&mut self) -> Result<Auth> {
        match self.next_control().await? {
            ServerPacket::Auth(auth) => Ok(auth),
            other => self.unexpected("AUTH", other),
        }
    }

    pub(crate) async fn suback(&mut self, id: u16) -> Result<Codes> {
        match self.next_control().await? {
            ServerPacket::SubAck(codes) if codes.id == id => Ok(codes),
            other => self.unexpected(&format!("SUBACK of {id}"), other),
        }
    }

    pub(crate) async fn unsuback(&mut self, id: u16) -> Result<Codes> {
        match self.next_control().await? {
            ServerPacket::UnsubAck(codes) if codes.id == id => Ok(codes),
            other => self.unexpected(&format!("UNSUBACK of {id}"), other),
        }
    }

    /// Sends PINGREQ and expects only PINGRESP, which shows that everything sent earlier was processed and produced no
    /// packet. It pings twice, because a message that was already queued may follow the first PINGRESP.
    pub(crate) async fn expect_idle(&mut self) -> Result<()> {
        for _ in 0..2 {
            self.send(packet::PINGREQ).await?;
            self.expect(&ServerPacket::PingResp).await?;
        }
        Ok(())
    }

    /// Reads PUBACKs. Returns true if a DISCONNECT with this code follows, and false if the connection stays open.
    pub(crate) async fn refused_after_acks(&mut self, code: u8) -> Result<bool> {
        self.send(packet::PINGREQ).await?;
        loop {
            match self.packet().await? {
                Some(ServerPacket::Ack(_)) => {}
                Some(ServerPacket::PingResp) => return Ok(false),
                Some(ServerPacket::Disconnect(disconnect)) if disconnect.code == code => {
                    return self.expect_closed().await.map(|()| true);
                }
                other => {
                    return self.unexpected(&format!("PUBACK, DISCONNECT {code:#04x} or PINGRESP"), other);
                }
            }
        }
    }

    /// Expects the connection to close without further packets.
    pub(crate) async fn expect_closed(&mut self) -> Result<()> {
        ensure!(self.messages.is_empty(), "{}: unexpected messages {:?}", self.name, self.messages);
        match self.packet().await? {
            None => Ok(()),
            Some(other) => self.unexpected("the end of the connection and nothing else", other),
        }
    }

    /// Expects the server to close the connection, in 5.0 after a DISCONNECT with this code.
    pub(crate) async fn expect_disconnect(&mut self, code: u8) -> Result<()> {
        self.expect_disconnect_any(&[code]).await.map(drop)
    }

    /// Like `expect_disconnect`, but skips messages before the close.
    pub(crate) async fn drain_until_disconnect(&mut self, code: u8) -> Result<()> {
        loop {
            match self.packet().await? {
                Some(ServerPacket::Publish(_)) => {}
                None if self.version != Version::V5 => return Ok(()),
                Some(ServerPacket::Disconnect(disconnect)) if disconnect.code == code => {
                    return self.expect_closed().await;
                }
                other => return self.unexpected(&format!("the end of the connection ({code:#04x})"), other),
            }
        }
    }

    /// Like `expect_disconnect`, for cases where the specification allows several codes.
    pub(crate) async fn expect_disconnect_any(&mut self, codes: &[u8]) -> Result<Option<Disconnect>> {
        if self.version != Version::V5 {
            self.expect_closed().await?;
            return Ok(None);
        }
        let disconnect = match self.next_control().await? {
            ServerPacket::Disconnect(disconnect) if codes.contains(&disconnect.code) => disconnect,
            other => return self.unexpected(&format!("DISCONNECT {codes:02x?}"), other),
        };
        self.expect_closed().await?;
        Ok(Some(disconnect))
    }

    /// Expects CONNECT to be rejected and the connection closed: in 5.0 with `code`, in 3.x with `return_code` or
    /// silently.
    pub(crate) async fn expect_rejected(&mut self, code: u8, return_code: Option<u8>) -> Result<()> {
        let expected = if self.version == Version::V5 { Some(code) } else { return_code };
        if let Some(expected) = expected {
            let connack = self.connack().await?;
            ensure!(
                (connack.code, connack.session_present) == (expected, false),
                "{}: expected CONNACK {expected:#04x}, got {connack:?}",
                self.name
            );
        }
        self.expect_closed().await
    }

    /// Expects CONNECT to be rejected, where the specification makes the 5.0 CONNACK optional.
    pub(crate) async fn expect_rejected_or_closed(&mut self, code: u8) -> Result<()> {
        match self.packet().await? {
            None => Ok(()),
            Some(ServerPacket::ConnAck(connack)) if self.version == Version::V5 && connack.code == code => {
                self.expect_closed().await
            }
            Some(other) => self.unexpected(&format!("CONNACK {code:#04x} or the end"), other),
        }
    }

    /// A packet identifier that was not used by this client yet.
    pub(crate) fn new_id(&mut self) -> u16 {
        self.last_id += 1;
        self.last_id
    }

    /// Subscribes and expects every filter to be granted with the requested QoS.
    pub(crate) async fn subscribe(&mut self, filters: &[(&str, u8)]) -> Result<()> {
        self.subscribe_with(&[], filters).await
    }

    /// Like `subscribe`, with properties.
    pub(crate) async fn subscribe_with(
        &mut self,
        properties: &[Property],
        filters: &[(&str, u8)],
    ) -> Result<()> {
        let codes = self.subscribe_codes(properties, filters).await?;
        let granted: Vec<u8> = filters.iter().map(|(_, options)| options & 3).collect();
        ensure!(codes == granted, "{}: expected SUBACK codes {granted:02x?}, got {codes:02x?}", self.name);
        Ok(())
    }

    /// Subscribes and returns the SUBACK codes.
    pub(crate) async fn subscribe_codes(
        &mut self,
        properties: &[Property],
        filters: &[(&str, u8)],
    ) -> Result<Vec<u8>> {
        let id = self.new_id();
        self.send(packet::subscribe(self.version, id, properties, filters)).await?;
        Ok(self.suback(id).await?.codes)
    }

    /// Unsubscribes and returns the UNSUBACK codes.
    pub(crate) async fn unsubscribe(&mut self, filters: &[&str]) -> Result<Vec<u8>> {
        let id = self.new_id();
        self.send(packet::unsubscribe(self.version, id, filters)).await?;
        Ok(self.unsuback(id).await?.codes)
    }

    /// Sends a PUBLISH as it is.
    pub(crate) async fn send_publish(&mut self, publish: &Publish) -> Result<()> {
        self.send(publish.bytes(self.version)).await
    }

    /// Publishes with this QoS and a new packet ID, and completes the exchange.
    pub(crate) async fn publish(&mut self, publish: Publish, qos: u8) -> Result<()> {
        let id = if qos > 0 { self.new_id() } else { 0 };
        self.send_publish(&publish.qos(qos, id)).await?;
        match qos {
            0 => Ok(()),
            1 => self.expect_success(first::PUBACK, id).await,
            _ => {
                self.expect_success(first::PUBREC, id).await?;
                self.send(packet::ack(first::PUBREL, id)).await?;
                self.acked(first::PUBCOMP, id, 0).await
            }
        }
    }

    /// Expects a successful acknowledgment: 0, or 0x10 if there are no subscribers.
    async fn expect_success(&mut self, first: u8, id: u16) -> Result<()> {
        let ack = self.ack(first, id).await?;
        ensure!(ack.code < 0x80, "{}: refused: {ack:?}", self.name);
        Ok(())
    }

    /// Expects a message and completes its exchange.
    pub(crate) async fn receive(&mut self) -> Result<Publish> {
        let message = self.message().await?;
        self.acknowledge(&message).await?;
        Ok(message)
    }

    /// Completes the exchange of a received message.
    pub(crate) async fn acknowledge(&mut self, message: &Publish) -> Result<()> {
        match message.qos {
            0 => Ok(()),
            1 => self.send(packet::ack(first::PUBACK, message.id)).await,
            _ => {
                self.send(packet::ack(first::PUBREC, message.id)).await?;
                self.acked(first::PUBREL, message.id, 0).await?;
                self.send(packet::ack(first::PUBCOMP, message.id)).await
            }
        }
    }

    /// Expects a message with this payload and acknowledges it.
    pub(crate) async fn expect_payload(&mut self, payload: &str) -> Result<Publish> {
        let message = self.receive().await?;
        ensure!(message.text() == payload, "{}: expected {payload:?}, got {message:?}", self.name);
        Ok(message)
    }

    /// Sends DISCONNECT and waits for the server to close, by which time it has released the session.
    pub(crate) async fn disconnect(mut self) -> Result<()> {
        self.send(packet::DISCONNECT).await?;
        self.messages.clear();
        loop {
            match self.packet().await? {
                None => return Ok(()),
                Some(ServerPacket::Publish(_)) => {}
                Some(other) => return self.unexpected("the end of the connection", other),
            }
        }
    }
}

/// Formats bytes as hex, truncating long input.
fn hex(bytes: &[u8]) -> String {
    const MAX_BYTES: usize = 96;
    let shown: Vec<String> = bytes.iter().take(MAX_BYTES).map(|byte| format!("{byte:02x}")).collect();
    let more = if bytes.len() > MAX_BYTES { format!(" ... ({} bytes)", bytes.len()) } else { String::new() };
    shown.join(" ") + &more
}
