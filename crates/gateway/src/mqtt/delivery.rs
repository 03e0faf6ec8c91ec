//! The outbound path: encodes deliveries from the broker as PUBLISH packets.
//!
//! A message with no per-client fields is copied from a frame that all receivers share, or encoded directly if there is
//! only one receiver. With subscription identifiers, a topic alias, a mount point or a reduced expiry interval, it is
//! encoded separately for the client. Start at `Driver::take_deliveries`.

use std::sync::Arc;

use tokio::time::Instant;
use tracing::{debug, error};
use zwerm_broker::{Delivery, DropReason, Expiry, Stage, Turn};
use zwerm_session::AliasUse;
use zwerm_transport::Link;
use zwerm_wire::{
    LARGE_PAYLOAD, MessageProperties, Packet, PacketId, Protocol, Publish, QoS, TopicName, encode_head,
    encoded_len,
};

use super::driver::Driver;
use super::unacked_shared::UnackedShared;
use crate::extension::Extension;

/// Deliveries taken from the mailbox at once.
const BATCH: usize = 128;
/// The same while memory is low: one from the mailbox, and one from a persistent queue.
const MIN_BATCH: usize = 2;

/// The maximum number of deliveries to one client before its task yields.
const DELIVERIES_PER_TURN: usize = 512;

/// The most bytes that a topic alias adds to a PUBLISH: the property, plus growth of two length fields.
const ALIAS_BYTES: usize = 5;

/// Why a delivery was not sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Unsent {
    Dropped(DropReason),
    /// Its packet ID is already in flight, which is a bug in the broker.
    PacketIdInUse,
    /// Its topic is not below the client's mount point, so it was never meant for the client.
    OutsideMount,
}

impl From<DropReason> for Unsent {
    fn from(reason: DropReason) -> Self {
        Self::Dropped(reason)
    }
}

impl<L: Link, E: Extension> Driver<L, E> {
    /// Encodes queued deliveries until the window, the write buffer or the budget of this turn is exhausted.
    pub(super) fn take_deliveries(&mut self, now: Instant) {
        let mut left = DELIVERIES_PER_TURN;
        let mut payload_bytes = 0;
        let mut batch = Vec::new();
        while left > 0 && self.has_deliveries && self.may_deliver() {
            // Take no more than fit in the in-flight window, regardless of their QoS.
            let batch_size = if self.shared.memory.is_low() { MIN_BATCH } else { BATCH };
            let max = self.session.window().min(batch_size).min(left);
            let Some(attachment) = &mut self.attachment else { return };
            attachment.take(max, &mut batch);
            self.has_deliveries = batch.len() == max;
            left -= batch.len();
            let is_tracing = attachment.monitor().is_tracing();
            for delivery in batch.drain(..) {
                payload_bytes += self.deliver(delivery, is_tracing, now);
            }
        }
        self.shared.counters.payload_bytes_sent_total.add(payload_bytes);
    }

    /// Tells the broker whether the connection can take more, so that shared subscriptions can prefer other members,
    /// and hands part of its backlog to them on request. It also reports the counts of the turn.
    pub(super) fn report_turn(&mut self, acknowledged: u64) {
        let is_saturated = !self.may_deliver();
        let turn = Turn {
            received: self.counts.messages_received.into(),
            sent: self.counts.messages_sent.into(),
            acknowledged,
            in_flight: u16::try_from(self.session.inflight()).unwrap_or(u16::MAX),
            is_write_blocked: is_saturated && !self.has_capacity(),
        };
        if let Some(attachment) = &mut self.attachment {
            attachment.monitor().report(turn);
            attachment.set_saturated(is_saturated);
            attachment.reassign_if_requested();
        }
    }

    /// Returns the number of payload bytes that were sent.
    fn deliver(&mut self, delivery: Delivery, is_tracing: bool, now: Instant) -> u64 {
        match self.encode(&delivery, now) {
            Ok(packet_id) => {
                let payload_bytes = delivery.message.payload().len() as u64;
                self.counts.packet_sent(&self.shared.counters);
                self.counts.messages_sent += 1;
                if is_tracing {
                    self.trace_sent(&delivery, packet_id);
                }
                if let Some(packet_id) = packet_id
                    && UnackedShared::should_track(&delivery)
                {
                    let seldom = self.cold.get_or_insert_default();
                    seldom.unacked_shared.get_or_insert_default().sent(packet_id, delivery);
                }
                payload_bytes
            }
            Err(reason) => {
                self.drop_delivery(&delivery, reason);
                0
            }
        }
    }

    #[cold]
    fn trace_sent(&mut self, delivery: &Delivery, packet_id: Option<PacketId>) {
        let Some(attachment) = &self.attachment else { return };
        if attachment.monitor().sent(&delivery.message, packet_id)
            && let Some(packet_id) = packet_id
        {
            self.cold.get_or_insert_default().traced.insert(packet_id, Arc::clone(&delivery.message));
        }
    }

    /// Appends a delivery to the write buffer, and returns its packet ID.
    fn encode(&mut self, delivery: &Delivery, now: Instant) -> Result<Option<PacketId>, Unsent> {
        let left = left(delivery.message.expiry(now), delivery.dup)?;
        let protocol = self.session.protocol().unwrap_or(Protocol::V311);
        let published = delivery.message.properties().and_then(|properties| properties.message_expiry);
        let is_per_client = protocol == Protocol::V5
            && (!delivery.subscription_ids.is_empty() || left != published || self.session.uses_aliases());
        if is_per_client || self.is_mounted() {
            self.encode_per_client(delivery, protocol, left)
        } else {
            self.encode_shared(delivery, protocol)
        }
    }

    fn encode_shared(&mut self, delivery: &Delivery, protocol: Protocol) -> Result<Option<PacketId>, Unsent> {
        let Delivery { message, qos, retain, dup, .. } = delivery;
        if let Some(sole) = message.sole(protocol, *qos != QoS::AtMostOnce) {
            self.check_size(sole.len())?;
            let packet_id = self.assign_packet_id(delivery)?;
            let written = sole.write_to(self.output.tail(), *dup, *qos, *retain, packet_id);
            if let Some(payload) = written.map_err(|_| DropReason::Unencodable)? {
                self.output.append(payload);
            }
            return Ok(packet_id);
        }
        let frame = message.frame(protocol, *qos != QoS::AtMostOnce).ok_or(DropReason::Unencodable)?;
        self.check_size(frame.len())?;
        let packet_id = self.assign_packet_id(delivery)?;
        if let Some(payload) = frame.write_to(self.output.tail(), *dup, *qos, *retain, packet_id) {
            self.output.append(payload);
        }
        Ok(packet_id)
    }

    fn encode_per_client(
        &mut self,
        delivery: &Delivery,
        protocol: Protocol,
        left: Option<u32>,
    ) -> Result<Option<PacketId>, Unsent> {
        let topic = delivery.message.topic();
        let topic =
            if self.is_mounted() { self.unmount(topic).ok_or(Unsent::OutsideMount)? } else { topic.clone() };
        let mut packet = Packet::Publish(build_publish(delivery, topic, left));
        let size = encoded_len(&packet, protocol).map_err(|_| DropReason::Unencodable)?;
        self.check_size(size)?;
        let packet_id = self.assign_packet_id(delivery)?;
        let mut shared = None;
        if let Packet::Publish(publish) = &mut packet {
            // All receivers share a large payload.
            if publish.payload.len() >= LARGE_PAYLOAD {
                shared = Some(std::mem::take(&mut publish.payload));
            }
            publish.packet_id = packet_id;
            if self.is_within_limit(size + ALIAS_BYTES) {
                match self.session.alias(delivery.message.topic()) {
                    AliasUse::None => {}
                    AliasUse::New(alias) => publish.topic_alias = Some(alias),
                    AliasUse::Known(alias) => {
                        publish.topic_alias = Some(alias);
                        publish.topic = None;
                    }
                }
            }
        }
        let rest = shared.as_ref().map_or(0, |payload| payload.len());
        encode_head(&packet, rest, protocol, self.output.tail()).map_err(|_| DropReason::Unencodable)?;
        if let Some(payload) = shared {
            self.output.append(payload);
        }
        Ok(packet_id)
    }

    /// Reserves a slot in the in-flight window. A delivery from a persistent session's queue keeps the packet ID that
    /// the broker assigned, and any other gets a free one.
    fn assign_packet_id(&mut self, delivery: &Delivery) -> Result<Option<PacketId>, Unsent> {
        match delivery.packet_id {
            None => Ok(self.session.deliver(delivery.qos)),
            Some(packet_id) if self.session.deliver_as(packet_id, delivery.qos) => Ok(Some(packet_id)),
            Some(_) => Err(Unsent::PacketIdInUse),
        }
    }

    /// Checks the client's maximum packet size. A larger packet is dropped as if it had been sent (MQTT-3.1.2-25).
    fn check_size(&self, size: usize) -> Result<(), DropReason> {
        if self.is_within_limit(size) { Ok(()) } else { Err(DropReason::TooLarge) }
    }

    fn is_within_limit(&self, size: usize) -> bool {
        self.session.client_maximum_packet_size().is_none_or(|max| size <= max as usize)
    }

    /// Counts an unsent delivery, and acknowledges it so that a persistent session's queue does not keep it forever.
    fn drop_delivery(&mut self, delivery: &Delivery, unsent: Unsent) {
        let counters = &self.shared.counters;
        let topic = delivery.message.topic();
        if unsent == Unsent::OutsideMount {
            return self.acknowledge_unsent(delivery);
        }
        let Unsent::Dropped(reason) = unsent else {
            // The packet ID belongs to another message in flight, which only the client may acknowledge.
            error!(peer = %self.peer, %topic, packet_id = ?delivery.packet_id, "packet ID is already in flight");
            return;
        };
        match reason {
            DropReason::Expired => counters.messages_dropped_expired_total.increment(),
            DropReason::TooLarge => counters.messages_dropped_too_large_total.increment(),
            _ => {
                debug!(peer = %self.peer, %topic, "message dropped: cannot be encoded as a packet");
                counters.messages_dropped_unencodable_total.increment();
            }
        }
        let Some(attachment) = &mut self.attachment else { return };
        attachment.monitor().dropped(reason, 1, &delivery.message);
        self.acknowledge_unsent(delivery);
    }

    fn acknowledge_unsent(&mut self, delivery: &Delivery) {
        if let Some((attachment, packet_id)) = self.attachment.as_mut().zip(delivery.packet_id) {
            attachment.acknowledged(packet_id, Stage::Unsent);
        }
    }
}

/// Returns the remaining expiry interval in seconds. A message that may already have been sent no longer expires,
/// because the client may be about to acknowledge it (MQTT-4.3.3-7) and unacknowledged messages must be resent
/// (MQTT-4.4.0-1).
fn left(expiry: Expiry, dup: bool) -> Result<Option<u32>, DropReason> {
    match expiry {
        Expiry::Never => Ok(None),
        Expiry::Remaining(seconds) => Ok(Some(seconds)),
        Expiry::Expired if dup => Ok(Some(0)),
        Expiry::Expired => Err(DropReason::Expired),
    }
}

/// Builds the PUBLISH for one client. Its packet ID is a placeholder of the right size.
fn build_publish(delivery: &Delivery, topic: TopicName, left: Option<u32>) -> Publish {
    let message = &delivery.message;
    let with_left = |properties: &MessageProperties| {
        Box::new(MessageProperties { message_expiry: left, ..properties.clone() })
    };
    Publish {
        dup: delivery.dup,
        qos: delivery.qos,
        retain: delivery.retain,
        packet_id: (delivery.qos != QoS::AtMostOnce).then_some(PacketId::MIN),
        topic: Some(topic),
        topic_alias: None,
        subscription_ids: delivery.subscription_ids.to_vec(),
        properties: message.properties().map(with_left),
        payload: message.payload().clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn possibly_sent_message_does_not_expire_mqtt_4_3_3_7() {
        for dup in [false, true] {
            assert_eq!(left(Expiry::Never, dup), Ok(None));
            assert_eq!(left(Expiry::Remaining(7), dup), Ok(Some(7)));
        }
        assert_eq!(left(Expiry::Expired, false), Err(DropReason::Expired));
        assert_eq!(left(Expiry::Expired, true), Ok(Some(0)));
    }
}
