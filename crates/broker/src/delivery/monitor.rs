//! Records what happens to one connection: in its counters, in the client history and in running traces.
//!
//! Start at [`ConnectionMonitor`].

use std::fmt::Display;

use zwerm_wire::{PacketId, QoS, ReasonCode, TopicFilter};

use super::activity::{ConnectionInfo, DropReason, FilterOutcome, Turn};
use super::mailbox::Mailbox;
use crate::access::{AclDenial, Proof};
use crate::history::{ClientEvent, ClientEventKind, ClientHistory, EventCause, LoginUser};
use crate::message::Message;
use crate::trace::{Observation, Path, Step, TracedClient, Tracer};

/// The diagnostics of one connection. Nothing here affects delivery.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionMonitor<'a> {
    pub(super) mailbox: &'a Mailbox,
    pub(super) history: &'a ClientHistory,
    pub(super) tracer: &'a Tracer,
}

impl ConnectionMonitor<'_> {
    /// Records that the connection was accepted.
    pub fn connected(&self, info: ConnectionInfo, is_resumed: bool) {
        self.mailbox.activity().describe(info);
        let session = match info.session_expiry {
            _ if is_resumed => "resumed its session",
            0 => "new clean session",
            _ => "new persistent session",
        };
        let detail = [info.version(), " over ", info.transport.name(), ", ", session].concat();
        let cause = if is_resumed { EventCause::SessionResumed } else { EventCause::Other };
        self.record(
            Step::Connected,
            ClientEvent::new(ClientEventKind::Connected, cause, self.client().1, &detail),
        );
    }

    /// Records that a connection that began with long-polling has a WebSocket now.
    pub fn upgraded(&self) {
        self.mailbox.activity().mark_upgraded();
    }

    /// Records why the connection ended. `session_expiry` is the interval in seconds, if the client changed it.
    pub fn closed(&self, cause: EventCause, reason: &str, session_expiry: Option<u32>) {
        let kind = match self.mailbox.kicked() {
            Some(ReasonCode::SessionTakenOver) => ClientEventKind::TakenOver,
            _ => ClientEventKind::Disconnected,
        };
        let session_expiry =
            session_expiry.or(self.mailbox.activity().info().map(|info| info.session_expiry));
        let identity = self.mailbox.permissions().identity();
        let is_cluster_user = matches!(identity.proof, Proof::Password(_)) && identity.users_file.is_none();
        let name = identity.user.as_deref().map(AclDenial::truncate);
        let user = name.map(|name| Box::new(LoginUser { name: name.into(), is_cluster_user }));
        let event =
            ClientEvent { session_expiry, user, ..ClientEvent::new(kind, cause, self.client().1, reason) };
        self.record(Step::Disconnected, event);
    }

    /// Records that a filter of a SUBSCRIBE was rejected.
    pub fn rejected_filter(&self, filter: &TopicFilter, reason: ReasonCode) {
        self.mailbox.activity().note_filter(filter.as_str(), Some(FilterOutcome::Rejected(reason)));
    }

    fn record(&self, step: Step, event: ClientEvent) {
        if self.is_tracing() {
            self.tracer.record(Observation::of_client(step, self.client()).detail(&event.detail));
        }
        self.history.record(self.mailbox.client_id(), event);
    }

    /// Reports the result of a turn of the connection.
    #[inline(always)]
    pub fn report(&self, turn: Turn) {
        self.mailbox.activity().report(turn);
    }

    /// Returns whether a trace is running on this node. If not, [`sent`](Self::sent) need not be called.
    #[must_use]
    #[inline(always)]
    pub fn is_tracing(&self) -> bool {
        self.tracer.is_active()
    }

    /// Traces a message from the client, and returns whether a trace selected it.
    #[cold]
    #[inline(never)]
    pub(crate) fn published(&self, message: &Message, is_durable: bool) -> bool {
        let is_stored_first = is_durable && message.qos() == QoS::ExactlyOnce;
        let path = if is_stored_first { Path::ToOutbox } else { Path::Direct };
        self.tracer.record(self.observe(Step::Published, message).path(path))
    }

    /// Traces a message that was sent. Returns whether a trace selected it, and so wants its acknowledgment too.
    #[must_use]
    pub fn sent(&self, message: &Message, packet_id: Option<PacketId>) -> bool {
        self.tracer.record(self.observe(Step::Sent, message).packet_id(packet_id))
    }

    /// Traces the client's acknowledgment of a message.
    pub fn acknowledged(&self, message: &Message, packet_id: PacketId) {
        self.tracer.record(self.observe(Step::Acknowledged, message).packet_id(Some(packet_id)));
    }

    /// Records that `count` messages for the client were dropped, of which `last` is the last one.
    #[cold]
    pub fn dropped(&self, reason: DropReason, count: u64, last: &Message) {
        let description = reason.description();
        if self.mailbox.activity().record_drops(reason, count, last.topic()) {
            let event = ClientEvent::new(
                ClientEventKind::Dropped,
                EventCause::Dropped(reason),
                self.client().1,
                description,
            );
            let topic = Some(AclDenial::truncate(last.topic()).into());
            self.history.record(self.mailbox.client_id(), ClientEvent { topic, ..event });
        }
        match count {
            _ if !self.is_tracing() => {}
            1 => self.trace(Step::Dropped, last, Some(&description)),
            _ => self.trace(Step::Dropped, last, Some(&format_args!("{description} ({count} at once)"))),
        }
    }

    /// Traces a step of a message that concerns this client.
    #[cold]
    #[inline(never)]
    pub(crate) fn trace(&self, step: Step, message: &Message, detail: Option<&dyn Display>) {
        let seen = self.observe(step, message);
        self.tracer.record(detail.map_or(seen, |detail| seen.detail(detail)));
    }

    fn observe<'a>(&'a self, step: Step, message: &'a Message) -> Observation<'a> {
        Observation::of_message(step, message).client(self.client())
    }

    fn client(&self) -> TracedClient<'_> {
        (self.mailbox.client_id(), self.mailbox.permissions().identity().address)
    }
}
