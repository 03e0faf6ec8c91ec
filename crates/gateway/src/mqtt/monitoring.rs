//! Reports what happens on an MQTT connection to the broker's diagnostics: its counters, its history and traces.

use std::collections::BTreeMap;
use std::sync::Arc;

use zwerm_broker::{ClientProtocol, ConnectionInfo, ConnectionMonitor, Message, Transport};
use zwerm_session::Session;
use zwerm_transport::{Link, Peer};
use zwerm_wire::{Packet, PacketId, Protocol};

/// Describes a connection whose session has just been opened.
pub(super) fn describe(
    link: &impl Link,
    peer: &Peer,
    session: &Session,
    session_expiry: u32,
) -> ConnectionInfo {
    let transport = match (link.has_close_handshake(), link.is_encrypted()) {
        (true, true) => Transport::SecureWebSocket,
        (true, false) => Transport::WebSocket,
        (false, true) => Transport::Tls,
        (false, false) if peer.address().is_none() => Transport::Unix,
        (false, false) => Transport::Tcp,
    };
    ConnectionInfo {
        protocol: ClientProtocol::Mqtt(session.protocol().unwrap_or(Protocol::V311)),
        transport,
        port: peer.address().map_or(0, |address| address.port()),
        keep_alive: session.keep_alive(),
        window: session.inflight_limit(),
        session_expiry,
    }
}

/// The traced messages that the client has not acknowledged. The in-flight window bounds them.
#[derive(Debug, Default)]
pub(super) struct TracedInFlight(BTreeMap<PacketId, Arc<Message>>);

impl TracedInFlight {
    pub(super) fn insert(&mut self, packet_id: PacketId, message: Arc<Message>) {
        self.0.insert(packet_id, message);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Traces the acknowledgment if the packet is the PUBACK or PUBREC of one of the messages.
    #[cold]
    pub(super) fn handle_ack(&mut self, packet: &Packet, monitor: ConnectionMonitor<'_>) {
        if let Packet::PubAck(ack) | Packet::PubRec(ack) = packet
            && let Some(message) = self.0.remove(&ack.packet_id)
        {
            monitor.acknowledged(&message, ack.packet_id);
        }
    }
}
