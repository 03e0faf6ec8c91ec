//! MQTT packets on a TCP or TLS stream.

use anyhow::Result;
use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use zwerm_wire::{
    DecodeError, Decoder, MAX_REMAINING_LENGTH, Packet, PacketId, Protocol, Publish, QoS, Role, TopicName,
    encode,
};

pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

pub(crate) struct Framed {
    stream: Box<dyn Stream>,
    decoder: Decoder,
    input: BytesMut,
}

impl Framed {
    /// Wraps a stream. A client gives its protocol version, and a server learns it from CONNECT.
    pub(crate) fn new(stream: Box<dyn Stream>, client_protocol: Option<Protocol>) -> Self {
        let role = if client_protocol.is_some() { Role::Client } else { Role::Server };
        let mut decoder = Decoder::new(role, MAX_REMAINING_LENGTH);
        if let Some(protocol) = client_protocol {
            decoder.set_protocol(protocol);
        }
        Self { stream, decoder, input: BytesMut::new() }
    }

    pub(super) fn protocol(&self) -> Protocol {
        self.decoder.protocol().unwrap_or(Protocol::V311)
    }

    pub(super) fn set_protocol(&mut self, protocol: Protocol) {
        self.decoder.set_protocol(protocol);
    }

    /// Returns the next packet and its size, or `None` if the connection has ended. It can be canceled safely.
    pub(crate) async fn read(&mut self) -> Result<Option<(Packet, usize)>, DecodeError> {
        loop {
            let before = self.input.len();
            if let Some(packet) = self.decoder.decode(&mut self.input)? {
                return Ok(Some((packet, before - self.input.len())));
            }
            self.input.reserve(16 << 10);
            if !matches!(self.stream.read_buf(&mut self.input).await, Ok(1..)) {
                return Ok(None);
            }
        }
    }

    /// Sends packets in one write.
    pub(crate) async fn write(&mut self, packets: &[Packet]) -> Result<()> {
        let mut output = BytesMut::new();
        for packet in packets {
            encode(packet, self.protocol(), &mut output)?;
        }
        self.stream.write_all(&output).await?;
        Ok(self.stream.flush().await?)
    }
}

/// Returns a QoS 1 message without properties.
pub(crate) fn publish(topic: &str, payload: impl Into<Vec<u8>>, packet_id: u16) -> Publish {
    Publish {
        dup: false,
        qos: QoS::AtLeastOnce,
        retain: false,
        packet_id: PacketId::new(packet_id),
        topic: Some(TopicName::new(topic.to_owned()).unwrap()),
        topic_alias: None,
        subscription_ids: Vec::new(),
        properties: None,
        payload: payload.into().into(),
    }
}
