//! The event history of a client, collected from all nodes and merged with their ACL denials.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use zwerm_admin::ControlError;
use zwerm_api_types::{ClientEvent, ClientEventKind, EventCause, Page};
use zwerm_broker::{AclDenial, DropReason, QueueLoss};

use crate::local::Local;
use crate::query::{Query, ask_all};

/// The number of events that are returned, by each node and in all.
pub(crate) const MAX_EVENTS: usize = 200;

/// Returns the recent events of a client from all nodes, oldest first.
pub(crate) async fn events(local: &Arc<Local>, id: String) -> Result<Page<ClientEvent>, ControlError> {
    let gathered = ask_all(local, ClientEvents { client_id: id }).await;
    let all = gathered.replies.into_iter().flat_map(|(_, events)| events).collect();
    Ok(Page::whole(latest(all), gathered.missing))
}

fn latest(mut events: Vec<ClientEvent>) -> Vec<ClientEvent> {
    events.sort_by_key(|event| event.at_ms);
    events.split_off(events.len().saturating_sub(MAX_EVENTS))
}

/// Asks for the events of a client on one node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ClientEvents {
    client_id: String,
}

impl Query for ClientEvents {
    const NAME: &'static str = "client_events";
    type Reply = Vec<ClientEvent>;

    async fn answer(self, local: &Arc<Local>) -> Self::Reply {
        let recorded = local.broker.client_events(&self.client_id, MAX_EVENTS);
        // One reading of the clocks for all events keeps those of the same millisecond in order.
        let origin = recorded.first().map(|first| (first.at, local.time_of(first.at)));
        let events = recorded.into_iter().map(|event| {
            let offset = |(at, at_ms): (_, u64)| {
                at_ms + u64::try_from(event.at.duration_since(at).as_millis()).unwrap_or_default()
            };
            ClientEvent {
                at_ms: origin.map_or(0, offset),
                node: local.name().to_owned(),
                kind: kind(event.kind),
                cause: cause(event.cause),
                detail: event.detail.into(),
                address: event.address.map(|address| address.to_canonical().to_string()),
                topic: event.topic.map(Into::into),
                session_expiry_s: event.session_expiry,
            }
        });
        let stored_id = AclDenial::truncate(&self.client_id);
        let denials = local.broker.denials().into_iter().filter(|denial| denial.client_id == stored_id);
        latest(events.chain(denials.map(|denial| denied(local, denial))).collect())
    }
}

fn kind(kind: zwerm_broker::ClientEventKind) -> ClientEventKind {
    match kind {
        zwerm_broker::ClientEventKind::Connected => ClientEventKind::Connected,
        zwerm_broker::ClientEventKind::Rejected => ClientEventKind::Rejected,
        zwerm_broker::ClientEventKind::Disconnected => ClientEventKind::Disconnected,
        zwerm_broker::ClientEventKind::TakenOver => ClientEventKind::TakenOver,
        zwerm_broker::ClientEventKind::Dropped => ClientEventKind::Dropped,
    }
}

fn cause(cause: zwerm_broker::EventCause) -> EventCause {
    use zwerm_broker::EventCause as Recorded;
    match cause {
        Recorded::SessionResumed => EventCause::SessionResumed,
        Recorded::ClientDisconnect => EventCause::ClientDisconnect,
        Recorded::ProtocolError => EventCause::ProtocolError,
        Recorded::PacketTooLarge => EventCause::PacketTooLarge,
        Recorded::ConnectionLimit => EventCause::ConnectionLimit,
        Recorded::TenantLimit => EventCause::TenantLimit,
        Recorded::BackendUnavailable => EventCause::BackendUnavailable,
        Recorded::CertificateRevoked => EventCause::CertificateRevoked,
        Recorded::QueueLost(QueueLoss::Discarded) => EventCause::SessionDiscarded,
        Recorded::QueueLost(QueueLoss::Deleted) => EventCause::SessionDeleted,
        Recorded::QueueLost(QueueLoss::Purged) => EventCause::QueuePurged,
        Recorded::Dropped(DropReason::QueueFull) => EventCause::MailboxFull,
        Recorded::Dropped(DropReason::Expired) => EventCause::MessageExpired,
        Recorded::Dropped(DropReason::TooLarge) => EventCause::MessageTooLarge,
        Recorded::Dropped(DropReason::Unencodable) => EventCause::MessageUnencodable,
        Recorded::Dropped(DropReason::StreamGap) => EventCause::StreamGap,
        Recorded::Other => EventCause::Other,
    }
}

fn denied(local: &Local, denial: AclDenial) -> ClientEvent {
    let AclDenial { at_ms, count, operation, address, topic, reason, .. } = denial;
    let times = if count > 1 { format!(" {count} times") } else { String::new() };
    ClientEvent {
        at_ms,
        node: local.name().to_owned(),
        kind: ClientEventKind::Denied,
        cause: EventCause::AclDenied,
        detail: format!("{} denied{times}: {reason}", operation.name()),
        address: address.map(|address| address.to_canonical().to_string()),
        topic: Some(topic),
        session_expiry_s: None,
    }
}
