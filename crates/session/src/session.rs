//! The core of the state machine: phases, packet dispatch, deadlines and connection close.
//!
//! CONNECT and AUTH are handled in `handshake`, messages in `inbound` and `outbound`, and subscriptions in
//! `subscribe`. Start at [`Session::handle`].

use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytestring::ByteString;
use zwerm_wire::{Disconnect, Packet, PacketId, PacketType, Protocol, QoS, ReasonCode, TopicName};

use crate::alias::{AliasUse, InboundAliases, OutboundAliases};
use crate::authenticate::Login;
use crate::inbound::Inbound;
use crate::outbound::{AckOutcome, Outbound};
use crate::reason_codes::closest_allowed;
use crate::{Cause, Deadline, Ending, Input, Limits, Output};

/// One client's protocol state for the lifetime of a connection.
///
/// Pass it each [`Input`] with the time it occurred, then call [`poll`](Self::poll) until it returns `None`. A session
/// with nothing in flight uses a few hundred bytes.
#[derive(Debug)]
pub struct Session {
    /// Shared by all sessions of a server.
    pub(crate) limits: Arc<Limits>,
    pub(crate) phase: Phase,
    /// When the connection was opened or, later, when the client was last active.
    pub(crate) last_activity: Instant,
    pub(crate) client: Client,
    pub(crate) inbound: Inbound,
    pub(crate) outbound: Outbound,
    pub(crate) aliases_in: InboundAliases,
    pub(crate) aliases_out: OutboundAliases,
    /// Boxed because few clients need it.
    pub(crate) login: Option<Box<Login>>,
    /// Whether the broker attached this as a persistent session.
    pub(crate) durable: bool,
    /// Pending outputs, in order. The buffer is [lent](Self::lend_outputs) by the driver. One input produces at most two: a
    /// final packet and `Close`.
    outputs: Outputs,
    ending: Option<Ending>,
}

/// A reusable buffer for session outputs; see [`Session::lend_outputs`].
#[derive(Debug, Default)]
pub struct Outputs(Option<Box<OutputQueue>>);

/// A FIFO queue of outputs.
#[derive(Debug, Default)]
struct OutputQueue(VecDeque<Output>);

impl Outputs {
    #[inline(always)]
    fn push(&mut self, output: Output) {
        self.0.get_or_insert_default().0.push_back(output);
    }

    fn pop(&mut self) -> Option<Output> {
        self.0.as_mut()?.0.pop_front()
    }

    fn is_empty(&self) -> bool {
        self.0.as_ref().is_none_or(|queue| queue.0.is_empty())
    }
}

/// The lifecycle phase of the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Waiting for CONNECT.
    Connecting,
    /// CONNECT had an authentication method, and the exchange is in progress.
    Authenticating,
    /// CONNECT was passed to the broker; waiting for `Attached` or `Refused`.
    Attaching,
    /// CONNACK was sent.
    Open,
    /// `Close` was emitted; further inputs are ignored.
    Closed,
}

/// The values from CONNECT that are needed later.
#[derive(Debug, Default)]
pub(crate) struct Client {
    pub(crate) protocol: Option<Protocol>,
    pub(crate) bridge: bool,
    /// The effective keep-alive in seconds; 0 disables it.
    pub(crate) keep_alive: u16,
    /// Whether the server has overridden the client's keep-alive.
    pub(crate) is_keep_alive_imposed: bool,
    /// The session expiry that the client requested, in seconds.
    pub(crate) requested_expiry: u32,
    pub(crate) maximum_packet_size: Option<NonZeroU32>,
    pub(crate) accepts_reason_strings: bool,
}

impl Session {
    /// Creates the session for a connection opened at `now`.
    #[must_use]
    pub fn new(limits: impl Into<Arc<Limits>>, now: Instant) -> Self {
        Self {
            limits: limits.into(),
            phase: Phase::Connecting,
            last_activity: now,
            client: Client::default(),
            inbound: Inbound::default(),
            outbound: Outbound::default(),
            aliases_in: InboundAliases::default(),
            aliases_out: OutboundAliases::default(),
            login: None,
            durable: false,
            outputs: Outputs::default(),
            ending: None,
        }
    }

    /// Processes an input that occurred at `now`. Every input is accepted in every phase, and none has an effect after
    /// [`Output::Close`].
    pub fn handle(&mut self, input: Input, now: Instant) {
        if self.phase == Phase::Closed {
            return;
        }
        match input {
            Input::Packet(packet) => {
                // Before the session is attached, packets do not extend the connect timeout.
                if self.phase == Phase::Open {
                    self.last_activity = now;
                }
                self.packet(packet, now);
            }
            Input::Malformed { reason, text, protocol } => self.malformed(reason, text, protocol),
            Input::Attached(attached) => {
                // The keep-alive timer starts at CONNACK, because the client may have been waiting for it.
                self.last_activity = now;
                self.attached(attached);
            }
            Input::Refused(reason) => self.handle_refused(reason),
            Input::Challenge(data) => self.challenge(data),
            Input::Authenticated { name, data } => self.authenticated(name, data),
            Input::Accepted { packet_id, reason } => {
                if let Some(ack) = self.accepted(packet_id, reason) {
                    self.send(ack);
                }
            }
            Input::Received(packet_id) => {
                if let Some(pubrel) = self.outbound.received(packet_id) {
                    self.send(pubrel);
                }
            }
            Input::Completed { packet_id, reason } => self.completed(packet_id, reason),
            Input::Subscribed { packet_id, reasons } => self.subscribed(packet_id, reasons),
            Input::Unsubscribed { packet_id, reasons } => self.unsubscribed(packet_id, reasons),
            Input::Kicked(reason) => self.end(Cause::Kicked(reason), Some(reason), None),
            Input::Unsendable(packet) => self.unsendable(packet),
            Input::Alive => self.last_activity = now,
            Input::Tick => self.tick(now),
            Input::LinkClosed => self.end(Cause::LinkClosed, None, None),
        }
    }

    /// Returns the next output. Drain all outputs after every call to [`handle`](Self::handle).
    pub fn poll(&mut self) -> Option<Output> {
        match self.outputs.pop() {
            None => self.outbound.next_resumed(),
            output => output,
        }
    }

    /// Lends the session an output buffer until [`reclaim_outputs`](Self::reclaim_outputs). Sessions handled in turn can share one
    /// buffer, so idle sessions hold none. Without a lent buffer, the session allocates one on its first output and
    /// keeps it.
    pub fn lend_outputs(&mut self, buffer: Outputs) {
        if self.outputs.0.is_none() {
            self.outputs = buffer;
        }
    }

    /// Takes back the output buffer. Poll all outputs first, or the session keeps the buffer.
    pub fn reclaim_outputs(&mut self) -> Outputs {
        if self.outputs.is_empty() { std::mem::take(&mut self.outputs) } else { Outputs::default() }
    }

    /// Returns when to pass [`Input::Tick`], and why. Returns `None` while attaching (the broker has its own timeout),
    /// after close, and for a client with neither a keep-alive nor expiring credentials.
    #[must_use]
    pub fn deadline(&self) -> Option<(Instant, Deadline)> {
        let until = self.login.as_ref().and_then(|login| login.expires_at).filter(|_| self.is_open());
        until
            .map(|at| (at, Deadline::Login))
            .into_iter()
            .chain(self.idle_deadline())
            .min_by_key(|(at, _)| *at)
    }

    /// Returns the time from which the keep alive is counted. [`Input::Alive`] sets it.
    #[must_use]
    pub fn last_activity(&self) -> Instant {
        self.last_activity
    }

    /// Returns when an inactive client times out.
    fn idle_deadline(&self) -> Option<(Instant, Deadline)> {
        let (wait, kind) = match self.phase {
            Phase::Connecting | Phase::Authenticating => (self.limits.connect_timeout, Deadline::Connect),
            Phase::Open if self.client.keep_alive > 0 => {
                (Duration::from_millis(u64::from(self.client.keep_alive) * 1500), Deadline::KeepAlive)
            }
            Phase::Open | Phase::Attaching | Phase::Closed => return None,
        };
        Some((self.last_activity.checked_add(wait)?, kind))
    }

    /// Returns whether CONNECT is waiting for the broker. No packet may be passed in meanwhile.
    #[must_use]
    pub fn is_attaching(&self) -> bool {
        self.phase == Phase::Attaching
    }

    /// Returns whether CONNACK was sent and the connection is still open.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.phase == Phase::Open
    }

    /// Returns whether this is a persistent session; see [`Attached::durable`](crate::Attached::durable).
    #[must_use]
    pub fn is_durable(&self) -> bool {
        self.durable
    }

    /// Returns whether the session is closed and generates no new outputs.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.phase == Phase::Closed
    }

    /// Returns the protocol version, or `None` before CONNECT.
    #[must_use]
    pub fn protocol(&self) -> Option<Protocol> {
        self.client.protocol
    }

    /// Returns the largest packet that the client accepts, in bytes, or `None` if there is no limit (section
    /// 3.1.2.11.4). The driver enforces it, because the session does not see encoded sizes.
    #[must_use]
    pub fn client_maximum_packet_size(&self) -> Option<u32> {
        self.client.maximum_packet_size.map(NonZeroU32::get)
    }

    /// Returns whether acknowledgments may have a Reason String (section 3.1.2.11.7).
    #[must_use]
    pub fn accepts_reason_strings(&self) -> bool {
        self.client.accepts_reason_strings
    }

    /// Returns how the connection ended, once [`Output::Close`] has been emitted.
    #[must_use]
    pub fn ending(&self) -> Option<Ending> {
        self.ending
    }

    /// Returns how many messages of any QoS may be sent now (section 4.9). Returns 0 before CONNACK.
    #[must_use]
    pub fn window(&self) -> usize {
        if self.phase == Phase::Open { self.outbound.window() } else { 0 }
    }

    /// Returns the size of the in-flight window. A 3.x client has a lower limit for the QoS 2 messages in it.
    #[must_use]
    pub fn inflight_limit(&self) -> u16 {
        self.outbound.limit()
    }

    /// Returns how many QoS 2 messages in the window may precede their PUBREL.
    #[must_use]
    pub fn inflight_limit_qos2(&self) -> u16 {
        self.outbound.exactly_once_limit()
    }

    /// Returns the keep alive that is in effect, in seconds. 0 means none.
    #[must_use]
    pub fn keep_alive(&self) -> u16 {
        self.client.keep_alive
    }

    /// Returns the number of QoS 1 and 2 messages that the client has not fully acknowledged.
    #[must_use]
    pub fn inflight(&self) -> usize {
        self.outbound.inflight()
    }

    /// Reserves a window slot and a packet ID for a PUBLISH that is about to be sent. Returns `None` for QoS 0, if the
    /// window is full (check [`window`](Self::window) first), or for a persistent session, whose packet IDs the broker
    /// assigns.
    pub fn deliver(&mut self, qos: QoS) -> Option<PacketId> {
        if self.is_open() && !self.durable { self.outbound.deliver(qos) } else { None }
    }

    /// Reserves a window slot for a PUBLISH of a persistent session, using the broker's packet ID. Returns `false` for
    /// QoS 0, if the window is full, if the ID is in flight, or if the session is not persistent. The PUBLISH must not
    /// be sent in that case.
    pub fn deliver_as(&mut self, packet_id: PacketId, qos: QoS) -> bool {
        self.is_open() && self.durable && self.outbound.deliver_as(packet_id, qos)
    }

    /// Returns how to name `topic` in the next PUBLISH to the client. That PUBLISH must then be sent.
    pub fn alias(&mut self, topic: &TopicName) -> AliasUse {
        self.aliases_out.get_or_assign(topic)
    }

    /// Estimates the memory that the client can make this session keep: its topic aliases and the packet IDs that await PUBREL.
    #[inline]
    #[must_use]
    pub fn kept_bytes(&self) -> usize {
        const PACKET_ID_BYTES: usize = 32;
        self.aliases_in.bytes() + self.inbound.unreleased() * PACKET_ID_BYTES
    }

    /// Returns whether outbound aliases are enabled for this client.
    #[must_use]
    pub fn uses_aliases(&self) -> bool {
        self.aliases_out.is_enabled()
    }

    /// Returns the reason code for an unknown packet ID. MQTT 3.x has none, so the exchange continues normally.
    pub(crate) fn unknown_id_reason(&self) -> ReasonCode {
        if self.is_v5() { ReasonCode::PacketIdentifierNotFound } else { ReasonCode::Success }
    }

    pub(crate) fn is_v5(&self) -> bool {
        self.client.protocol == Some(Protocol::V5)
    }

    #[inline(always)]
    pub(crate) fn emit(&mut self, output: Output) {
        self.outputs.push(output);
    }

    #[inline]
    pub(crate) fn send(&mut self, packet: Packet) {
        debug_assert!(!self.is_closed(), "no packet is sent after `Close`");
        self.outputs.push(Output::Send(packet));
    }

    fn packet(&mut self, packet: Packet, now: Instant) {
        match (self.phase, packet) {
            (Phase::Connecting, Packet::Connect(connect)) => self.connect(connect),
            // The peer is not an MQTT client, so close without a response (section 3.1.0).
            (Phase::Connecting, _) => self.violate(ReasonCode::ProtocolError),
            (Phase::Authenticating, Packet::Auth(auth)) => self.auth(auth),
            (Phase::Authenticating, Packet::Disconnect(disconnect)) => self.disconnect(&disconnect),
            (Phase::Authenticating, _) => self.violate(ReasonCode::ProtocolError), // MQTT-3.1.2-30
            (Phase::Attaching, _) => self.violate(ReasonCode::ImplementationSpecificError),
            (Phase::Open, packet) => self.open_packet(packet, now),
            (Phase::Closed, _) => {}
        }
    }

    fn open_packet(&mut self, packet: Packet, now: Instant) {
        match packet {
            Packet::Publish(mut publish) => {
                if self.admit(&mut publish, now) {
                    self.emit(Output::Publish(publish));
                }
            }
            Packet::PubAck(_) | Packet::PubRec(_) | Packet::PubRel(_) | Packet::PubComp(_) => {
                self.handle_ack(&packet, now);
            }
            Packet::Subscribe(subscribe) => self.subscribe(subscribe),
            Packet::Unsubscribe(unsubscribe) => self.unsubscribe(unsubscribe),
            Packet::PingReq => self.send(Packet::PingResp),
            Packet::Disconnect(disconnect) => self.disconnect(&disconnect),
            Packet::Auth(auth) => self.auth(auth),
            // A second CONNECT, or a packet that only servers send.
            Packet::Connect(_)
            | Packet::ConnAck(_)
            | Packet::SubAck(_)
            | Packet::UnsubAck(_)
            | Packet::PingResp => self.violate(ReasonCode::ProtocolError),
        }
    }

    /// Handles a PUBACK, PUBREC, PUBREL or PUBCOMP like [`handle`](Self::handle), but without moving it. Returns `false`,
    /// and has no effect, for any other packet or if the session is not open.
    #[inline]
    pub fn handle_ack(&mut self, packet: &Packet, now: Instant) -> bool {
        let outcome: AckOutcome = match packet {
            _ if !self.is_open() => return false,
            Packet::PubAck(ack) => self.outbound.puback(ack, self.durable),
            Packet::PubRec(ack) => self.outbound.pubrec(ack, self.durable, self.unknown_id_reason()),
            Packet::PubComp(ack) => self.outbound.pubcomp(ack, self.durable),
            Packet::PubRel(ack) => {
                self.pubrel(ack);
                Ok(None)
            }
            _ => return false,
        };
        self.last_activity = now;
        match outcome {
            Ok(Some(output)) => self.emit(output),
            Ok(None) => {}
            Err(reason) => self.violate(reason),
        }
        true
    }

    /// Returns whether an input has produced an output that has not been polled.
    #[must_use]
    pub fn has_output(&self) -> bool {
        !self.outputs.is_empty()
    }

    fn disconnect(&mut self, disconnect: &Disconnect) {
        let expiry = disconnect.session_expiry.filter(|_| self.is_v5());
        if self.client.requested_expiry == 0 && expiry.is_some_and(|seconds| seconds > 0) {
            return self.violate(ReasonCode::ProtocolError); // section 3.14.2.2.2
        }
        self.close(Ending {
            fire_will: disconnect.reason != ReasonCode::Success,
            session_expiry: expiry.map(|seconds| seconds.min(self.limits.session_expiry_maximum)),
            cause: Cause::Disconnected(disconnect.reason),
        });
    }

    fn malformed(&mut self, reason: ReasonCode, text: String, protocol: Option<Protocol>) {
        if let (Phase::Connecting, Some(protocol)) = (self.phase, protocol) {
            self.send_connack_error(protocol, reason, Some(text));
            return self.close(ending(Cause::Violation(reason)));
        }
        self.end(Cause::Violation(reason), Some(reason), Some(text));
    }

    fn unsendable(&mut self, packet: PacketType) {
        let reason = ReasonCode::PacketTooLarge;
        match (packet, self.client.protocol) {
            // Send a minimal CONNACK instead, because DISCONNECT must not precede CONNACK (MQTT-3.14.0-1).
            (PacketType::ConnAck, Some(protocol)) => {
                self.send_connack_error(protocol, reason, None);
                self.close(ending(Cause::Kicked(reason)));
            }
            _ => self.end(Cause::Kicked(reason), Some(reason), None),
        }
    }

    fn tick(&mut self, now: Instant) {
        let Some((at, kind)) = self.deadline() else { return };
        if now < at {
            return;
        }
        let reason = match kind {
            Deadline::Connect => None,
            Deadline::KeepAlive => Some(ReasonCode::KeepAliveTimeout),
            Deadline::Login => Some(ReasonCode::MaximumConnectTime),
        };
        self.end(Cause::TimedOut(kind), reason, None);
    }

    /// Closes the connection for a protocol violation, sending the reason if the protocol version allows it.
    pub(crate) fn violate(&mut self, reason: ReasonCode) {
        self.end(Cause::Violation(reason), Some(reason), None);
    }

    /// Closes the connection from the server side, first sending CONNACK or DISCONNECT if the phase and version allow
    /// it.
    pub(crate) fn end(&mut self, cause: Cause, reason: Option<ReasonCode>, text: Option<String>) {
        if let Some(reason) = reason {
            match (self.phase, self.client.protocol) {
                (Phase::Authenticating | Phase::Attaching, Some(protocol)) => {
                    self.send_connack_error(protocol, reason, text);
                }
                (Phase::Open, Some(Protocol::V5)) => {
                    let reason_string = text.map(ByteString::from);
                    let reason = closest_allowed(reason, PacketType::Disconnect);
                    let disconnect = Disconnect { reason_string, ..Disconnect::with_reason(reason) };
                    self.send(Packet::Disconnect(disconnect));
                }
                _ => {}
            }
        }
        self.close(ending(cause));
    }

    pub(crate) fn close(&mut self, ending: Ending) {
        debug_assert!(!self.is_closed(), "a session is closed only once");
        self.phase = Phase::Closed;
        self.ending = Some(ending);
        self.outbound.clear_resumed();
        self.emit(Output::Close);
    }
}

fn ending(cause: Cause) -> Ending {
    Ending { fire_will: true, session_expiry: None, cause }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_buffer_is_lent_and_reclaimed() {
        let mut session = Session::new(Limits::default(), Instant::now());
        session.lend_outputs(Outputs(Some(Box::new(OutputQueue(VecDeque::with_capacity(7))))));
        session.emit(Output::Close);
        assert!(session.reclaim_outputs().0.is_none(), "a buffer with pending outputs must not be reclaimed");
        assert_eq!(session.poll(), Some(Output::Close));
        let buffer = session.reclaim_outputs();
        assert!(
            buffer.0.as_ref().is_some_and(|queue| queue.0.capacity() >= 7) && session.outputs.0.is_none()
        );
        session.emit(Output::Close);
        session.lend_outputs(buffer);
        assert_eq!(session.poll(), Some(Output::Close), "lending a buffer must keep pending outputs");
    }
}
