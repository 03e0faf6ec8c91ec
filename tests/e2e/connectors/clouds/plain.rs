//! Packets at the limits of the services, and a client that presents them to the strict servers.
//!
//! The raw client cannot do that, because these checks need MQTT 3.1, the bridge flag and properties in CONNECT.

use std::net::Ipv4Addr;
use std::sync::Arc;

use anyhow::{Result, ensure};
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use zwerm_wire::{Connect, ConnectProperties, MessageProperties, Packet, Protocol, Publish};

use crate::connectors::harness::CONNECTOR_DEADLINE;
use crate::connectors::strict::framed::{Framed, Stream, publish};
use crate::connectors::strict::services::HOST;

/// Returns a CONNECT for a clean session without credentials.
pub(super) fn connect(protocol: Protocol, client_id: &str) -> Connect {
    Connect {
        protocol,
        bridge: false,
        clean_start: true,
        keep_alive: 600,
        client_id: client_id.into(),
        will: None,
        username: None,
        password: None,
        properties: ConnectProperties::default(),
    }
}

/// Returns a QoS 1 message with a payload of this size.
pub(super) fn sized(topic: &str, bytes: usize) -> Publish {
    publish(topic, vec![b'x'; bytes], 1)
}

/// Returns a small QoS 1 message with properties.
pub(super) fn with_properties(topic: &str, properties: MessageProperties) -> Publish {
    Publish { properties: Some(Box::new(properties)), ..sized(topic, 1) }
}

/// Returns one user property whose name and value have this many bytes together.
pub(super) fn user_property(bytes: usize) -> MessageProperties {
    MessageProperties {
        user: vec![("n".into(), "v".repeat(bytes - 1).into())],
        ..MessageProperties::default()
    }
}

/// Returns correlation data of this size.
pub(super) fn correlated(bytes: usize) -> MessageProperties {
    MessageProperties { correlation_data: Some(vec![0; bytes].into()), ..MessageProperties::default() }
}

/// Connects to a loopback port, and fails unless CONNACK accepts the client.
pub(super) async fn open(port: u16, tls: Option<ClientConfig>, connect: Connect) -> Result<Framed> {
    let tcp = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
    tcp.set_nodelay(true)?;
    let stream: Box<dyn Stream> = match tls {
        Some(config) => Box::new(TlsConnector::from(Arc::new(config)).connect(HOST.try_into()?, tcp).await?),
        None => Box::new(tcp),
    };
    let mut framed = Framed::new(stream, Some(connect.protocol));
    framed.write(&[Packet::Connect(Box::new(connect))]).await?;
    let response = timeout(CONNECTOR_DEADLINE, framed.read()).await??;
    ensure!(matches!(&response, Some((Packet::ConnAck(ack), _)) if !ack.reason.is_error()), "{response:?}");
    Ok(framed)
}
