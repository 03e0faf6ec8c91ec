//! Logs the problems of one MQTT connection to the gateway's rate-limited log. Start at `Driver::log_event`.

use std::fmt::Display;

use bytestring::ByteString;
use zwerm_broker::{Attachment, EventCause};
use zwerm_session::{Cause, Ending};
use zwerm_transport::Link;
use zwerm_wire::{Packet, ReasonCode};

use super::driver::Driver;
use crate::event_log::{Client, describe_close, describe_orderly_close};
use crate::extension::Extension;

/// The logging state of a connection.
#[derive(Debug, Default)]
pub(super) struct LogState {
    /// The client ID from its CONNECT, with its mount point once that is known.
    pub(super) id: ByteString,
    /// The first problem of the connection, which has been logged.
    problem: Option<(EventCause, String)>,
}

impl<L: Link, E: Extension> Driver<L, E> {
    /// Remembers the client ID for logging until the client is attached, and the filters that the broker never sees
    /// because the session rejects them.
    #[inline(never)]
    pub(super) fn note_request(&mut self, packet: &Packet) {
        match (packet, &self.attachment) {
            (Packet::Connect(connect), _) => {
                self.log_state = Some(Box::new(LogState { id: connect.client_id.clone(), problem: None }));
            }
            (Packet::Subscribe(subscribe), Some(attachment)) => {
                for entry in &subscribe.filters {
                    if let Some(reason) = self.session.filter_rejection(&entry.filter) {
                        attachment.monitor().rejected_filter(&entry.filter, reason);
                    }
                }
            }
            _ => {}
        }
    }

    /// Logs a problem with this client, at most once per connection.
    pub(super) fn log_event(&mut self, what: &'static str, cause: EventCause, reason: &dyn Display) {
        let state = self.log_state.get_or_insert_default();
        if state.problem.is_none() {
            state.problem = Some((cause, reason.to_string()));
            let id = self.attachment.as_ref().map_or(&state.id, Attachment::client_id);
            self.shared.event_log.log(Client { id, peer: &self.peer }, what, reason);
        }
    }

    /// Logs why the connection closed, if that is noteworthy, and adds it to the client's history. A peer that hung up
    /// without sending any MQTT was only probing the port.
    pub(super) fn log_close(&mut self, Ending { cause, session_expiry, .. }: Ending) {
        let was_client = self.attachment.is_some() || self.log_state.is_some();
        if let Some((what, reason)) = describe_close(cause)
            && (was_client || cause != Cause::LinkClosed)
        {
            let is_violation = matches!(cause, Cause::Violation(_));
            self.log_event(
                what,
                if is_violation { EventCause::ProtocolError } else { EventCause::Other },
                &reason,
            );
        }
        if cause == Cause::Kicked(ReasonCode::SessionTakenOver) {
            self.record_takeover();
        }
        let state = self.log_state.as_deref();
        let problem = state.and_then(|state| state.problem.as_ref()).map(|(cause, text)| (*cause, &**text));
        match (&self.attachment, state.zip(problem)) {
            (Some(attachment), _) => {
                let (cause, reason) = problem.unwrap_or(describe_orderly_close(cause));
                attachment.monitor().closed(cause, reason, session_expiry);
            }
            (None, Some((state, (cause, reason)))) => {
                let address = self.peer.address().map(|address| address.ip());
                self.shared.broker.record_rejection(&state.id, address, cause, reason);
            }
            (None, None) => {}
        }
    }
}
