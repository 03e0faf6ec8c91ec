//! A device that joins as common firmware does, and then stays connected without sending anything.
//!
//! It records no history, so that a run can have tens of thousands. Start at [`Device::poll`].

use std::fmt;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use serde::Serialize;
use zwerm_wire::{
    Connect, ConnectProperties, Packet, PacketId, Protocol, Publish, QoS, ReasonCode, Subscribe,
    SubscribeFilter, SubscribeOptions, TopicFilter, TopicName, Will,
};

use crate::client::Connection;
use crate::net::Socket;

/// What a device does when it joins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Profile {
    /// It has a clean session and one exact filter.
    Minimal,
    /// It has a clean session, a retained will, a wildcard filter and an exact one, and it publishes a retained status.
    Clean,
    /// It does the same with a persistent session.
    Persistent,
}

impl Profile {
    /// Returns the number of filters of one device.
    pub(super) fn filters(self) -> u32 {
        if self == Self::Minimal { 1 } else { 2 }
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Minimal => "minimal",
            Self::Clean => "clean",
            Self::Persistent => "persistent",
        })
    }
}

/// A connected device.
pub(super) struct Device {
    name: String,
    profile: Profile,
    connection: Connection,
    /// When it sent its CONNECT.
    pub(super) started_ms: u64,
    /// Whether it has got the last acknowledgment of its join.
    pub(super) has_joined: bool,
    /// Whether it has received a message.
    pub(super) has_message: bool,
}

impl Device {
    /// Sends the CONNECT of the device with this number.
    pub(super) fn connect(
        number: u64,
        profile: Profile,
        socket: Socket,
        now_ms: u64,
    ) -> anyhow::Result<Self> {
        let name = format!("device-{:013x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 12);
        let will = Will {
            topic: TopicName::new(format!("tele/{name}/status"))?,
            payload: Bytes::from_static(b"offline"),
            qos: QoS::AtLeastOnce,
            retain: true,
            delay: 0,
            properties: None,
        };
        let mut connection = Connection::new(1, Protocol::V311, socket, now_ms);
        connection.send(&Packet::Connect(Box::new(Connect {
            protocol: Protocol::V311,
            bridge: false,
            clean_start: profile != Profile::Persistent,
            keep_alive: 1_800,
            client_id: name.as_str().into(),
            will: (profile != Profile::Minimal).then_some(will),
            username: None,
            password: None,
            properties: ConnectProperties::default(),
        })));
        connection.flush(now_ms);
        Ok(Self { name, profile, connection, started_ms: now_ms, has_joined: false, has_message: false })
    }

    /// Handles the packets that have arrived.
    ///
    /// # Errors
    /// Fails if the broker refuses anything or closes the connection.
    pub(super) fn poll(&mut self, now_ms: u64) -> anyhow::Result<()> {
        for packet in self.connection.receive(now_ms) {
            match packet {
                Packet::ConnAck(ack) if ack.reason == ReasonCode::Success => self.subscribe()?,
                Packet::SubAck(ack) if !ack.reasons.iter().any(|reason| reason.is_error()) => {
                    if self.profile == Profile::Minimal {
                        self.has_joined = true;
                    } else {
                        self.publish(format!("tele/{}/status", self.name), true, now_ms)?;
                    }
                }
                Packet::PubAck(_) => self.has_joined = true,
                Packet::Publish(_) => self.has_message = true,
                other => bail!("{} received {other:?}", self.name),
            }
        }
        self.connection.flush(now_ms);
        ensure!(!self.connection.is_closed(), "the broker closed the connection of {}", self.name);
        Ok(())
    }

    /// Returns a topic that this device has subscribed to.
    pub(super) fn command_topic(&self) -> String {
        match self.profile {
            Profile::Minimal => format!("config/{}", self.name),
            Profile::Clean | Profile::Persistent => format!("cmnd/{}/power", self.name),
        }
    }

    /// Publishes a short QoS 1 message.
    pub(super) fn publish(&mut self, topic: String, retain: bool, now_ms: u64) -> anyhow::Result<()> {
        self.connection.send(&Packet::Publish(Publish {
            dup: false,
            qos: QoS::AtLeastOnce,
            retain,
            packet_id: PacketId::new(2),
            topic: Some(TopicName::new(topic)?),
            topic_alias: None,
            subscription_ids: Vec::new(),
            properties: None,
            payload: Bytes::from_static(b"online"),
        }));
        self.connection.flush(now_ms);
        Ok(())
    }

    fn subscribe(&mut self) -> anyhow::Result<()> {
        let options = SubscribeOptions { qos: QoS::AtLeastOnce, ..SubscribeOptions::default() };
        let all = [format!("config/{}", self.name), format!("cmnd/{}/#", self.name)];
        let filters = all.into_iter().take(self.profile.filters() as usize);
        let filters =
            filters.map(|filter| Ok(SubscribeFilter { filter: TopicFilter::new(filter)?, options }));
        self.connection.send(&Packet::Subscribe(Subscribe {
            packet_id: PacketId::new(1).context("invalid packet ID")?,
            subscription_id: None,
            user: Vec::new(),
            filters: filters.collect::<anyhow::Result<_>>()?,
        }));
        Ok(())
    }
}
