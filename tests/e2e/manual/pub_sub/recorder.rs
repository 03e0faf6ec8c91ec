//! A scripted broker that records what one client sends, optionally behind SOCKS5 or TLS.

use std::net::IpAddr;
use std::sync::Arc;

use anyhow::{Context, Result};
use bytes::BytesMut;
use rustls::{CipherSuite, ServerConfig};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use zwerm_wire::{
    Ack, ConnAck, ConnAckProperties, Decoder, Packet, PacketId, Publish, QoS, ReasonCode, Role, SubAck,
    TopicName, encode,
};

/// The behavior of the broker.
#[derive(Default)]
pub(super) struct Recorder {
    pub(super) is_proxy: bool,
    pub(super) tls: Option<Arc<ServerConfig>>,
    /// The payloads that a subscriber receives as the retained messages `t/0`, `t/1` and so on.
    pub(super) retained: Vec<&'static str>,
}

/// What a client did.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Recording {
    source: Option<IpAddr>,
    socks: Vec<u8>,
    alpn: Option<Vec<u8>>,
    cipher: Option<CipherSuite>,
    /// The packets. Those of the type PUBLISH all have the same packet ID.
    pub(super) packets: Vec<Packet>,
}

impl Recorder {
    /// Serves one connection until its DISCONNECT.
    pub(super) async fn serve(&self, listener: TcpListener) -> Result<Recording> {
        let (mut stream, source) = listener.accept().await?;
        drop(listener);
        let mut recording = Recording { source: Some(source.ip()), ..Recording::default() };
        if self.is_proxy {
            recording.socks = accept_socks(&mut stream).await?;
        }
        if let Some(config) = &self.tls {
            let stream = TlsAcceptor::from(Arc::clone(config)).accept(stream).await.context("TLS failed")?;
            let session = stream.get_ref().1;
            recording.alpn = session.alpn_protocol().map(<[u8]>::to_vec);
            recording.cipher = session.negotiated_cipher_suite().map(|suite| suite.suite());
            recording.packets = self.exchange(stream).await?;
        } else {
            recording.packets = self.exchange(stream).await?;
        }
        Ok(recording)
    }

    async fn exchange(&self, mut stream: impl AsyncRead + AsyncWrite + Unpin) -> Result<Vec<Packet>> {
        let mut decoder = Decoder::new(Role::Server, 1 << 20);
        let mut input = BytesMut::new();
        let mut packets = Vec::new();
        while !matches!(packets.last(), Some(Packet::Disconnect(_))) && stream.read_buf(&mut input).await? > 0
        {
            let mut output = BytesMut::new();
            while let Some(mut packet) = decoder.decode(&mut input)? {
                for answer in self.answers(&packet)? {
                    encode(&answer, decoder.protocol().context("no CONNECT")?, &mut output)?;
                }
                match &mut packet {
                    // Mosquitto's library adds a Receive Maximum of its own.
                    Packet::Connect(connect) => connect.properties.receive_maximum = None,
                    Packet::Publish(publish) => publish.packet_id = Some(PacketId::MIN),
                    _ => {}
                }
                packets.push(packet);
            }
            stream.write_all(&output).await?;
        }
        Ok(packets)
    }

    fn answers(&self, packet: &Packet) -> Result<Vec<Packet>> {
        let reason = ReasonCode::Success;
        let granted = |packet_id, count| SubAck { packet_id, reasons: vec![reason; count], properties: None };
        let mut answers = Vec::new();
        match packet {
            Packet::Connect(_) => {
                let properties =
                    ConnAckProperties { topic_alias_maximum: Some(9), ..ConnAckProperties::default() };
                answers.push(Packet::ConnAck(Box::new(ConnAck {
                    session_present: false,
                    reason,
                    properties,
                })));
            }
            Packet::Publish(publish) => {
                answers.extend(publish.packet_id.map(|id| Packet::PubAck(Ack::success(id))))
            }
            Packet::Subscribe(request) => {
                answers.push(Packet::SubAck(granted(request.packet_id, request.filters.len())));
                for (index, payload) in self.retained.iter().enumerate() {
                    answers.push(Packet::Publish(Publish {
                        dup: false,
                        qos: QoS::AtMostOnce,
                        retain: true,
                        packet_id: None,
                        topic: Some(TopicName::new(format!("t/{index}"))?),
                        topic_alias: None,
                        subscription_ids: Vec::new(),
                        properties: None,
                        payload: (*payload).into(),
                    }));
                }
            }
            // A client with -C may exit before it has read an UNSUBACK, which would reset the connection.
            _ => {}
        }
        Ok(answers)
    }
}

/// Accepts any credentials and any destination without connecting to it, and returns them.
async fn accept_socks(stream: &mut TcpStream) -> Result<Vec<u8>> {
    let mut seen = vec![stream.read_u8().await?];
    if read_field(stream).await?.contains(&2) {
        stream.write_all(&[5, 2]).await?;
        seen.push(stream.read_u8().await?);
        seen.extend(read_field(stream).await?);
        seen.extend(read_field(stream).await?);
        stream.write_all(&[1, 0]).await?;
    } else {
        stream.write_all(&[5, 0]).await?;
    }
    let header = stream.read_u32().await?.to_be_bytes();
    seen.extend(header);
    match header[3] {
        1 => seen.extend(stream.read_u32().await?.to_be_bytes()),
        4 => seen.extend(stream.read_u128().await?.to_be_bytes()),
        _ => seen.extend(read_field(stream).await?),
    }
    seen.extend(stream.read_u16().await?.to_be_bytes());
    stream.write_all(&[5, 0, 0, 1, 127, 0, 0, 1, 0, 1]).await?;
    Ok(seen)
}

async fn read_field(stream: &mut TcpStream) -> Result<Vec<u8>> {
    let mut field = vec![0; stream.read_u8().await?.into()];
    stream.read_exact(&mut field).await?;
    Ok(field)
}
