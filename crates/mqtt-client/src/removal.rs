//! Deletes retained messages for `zwerm sub --remove-retained`, by publishing empty ones at QoS 1.
//!
//! Start at [`Remover::remove`].

use std::collections::{BTreeMap, VecDeque};

use anyhow::{bail, ensure};
use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};
use zwerm_wire::{Ack, ConnAck, Packet, PacketId, Publish, QoS, TopicName};

use super::client::{Client, ClientError, describe_reason};
use super::publish::send_window;

/// The lower packet IDs belong to SUBSCRIBE and UNSUBSCRIBE.
const FIRST_PACKET_ID: u16 = 3;
/// The limit for the topics that wait for a packet ID. The client cannot stop reading instead, because the
/// acknowledgments arrive behind the retained messages.
const MAX_WAITING_BYTES: usize = 256 << 20;

/// The deletions that the broker has not acknowledged yet.
#[derive(Debug)]
pub(super) struct Remover {
    waiting: VecDeque<String>,
    waiting_bytes: usize,
    inflight: BTreeMap<PacketId, TopicName>,
    free_ids: VecDeque<PacketId>,
    rejections: u64,
    first_rejection: Option<String>,
}

impl Remover {
    pub(super) fn new(connack: &ConnAck) -> anyhow::Result<Self> {
        ensure!(
            connack.properties.maximum_qos != Some(QoS::AtMostOnce),
            "--remove-retained needs QoS 1, which the broker does not support; use `zwerm pub -n -r` for each topic"
        );
        Ok(Self {
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            inflight: BTreeMap::new(),
            free_ids: (FIRST_PACKET_ID..FIRST_PACKET_ID + send_window(connack))
                .filter_map(PacketId::new)
                .collect(),
            rejections: 0,
            first_rejection: None,
        })
    }

    /// Deletes a topic's retained message as soon as the broker's Receive Maximum allows it.
    pub(super) fn remove<S: AsyncRead + AsyncWrite>(
        &mut self,
        topic: &TopicName,
        client: &mut Client<S>,
    ) -> anyhow::Result<()> {
        self.waiting_bytes += topic.len();
        ensure!(
            self.waiting_bytes <= MAX_WAITING_BYTES,
            "too many retained messages are waiting for deletion; use a narrower filter"
        );
        // A clone would keep the whole read buffer alive, including the payloads.
        self.waiting.push_back(topic.to_string());
        self.send_next(client)
    }

    fn send_next<S: AsyncRead + AsyncWrite>(&mut self, client: &mut Client<S>) -> anyhow::Result<()> {
        let Some(&id) = self.free_ids.front() else { return Ok(()) };
        let Some(topic) = self.waiting.pop_front() else { return Ok(()) };
        self.free_ids.pop_front();
        self.waiting_bytes -= topic.len();
        let topic = TopicName::new(topic)?;
        self.inflight.insert(id, topic.clone());
        Ok(client.queue(&Packet::Publish(Publish {
            dup: false,
            qos: QoS::AtLeastOnce,
            retain: true,
            packet_id: Some(id),
            topic: Some(topic),
            topic_alias: None,
            subscription_ids: Vec::new(),
            properties: None,
            payload: Bytes::new(),
        }))?)
    }

    /// Handles a PUBACK. A rejection does not stop the other deletions.
    pub(super) fn handle_ack<S: AsyncRead + AsyncWrite>(
        &mut self,
        ack: &Ack,
        client: &mut Client<S>,
    ) -> anyhow::Result<()> {
        let topic = self
            .inflight
            .remove(&ack.packet_id)
            .ok_or(ClientError::Unexpected("an unexpected acknowledgment"))?;
        if ack.reason.is_error() {
            self.rejections += 1;
            self.first_rejection
                .get_or_insert_with(|| format!("{:?}: {}", &*topic, describe_reason(ack.reason, None)));
        }
        self.free_ids.push_back(ack.packet_id);
        self.send_next(client)
    }

    /// Returns whether every deletion is acknowledged.
    pub(super) fn is_done(&self) -> bool {
        self.inflight.is_empty()
    }

    /// Fails if any deletion was rejected.
    pub(super) fn into_result(self) -> anyhow::Result<()> {
        if let Some(first) = self.first_rejection {
            bail!("the broker rejected {} of the deletions, starting with {first}", self.rejections);
        }
        Ok(())
    }
}
