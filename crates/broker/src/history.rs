//! The recent events of all clients of this node, for troubleshooting. Start at [`ClientHistory`].

use std::collections::VecDeque;
use std::net::IpAddr;

use parking_lot::Mutex;
use tokio::time::Instant;
use zwerm_routing::stable_id;

use crate::access::AclDenial;
use crate::delivery::DropReason;
use crate::error::AttachError;

/// The most events that a node keeps. The oldest is dropped for a new one.
const MAX_EVENTS: usize = 65_536;
/// The typical memory of an event.
const EVENT_BYTES: usize = 256;

/// What happened to a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientEventKind {
    /// A connection was accepted.
    Connected,
    /// A connection was rejected.
    Rejected,
    /// A connection ended.
    Disconnected,
    /// A connection was replaced by another one with the same client ID.
    TakenOver,
    /// The first message of a connection was dropped for some reason, or a whole queue was lost.
    Dropped,
}

/// Why something happened to a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventCause {
    /// The connection resumed a session.
    SessionResumed,
    /// The client sent DISCONNECT.
    ClientDisconnect,
    /// The client sent an invalid packet.
    ProtocolError,
    /// The client sent a packet above the size limit.
    PacketTooLarge,
    /// The user has as many connections as its role allows.
    ConnectionLimit,
    /// The tenant has as many connections as its role allows.
    TenantLimit,
    /// A database or an HTTP service gave no decision.
    BackendUnavailable,
    /// The client's certificate was revoked.
    CertificateRevoked,
    /// The client lost its whole queue.
    QueueLost(QueueLoss),
    /// A message for the client was dropped.
    Dropped(DropReason),
    /// Only the detail of the event describes it.
    Other,
}

impl From<AttachError> for EventCause {
    fn from(error: AttachError) -> Self {
        match error {
            AttachError::ConnectionLimit => Self::ConnectionLimit,
            AttachError::TenantLimit => Self::TenantLimit,
            AttachError::Undecided => Self::BackendUnavailable,
            _ => Self::Other,
        }
    }
}

/// Why a client lost its whole queue. Its event has the kind `Dropped`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueueLoss {
    /// A new connection replaced the persistent session.
    Discarded,
    /// An operator deleted the session.
    Deleted,
    /// An operator purged the queue.
    Purged,
}

impl QueueLoss {
    /// Returns the text with which the detail of its event starts.
    #[must_use]
    pub fn prefix(self) -> &'static str {
        match self {
            Self::Discarded => "session_discarded: ",
            Self::Deleted => "session_deleted: ",
            Self::Purged => "purged: ",
        }
    }
}

/// The user of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoginUser {
    /// The user name, truncated if it is long.
    pub name: Box<str>,
    /// Whether the client logged in with a password that the cluster stores.
    pub is_cluster_user: bool,
}

/// One event of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientEvent {
    /// When it happened.
    pub at: Instant,
    /// What happened.
    pub kind: ClientEventKind,
    /// Why it happened.
    pub cause: EventCause,
    /// The reason or the circumstances, truncated if they are long.
    pub detail: Box<str>,
    /// The client's address.
    pub address: Option<IpAddr>,
    /// The topic of a dropped message, truncated if it is long.
    pub topic: Option<Box<str>>,
    /// How long the session outlives a connection that has ended, in seconds.
    pub session_expiry: Option<u32>,
    /// The user of a connection that has ended.
    pub user: Option<Box<LoginUser>>,
}

impl ClientEvent {
    pub(crate) fn new(
        kind: ClientEventKind,
        cause: EventCause,
        address: Option<IpAddr>,
        detail: &str,
    ) -> Self {
        let detail = AclDenial::truncate(detail).into();
        Self {
            at: Instant::now(),
            kind,
            cause,
            detail,
            address,
            topic: None,
            session_expiry: None,
            user: None,
        }
    }
}

/// A ring of events, each with a hash of its client ID, because an ID can be 64 KiB long.
#[derive(Debug)]
pub(crate) struct ClientHistory {
    events: Mutex<VecDeque<(u64, ClientEvent)>>,
    max_events: usize,
}

impl ClientHistory {
    pub(crate) fn new(max_bytes: usize) -> Self {
        Self { events: Mutex::default(), max_events: (max_bytes / EVENT_BYTES).clamp(1, MAX_EVENTS) }
    }

    pub(crate) fn record(&self, client_id: &str, event: ClientEvent) {
        let entry = (stable_id(client_id), event);
        let mut events = self.events.lock();
        if events.len() == self.max_events {
            events.pop_front();
        }
        events.push_back(entry);
    }

    pub(crate) fn record_loss(&self, client_id: &str, loss: QueueLoss, description: &str) {
        let detail = [loss.prefix(), description].concat();
        self.record(
            client_id,
            ClientEvent::new(ClientEventKind::Dropped, EventCause::QueueLost(loss), None, &detail),
        );
    }

    /// Returns the latest `max` events of a client, oldest first.
    pub(crate) fn of(&self, client_id: &str, max: usize) -> Vec<ClientEvent> {
        let wanted = stable_id(client_id);
        let events = self.events.lock();
        let own = events.iter().rev().filter(|(client, _)| *client == wanted);
        let mut found: Vec<_> = own.take(max).map(|(_, event)| event.clone()).collect();
        found.reverse();
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ring_keeps_the_latest_events_of_each_client_in_order() {
        let history = ClientHistory::new(usize::MAX);
        let event = |number: usize| {
            ClientEvent::new(ClientEventKind::Connected, EventCause::Other, None, &number.to_string())
        };
        history.record("forgotten", event(0));
        for number in 0..MAX_EVENTS {
            history.record(if number % 2 == 0 { "even" } else { "odd" }, event(number));
        }
        assert!(history.of("forgotten", 10).is_empty());
        let details: Vec<_> = history.of("odd", 2).into_iter().map(|event| event.detail).collect();
        assert_eq!(details, ["65533".into(), "65535".into()]);
    }
}
