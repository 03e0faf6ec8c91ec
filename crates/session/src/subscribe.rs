//! Validation and acknowledgment of SUBSCRIBE and UNSUBSCRIBE.
//!
//! The broker stores the subscriptions. Start at `Session::subscribe`.

use zwerm_wire::{
    Packet, PacketId, PacketType, ReasonCode, SubAck, Subscribe, SubscribeFilter, SubscribeOptions,
    TopicFilter, Unsubscribe,
};

use crate::inbound::InboundIdState;
use crate::reason_codes::closest_allowed;
use crate::{Limits, Output, Session};

impl Session {
    /// Returns the reason for which the session rejects a filter without consulting the broker, if any.
    #[must_use]
    pub fn filter_rejection(&self, filter: &TopicFilter) -> Option<ReasonCode> {
        refused(filter, &self.limits)
    }

    pub(crate) fn subscribe(&mut self, mut subscribe: Subscribe) {
        if let Some(reason) = self.forbidden(&subscribe) {
            return self.violate(reason);
        }
        let packet_id = subscribe.packet_id;
        let count = subscribe.filters.len();
        if self.inbound.get(packet_id).is_some() {
            return self.suback(packet_id, vec![ReasonCode::PacketIdentifierInUse; count]);
        }
        let refused = remove_unsupported(&mut subscribe.filters, &self.limits);
        if subscribe.filters.is_empty() {
            return self.suback(packet_id, merge(refused.as_deref(), Vec::new()));
        }
        for entry in &mut subscribe.filters {
            entry.options = self.options(&entry.filter, entry.options);
        }
        self.inbound.insert(packet_id, InboundIdState::Subscribe(refused));
        self.emit(Output::Subscribe(subscribe));
    }

    pub(crate) fn subscribed(&mut self, packet_id: PacketId, reasons: Vec<ReasonCode>) {
        if !matches!(self.inbound.get(packet_id), Some(InboundIdState::Subscribe(_))) {
            return;
        }
        if let Some(InboundIdState::Subscribe(refused)) = self.inbound.remove(packet_id) {
            self.suback(packet_id, merge(refused.as_deref(), reasons));
        }
    }

    pub(crate) fn unsubscribe(&mut self, unsubscribe: Unsubscribe) {
        let packet_id = unsubscribe.packet_id;
        if self.inbound.get(packet_id).is_some() {
            let reasons = vec![ReasonCode::PacketIdentifierInUse; unsubscribe.filters.len()];
            return self.unsuback(packet_id, reasons);
        }
        self.inbound.insert(packet_id, InboundIdState::Unsubscribe);
        self.emit(Output::Unsubscribe(unsubscribe));
    }

    pub(crate) fn unsubscribed(&mut self, packet_id: PacketId, reasons: Vec<ReasonCode>) {
        if self.inbound.get(packet_id) == Some(&InboundIdState::Unsubscribe) {
            self.inbound.remove(packet_id);
            self.unsuback(packet_id, reasons);
        }
    }

    fn suback(&mut self, packet_id: PacketId, mut reasons: Vec<ReasonCode>) {
        reasons.iter_mut().for_each(|reason| *reason = closest_allowed(*reason, PacketType::SubAck));
        self.send(Packet::SubAck(SubAck { packet_id, reasons, properties: None }));
    }

    fn unsuback(&mut self, packet_id: PacketId, mut reasons: Vec<ReasonCode>) {
        reasons.iter_mut().for_each(|reason| *reason = closest_allowed(*reason, PacketType::UnsubAck));
        self.send(Packet::UnsubAck(SubAck { packet_id, reasons, properties: None }));
    }

    /// Returns the reason to close the connection for this SUBSCRIBE, if any. CONNACK lists unsupported features for a
    /// 5.0 client, so using one is a protocol error (sections 3.2.2.3.11 to 3.2.2.3.13).
    fn forbidden(&self, subscribe: &Subscribe) -> Option<ReasonCode> {
        let shared = |entry: &SubscribeFilter| entry.filter.is_shared() && entry.options.no_local;
        if subscribe.filters.is_empty() || subscribe.filters.iter().any(shared) {
            return Some(ReasonCode::ProtocolError);
        }
        if !self.is_v5() {
            return None;
        }
        if subscribe.subscription_id.is_some() && !self.limits.subscription_identifiers {
            return Some(ReasonCode::SubscriptionIdentifiersNotSupported);
        }
        subscribe.filters.iter().find_map(|entry| unavailable(&entry.filter, &self.limits))
    }

    fn options(&self, filter: &TopicFilter, options: SubscribeOptions) -> SubscribeOptions {
        let mut options = SubscribeOptions { qos: options.qos.min(self.limits.max_qos), ..options };
        if self.client.bridge {
            // A 3.x bridge cannot request No Local and Retain As Published, so brokers apply them implicitly.
            options.retain_as_published = true;
            options.no_local = !filter.is_shared();
        }
        options
    }
}

/// Returns an error code if the filter uses a feature that CONNACK advertises as unsupported.
fn unavailable(filter: &TopicFilter, limits: &Limits) -> Option<ReasonCode> {
    if filter.is_shared() && !limits.shared_subscriptions {
        return Some(ReasonCode::SharedSubscriptionsNotSupported);
    }
    (filter.has_wildcard() && !limits.wildcard_subscriptions)
        .then_some(ReasonCode::WildcardSubscriptionsNotSupported)
}

/// Returns the reason to reject a filter without consulting the broker, if any.
fn refused(filter: &TopicFilter, limits: &Limits) -> Option<ReasonCode> {
    let no_exclusive = filter.is_exclusive() && !limits.exclusive_subscriptions;
    unavailable(filter, limits).or_else(|| no_exclusive.then_some(ReasonCode::TopicFilterInvalid))
}

/// Removes unsupported filters and returns their reason codes by position, or `None` if all are supported.
fn remove_unsupported(
    filters: &mut Vec<SubscribeFilter>,
    limits: &Limits,
) -> Option<Box<[Option<ReasonCode>]>> {
    if filters.iter().all(|entry| refused(&entry.filter, limits).is_none()) {
        return None;
    }
    let codes = filters.iter().map(|entry| refused(&entry.filter, limits)).collect();
    filters.retain(|entry| refused(&entry.filter, limits).is_none());
    Some(codes)
}

/// Interleaves the broker's reason codes with the local rejections, in the original filter order.
fn merge(refused: Option<&[Option<ReasonCode>]>, reasons: Vec<ReasonCode>) -> Vec<ReasonCode> {
    let Some(refused) = refused else { return reasons };
    let mut granted = reasons.into_iter();
    refused
        .iter()
        .map(|rejection| rejection.or_else(|| granted.next()).unwrap_or(ReasonCode::UnspecifiedError))
        .collect()
}
