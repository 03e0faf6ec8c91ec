//! The state machine for one Engine.IO connection: outgoing queue, transport, upgrade and close.
//!
//! A connection starts on long-polling or WebSocket, and can upgrade once from long-polling to WebSocket. The owner
//! passes in requests and packets and polls for responses. It performs no I/O and reads no clock. Start at
//! [`Engine::new`].

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytestring::ByteString;

use super::heartbeat::{Heartbeat, HeartbeatAction};
use super::packet::{Data, Malformed, Packet, Revision};
use super::payload::Body;

/// The number of queued bytes at which [`has_capacity`](Engine::has_capacity) returns `false`.
const MAX_QUEUED_BYTES: usize = 256 * 1024;

/// The maximum number of packets per long-polling response. The Python client accepts no more.
const MAX_PACKETS_PER_POLL: usize = 16;

/// The parameters of a connection.
#[derive(Debug, Clone, Copy)]
pub struct EngineConfig {
    /// The client's protocol revision.
    pub revision: Revision,
    /// The ping interval.
    pub interval: Duration,
    /// The ping timeout.
    pub timeout: Duration,
    /// Whether the client accepts binary long-polling responses.
    pub supports_binary: bool,
}

/// The reason a connection closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloseReason {
    /// The client sent a close packet. On long-polling, it also does so after a timeout or a failed request.
    ByClient,
    /// The client's page was closed or reloaded (WebSocket close code 1001).
    GoingAway,
    /// The server closed it.
    ByServer,
    /// The heartbeat timed out.
    PingTimeout,
    /// The transport failed.
    TransportError,
    /// The connection migrated to another node, transparently to the client.
    Migrated,
    /// The client violated the protocol.
    Violation,
}

/// The reason a long-polling request is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PollError {
    /// The connection is closed or uses WebSocket.
    Gone,
    /// Another poll is already pending. This closes the connection.
    Overlapping,
}

/// The result of a packet received on a WebSocket during the upgrade probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeOutcome {
    /// Send this packet on the WebSocket.
    Reply(Packet),
    /// The upgrade is complete, and the WebSocket is now the transport.
    Upgraded,
    /// Close the WebSocket. The connection stays on long-polling.
    Rejected,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Transport {
    Polling,
    WebSocket,
}

/// The state of an upgrade from long-polling to WebSocket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Probe {
    None,
    Open,
    /// The probe was answered. The client finishes its pending poll and then upgrades.
    Answered,
}

/// The state of one Engine.IO connection.
#[derive(Debug)]
pub struct Engine {
    config: EngineConfig,
    heartbeat: Heartbeat,
    transport: Transport,
    probe: Probe,
    /// Whether a poll request is pending.
    is_poll_pending: bool,
    outgoing: VecDeque<Packet>,
    /// The approximate size of `outgoing` in bytes.
    queued_bytes: usize,
    /// The number of pings sent and (in the next field) answered.
    pings_sent: u64,
    pings_answered: u64,
    /// Whether a packet was queued after the last ping.
    has_unconfirmed: bool,
    /// Whether new messages are paused until the client has confirmed all earlier ones.
    is_quiescing: bool,
    closed: Option<CloseReason>,
    /// Whether the client closed while no poll was pending. A poll may still be in transit, and gets a normal response.
    awaits_final_poll: bool,
}

impl Engine {
    /// Creates a connection on WebSocket or long-polling. `open` is the JSON of the handshake packet.
    #[must_use]
    pub fn new(config: EngineConfig, by_websocket: bool, open: ByteString, now: Instant) -> Self {
        let transport = if by_websocket { Transport::WebSocket } else { Transport::Polling };
        let mut engine = Self { transport, ..Self::migrated(config, now) };
        engine.push(Packet::Open(open));
        engine
    }

    /// Resumes, on its WebSocket, a connection that was [quiesced](Self::quiesce) on another node.
    #[must_use]
    pub fn migrated(config: EngineConfig, now: Instant) -> Self {
        Self {
            config,
            heartbeat: Heartbeat::new(config.revision, config.interval, config.timeout, now),
            transport: Transport::WebSocket,
            probe: Probe::None,
            is_poll_pending: false,
            outgoing: VecDeque::new(),
            queued_bytes: 0,
            pings_sent: 0,
            pings_answered: 0,
            has_unconfirmed: false,
            is_quiescing: false,
            closed: None,
            awaits_final_poll: false,
        }
    }

    /// Returns the client's protocol revision.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.config.revision
    }

    /// Returns why the connection closed, or `None` if it is open.
    #[must_use]
    pub fn closed(&self) -> Option<CloseReason> {
        self.closed
    }

    /// Closes the connection. Only the first reason is kept.
    pub fn close(&mut self, closed: CloseReason) {
        if self.closed.is_none() {
            self.closed = Some(closed);
            self.outgoing.clear();
            self.queued_bytes = 0;
            let is_polling_close = closed == CloseReason::ByClient && self.transport == Transport::Polling;
            self.awaits_final_poll = is_polling_close && !self.is_poll_pending;
        }
    }

    /// Returns whether one more poll will be served although the connection is closed.
    #[must_use]
    pub fn awaits_final_poll(&self) -> bool {
        self.awaits_final_poll
    }

    /// Queues a message for the client.
    pub fn send(&mut self, message: Data) {
        if self.closed.is_none() {
            self.push(Packet::Message(message));
        }
    }

    /// Returns whether more messages may be queued.
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        !self.is_quiescing && self.queued_bytes < MAX_QUEUED_BYTES
    }

    fn push(&mut self, packet: Packet) {
        self.has_unconfirmed = true;
        self.queued_bytes += packet.approx_len();
        self.outgoing.push_back(packet);
    }

    /// Handles a packet from the client, and returns its data if it is a message.
    pub fn receive(&mut self, packet: Packet, now: Instant) -> Option<Data> {
        self.heartbeat.record_activity(now);
        match (packet, self.config.revision) {
            (Packet::Message(message), _) => return Some(message),
            (Packet::Close, _) => self.close(CloseReason::ByClient),
            (Packet::Ping(probe), Revision::Three) => {
                // A client that pings without reading must not grow a full queue. One pong at its end is enough.
                if self.queued_bytes < MAX_QUEUED_BYTES
                    || !matches!(self.outgoing.back(), Some(Packet::Pong(_)))
                {
                    self.push(Packet::Pong(probe));
                }
            }
            (Packet::Pong(_), Revision::Four) => {
                if self.heartbeat.is_awaiting_pong() {
                    self.pings_answered = self.pings_sent;
                    self.heartbeat.record_pong(now);
                }
            }
            // In this revision, pings go in the other direction.
            (Packet::Ping(_), Revision::Four) | (Packet::Pong(_), Revision::Three) => {
                self.close(CloseReason::Violation);
            }
            (Packet::Open(_) | Packet::Upgrade | Packet::Noop, _) => {}
        }
        None
    }

    /// Closes the connection because of malformed input.
    pub fn malformed(&mut self, _: Malformed) {
        self.close(CloseReason::Violation);
    }

    // ── long-polling ──

    /// Registers a poll request, which then waits for packets.
    ///
    /// # Errors
    /// Fails if the connection is closed, uses WebSocket, or already has a pending poll.
    pub fn poll(&mut self) -> Result<(), PollError> {
        if std::mem::take(&mut self.awaits_final_poll) {
            self.is_poll_pending = true;
            return Ok(());
        }
        if self.closed.is_some() || self.transport == Transport::WebSocket {
            return Err(PollError::Gone);
        }
        if self.is_poll_pending {
            self.close(CloseReason::Violation);
            return Err(PollError::Overlapping);
        }
        self.is_poll_pending = true;
        Ok(())
    }

    /// Closes the connection because a POST arrived while another was being read.
    pub fn handle_overlapping_post(&mut self) {
        self.close(CloseReason::Violation);
    }

    /// Returns whether POST requests are accepted.
    #[must_use]
    pub fn accepts_posts(&self) -> bool {
        self.closed.is_none() && self.transport == Transport::Polling
    }

    /// Returns the response to the pending poll, or `None` if no poll is pending or there is nothing to send.
    pub fn poll_response(&mut self) -> Option<Body> {
        if !self.is_poll_pending {
            return None;
        }
        let packets: Vec<Packet> = match self.closed {
            None if self.transport == Transport::WebSocket => vec![Packet::Noop],
            None if self.outgoing.is_empty() && self.probe == Probe::Answered => vec![Packet::Noop],
            None if self.outgoing.is_empty() => return None,
            None => {
                let count = self.outgoing.len().min(MAX_PACKETS_PER_POLL);
                let packets: Vec<Packet> = self.outgoing.drain(..count).collect();
                self.queued_bytes -= packets.iter().map(Packet::approx_len).sum::<usize>();
                packets
            }
            Some(CloseReason::ByClient) => vec![Packet::Noop],
            Some(_) => vec![Packet::Close],
        };
        self.is_poll_pending = false;
        Some(Body::encode(&packets, self.config.revision, self.config.supports_binary))
    }

    // ── WebSocket ──

    /// Returns whether the transport is WebSocket.
    #[must_use]
    pub fn has_websocket(&self) -> bool {
        self.transport == Transport::WebSocket
    }

    /// Returns the next packet to send on the WebSocket.
    pub fn next_packet(&mut self) -> Option<Packet> {
        if self.transport != Transport::WebSocket {
            return None;
        }
        let Some(packet) = self.outgoing.pop_front() else {
            // Free the buffer, because most clients receive little.
            self.outgoing = VecDeque::new();
            return None;
        };
        self.queued_bytes -= packet.approx_len();
        Some(packet)
    }

    /// Starts an upgrade on a new WebSocket. Returns `false` if the WebSocket must be closed instead.
    pub fn probe(&mut self) -> bool {
        let is_free =
            self.closed.is_none() && self.transport == Transport::Polling && self.probe == Probe::None;
        if is_free {
            self.probe = Probe::Open;
        }
        is_free
    }

    /// Handles a packet received on the WebSocket during the upgrade.
    pub fn handle_probe_packet(&mut self, packet: Packet) -> ProbeOutcome {
        match packet {
            Packet::Ping(probe) if self.probe == Probe::Open && &*probe == "probe" => {
                self.probe = Probe::Answered;
                ProbeOutcome::Reply(Packet::Pong(probe))
            }
            Packet::Upgrade if self.probe == Probe::Answered => {
                self.transport = Transport::WebSocket;
                self.probe = Probe::None;
                ProbeOutcome::Upgraded
            }
            _ => {
                self.probe = Probe::None;
                ProbeOutcome::Rejected
            }
        }
    }

    /// Cancels the upgrade because its WebSocket closed.
    pub fn cancel_probe(&mut self) {
        self.probe = Probe::None;
    }

    // ── heartbeat ──

    /// Extends the heartbeat deadline because the client is still accepting data, even if slowly.
    pub fn record_write_progress(&mut self, now: Instant) {
        self.heartbeat.record_activity(now);
    }

    /// Sends a ping now, unless one is outstanding. Does nothing in revision 3, where the client pings.
    pub fn ping(&mut self, now: Instant) {
        if self.closed.is_none()
            && self.config.revision == Revision::Four
            && !self.heartbeat.is_awaiting_pong()
        {
            self.pings_sent += 1;
            self.push(Packet::Ping(ByteString::new()));
            self.has_unconfirmed = false;
            self.heartbeat.record_ping(now);
        }
    }

    /// Quiesces the connection: makes [`has_capacity`](Self::has_capacity) return `false`, and sends a ping if needed. Returns
    /// `true` once the client has confirmed everything sent to it.
    pub fn quiesce(&mut self, now: Instant) -> bool {
        self.is_quiescing = true;
        if self.has_unconfirmed && self.pings_answered == self.pings_sent {
            self.ping(now);
        }
        !self.has_unconfirmed && self.pings_answered == self.pings_sent
    }

    /// Allows new messages again after quiescing.
    pub fn resume(&mut self) {
        self.is_quiescing = false;
    }

    /// Returns the number of pings sent. Once the next ping is [answered](Self::pings_answered), everything sent before it
    /// has arrived.
    #[must_use]
    pub fn pings_sent(&self) -> u64 {
        self.pings_sent
    }

    /// Returns the number of pings answered.
    #[must_use]
    pub fn pings_answered(&self) -> u64 {
        self.pings_answered
    }

    /// Returns when to call [`tick`](Self::tick) next.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        self.heartbeat.deadline()
    }

    /// Returns since when the client has been silent, if the [deadline](Self::deadline) closes the connection.
    #[must_use]
    pub fn waiting_since(&self) -> Option<Instant> {
        self.heartbeat.waiting_since()
    }

    /// Sends a ping or closes the connection if the heartbeat deadline has passed.
    pub fn tick(&mut self, now: Instant) {
        match self.heartbeat.tick(now) {
            HeartbeatAction::Wait => {}
            HeartbeatAction::Ping => self.ping(now),
            HeartbeatAction::TimedOut => self.close(CloseReason::PingTimeout),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(300);
    const TIMEOUT: Duration = Duration::from_millis(200);

    fn engine(revision: Revision, by_websocket: bool, now: Instant) -> Engine {
        let config = EngineConfig { revision, interval: INTERVAL, timeout: TIMEOUT, supports_binary: false };
        let mut engine = Engine::new(config, by_websocket, "{}".into(), now);
        if by_websocket {
            assert_eq!(engine.next_packet(), Some(Packet::Open("{}".into())));
        } else {
            engine.poll().unwrap();
            let open = if revision == Revision::Four { "0{}" } else { "3:0{}" };
            assert_eq!(poll_text(&mut engine).as_deref(), Some(open));
        }
        engine
    }

    fn poll_text(engine: &mut Engine) -> Option<String> {
        engine.poll_response().map(|body| String::from_utf8(body.bytes.to_vec()).unwrap())
    }

    fn text(text: &'static str) -> Data {
        Data::Text(text.into())
    }

    #[test]
    fn a_poll_waits_for_packets_and_receives_all_of_them() {
        let mut engine = engine(Revision::Four, false, Instant::now());
        engine.poll().unwrap();
        assert_eq!(poll_text(&mut engine), None);
        engine.send(text("a"));
        engine.send(text("b"));
        assert_eq!(poll_text(&mut engine).as_deref(), Some("4a\u{1e}4b"));
        engine.send(text("c"));
        assert_eq!(poll_text(&mut engine), None, "no poll is pending");
        engine.poll().unwrap();
        assert_eq!(poll_text(&mut engine).as_deref(), Some("4c"));
    }

    #[test]
    fn a_poll_response_respects_the_packet_limit() {
        let mut engine = engine(Revision::Four, false, Instant::now());
        (0..20).for_each(|_| engine.send(text("a")));
        for count in [16, 4] {
            engine.poll().unwrap();
            assert_eq!(poll_text(&mut engine).unwrap().split('\u{1e}').count(), count);
        }
        assert_eq!(engine.queued_bytes, 0);
    }

    #[test]
    fn an_unanswered_ping_closes_the_connection() {
        let now = Instant::now();
        let mut engine = engine(Revision::Four, true, now);
        engine.tick(now + INTERVAL - Duration::from_millis(1));
        assert_eq!(engine.next_packet(), None);
        for round in 0..3 {
            let ping_at = engine.deadline();
            engine.tick(ping_at);
            assert_eq!(engine.next_packet(), Some(Packet::Ping(ByteString::new())));
            assert_eq!((engine.pings_sent(), engine.pings_answered()), (round + 1, round));
            engine.receive(Packet::Pong(ByteString::new()), ping_at + TIMEOUT / 2);
            assert_eq!(engine.pings_answered(), round + 1);
            assert_eq!(engine.deadline(), ping_at + TIMEOUT / 2 + INTERVAL);
        }
        let ping_at = engine.deadline();
        engine.tick(ping_at);
        engine.tick(ping_at + TIMEOUT);
        assert_eq!(engine.closed(), Some(CloseReason::PingTimeout));
    }

    #[test]
    fn pings_of_a_client_that_does_not_read_cannot_grow_the_queue() {
        let now = Instant::now();
        let mut engine = engine(Revision::Three, false, now);
        let data = ByteString::from("x".repeat(1_024));
        for _ in 0..1_024 {
            engine.receive(Packet::Ping(data.clone()), now);
        }
        assert!(
            (MAX_QUEUED_BYTES..MAX_QUEUED_BYTES + 2_048).contains(&engine.queued_bytes),
            "{}",
            engine.queued_bytes
        );
    }

    #[test]
    fn quiescing_completes_when_the_ping_after_the_last_packet_is_answered() {
        let now = Instant::now();
        let mut engine = engine(Revision::Four, true, now);
        let pong = || Packet::Pong(ByteString::new());
        engine.ping(now);
        engine.send(text("a"));
        assert!(!engine.quiesce(now) && !engine.has_capacity());
        engine.receive(pong(), now);
        assert!(!engine.quiesce(now), "that pong answers an earlier ping");
        assert_eq!(engine.pings_sent(), 2);
        engine.receive(pong(), now);
        assert!(engine.quiesce(now) && engine.pings_sent() == 2);
        engine.send(text("b"));
        assert!(!engine.quiesce(now));
        engine.resume();
        assert!(engine.has_capacity());
        let mut moved = Engine::migrated(engine.config, now);
        assert!(
            moved.quiesce(now) && moved.next_packet().is_none(),
            "a migrated connection has nothing to send"
        );
    }

    #[test]
    fn a_revision_3_client_gets_pongs_and_times_out_without_pings() {
        let now = Instant::now();
        let mut engine = engine(Revision::Three, false, now);
        engine.receive(Packet::Ping("x".into()), now + INTERVAL);
        engine.poll().unwrap();
        assert_eq!(poll_text(&mut engine).as_deref(), Some("2:3x"));
        engine.tick(now + INTERVAL + INTERVAL + TIMEOUT);
        assert_eq!(engine.closed(), Some(CloseReason::PingTimeout));
        assert_eq!(engine.poll(), Err(PollError::Gone));
    }

    #[test]
    fn overlapping_requests_close_the_connection() {
        let mut engine = engine(Revision::Four, false, Instant::now());
        engine.poll().unwrap();
        assert_eq!(engine.poll(), Err(PollError::Overlapping));
        assert_eq!(poll_text(&mut engine).as_deref(), Some("1"));
        assert_eq!(engine.poll(), Err(PollError::Gone));
    }

    #[test]
    fn a_client_close_completes_the_pending_or_next_poll() {
        for waits in [true, false] {
            let mut engine = engine(Revision::Four, false, Instant::now());
            if waits {
                engine.poll().unwrap();
            }
            engine.receive(Packet::Close, Instant::now());
            assert_eq!(engine.awaits_final_poll(), !waits);
            if !waits {
                engine.poll().unwrap();
            }
            assert_eq!(poll_text(&mut engine).as_deref(), Some("6"));
            assert_eq!(engine.poll(), Err(PollError::Gone));
        }
    }

    #[test]
    fn an_upgrade_moves_queued_packets_to_the_websocket() {
        let mut engine = engine(Revision::Four, false, Instant::now());
        assert!(engine.probe() && !engine.probe(), "only one probe is allowed at a time");
        engine.poll().unwrap();
        assert_eq!(poll_text(&mut engine), None);
        assert_eq!(
            engine.handle_probe_packet(Packet::Ping("probe".into())),
            ProbeOutcome::Reply(Packet::Pong("probe".into()))
        );
        assert_eq!(
            poll_text(&mut engine).as_deref(),
            Some("6"),
            "the pending poll must complete before the client upgrades"
        );
        engine.send(text("a"));
        assert_eq!(engine.next_packet(), None);
        assert_eq!(engine.handle_probe_packet(Packet::Upgrade), ProbeOutcome::Upgraded);
        assert_eq!(engine.next_packet(), Some(Packet::Message(text("a"))));
        assert_eq!(
            (engine.poll(), engine.probe(), engine.accepts_posts()),
            (Err(PollError::Gone), false, false)
        );
    }

    #[test]
    fn an_invalid_probe_is_rejected_and_the_upgrade_can_be_retried() {
        let mut engine = engine(Revision::Four, false, Instant::now());
        for packet in [Packet::Upgrade, Packet::Ping("other".into()), Packet::Message(text("a"))] {
            assert!(engine.probe());
            assert_eq!(engine.handle_probe_packet(packet), ProbeOutcome::Rejected);
        }
        assert!(engine.probe() && engine.closed().is_none());
    }
}
