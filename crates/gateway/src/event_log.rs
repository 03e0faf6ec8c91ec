//! The rate-limited log of clients that are rejected, are disconnected or violate the protocol.
//!
//! Each event is one line, and each client gets only a few lines per minute. The metrics count every event regardless.
//! Start at [`ClientEventLog::log`].

use std::collections::HashMap;
use std::fmt::{self, Display};
use std::hash::{BuildHasher, Hash};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::info;
use zwerm_authn::Denial;
use zwerm_broker::{AclDenial, ClientEvent, EventCause};
use zwerm_session::{Cause, Deadline};
use zwerm_transport::Peer;
use zwerm_wire::ReasonCode;

/// The rate limit window.
const WINDOW: Duration = Duration::from_secs(60);
/// The maximum number of lines per client and window.
const MAX_LINES_PER_CLIENT: u32 = 5;
/// The maximum number of clients tracked per window. All others share one allowance.
const MAX_TRACKED_CLIENTS: usize = 1_000;

/// The client that a log line is about.
#[derive(Debug, Clone, Copy)]
pub struct Client<'a> {
    /// The client ID, or empty if it is not known yet.
    pub id: &'a str,
    /// The remote end of its connection.
    pub peer: &'a Peer,
}

/// The client event log of one gateway.
#[derive(Debug, Default)]
pub struct ClientEventLog(Mutex<Window>);

#[derive(Debug, Default)]
struct Window {
    /// The start of the window, or `None` before the first event.
    start: Option<Instant>,
    /// Event counts, keyed by a hash of the client ID, or of the address if there is no ID. An ID can be 64 KiB long.
    lines: HashMap<u64, u32>,
    left_out: u64,
}

impl ClientEventLog {
    /// Logs an event, unless the client has exceeded its allowance.
    pub fn log(&self, client: Client<'_>, what: &'static str, reason: &dyn Display) {
        let Client { id, peer } = client;
        let address = peer.address().map(|address| address.ip());
        let (is_logged, left_out) =
            self.0.lock().count((id, address.filter(|_| id.is_empty())), Instant::now());
        if left_out > 0 {
            info!(
                left_out,
                "client log lines were suppressed by the per-minute rate limit; the metrics count every event"
            );
        }
        if is_logged {
            let reason = reason.to_string();
            info!(client = truncate(id), %peer, reason = %truncate(&reason), "{what}");
        }
    }
}

impl Window {
    /// Counts an event. Returns whether to log it, and the number of lines suppressed in a window that has just ended.
    fn count(&mut self, key: impl Hash, now: Instant) -> (bool, u64) {
        let mut left_out = 0;
        if self.start.is_none_or(|start| now.duration_since(start) >= WINDOW) {
            left_out = self.left_out;
            *self = Self { start: Some(now), ..Self::default() };
        }
        let key = self.lines.hasher().hash_one(key);
        let is_tracked = self.lines.len() < MAX_TRACKED_CLIENTS || self.lines.contains_key(&key);
        let lines = self.lines.entry(if is_tracked { key } else { 0 }).or_default();
        *lines += 1;
        let is_logged = *lines <= MAX_LINES_PER_CLIENT;
        self.left_out += u64::from(!is_logged);
        (is_logged, left_out)
    }
}

/// Truncates a client-controlled string for the log.
pub(crate) fn truncate(text: &str) -> &str {
    AclDenial::truncate(text)
}

/// Displays a reason code with its name and number.
#[derive(Debug, Clone, Copy)]
pub struct DisplayReason(pub ReasonCode);

impl Display for DisplayReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} (0x{:02x})", self.0, self.0 as u8)
    }
}

/// Returns the log message and reason for a closed connection. Returns `None` for a normal DISCONNECT, and for causes
/// that the node logs elsewhere.
pub(crate) fn describe_close(cause: Cause) -> Option<(&'static str, String)> {
    const DISCONNECTED: &str = "client disconnected by the broker";
    let named = |reason| DisplayReason(reason).to_string();
    Some(match cause {
        Cause::Disconnected(reason) if reason.is_error() => {
            ("client disconnected with an error", named(reason))
        }
        Cause::Disconnected(_) => return None,
        Cause::LinkClosed => ("client connection lost", "the connection closed without DISCONNECT".into()),
        Cause::TimedOut(Deadline::Connect) => (DISCONNECTED, "timed out waiting for CONNECT".into()),
        Cause::TimedOut(Deadline::KeepAlive) => {
            (DISCONNECTED, "keep alive timeout: nothing received for 1.5 times the keep alive".into())
        }
        Cause::TimedOut(Deadline::Login) => {
            (DISCONNECTED, "login expired at the time set by its token or the auth.http backend".into())
        }
        Cause::Violation(reason) => ("client violated the protocol", named(reason)),
        Cause::Refused(reason) => ("client rejected", named(reason)),
        Cause::Kicked(
            ReasonCode::ServerShuttingDown | ReasonCode::UseAnotherServer | ReasonCode::ServerMoved,
        ) => return None,
        Cause::Kicked(ReasonCode::SessionTakenOver) => {
            (DISCONNECTED, "session taken over by another connection with the same client ID".into())
        }
        Cause::Kicked(reason @ ReasonCode::AdministrativeAction) => {
            (DISCONNECTED, format!("{}: disconnected by an administrator", named(reason)))
        }
        Cause::Kicked(reason @ ReasonCode::QuotaExceeded) => (
            DISCONNECTED,
            format!(
                "{}: too slow, because its mailbox exceeded the limits of the node or of its role",
                named(reason)
            ),
        ),
        Cause::Kicked(reason) => (DISCONNECTED, named(reason)),
    })
}

/// Returns the reason for a close for which [`describe_close`] returns `None`.
pub(crate) fn describe_orderly_close(cause: Cause) -> (EventCause, &'static str) {
    match cause {
        Cause::Kicked(ReasonCode::ServerShuttingDown) => (EventCause::Other, "the node shut down"),
        Cause::Kicked(_) => (
            EventCause::Other,
            "the node was draining or cut off from the cluster, and sent the client to another node",
        ),
        _ => (EventCause::ClientDisconnect, ClientEvent::ORDERLY_END),
    }
}

/// Returns the cause that the event of a failed login gets.
#[must_use]
pub fn cause_of_denial(denial: Denial) -> EventCause {
    match denial {
        Denial::BackendUnavailable | Denial::DatabaseUnavailable => EventCause::BackendUnavailable,
        _ => EventCause::Other,
    }
}

/// Returns a hint if the first bytes look like TLS or HTTP instead of MQTT.
pub(crate) fn protocol_hint(first_bytes: &[u8]) -> Option<&'static str> {
    const HTTP: [&[u8]; 4] = [b"GET ", b"POST", b"HEAD", b"OPTI"];
    if first_bytes.starts_with(&[0x16, 0x03]) {
        Some("received TLS on a listener without TLS (use kind = \"mqtts\")")
    } else if HTTP.iter().any(|method| first_bytes.starts_with(method)) {
        Some("received HTTP on a listener without WebSocket support (use kind = \"ws\")")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_client_has_its_own_allowance() {
        let mut minute = Window::default();
        let start = Instant::now();
        let count = |minute: &mut Window, key: &str, now| minute.count(key, now);
        let first = (0..20).filter(|_| count(&mut minute, "loud", start).0).count();
        assert_eq!(first, MAX_LINES_PER_CLIENT as usize);
        assert_eq!(count(&mut minute, "quiet", start), (true, 0));
        assert_eq!(
            count(&mut minute, "loud", start + WINDOW),
            (true, 15),
            "a new window reports the suppressed lines"
        );
        assert_eq!(count(&mut minute, "loud", start + WINDOW), (true, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn untracked_clients_share_one_allowance() {
        let mut minute = Window::default();
        let now = Instant::now();
        let logged = (0..10 * MAX_TRACKED_CLIENTS).filter(|n| minute.count(n, now).0).count();
        assert_eq!(
            (logged, minute.lines.len()),
            (MAX_TRACKED_CLIENTS + MAX_LINES_PER_CLIENT as usize, MAX_TRACKED_CLIENTS + 1)
        );
        assert!(minute.count(0_usize, now).0, "a tracked client keeps its allowance");
    }
}
