//! A publisher that shows reason codes and can leave messages unacknowledged, which the usual test client hides.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use zwerm_harness::raw::{Connect, Connection, PUBACK, PUBREC, Publish};
use zwerm_harness::{QoS, Version};

pub(super) const QUOTA_EXCEEDED: u8 = 0x97;

/// The flags of a PUBLISH.
#[derive(Debug, Clone, Copy)]
pub(super) struct Flags {
    qos: QoS,
    retain: bool,
    dup: bool,
}

pub(super) const QOS_1: Flags = Flags { qos: QoS::One, retain: false, dup: false };
pub(super) const QOS_2: Flags = Flags { qos: QoS::Two, ..QOS_1 };
pub(super) const RETAINED: Flags = Flags { retain: true, ..QOS_1 };

impl Flags {
    pub(super) fn retransmitted(self) -> Self {
        Self { dup: true, ..self }
    }
}

pub(super) struct Publisher {
    connection: Connection,
    version: Version,
    packet_id: u16,
}

impl Publisher {
    pub(super) async fn connect(
        address: SocketAddr,
        id: &str,
        version: Version,
        is_persistent: bool,
    ) -> Result<Self> {
        let connect = Connect::new(version, id);
        let connect = if is_persistent { connect.durable() } else { connect };
        Ok(Self { connection: Connection::connect(address, &connect).await?, version, packet_id: 0 })
    }

    /// Sends a PUBLISH without waiting for its acknowledgment.
    pub(super) async fn send(&mut self, flags: Flags, topic: &str, payload: &[u8]) -> Result<()> {
        self.packet_id = self.packet_id % u16::MAX + 1;
        let Flags { qos, retain, dup } = flags;
        let publish = Publish { topic, payload, qos, packet_id: self.packet_id, retain, dup };
        self.connection.send(&publish.encode(self.version)).await
    }

    /// Waits for the next PUBACK or PUBREC and returns its reason code. A successful QoS 2 exchange is completed.
    pub(super) async fn acknowledgment(&mut self) -> Result<u8> {
        let frame = self.connection.next().await?;
        ensure!(matches!(frame.first_byte, PUBACK | PUBREC), "expected an acknowledgment, got {frame:x?}");
        let reason = frame.reason_code()?;
        if frame.first_byte == PUBREC && reason < 0x80 {
            self.connection.release(frame.packet_id()?).await?;
        }
        Ok(reason)
    }

    pub(super) async fn publish(&mut self, flags: Flags, topic: &str, payload: &[u8]) -> Result<u8> {
        self.send(flags, topic, payload).await?;
        self.acknowledgment().await
    }

    /// Checks that the broker still reads this connection and has acknowledged nothing.
    pub(super) async fn expect_only_pings(&mut self) -> Result<()> {
        self.connection.ping().await?;
        self.connection.ping().await
    }
}
