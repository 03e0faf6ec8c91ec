//! This node's part in presence events: the details that it adds to claims and releases, and the `subscribed` and
//! `unsubscribed` events, which it publishes itself.
//!
//! Shards publish `connected` and `disconnected` (`state-machine/src/presence.rs`). The subscriptions of clean sessions
//! never reach a shard, so their events pass through a queue in memory, and are best effort. Nothing is added or queued
//! while no route leads to a subscriber. Start at [`add_claim_details`] and [`SubscriptionEvents::watch`].

use std::sync::Arc;

use bytestring::ByteString;
use prost::Message as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::Instant;
use zwerm_access::ClientKind;
use zwerm_cluster::Cluster;
use zwerm_cluster::ack::Notifier;
use zwerm_routing::EventKind;
use zwerm_state_machine::presence::{Details, DisconnectReason, Event};
use zwerm_state_machine::records::{Claim, Presence};
use zwerm_wire::{Protocol, ReasonCode, TopicFilter};

use crate::access::ClientPermissions;
use crate::counters::Counters;
use crate::delivery::LocalSessions;
use crate::message::Message;
use crate::publish::{Pipeline, Source};

/// The maximum number of subscription events that wait to be published. Further ones are dropped and counted.
const MAX_QUEUED: usize = 8_192;
/// The maximum size of the subscription events that are queued or not yet accepted.
const MAX_QUEUED_BYTES: usize = 16 << 20;

/// Returns why a connection ended that this node closed with `code`.
#[must_use]
pub fn kick_reason(code: ReasonCode) -> DisconnectReason {
    match code {
        ReasonCode::SessionTakenOver => DisconnectReason::TakenOver,
        ReasonCode::NotAuthorized | ReasonCode::Banned | ReasonCode::MaximumConnectTime => {
            DisconnectReason::NotAuthorized
        }
        ReasonCode::QuotaExceeded => DisconnectReason::TooSlow,
        ReasonCode::ServerShuttingDown | ReasonCode::UseAnotherServer | ReasonCode::ServerMoved => {
            DisconnectReason::NodeUnavailable
        }
        _ => DisconnectReason::Kicked,
    }
}

/// Completes a claim with its presence fields. An ordinary claim stays unchanged while nobody subscribes.
pub(crate) fn add_claim_details(
    claim: &mut Claim,
    cluster: &Cluster,
    protocol: Protocol,
    client: &ClientPermissions,
) {
    claim.silent = client.is_internal();
    let Some(presence) = cluster.data.presence() else { return };
    let protocol = match protocol {
        _ if client.kind().is_socket() => "Socket.IO",
        Protocol::V31 => "MQTT 3.1",
        Protocol::V311 => "MQTT 3.1.1",
        Protocol::V5 => "MQTT 5.0",
    };
    let details = Presence {
        user: client.identity().user.as_deref().unwrap_or_default().to_owned(),
        address: client.identity().address.map(|address| address.to_string()).unwrap_or_default(),
        protocol: protocol.to_owned(),
        ..presence
    };
    claim.presence = details.encode_to_vec().into();
}

/// Returns the value of `Release.presence`. The end of an announced connection is reported even if nobody subscribes.
pub(crate) fn release_details(
    cluster: &Cluster,
    reason: DisconnectReason,
    is_announced: bool,
) -> Option<Presence> {
    let presence = cluster.data.presence().or_else(|| is_announced.then(Presence::default))?;
    Some(Presence { reason: reason.name().to_owned(), ..presence })
}

/// An event with its share of [`MAX_QUEUED_BYTES`].
type QueuedEvent = (Message, OwnedSemaphorePermit);

/// The queue of this node's `subscribed` and `unsubscribed` events.
#[derive(Debug, Clone)]
pub(crate) struct SubscriptionEvents {
    cluster: Cluster,
    counters: Arc<Counters>,
    queue: mpsc::Sender<QueuedEvent>,
    bytes: Arc<Semaphore>,
}

/// A SUBSCRIBE or UNSUBSCRIBE whose outcome is to be reported.
#[derive(Debug)]
pub(crate) struct PendingChange {
    events: SubscriptionEvents,
    kind: EventKind,
    client_id: ByteString,
    client_kind: ClientKind,
    epoch: u64,
    filters: Vec<TopicFilter>,
}

impl SubscriptionEvents {
    /// Returns the queue, and the task that publishes from it.
    pub(crate) fn new(
        cluster: &Cluster,
        local: &Arc<LocalSessions>,
    ) -> (Self, impl Future<Output = ()> + use<>) {
        let (queue, queued) = mpsc::channel(MAX_QUEUED);
        let counters = Arc::clone(&local.counters);
        let bytes = Arc::new(Semaphore::new(MAX_QUEUED_BYTES));
        let publisher = publish(cluster.clone(), Arc::clone(local), queued);
        (Self { cluster: cluster.clone(), counters, queue, bytes }, publisher)
    }

    /// Starts watching a change of subscriptions, or returns `None` if it produces no events.
    pub(crate) fn watch<'a>(
        &self,
        kind: EventKind,
        client: &ClientPermissions,
        epoch: u64,
        filters: impl Iterator<Item = &'a TopicFilter>,
    ) -> Option<Box<PendingChange>> {
        let is_wanted = self.cluster.control.routes().routes_events(kind);
        (is_wanted && !client.is_internal()).then(|| {
            let events = self.clone();
            let client_id = client.client_id().clone();
            let filters = filters.cloned().collect();
            Box::new(PendingChange { events, kind, client_id, client_kind: client.kind(), epoch, filters })
        })
    }

    fn push(&self, event: &Event<'_>) -> Option<()> {
        // Reserve the place first, so that no event is built for a full queue.
        let place = self.queue.try_reserve().ok()?;
        let message = Message::from_record(&event.message(), event.at_ms, Instant::now()).ok()?;
        let permit =
            Arc::clone(&self.bytes).try_acquire_many_owned(u32::try_from(message.size()).ok()?).ok()?;
        place.send((message, permit));
        Some(())
    }
}

impl PendingChange {
    /// Queues an event for each filter that succeeded. `reasons` has one code per filter.
    pub(crate) fn report(&self, reasons: &[ReasonCode]) {
        let SubscriptionEvents { cluster, counters, .. } = &self.events;
        let client = &*self.client_id;
        let node = Some(&*cluster.own.name);
        let at_ms = cluster.now_ms();
        // The rooms and the replies of a socket are subscriptions too, but only as a detail of the implementation.
        let is_room = |filter: &str| self.client_kind.is_socket() && filter.starts_with("$io/");
        for (filter, reason) in self.filters.iter().map(TopicFilter::as_str).zip(reasons) {
            let details = match (self.kind, reason) {
                _ if is_room(filter) => continue,
                (EventKind::Unsubscribed, ReasonCode::Success) => Details::Unsubscribed { filter },
                (EventKind::Subscribed, ReasonCode::Success) => Details::Subscribed { filter, qos: 0 },
                (EventKind::Subscribed, ReasonCode::GrantedQoS1) => Details::Subscribed { filter, qos: 1 },
                (EventKind::Subscribed, ReasonCode::GrantedQoS2) => Details::Subscribed { filter, qos: 2 },
                _ => continue,
            };
            if self.events.push(&Event { client, node, at_ms, epoch: self.epoch, details }).is_none() {
                counters.dropped_events.add(1);
            }
        }
    }
}

/// Publishes queued events in order until the broker stops.
async fn publish(cluster: Cluster, local: Arc<LocalSessions>, mut queued: mpsc::Receiver<QueuedEvent>) {
    // Most nodes never have an event, and need no pipeline.
    let Some((first, permit)) = queued.recv().await else { return };
    let notifier = Notifier::new();
    let mut resumed = cluster.lease.resumed();
    let mut pipeline = Pipeline::new(local, cluster, notifier.clone(), Source::Internal);
    pipeline.admit_slowly(first, Some(permit), false);
    loop {
        pipeline.take_accepted(|permit, _| drop(permit));
        // All branches are cancel safe.
        tokio::select! {
            biased;
            event = queued.recv(), if !pipeline.is_busy() => match event {
                Some((message, permit)) => pipeline.admit_slowly(message, Some(permit), false),
                None => return,
            },
            () = notifier.wait() => {}
            () = pipeline.wait_capacity() => {}
            Ok(()) = resumed.changed() => {}
        }
    }
}
