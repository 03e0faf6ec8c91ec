//! Graceful close: everything that the client sent before the close takes effect first, and is acknowledged if the
//! client can still receive.
//!
//! This applies to DISCONNECT, EOF, a broken link and session takeover alike. A planned stop instead lets a persistent
//! session finish its QoS 2 exchanges. Start at `Driver::begin_close`.

use std::io;

use tokio::time::{Duration, Instant};
use tracing::debug;
use zwerm_broker::{Attachment, DisconnectReason, is_planned_stop, kick_reason};
use zwerm_session::{Cause, Deadline, Input};
use zwerm_transport::{Link, Output};
use zwerm_wire::ReasonCode;

use super::driver::{Driver, PendingResponses, next_response};
use crate::extension::Extension;

/// How long a planned stop waits for a client to finish its QoS 2 exchanges.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(1);

/// A close that is waiting for earlier packets to be processed.
#[derive(Debug)]
pub(super) struct Closing {
    end: Input,
    /// Whether to read the remaining input first. If it contains a DISCONNECT, that becomes the cause of the close.
    reads: bool,
    replies: ReplyMode,
    /// The deadline for closing, even if work remains.
    until: Instant,
}

/// Whether a closing client receives its pending replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplyMode {
    /// The close waits for all replies.
    All,
    /// The close waits for the QoS 2 messages that were sent to the client. Other replies are sent if they are ready by then.
    Exchanges,
    /// Only the replies that are ready are sent.
    ReadyOnly,
    /// Nothing is sent, because the link is broken.
    Discard,
}

impl<L: Link, E: Extension> Driver<L, E> {
    /// Begins to close after the client's last input.
    pub(super) fn begin_close(&mut self, end: Input, now: Instant) {
        let until = now + self.shared.config.close_timeout;
        match &mut self.closing {
            _ if self.attachment.is_none() => self.feed(end, now),
            Some(closing) if closing.replies != ReplyMode::Exchanges => {
                (closing.end, closing.reads) = (end, false)
            }
            _ => self.set_closing(Closing { end, reads: false, replies: ReplyMode::All, until }),
        }
    }

    /// Closes the connection at the broker's request.
    ///
    /// An exchange that a planned stop cuts would continue with a PUBREL on the next connection. MQTT allows that, but some
    /// libraries take it for an error. Such a connection therefore gets no more messages, and a moment to finish.
    pub(super) fn close_for(&mut self, reason: ReasonCode, now: Instant) {
        let can_finish = |attachment: &Attachment| attachment.has_open_exchanges() && attachment.is_serving();
        let waits = is_planned_stop(reason) && self.attachment.as_ref().is_some_and(can_finish);
        let end = Input::Kicked(reason);
        if waits && self.closing.is_none() {
            self.set_closing(Closing {
                end,
                reads: true,
                replies: ReplyMode::Exchanges,
                until: now + EXCHANGE_TIMEOUT,
            });
        } else if !(waits && self.finishes_exchanges()) {
            // A DISCONNECT that was read meanwhile still discards the will.
            let has_left = |closing: &mut Box<Closing>| {
                is_planned_stop(reason) && matches!(closing.end, Input::Packet(_))
            };
            let end = self.closing.take_if(has_left).map_or(end, |closing| closing.end);
            self.feed(end, now);
        }
    }

    /// Returns whether a planned stop is waiting for the client.
    pub(super) fn finishes_exchanges(&self) -> bool {
        self.closing.as_ref().is_some_and(|closing| closing.replies == ReplyMode::Exchanges)
    }

    fn set_closing(&mut self, closing: Closing) {
        self.attachment.iter().for_each(Attachment::mark_closing);
        self.closing = Some(Box::new(closing));
    }

    /// Handles a read error: nothing more can be read or written.
    pub(super) fn handle_read_error(&mut self, error: &io::Error, now: Instant) {
        debug!(peer = %self.peer, %error, "connection lost");
        self.readable = false;
        self.begin_close(Input::LinkClosed, now);
        if let Some(closing) = &mut self.closing {
            closing.replies = ReplyMode::Discard;
        }
    }

    /// Handles a broken link. Nothing more is written, but input that has already arrived is still processed.
    pub(super) fn handle_broken_link(&mut self, error: &io::Error, now: Instant) {
        debug!(peer = %self.peer, %error, "connection lost");
        self.close_after_input(Input::LinkClosed, ReplyMode::Discard, now);
    }

    /// Begins to close because a newer connection of the same client is waiting to take over.
    pub(super) fn close_for_takeover(&mut self, end: Input, now: Instant) {
        self.close_after_input(end, ReplyMode::ReadyOnly, now);
    }

    /// Begins a close that first reads the remaining input.
    fn close_after_input(&mut self, end: Input, replies: ReplyMode, now: Instant) {
        match &mut self.closing {
            _ if self.attachment.is_none() => self.feed(end, now),
            Some(closing) if closing.replies == ReplyMode::Discard => {}
            Some(closing) if closing.replies != ReplyMode::Exchanges => closing.replies = replies,
            _ => {
                let until = now + self.shared.config.close_timeout;
                self.set_closing(Closing { end, reads: true, replies, until });
                self.readable = true;
            }
        }
    }

    /// Returns whether input from the client is still processed.
    pub(super) fn accepts_input(&self) -> bool {
        self.closing.as_ref().is_none_or(|closing| closing.reads)
    }

    /// Returns whether the link can still be written to.
    pub(super) fn can_write(&self) -> bool {
        self.closing.as_ref().is_none_or(|closing| closing.replies != ReplyMode::Discard)
    }

    /// Returns the deadline of the pending close.
    pub(super) fn close_deadline(&self) -> Option<Instant> {
        self.closing.as_ref().map(|closing| closing.until)
    }

    /// Returns whether the pending close has nothing left to wait for.
    pub(super) fn is_ready_to_close(&self) -> bool {
        self.closing.as_ref().is_some_and(|closing| {
            if closing.replies == ReplyMode::Exchanges {
                return !self.attachment.as_ref().is_some_and(Attachment::has_open_exchanges);
            }
            let has_more = closing.reads && (self.backlog || self.readable);
            let waits = closing.replies == ReplyMode::All && self.has_pending_replies();
            !has_more && !waits
        })
    }

    fn has_pending_replies(&self) -> bool {
        self.busy || self.responses.is_some() || self.session.pending() > 0
    }

    /// Completes the pending close if it is ready or has timed out.
    pub(super) fn finish_close(&mut self, now: Instant) {
        if (self.is_ready_to_close() || self.close_deadline().is_some_and(|until| until <= now))
            && let Some(closing) = self.closing.take()
        {
            if closing.replies == ReplyMode::Discard {
                self.output = Output::default();
            }
            self.feed(closing.end, now);
        }
    }
}

/// Waits until everything that the client sent has taken effect, unless it never will because the connection is fenced.
pub(super) async fn wait_flushed(attachment: &mut Attachment, responses: &mut Option<Box<PendingResponses>>) {
    loop {
        attachment.abandon_space_wait();
        if (attachment.is_flushed() && responses.is_none()) || attachment.check_fence() {
            return;
        }
        tokio::select! {
            () = attachment.wait() => {}
            _ = next_response(responses), if responses.is_some() => {}
        }
    }
}

/// Returns the reason for the presence event of a connection that has ended.
pub(super) fn disconnect_reason(cause: Cause) -> DisconnectReason {
    match cause {
        Cause::Disconnected(_) => DisconnectReason::Normal,
        Cause::LinkClosed => DisconnectReason::ConnectionLost,
        Cause::TimedOut(Deadline::Connect) => DisconnectReason::ConnectFailed,
        Cause::TimedOut(Deadline::KeepAlive) => DisconnectReason::KeepAliveTimeout,
        Cause::TimedOut(Deadline::Login) | Cause::Refused(_) => DisconnectReason::NotAuthorized,
        Cause::Violation(_) => DisconnectReason::ProtocolError,
        Cause::Kicked(code) => kick_reason(code),
    }
}
