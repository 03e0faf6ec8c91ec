//! The subscriptions at the remote broker, during one connection.
//!
//! A removed filter is given up only after the filters that overlap it are accepted, so that no message falls between the two.
//! Start at [`Subscriptions::request`].

use std::time::Duration;

use tokio::time::Instant;
use zwerm_connector::{Backoff, Failure};
use zwerm_mqtt_client::ClientError;
use zwerm_wire::{
    Packet, PacketId, Protocol, RetainHandling, SubAck, Subscribe, SubscribeFilter, SubscribeOptions,
    TopicFilter, Unsubscribe,
};

use crate::connection::{Connection, SUBSCRIBE_IDS, describe, packet_id};
use crate::routes::{RemoteFilter, Routes};
use crate::watchdog::Awaited;

/// The most filters in one UNSUBSCRIBE.
const MAX_REMOVALS: usize = 32;
/// How long the backlog may delay the replacement of a filter, which may itself be what keeps the backlog from ending.
const MAX_DEFERRAL: Duration = Duration::from_secs(30);

/// The filters that the remote broker has not accepted or removed yet.
#[derive(Default)]
pub(crate) struct Subscriptions {
    /// The requests for all filters, except those that an MQTT 3.x session already has.
    wanted: Vec<SubscribeFilter>,
    /// The SUBSCRIBE packets without a SUBACK.
    requested: Vec<(PacketId, Vec<SubscribeFilter>)>,
    /// The filters to request, at first or after a refusal.
    missing: Vec<SubscribeFilter>,
    /// The filters of earlier definitions that the session may still have.
    removed: Vec<TopicFilter>,
    /// Whether the broker has no room for those and the current ones together.
    is_crowded: bool,
    is_unsubscribing: bool,
    is_removal_refused: bool,
    retry_at: Option<Instant>,
    backoff: Backoff,
    problem: Option<Failure>,
    is_downgraded: bool,
    /// Whether nothing is requested yet, so that the backlog arrives before any replay.
    pub(crate) is_deferred: bool,
    deferred_until: Option<Instant>,
}

impl Subscriptions {
    /// Prepares to subscribe to the filters of `in`. Over MQTT 3.x, each SUBSCRIBE replays the retained messages, so the filters
    /// that the session has (`SendIfNew`) are left out.
    pub(crate) fn new(
        routes: &Routes,
        connection: &Connection,
        removed: Vec<TopicFilter>,
        retain_handling: impl Fn(&RemoteFilter) -> RetainHandling,
    ) -> Self {
        let request = |remote: &RemoteFilter| {
            let qos = connection.limits.max_qos.min(remote.qos);
            let options = match (connection.version.protocol, retain_handling(remote)) {
                (Protocol::V5, retain_handling) => {
                    SubscribeOptions { qos, no_local: true, retain_as_published: true, retain_handling }
                }
                (_, RetainHandling::SendIfNew) => return None,
                _ => SubscribeOptions { qos, ..SubscribeOptions::default() },
            };
            Some(SubscribeFilter { filter: remote.filter.clone(), options })
        };
        let wanted: Vec<_> = routes.remote_filters().iter().filter_map(request).collect();
        let is_crowded = routes.remote_filters().len() + removed.len() > connection.limits.max_subscriptions;
        Self { missing: wanted.clone(), wanted, removed, is_crowded, ..Self::default() }
    }

    /// Lets the session's backlog arrive first if a replay would mix with it, or if a filter is replaced. A broker may discard
    /// what it has queued for a filter when it gets the UNSUBSCRIBE.
    pub(crate) fn defer(&mut self, expects_replay: bool, now: Instant) {
        self.is_deferred =
            expects_replay || self.removed.iter().any(|filter| is_needed(filter, &self.missing));
        self.deferred_until = (self.is_deferred && !expects_replay).then_some(now + MAX_DEFERRAL);
    }

    /// Requests a filter again, so that an MQTT 5 broker replays its retained messages.
    pub(crate) fn replay(&mut self, filter: &TopicFilter) {
        for request in self.wanted.iter().filter(|request| request.filter == *filter) {
            let options = SubscribeOptions { retain_handling: RetainHandling::Send, ..request.options };
            self.missing.push(SubscribeFilter { filter: filter.clone(), options });
        }
    }

    /// Removes or requests the next filters if that is due, and otherwise returns when it will be.
    pub(crate) fn request(
        &mut self,
        connection: &mut Connection,
        now: Instant,
    ) -> Result<Option<Instant>, ClientError> {
        if self.is_waiting() {
            return Ok(None);
        }
        if self.deferred_until.take_if(|until| *until <= now).is_some() {
            self.is_deferred = false;
        }
        if self.unsubscribe(connection)? || self.missing.is_empty() {
            return Ok(None);
        }
        if self.is_deferred {
            return Ok(self.deferred_until);
        }
        if self.retry_at.is_some_and(|at| at > now) {
            return Ok(self.retry_at);
        }
        self.retry_at = None;
        let missing = std::mem::take(&mut self.missing);
        for (number, filters) in
            SUBSCRIBE_IDS.zip(missing.chunks(connection.limits.max_filters_per_subscribe))
        {
            let packet_id = packet_id(number);
            let subscribe =
                Subscribe { packet_id, subscription_id: None, user: Vec::new(), filters: filters.to_vec() };
            connection.client.queue(&Packet::Subscribe(subscribe))?;
            self.requested.push((packet_id, filters.to_vec()));
        }
        Ok(None)
    }

    /// Sends an UNSUBSCRIBE if a removed filter can be given up, and returns whether it did.
    fn unsubscribe(&mut self, connection: &mut Connection) -> Result<bool, ClientError> {
        let makes_room = self.is_crowded && !self.is_deferred;
        let filters: Vec<_> = self
            .removed
            .extract_if(.., |filter| makes_room || !is_needed(filter, &self.missing))
            .take(connection.limits.max_filters_per_subscribe.min(MAX_REMOVALS))
            .collect();
        if filters.is_empty() {
            return Ok(false);
        }
        debug_assert!(self.requested.is_empty(), "a SUBSCRIBE may be using the packet ID");
        let packet_id = packet_id(*SUBSCRIBE_IDS.start());
        connection.client.queue(&Packet::Unsubscribe(Unsubscribe {
            packet_id,
            user: Vec::new(),
            filters,
        }))?;
        self.is_unsubscribing = true;
        Ok(true)
    }

    /// Handles an UNSUBACK, and returns whether the broker has removed the filters.
    pub(crate) fn acknowledge_removal(&mut self, unsuback: &SubAck) -> Result<bool, ClientError> {
        if !std::mem::take(&mut self.is_unsubscribing) {
            return Err(ClientError::Unexpected("an UNSUBACK that matches no UNSUBSCRIBE"));
        }
        let is_refused = unsuback.reasons.iter().any(|reason| reason.is_error());
        self.is_removal_refused |= is_refused;
        Ok(!is_refused)
    }

    /// Returns whether the session has none of the removed filters.
    pub(crate) fn has_removed_all(&self) -> bool {
        self.removed.is_empty() && !self.is_unsubscribing && !self.is_removal_refused
    }

    /// Handles a SUBACK.
    pub(crate) fn acknowledge(&mut self, suback: &SubAck, now: Instant) -> Result<(), ClientError> {
        let is_answered = |(id, filters): &(PacketId, Vec<_>)| {
            *id == suback.packet_id && filters.len() == suback.reasons.len()
        };
        let index = self.requested.iter().position(is_answered);
        let index = index.ok_or(ClientError::Unexpected("a SUBACK that matches no SUBSCRIBE"))?;
        for (request, reason) in self.requested.swap_remove(index).1.into_iter().zip(&suback.reasons) {
            if reason.is_error() {
                self.problem = Some(Failure::configuration(format!(
                    "the broker refused the subscription to {:?}: {}; check the permissions, or remove it from in",
                    request.filter.as_str(),
                    describe(*reason)
                )));
                self.missing.push(request);
                self.retry_at.get_or_insert_with(|| now + self.backoff.next_delay(None));
            } else {
                self.is_downgraded |= *reason as u8 == 0 && request.options.qos as u8 > 0;
            }
        }
        if self.is_complete() {
            self.problem = None;
        }
        Ok(())
    }

    /// Returns whether a SUBACK or an UNSUBACK is outstanding.
    pub(crate) fn is_waiting(&self) -> bool {
        self.awaited().is_some()
    }

    /// Returns which of the two is outstanding.
    pub(crate) fn awaited(&self) -> Option<Awaited> {
        let subscription = (!self.requested.is_empty()).then_some(Awaited::Subscription);
        subscription.or(self.is_unsubscribing.then_some(Awaited::Unsubscription))
    }

    /// Returns whether the broker has accepted all filters.
    pub(crate) fn is_complete(&self) -> bool {
        self.requested.is_empty() && self.missing.is_empty()
    }

    /// Returns the last refusal, until all filters are accepted.
    pub(crate) fn problem(&self) -> Option<&Failure> {
        self.problem.as_ref()
    }

    /// Returns whether the broker granted only QoS 0 where more was requested, so that messages can be lost.
    pub(crate) fn is_downgraded(&self) -> bool {
        self.is_downgraded
    }
}

/// Returns whether a removed filter still brings messages for one that the broker has not accepted yet.
fn is_needed(removed: &TopicFilter, missing: &[SubscribeFilter]) -> bool {
    missing.iter().any(|request| removed.overlaps(&request.filter))
}
