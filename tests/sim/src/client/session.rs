//! The session state that a client keeps across connections (MQTT 5.0 section 4.1). Start at [`Session`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use zwerm_oracle::EventKind;
use zwerm_wire::{Ack, Packet, PacketId, Publish, QoS, TopicName};

use super::Plan;

/// A client's packet IDs, unacknowledged messages and subscriptions.
#[derive(Debug, Default)]
pub(crate) struct Session {
    max_inflight: usize,
    /// Whether each packet gets the lowest free ID, instead of the next one.
    reuses_ids: bool,
    next_id: u16,
    /// The unacknowledged messages, in the order in which they were first sent.
    unacknowledged: VecDeque<Outgoing>,
    /// The filters of each unanswered SUBSCRIBE on this connection.
    pub(crate) subscribing: BTreeMap<PacketId, Vec<Arc<str>>>,
    /// The unanswered UNSUBSCRIBE packets on this connection.
    pub(crate) unsubscribing: BTreeSet<PacketId>,
    /// The unanswered changes of subscriptions on this connection.
    pub(crate) changing: BTreeSet<PacketId>,
    pub(crate) subscribed: BTreeSet<Arc<str>>,
}

/// A message that a client publishes.
#[derive(Debug, Clone)]
pub(crate) struct Outgoing {
    pub(crate) message: u64,
    pub(crate) packet_id: Option<PacketId>,
    pub(crate) topic: Arc<str>,
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    pub(crate) payload: Bytes,
    /// Whether PUBREC was received. From then on, PUBREL is retransmitted instead of PUBLISH.
    received: bool,
}

impl Outgoing {
    pub(crate) fn new(message: u64, topic: &Arc<str>, qos: QoS, retain: bool, payload: Bytes) -> Self {
        Self { message, packet_id: None, topic: Arc::clone(topic), qos, retain, payload, received: false }
    }

    /// Returns the history event for sending this message.
    pub(crate) fn to_event(&self) -> EventKind {
        EventKind::Publish {
            message: self.message,
            packet_id: self.packet_id.map(Into::into),
            topic: Arc::clone(&self.topic),
            qos: self.qos as u8,
            retain: self.retain,
            empty: self.payload.is_empty(),
            expires: false,
        }
    }

    /// Returns the PUBLISH or PUBREL to send, or `None` if the topic is invalid.
    pub(crate) fn packet(&self, is_retransmission: bool) -> Option<Packet> {
        if let Some(packet_id) = self.packet_id.filter(|_| self.received) {
            return Some(Packet::PubRel(Ack::success(packet_id)));
        }
        Some(Packet::Publish(Publish {
            dup: is_retransmission && self.qos != QoS::AtMostOnce,
            qos: self.qos,
            retain: self.retain,
            packet_id: self.packet_id,
            topic: Some(TopicName::new(&*self.topic).ok()?),
            topic_alias: None,
            subscription_ids: Vec::new(),
            properties: None,
            payload: self.payload.clone(),
        }))
    }
}

impl Session {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self { max_inflight: plan.max_inflight, reuses_ids: plan.impatience.is_some(), ..Self::default() }
    }

    /// Discards all state, because the server has no session or a new one.
    pub(crate) fn clear(&mut self) {
        self.disconnected();
        self.unacknowledged.clear();
        self.subscribed.clear();
    }

    /// Discards the state that belongs to one connection.
    pub(crate) fn disconnected(&mut self) {
        self.subscribing.clear();
        self.unsubscribing.clear();
        self.changing.clear();
    }

    /// Treats pending subscriptions as granted, because the client disconnects before the SUBACK.
    pub(crate) fn assume_subscribed(&mut self) {
        let pending = std::mem::take(&mut self.subscribing);
        self.subscribed.extend(pending.into_values().flatten());
    }

    /// Returns a packet ID that is not in use (section 2.2.1).
    pub(crate) fn packet_id(&mut self) -> PacketId {
        if self.reuses_ids {
            self.next_id = 0;
        }
        loop {
            self.next_id = self.next_id.wrapping_add(1);
            let Some(id) = PacketId::new(self.next_id) else { continue };
            let in_use = self.unacknowledged.iter().any(|outgoing| outgoing.packet_id == Some(id));
            if !in_use
                && !self.subscribing.contains_key(&id)
                && !self.unsubscribing.contains(&id)
                && !self.changing.contains(&id)
            {
                return id;
            }
        }
    }

    pub(crate) fn may_publish(&self) -> bool {
        self.unacknowledged.len() < self.max_inflight
    }

    /// Assigns a packet ID to a QoS 1 or 2 message, and stores it until it is acknowledged.
    pub(crate) fn track(&mut self, mut outgoing: Outgoing) -> Outgoing {
        outgoing.packet_id = Some(self.packet_id());
        self.unacknowledged.push_back(outgoing.clone());
        outgoing
    }

    /// Returns the messages to retransmit on a new connection, in order.
    pub(crate) fn unacknowledged(&self) -> impl Iterator<Item = &Outgoing> {
        self.unacknowledged.iter()
    }

    /// Handles PUBREC. Returns whether PUBREL must be sent.
    pub(crate) fn received(&mut self, packet_id: PacketId) -> bool {
        let outgoing = self.unacknowledged.iter_mut().find(|outgoing| outgoing.packet_id == Some(packet_id));
        outgoing.is_some_and(|outgoing| {
            outgoing.received = true;
            true
        })
    }

    /// Handles PUBACK, PUBCOMP, or a PUBREC with an error.
    pub(crate) fn complete(&mut self, packet_id: PacketId) {
        self.unacknowledged.retain(|outgoing| outgoing.packet_id != Some(packet_id));
    }

    /// Returns whether no packet is waiting for an acknowledgment.
    pub(crate) fn is_idle(&self) -> bool {
        self.unacknowledged.is_empty()
            && self.subscribing.is_empty()
            && self.unsubscribing.is_empty()
            && self.changing.is_empty()
    }
}
