//! Tracks unacknowledged QoS 1 messages of shared subscriptions, so that they can be redispatched to another member if
//! the client disconnects (MQTT 5.0 section 4.8.2).
//!
//! QoS 2 messages must not be sent to another member (MQTT-4.8.2-5). This applies only to clean sessions, because a
//! persistent session receives its messages again when it resumes. Start at [`UnackedShared::sent`].

use zwerm_broker::Delivery;
use zwerm_session::InflightTable;
use zwerm_wire::{Packet, PacketId, QoS};

/// The messages in flight to one client, bounded by its window.
#[derive(Debug, Default)]
pub(super) struct UnackedShared {
    /// Each delivery has a sequence number, because packet IDs wrap around.
    sent: InflightTable<(u64, Delivery)>,
    count: u64,
}

impl UnackedShared {
    /// Returns whether a delivery must be tracked for redispatch.
    pub(super) fn should_track(delivery: &Delivery) -> bool {
        delivery.group.is_some() && delivery.qos == QoS::AtLeastOnce
    }

    /// Records a message that was sent under a free packet ID.
    pub(super) fn sent(&mut self, packet_id: PacketId, delivery: Delivery) {
        self.count += 1;
        self.sent.insert(packet_id, (self.count, delivery));
    }

    /// Stops tracking a message when its PUBACK arrives, whatever the reason code.
    pub(super) fn handle_ack(&mut self, packet: &Packet) {
        if let Packet::PubAck(ack) = packet {
            self.sent.remove(ack.packet_id);
        }
    }

    /// Returns the unacknowledged messages in the order in which they were sent.
    pub(super) fn into_deliveries(self) -> Vec<Delivery> {
        let mut left: Vec<_> = self.sent.into_values().collect();
        left.sort_unstable_by_key(|(order, _)| *order);
        left.into_iter().map(|(_, delivery)| delivery).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use tokio::time::Instant;
    use zwerm_broker::Message;
    use zwerm_wire::{Ack, Publish, ReasonCode, TopicFilter, TopicName};

    fn id(number: u16) -> PacketId {
        PacketId::new(number).unwrap()
    }

    fn delivery(text: &'static str, qos: QoS) -> Delivery {
        let publish = Publish {
            dup: false,
            qos,
            retain: false,
            packet_id: Some(id(1)),
            topic: Some(TopicName::new("t").unwrap()),
            topic_alias: None,
            subscription_ids: Vec::new(),
            properties: None,
            payload: text.into(),
        };
        let message = Message::from_publish(publish, "publisher".into(), Instant::now()).unwrap();
        Delivery {
            message: Arc::new(message),
            qos,
            retain: false,
            subscription_ids: Default::default(),
            dup: false,
            packet_id: None,
            group: Some(Arc::new(TopicFilter::new("$share/g/t").unwrap())),
        }
    }

    fn ack(number: u16, reason: ReasonCode) -> Ack {
        Ack { packet_id: id(number), reason, properties: None }
    }

    fn left(shares: UnackedShared) -> Vec<String> {
        let text = |delivery: Delivery| String::from_utf8(delivery.message.payload().to_vec()).unwrap();
        shares.into_deliveries().into_iter().map(text).collect()
    }

    #[test]
    fn unacknowledged_messages_remain_in_send_order() {
        let mut shares = UnackedShared::default();
        for (number, text) in [(65_534, "a"), (65_535, "b"), (1, "c"), (2, "d")] {
            shares.sent(id(number), delivery(text, QoS::AtLeastOnce));
        }
        shares.handle_ack(&Packet::PubAck(ack(65_535, ReasonCode::Success)));
        assert_eq!(left(shares), ["a", "c", "d"]);
    }

    #[test]
    fn any_puback_ends_the_delivery_mqtt_4_8_2_6() {
        for reason in [ReasonCode::Success, ReasonCode::QuotaExceeded] {
            let mut shares = UnackedShared::default();
            shares.sent(id(7), delivery("a", QoS::AtLeastOnce));
            shares.handle_ack(&Packet::PubAck(ack(7, reason)));
            assert_eq!(left(shares), [""; 0], "{reason:?}");
        }
    }

    #[test]
    fn only_qos_1_goes_to_another_member_mqtt_4_8_2_5() {
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
            assert_eq!(UnackedShared::should_track(&delivery("a", qos)), qos == QoS::AtLeastOnce);
            assert!(!UnackedShared::should_track(&Delivery { group: None, ..delivery("a", qos) }));
        }
    }

    #[test]
    fn unrelated_acknowledgment_is_ignored() {
        let mut shares = UnackedShared::default();
        shares.sent(id(7), delivery("a", QoS::AtLeastOnce));
        for other in [
            Packet::PubAck(ack(8, ReasonCode::Success)),
            Packet::PubRec(ack(7, ReasonCode::Success)),
            Packet::PubRel(ack(7, ReasonCode::Success)),
            Packet::PubComp(ack(7, ReasonCode::Success)),
            Packet::PingReq,
        ] {
            shares.handle_ack(&other);
        }
        assert_eq!(left(shares), ["a"]);
    }
}
