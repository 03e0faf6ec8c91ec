//! The gateway's metrics, as plain counters without an exposition format.
//!
//! Connections count packets and bytes locally and flush them once per wake-up, to avoid contention on these cache
//! lines. Start at [`Counters`].

use std::sync::atomic::{AtomicU64, Ordering};

use zwerm_session::Cause;
use zwerm_wire::ReasonCode;

/// An atomic counter or gauge. It uses relaxed ordering and synchronizes nothing.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds `amount`.
    pub fn add(&self, amount: u64) {
        if amount > 0 {
            self.0.fetch_add(amount, Ordering::Relaxed);
        }
    }

    /// Adds one.
    pub fn increment(&self) {
        self.add(1);
    }

    /// Subtracts one, for gauges.
    pub fn decrement(&self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }

    /// Replaces the value, for gauges.
    pub(crate) fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    /// Returns the current value.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The labels for why connections closed, as returned by [`Cause::name`].
const CAUSES: [&str; 8] = [
    "disconnected",
    "link_closed",
    "connect_timeout",
    "keep_alive_timeout",
    "login_expired",
    "violation",
    "refused",
    "kicked",
];

/// The reason why a connection failed before the MQTT stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HandshakeFailure {
    /// The handshake timed out.
    Timeout,
    /// The connection closed or broke during the handshake.
    Closed,
    /// Too many TLS handshakes were pending.
    Busy,
    /// There was no PROXY header, or a malformed one.
    ProxyHeader,
    /// The TLS handshake failed.
    Tls,
    /// The client certificate was missing or invalid.
    ClientCertificate,
    /// The request was not for a WebSocket.
    WebSocketRequest,
    /// The request was for another path.
    WebSocketPath,
    /// The request did not offer an MQTT subprotocol.
    WebSocketSubprotocol,
}

impl HandshakeFailure {
    const ALL: [Self; 9] = [
        Self::Timeout,
        Self::Closed,
        Self::Busy,
        Self::ProxyHeader,
        Self::Tls,
        Self::ClientCertificate,
        Self::WebSocketRequest,
        Self::WebSocketPath,
        Self::WebSocketSubprotocol,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Timeout => "timeout",
            Self::Closed => "closed",
            Self::Busy => "busy",
            Self::ProxyHeader => "proxy_header",
            Self::Tls => "tls",
            Self::ClientCertificate => "client_certificate",
            Self::WebSocketRequest => "websocket_request",
            Self::WebSocketPath => "websocket_path",
            Self::WebSocketSubprotocol => "websocket_subprotocol",
        }
    }
}

/// The Socket.IO counters.
#[derive(Debug, Default)]
pub struct SocketIoCounters {
    /// Sockets that are connected to a namespace now.
    pub sockets_current: Counter,
    /// Packets received from clients.
    pub packets_received_total: Counter,
    /// Events sent to clients.
    pub events_sent_total: Counter,
    /// Reconnecting clients whose state was recovered.
    pub recovered_total: Counter,
    /// Reconnecting clients whose state could no longer be recovered.
    pub not_recovered_total: Counter,
    /// Connections that migrated to this node because their WebSocket arrived here.
    pub moved_total: Counter,
}

/// All counters of the gateway. Those named `_total` are monotonic.
#[derive(Debug)]
pub struct Counters {
    /// Connections that are open now.
    pub connections_current: Counter,
    /// Connections that were accepted.
    pub connections_total: Counter,
    /// Connections closed immediately because a listener was at its connection limit.
    pub connections_refused_total: Counter,
    /// The configured accept rate limit in connections per second, or 0 if there is none.
    pub connect_rate_limit: Counter,
    /// Times that accepting was throttled by the accept rate limit.
    pub accepts_paced_total: Counter,
    /// Times that accepting paused because no file descriptor was left for clients.
    pub accepts_without_files_total: Counter,
    /// CONNECT packets rejected as "server busy".
    pub connects_busy_total: Counter,
    /// CONNECT packets whose client hung up while queued.
    pub connects_given_up_total: Counter,
    /// CONNECT packets from banned clients.
    pub connects_banned_total: Counter,
    /// CONNECT packets rejected by the per-client connect rate limit.
    pub connects_too_often_total: Counter,
    /// Full TLS handshakes.
    pub tls_full_total: Counter,
    /// TLS handshakes that resumed a session.
    pub tls_resumed_total: Counter,
    /// CONNECT and AUTH packets that failed authentication, including anonymous ones where a name is required.
    pub authentications_failed_total: Counter,
    /// Successful certificate reloads.
    pub certificates_reloaded_total: Counter,
    /// Failed certificate reloads.
    pub certificates_broken_total: Counter,
    /// Errors returned by `accept`.
    pub accept_errors_total: Counter,
    /// Times that the connections of a listener began to use all threads, because the process was busy.
    pub run_queue_overloads_total: Counter,
    /// Wake-ups of a connection that found the run queue of its listener full.
    pub run_queue_overflows_total: Counter,
    /// Times that a client was throttled by its rate limit.
    pub clients_held_total: Counter,
    /// Times that a publisher was throttled by memory pressure.
    pub publishers_held_total: Counter,
    /// MQTT packets from clients.
    pub packets_received_total: Counter,
    /// MQTT packets to clients.
    pub packets_sent_total: Counter,
    /// PUBLISH packets from clients.
    pub messages_received_total: Counter,
    /// PUBLISH packets to clients.
    pub messages_sent_total: Counter,
    /// Bytes from clients.
    pub bytes_received_total: Counter,
    /// Bytes to clients.
    pub bytes_sent_total: Counter,
    /// Payload bytes of PUBLISH packets from clients.
    pub payload_bytes_received_total: Counter,
    /// Payload bytes of PUBLISH packets to clients.
    pub payload_bytes_sent_total: Counter,
    /// Messages not sent because they exceed the maximum packet size of their client.
    pub messages_dropped_too_large_total: Counter,
    /// Messages not sent because they expired while they waited.
    pub messages_dropped_expired_total: Counter,
    /// Messages not sent because no packet can hold them.
    pub messages_dropped_unencodable_total: Counter,
    /// The Socket.IO counters.
    pub socketio: SocketIoCounters,
    malformed: [Counter; ReasonCode::ALL.len()],
    endings: [Counter; CAUSES.len()],
    refused: [Counter; HandshakeFailure::ALL.len()],
}

impl Default for Counters {
    fn default() -> Self {
        Self {
            connections_current: Counter::default(),
            connections_total: Counter::default(),
            connections_refused_total: Counter::default(),
            connect_rate_limit: Counter::default(),
            accepts_paced_total: Counter::default(),
            accepts_without_files_total: Counter::default(),
            connects_busy_total: Counter::default(),
            connects_given_up_total: Counter::default(),
            connects_banned_total: Counter::default(),
            connects_too_often_total: Counter::default(),
            tls_full_total: Counter::default(),
            tls_resumed_total: Counter::default(),
            authentications_failed_total: Counter::default(),
            certificates_reloaded_total: Counter::default(),
            certificates_broken_total: Counter::default(),
            accept_errors_total: Counter::default(),
            run_queue_overloads_total: Counter::default(),
            run_queue_overflows_total: Counter::default(),
            clients_held_total: Counter::default(),
            publishers_held_total: Counter::default(),
            packets_received_total: Counter::default(),
            packets_sent_total: Counter::default(),
            messages_received_total: Counter::default(),
            messages_sent_total: Counter::default(),
            bytes_received_total: Counter::default(),
            bytes_sent_total: Counter::default(),
            payload_bytes_received_total: Counter::default(),
            payload_bytes_sent_total: Counter::default(),
            messages_dropped_too_large_total: Counter::default(),
            messages_dropped_expired_total: Counter::default(),
            messages_dropped_unencodable_total: Counter::default(),
            socketio: SocketIoCounters::default(),
            malformed: std::array::from_fn(|_| Counter::default()),
            endings: std::array::from_fn(|_| Counter::default()),
            refused: std::array::from_fn(|_| Counter::default()),
        }
    }
}

impl Counters {
    /// Counts a successful or failed reload of a listener's certificates.
    pub(crate) fn certificates_reloaded(&self, is_used: bool) {
        if is_used { &self.certificates_reloaded_total } else { &self.certificates_broken_total }.increment();
    }

    /// Counts a malformed packet.
    pub(crate) fn malformed(&self, reason: ReasonCode) {
        let index = ReasonCode::ALL.iter().position(|code| *code == reason);
        if let Some(counter) = index.and_then(|index| self.malformed.get(index)) {
            counter.increment();
        }
    }

    /// Counts a closed connection.
    pub(crate) fn record_close(&self, cause: Cause) {
        let index = CAUSES.iter().position(|name| *name == cause.name());
        if let Some(counter) = index.and_then(|index| self.endings.get(index)) {
            counter.increment();
        }
    }

    /// Counts a failed handshake.
    pub(crate) fn refused(&self, reason: HandshakeFailure) {
        let index = HandshakeFailure::ALL.iter().position(|known| *known == reason);
        if let Some(counter) = index.and_then(|index| self.refused.get(index)) {
            counter.increment();
        }
    }

    /// Returns the number of failed handshakes by reason: `timeout`, `closed`, `busy`, `proxy_header`, `tls`,
    /// `client_certificate`, `websocket_request`, `websocket_path`, `websocket_subprotocol`.
    pub fn handshakes_refused_total(&self) -> impl Iterator<Item = (&'static str, u64)> {
        HandshakeFailure::ALL
            .iter()
            .zip(&self.refused)
            .map(|(reason, counter)| (reason.name(), counter.get()))
    }

    /// Returns the number of malformed packets by reason code, omitting zero counts.
    pub fn malformed_total(&self) -> impl Iterator<Item = (ReasonCode, u64)> {
        let counted = ReasonCode::ALL.iter().zip(&self.malformed);
        counted.map(|(reason, counter)| (*reason, counter.get())).filter(|(_, count)| *count > 0)
    }

    /// Returns the number of closed connections by cause.
    pub fn endings_total(&self) -> impl Iterator<Item = (&'static str, u64)> {
        CAUSES.iter().zip(&self.endings).map(|(name, counter)| (*name, counter.get()))
    }
}

/// One connection's counts since its last flush. The fields are narrow to keep idle connections small: a turn handles
/// only a few hundred packets, plus any pending acknowledgments.
#[derive(Debug, Default)]
pub(crate) struct LocalCounts {
    pub(crate) packets_received: u16,
    pub(crate) messages_received: u16,
    pub(crate) messages_sent: u16,
    packets_sent: u16,
    pub(crate) bytes_received: u32,
    pub(crate) bytes_sent: u32,
}

impl LocalCounts {
    /// Adds to a byte count. It saturates, but no turn moves 4 GiB.
    pub(crate) fn add(sum: &mut u32, bytes: usize) {
        *sum = sum.saturating_add(u32::try_from(bytes).unwrap_or(u32::MAX));
    }

    /// Counts a sent packet. Flushes before overflow, because a resumed session sends all its retransmissions in one
    /// turn.
    pub(crate) fn packet_sent(&mut self, counters: &Counters) {
        if self.packets_sent == u16::MAX {
            self.flush(counters);
        }
        self.packets_sent += 1;
    }

    /// Flushes the counts into the shared counters.
    pub(crate) fn flush(&mut self, counters: &Counters) {
        counters.packets_received_total.add(self.packets_received.into());
        counters.packets_sent_total.add(self.packets_sent.into());
        counters.messages_received_total.add(self.messages_received.into());
        counters.messages_sent_total.add(self.messages_sent.into());
        counters.bytes_received_total.add(self.bytes_received.into());
        counters.bytes_sent_total.add(self.bytes_sent.into());
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use zwerm_session::Deadline;

    #[test]
    fn every_cause_has_its_counter() {
        let counters = Counters::default();
        let reason = ReasonCode::ProtocolError;
        for cause in [
            Cause::Disconnected(reason),
            Cause::LinkClosed,
            Cause::TimedOut(Deadline::Connect),
            Cause::TimedOut(Deadline::KeepAlive),
            Cause::TimedOut(Deadline::Login),
            Cause::Violation(reason),
            Cause::Refused(reason),
            Cause::Kicked(reason),
        ] {
            counters.record_close(cause);
        }
        assert!(counters.endings_total().all(|(_, count)| count == 1));
    }

    #[test]
    fn every_handshake_failure_has_a_counter() {
        let counters = Counters::default();
        HandshakeFailure::ALL.into_iter().for_each(|reason| counters.refused(reason));
        assert!(counters.handshakes_refused_total().all(|(_, count)| count == 1));
    }

    #[test]
    fn malformed_bytes_are_counted_by_reason() {
        let counters = Counters::default();
        counters.malformed(ReasonCode::PacketTooLarge);
        counters.malformed(ReasonCode::MalformedPacket);
        counters.malformed(ReasonCode::PacketTooLarge);
        let counted: Vec<_> = counters.malformed_total().collect();
        assert_eq!(counted, [(ReasonCode::MalformedPacket, 1), (ReasonCode::PacketTooLarge, 2)]);
    }
}
