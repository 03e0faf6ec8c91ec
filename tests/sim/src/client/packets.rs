//! How a client handles received packets, and how it subscribes and unsubscribes.
//!
//! Start at [`Client::handle_packet`].

use zwerm_oracle::RetainedRead;
use zwerm_oracle::{EventKind, Filter, Granted, Presence, Stage};
use zwerm_wire::RetainHandling;
use zwerm_wire::{
    Ack, ConnAck, Packet, PacketId, Publish, QoS, ReasonCode, SubAck, Subscribe, SubscribeFilter,
    SubscribeOptions, TopicFilter, Unsubscribe,
};

use super::browser::disconnect_message_from_topic;
use super::connection::{Connection, Phase};
use super::session::Outgoing;
use super::{Behavior, Client, Environment, plan};

/// The delay of a delayed acknowledgment.
const ACK_DELAY_MS: std::ops::Range<u64> = 1..400;
/// The delay before a rejected subscription is retried.
const RESUBSCRIBE_DELAY_MS: std::ops::Range<u64> = 100..1_000;
/// The percentage of acknowledgments that are delayed.
const DELAYED_ACK_PERCENT: u64 = 10;

/// Parses a `connected` or `disconnected` event.
fn presence_event(payload: &[u8]) -> Option<EventKind> {
    let event: serde_json::Value = serde_json::from_slice(payload).ok()?;
    let presence = match event["event"].as_str()? {
        "connected" => Presence::Connected { session_present: event["session_present"].as_bool()? },
        "disconnected" => Presence::Disconnected,
        _ => return None,
    };
    let client = event["client"].as_str()?.into();
    let epoch = event["epoch"].as_u64()?;
    Some(EventKind::PresenceReceived { client, epoch, presence })
}

impl Client {
    pub(super) fn handle_packet(
        &mut self,
        connection: &mut Connection,
        packet: Packet,
        now_ms: u64,
        env: &mut impl Environment,
    ) {
        match packet {
            Packet::ConnAck(connack) => self.handle_connack(connection, &connack, now_ms, env),
            Packet::Publish(publish) => self.handle_publish(connection, &publish, now_ms, env),
            Packet::PubAck(ack) => self.handle_ack(connection, Stage::PubAck, &ack, now_ms, env),
            Packet::PubRec(ack) => self.handle_ack(connection, Stage::PubRec, &ack, now_ms, env),
            Packet::PubComp(ack) => self.handle_ack(connection, Stage::PubComp, &ack, now_ms, env),
            Packet::PubRel(ack) => {
                let kind = EventKind::Released { packet_id: ack.packet_id.into() };
                self.record_event(connection, now_ms, env, kind);
                self.send_ack(connection, now_ms, Packet::PubComp(Ack::success(ack.packet_id)));
            }
            Packet::SubAck(ack) | Packet::UnsubAck(ack) if self.session.changing.contains(&ack.packet_id) => {
                self.handle_change_ack(connection, &ack, now_ms, env);
            }
            Packet::SubAck(suback) => self.handle_suback(connection, &suback, now_ms, env),
            Packet::UnsubAck(suback) => {
                self.session.unsubscribing.remove(&suback.packet_id);
            }
            Packet::PingResp => connection.ping_sent_ms = None,
            Packet::Disconnect(disconnect) => {
                tracing::debug!(client = &*self.name, connection.number, reason = ?disconnect.reason, "disconnected by the server");
                if disconnect.reason == ReasonCode::SessionTakenOver {
                    self.record_event(connection, now_ms, env, EventKind::TakenOver);
                }
            }
            other => tracing::error!(?other, "unexpected packet from the server"),
        }
    }

    fn handle_connack(
        &mut self,
        connection: &mut Connection,
        connack: &ConnAck,
        now_ms: u64,
        env: &mut impl Environment,
    ) {
        if connack.reason != ReasonCode::Success {
            let kind = EventKind::Refused { reason: connack.reason as u8 };
            return self.record_event(connection, now_ms, env, kind);
        }
        let kind = EventKind::ConnAck {
            present: connack.session_present,
            expiry: connack.properties.session_expiry,
        };
        self.record_event(connection, now_ms, env, kind);
        connection.phase = Phase::Open;
        if self.plan.impatience.is_none() {
            self.session.disconnected();
            if !connack.session_present {
                self.session.clear();
            }
            self.retransmit(connection, now_ms, env);
        } else if !connack.session_present {
            // The requests that it has already sent belong to the new session.
            self.session.subscribed.clear();
        }
        self.schedule_behavior(now_ms);
    }

    /// Sends the messages of the session again that are not acknowledged yet.
    pub(super) fn retransmit(&self, connection: &mut Connection, now_ms: u64, env: &mut impl Environment) {
        for outgoing in self.session.unacknowledged() {
            self.send(connection, outgoing, true, now_ms, env);
        }
    }

    fn handle_publish(
        &mut self,
        connection: &mut Connection,
        publish: &Publish,
        now_ms: u64,
        env: &mut impl Environment,
    ) {
        let topic = publish.topic.as_ref().map(|topic| &**topic.as_byte_string());
        let message =
            topic.and_then(disconnect_message_from_topic).or_else(|| plan::message_number(&publish.payload));
        if topic.is_some_and(|topic| topic.starts_with("$events/")) {
            if let Some(kind) = presence_event(&publish.payload) {
                self.record_event(connection, now_ms, env, kind);
            }
        } else if let (Some(message), Some(topic)) = (message, topic) {
            let kind = EventKind::Delivered {
                message,
                topic: topic.into(),
                qos: publish.qos as u8,
                retain: publish.retain,
                dup: publish.dup,
                packet_id: publish.packet_id.map(PacketId::get),
            };
            self.record_event(connection, now_ms, env, kind);
            if !publish.subscription_ids.is_empty() {
                let identifiers = publish.subscription_ids.iter().map(|identifier| identifier.get());
                self.record_event(connection, now_ms, env, EventKind::Identifiers(identifiers.collect()));
            }
        }
        if self.plan.responds {
            self.reply(connection, publish, now_ms, env);
        }
        let Some(packet_id) = publish.packet_id.filter(|_| !matches!(self.plan.behavior, Behavior::Hangs))
        else {
            return;
        };
        let ack = Ack::success(packet_id);
        let packet = if publish.qos == QoS::ExactlyOnce { Packet::PubRec(ack) } else { Packet::PubAck(ack) };
        self.send_ack(connection, now_ms, packet);
    }

    /// Publishes the response to a request.
    fn reply(
        &mut self,
        connection: &mut Connection,
        request: &Publish,
        now_ms: u64,
        env: &mut impl Environment,
    ) {
        let topic = request.topic.as_ref().map(|topic| &**topic.as_byte_string());
        let Some(requester) = topic.and_then(|topic| topic.strip_prefix("q/")) else { return };
        if !self.session.may_publish() {
            return;
        }
        let message = env.next_message();
        let topic = format!("a/{requester}").into();
        let payload = plan::payload(message, 0);
        let reply = self.session.track(Outgoing::new(message, &topic, QoS::AtLeastOnce, false, payload));
        self.send(connection, &reply, false, now_ms, env);
    }

    fn send_ack(&mut self, connection: &mut Connection, now_ms: u64, packet: Packet) {
        let wait_ms = if self.rng.percent(DELAYED_ACK_PERCENT) { self.rng.within(ACK_DELAY_MS) } else { 0 };
        connection.send_at(now_ms + wait_ms, packet);
    }

    fn handle_ack(
        &mut self,
        connection: &mut Connection,
        stage: Stage,
        ack: &Ack,
        now_ms: u64,
        env: &mut impl Environment,
    ) {
        let success = !ack.reason.is_error();
        self.record_event(
            connection,
            now_ms,
            env,
            EventKind::Acknowledged { packet_id: ack.packet_id.into(), stage, success },
        );
        if stage == Stage::PubRec && success {
            if self.session.received(ack.packet_id) {
                connection.send(&Packet::PubRel(Ack::success(ack.packet_id)));
            }
        } else {
            self.session.complete(ack.packet_id);
        }
    }

    /// Subscribes to the planned filters that the session does not have yet.
    pub(super) fn subscribe(&mut self, connection: &mut Connection, now_ms: u64, env: &mut impl Environment) {
        if !self.session.subscribing.is_empty() || !self.session.unsubscribing.is_empty() {
            return;
        }
        let wanted: Vec<_> = self
            .plan
            .subscriptions
            .iter()
            .filter(|subscription| !self.session.subscribed.contains(&subscription.filter))
            // A client that has not been granted an exclusive subscription by now would retry forever.
            .filter(|subscription| !(subscription.is_exclusive() && env.is_ending()))
            .filter_map(|subscription| {
                Some((subscription.clone(), TopicFilter::new(&*subscription.filter).ok()?))
            })
            .collect();
        if wanted.is_empty() {
            return;
        }
        let packet_id = self.session.packet_id();
        let names = wanted.iter().map(|(subscription, _)| subscription.filter.clone()).collect();
        self.session.subscribing.insert(packet_id, names);
        let filters = wanted.iter().map(|(subscription, _)| Filter {
            filter: subscription.filter.clone(),
            qos: subscription.qos as u8,
            no_local: false,
            retained: subscription.retained,
        });
        let kind = EventKind::Subscribe { packet_id: packet_id.into(), filters: filters.collect() };
        self.record_event(connection, now_ms, env, kind);
        let filters = wanted.into_iter().map(|(subscription, filter)| SubscribeFilter {
            filter,
            options: SubscribeOptions {
                qos: subscription.qos,
                retain_handling: match subscription.retained {
                    RetainedRead::Always => RetainHandling::Send,
                    RetainedRead::IfNew => RetainHandling::SendIfNew,
                    RetainedRead::Never => RetainHandling::DoNotSend,
                },
                ..SubscribeOptions::default()
            },
        });
        connection.send(&Packet::Subscribe(Subscribe {
            packet_id,
            subscription_id: None,
            user: Vec::new(),
            filters: filters.collect(),
        }));
    }

    fn handle_suback(
        &mut self,
        connection: &mut Connection,
        suback: &SubAck,
        now_ms: u64,
        env: &mut impl Environment,
    ) {
        let granted = suback.reasons.iter().map(|reason| match reason.is_error() {
            true => Granted::Refused,
            false => Granted::QoS(*reason as u8),
        });
        let granted: Vec<_> = granted.collect();
        if granted.contains(&Granted::Refused) {
            self.subscribe_at_ms = now_ms + self.rng.within(RESUBSCRIBE_DELAY_MS);
        }
        let filters = self.session.subscribing.remove(&suback.packet_id).unwrap_or_default();
        let accepted = filters.into_iter().zip(&granted).filter(|(_, granted)| **granted != Granted::Refused);
        self.session.subscribed.extend(accepted.map(|(filter, _)| filter));
        self.record_event(
            connection,
            now_ms,
            env,
            EventKind::SubAck { packet_id: suback.packet_id.into(), granted },
        );
    }

    /// Unsubscribes from a random filter. The client subscribes to it again afterwards.
    pub(super) fn unsubscribe(
        &mut self,
        connection: &mut Connection,
        now_ms: u64,
        env: &mut impl Environment,
    ) {
        let subscribed: Vec<_> = self.session.subscribed.iter().collect();
        let Some(filter) = self.rng.pick(&subscribed).cloned() else { return };
        let Ok(parsed) = TopicFilter::new(&*filter) else { return };
        self.session.subscribed.remove(&filter);
        let packet_id = self.session.packet_id();
        self.session.unsubscribing.insert(packet_id);
        self.record_event(connection, now_ms, env, EventKind::Unsubscribe { filters: vec![filter] });
        connection.send(&Packet::Unsubscribe(Unsubscribe {
            packet_id,
            user: Vec::new(),
            filters: vec![parsed],
        }));
    }
}
