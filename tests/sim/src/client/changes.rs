//! How a client changes and overlaps its subscriptions while messages flow.
//!
//! Every SUBSCRIBE has one filter and a new subscription identifier, so that the oracle knows what each delivery is for.
//! A change is not repeated if its connection ends first. Start at [`Client::change_subscriptions`].

use std::collections::VecDeque;
use std::num::NonZeroU32;

use zwerm_oracle::{EventKind, NewSubscription};
use zwerm_wire::{
    Packet, QoS, RetainHandling, SubAck, Subscribe, SubscribeFilter, SubscribeOptions, TopicFilter,
    Unsubscribe,
};

use super::connection::Connection;
use super::plan::MsRange;
use super::{Client, Environment};

/// QoS 0 is listed twice, because a change from or to it moves a persistent session's messages to another path.
const QOS: [QoS; 4] = [QoS::AtMostOnce, QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];
/// The percentage of changes that remove a filter.
const UNSUBSCRIBE_PERCENT: u64 = 40;
/// The percentage of changes that another one follows in the same write.
const PIPELINED_PERCENT: u64 = 25;

/// The random changes of a client.
#[derive(Debug, Clone)]
pub(crate) struct ChangePlan {
    /// The filter that each of its sessions begins with and never removes.
    pub(crate) permanent: &'static str,
    /// The filters that it adds and removes.
    pub(crate) temporary: &'static [&'static str],
    pub(crate) every_ms: MsRange,
}

/// The changes that a client is yet to send.
#[derive(Debug, Default)]
pub(super) struct Changes {
    queued: VecDeque<Change>,
    next_ms: u64,
    last_identifier: u32,
}

#[derive(Debug, Clone, Copy)]
struct Change {
    filter: &'static str,
    /// The new QoS, or `None` to unsubscribe.
    qos: Option<QoS>,
    retain_handling: RetainHandling,
}

impl Changes {
    pub(super) fn is_empty(&self) -> bool {
        self.queued.is_empty()
    }
}

impl Client {
    /// Subscribes to a filter with `qos`, or unsubscribes if that is `None`. The plan must have no subscriptions.
    pub(crate) fn queue_change(&mut self, filter: &'static str, qos: Option<QoS>) {
        self.changes.queued.push_back(Change { filter, qos, retain_handling: RetainHandling::DoNotSend });
    }

    /// Sends the changes that are due.
    pub(super) fn change_subscriptions(
        &mut self,
        connection: &mut Connection,
        now_ms: u64,
        env: &mut impl Environment,
    ) {
        if now_ms >= self.changes.next_ms && self.session.changing.is_empty() && !env.is_ending() {
            self.draw_changes(now_ms);
        }
        while let Some(change) = self.changes.queued.pop_front() {
            self.send_change(connection, change, now_ms, env);
        }
    }

    fn draw_changes(&mut self, now_ms: u64) {
        let Some(ChangePlan { permanent, temporary, every_ms }) = self.plan.changes else { return };
        self.changes.next_ms = now_ms + self.rng.within(every_ms.0..every_ms.1);
        loop {
            let is_new = self.session.subscribed.insert(permanent.into());
            let is_permanent = is_new || self.rng.percent(30);
            let filter = self.rng.pick(temporary).filter(|_| !is_permanent).unwrap_or(permanent);
            let qos = self.rng.pick(&QOS).filter(|_| is_permanent || !self.rng.percent(UNSUBSCRIBE_PERCENT));
            // A lookup of retained messages finds none, but delays the SUBACK.
            let retain_handling =
                if self.rng.percent(50) { RetainHandling::Send } else { RetainHandling::DoNotSend };
            self.changes.queued.push_back(Change { filter, qos, retain_handling });
            if !self.rng.percent(PIPELINED_PERCENT) {
                return;
            }
        }
    }

    fn send_change(
        &mut self,
        connection: &mut Connection,
        change: Change,
        now_ms: u64,
        env: &mut impl Environment,
    ) {
        let Ok(filter) = TopicFilter::new(change.filter) else { return };
        let packet_id = self.session.packet_id();
        self.session.changing.insert(packet_id);
        self.changes.last_identifier += 1;
        let identifier = self.changes.last_identifier;
        let subscription = change.qos.map(|qos| NewSubscription { qos: qos as u8, identifier });
        let kind =
            EventKind::ChangeSent { packet_id: packet_id.into(), filter: change.filter.into(), subscription };
        self.record_event(connection, now_ms, env, kind);
        let user = Vec::new();
        connection.send(&match change.qos {
            Some(qos) => {
                let options = SubscribeOptions {
                    qos,
                    retain_handling: change.retain_handling,
                    ..SubscribeOptions::default()
                };
                let filters = vec![SubscribeFilter { filter, options }];
                Packet::Subscribe(Subscribe {
                    packet_id,
                    subscription_id: NonZeroU32::new(identifier),
                    user,
                    filters,
                })
            }
            None => Packet::Unsubscribe(Unsubscribe { packet_id, user, filters: vec![filter] }),
        });
    }

    /// Handles the SUBACK or UNSUBACK of a change.
    pub(super) fn handle_change_ack(
        &mut self,
        connection: &Connection,
        ack: &SubAck,
        now_ms: u64,
        env: &mut impl Environment,
    ) {
        self.session.changing.remove(&ack.packet_id);
        let success = !ack.reasons.iter().any(|reason| reason.is_error());
        let kind = EventKind::ChangeAnswered { packet_id: ack.packet_id.into(), success };
        self.record_event(connection, now_ms, env, kind);
    }
}
