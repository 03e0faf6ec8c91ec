//! Publishes messages with MQTT 5 properties, which the raw client cannot encode itself.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use bytes::BytesMut;
use zwerm_harness::Version;
use zwerm_harness::raw::{self, Connect, Connection};
use zwerm_wire::{Packet, Protocol, Publish, QoS, encode};

/// Publishes a QoS 1 or QoS 2 message on an MQTT 5 connection, and waits until the node has accepted it.
pub(crate) async fn publish_and_wait(connection: &mut Connection, message: Publish) -> Result<()> {
    let packet_id = message.packet_id.context("a QoS 0 message is not acknowledged")?.get();
    let is_qos_2 = message.qos == QoS::ExactlyOnce;
    let mut bytes = BytesMut::new();
    encode(&Packet::Publish(message), Protocol::V5, &mut bytes)?;
    connection.send(&bytes).await?;
    let reason = connection.expect(if is_qos_2 { raw::PUBREC } else { raw::PUBACK }).await?.reason_code()?;
    ensure!(reason < 0x80, "the node rejected a message with reason code {reason:#x}");
    if is_qos_2 {
        connection.send(&raw::ack(raw::PUBREL, packet_id)).await?;
        connection.expect(raw::PUBCOMP).await?;
    }
    Ok(())
}

/// Publishes messages at a node, one at a time.
pub(crate) async fn publish_each(
    node: SocketAddr,
    messages: impl IntoIterator<Item = Publish>,
) -> Result<()> {
    let mut connection = Connection::connect(node, &Connect::new(Version::V5, "")).await?;
    for message in messages {
        publish_and_wait(&mut connection, message).await?;
    }
    Ok(())
}
