//! Packet tracing for the `-d` flag, in the format of mosquitto's clients.
//!
//! Start at [`PacketTracer::sending`].

use std::io::{self, Write as _};

use zwerm_wire::{Ack, Packet, Publish};

/// Prints a client's packets to standard output.
#[derive(Debug)]
pub(super) struct PacketTracer {
    /// The client ID.
    pub(super) id: String,
}

impl PacketTracer {
    /// Prints an outgoing packet.
    pub(super) fn sending(&self, packet: &Packet) {
        self.print("sending", packet);
    }

    /// Prints an incoming packet.
    pub(super) fn received(&self, packet: &Packet) {
        self.print("received", packet);
    }

    fn print(&self, direction: &str, packet: &Packet) {
        // A closed standard output is no reason to exit.
        let _ = writeln!(io::stdout(), "Client {} {direction} {}", self.id, describe(packet));
    }
}

fn describe(packet: &Packet) -> String {
    let ack = |name: &str, ack: &Ack| format!("{name} (Mid: {}, RC:{})", ack.packet_id, ack.reason as u8);
    match packet {
        Packet::Connect(_) => "CONNECT".to_owned(),
        Packet::ConnAck(connack) => format!("CONNACK ({})", connack.reason as u8),
        Packet::Publish(publish) => describe_publish(publish),
        Packet::PubAck(answer) => ack("PUBACK", answer),
        Packet::PubRec(answer) => ack("PUBREC", answer),
        Packet::PubRel(answer) => ack("PUBREL", answer),
        Packet::PubComp(answer) => ack("PUBCOMP", answer),
        Packet::Subscribe(subscribe) => {
            let filters = subscribe.filters.iter();
            let filters = filters
                .map(|request| format!("{:?} QoS {}", request.filter.as_str(), request.options.qos as u8));
            format!("SUBSCRIBE (Mid: {}, {})", subscribe.packet_id, filters.collect::<Vec<_>>().join(", "))
        }
        Packet::SubAck(answer) => {
            let granted: Vec<String> =
                answer.reasons.iter().map(|reason| (*reason as u8).to_string()).collect();
            format!("SUBACK (Mid: {}, {})", answer.packet_id, granted.join(", "))
        }
        Packet::Unsubscribe(unsubscribe) => format!("UNSUBSCRIBE (Mid: {})", unsubscribe.packet_id),
        Packet::UnsubAck(answer) => format!("UNSUBACK (Mid: {})", answer.packet_id),
        Packet::PingReq => "PINGREQ".to_owned(),
        Packet::PingResp => "PINGRESP".to_owned(),
        Packet::Disconnect(disconnect) => format!("DISCONNECT ({})", disconnect.reason as u8),
        Packet::Auth(auth) => format!("AUTH ({})", auth.reason as u8),
    }
}

fn describe_publish(publish: &Publish) -> String {
    format!(
        "PUBLISH (d{}, q{}, r{}, m{}, {:?}, ... ({} bytes))",
        u8::from(publish.dup),
        publish.qos as u8,
        u8::from(publish.retain),
        publish.packet_id.map_or(0, u16::from),
        publish.topic.as_ref().map_or("", |topic| &**topic),
        publish.payload.len()
    )
}

#[cfg(test)]
mod tests {
    use zwerm_wire::{PacketId, QoS, ReasonCode, TopicName};

    use super::*;

    #[test]
    fn packets_are_named_as_mosquitto_names_them() {
        let mut publish = Publish {
            dup: false,
            qos: QoS::AtLeastOnce,
            retain: true,
            packet_id: PacketId::new(7),
            topic: Some(TopicName::new("a/b").unwrap()),
            topic_alias: None,
            subscription_ids: vec![],
            properties: None,
            payload: "hello".into(),
        };
        assert_eq!(describe_publish(&publish), "PUBLISH (d0, q1, r1, m7, \"a/b\", ... (5 bytes))");
        // Control characters from the broker must not reach the terminal.
        publish.topic = Some(TopicName::new("a\u{1b}[2J").unwrap());
        assert!(describe_publish(&publish).contains("\"a\\u{1b}[2J\""));
        let ack = Ack { reason: ReasonCode::NoMatchingSubscribers, ..Ack::success(PacketId::MIN) };
        assert_eq!(describe(&Packet::PubAck(ack)), "PUBACK (Mid: 1, RC:16)");
    }
}
