//! The subscriptions at the remote broker, during one connection.

use tokio::time::Instant;
use zwerm_connector::{Backoff, Failure};
use zwerm_mqtt_client::ClientError;
use zwerm_wire::{
    Packet, PacketId, Protocol, RetainHandling, SubAck, Subscribe, SubscribeFilter, SubscribeOptions,
};

use crate::connection::{Connection, SUBSCRIBE_IDS, describe, packet_id};
use crate::routes::{RemoteFilter, Routes};

/// The filters that the remote broker has not accepted yet.
#[derive(Default)]
pub(crate) struct Subscriptions {
    /// The SUBSCRIBE packets without a SUBACK.
    requested: Vec<(PacketId, Vec<SubscribeFilter>)>,
    /// The filters to request, at first or after a refusal.
    missing: Vec<SubscribeFilter>,
    retry_at: Option<Instant>,
    backoff: Backoff,
    problem: Option<Failure>,
    is_downgraded: bool,
    /// Whether nothing is requested yet, so that the backlog arrives before any replay.
    pub(crate) is_deferred: bool,
}

impl Subscriptions {
    /// Prepares to subscribe to the filters of `in`. Over MQTT 3.x, each SUBSCRIBE replays the retained messages, so the filters
    /// that the session has (`SendIfNew`) are left out.
    pub(crate) fn new(
        routes: &Routes,
        connection: &Connection,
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
        Self { missing: routes.remote_filters().iter().filter_map(request).collect(), ..Self::default() }
    }

    /// Requests the missing filters if that is due, and otherwise returns when it will be.
    pub(crate) fn request(
        &mut self,
        connection: &mut Connection,
        now: Instant,
    ) -> Result<Option<Instant>, ClientError> {
        if self.missing.is_empty() || self.is_waiting() || self.is_deferred {
            return Ok(None);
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

    /// Returns whether a SUBACK is outstanding.
    pub(crate) fn is_waiting(&self) -> bool {
        !self.requested.is_empty()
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
