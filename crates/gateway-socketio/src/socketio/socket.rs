//! One client in one namespace. It owns an attachment to the broker, and translates between events and MQTT messages.
//!
//! Start at [`Socket::turn`].

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;
use tokio::time::{Instant, sleep};
use zwerm_broker::{
    Accepted, Admission, Attachment, ClientProtocol, ConnectionInfo, Delivery, Detach, DisconnectReason,
    DropReason, EventCause, Expiry, Stage, Transport, Turn, kick_reason,
};
use zwerm_socketio::engine::{CloseReason, Engine, Revision};
use zwerm_socketio::event::{Arguments, DeliveryKind, NamespaceTopics};
use zwerm_socketio::packet::{self, Event, Namespace, PacketEncoding, RESERVED};
use zwerm_wire::{MessageProperties, PacketId, Publish, QoS, ReasonCode, TopicName};

use super::attachment::{accepted, flush};
use super::command::{OFFLINE, error_text};
use super::context::{ListenerContext, MQTT};
use super::directory::{Registration, is_in_room};
use super::mqtt;
use super::publish::{EXCEPT, SocketPublish, arguments_of};
use super::recovery::Recovery;
use crate::engineio::HandshakeInfo;

/// The maximum number of pending acknowledgments in each direction. Beyond it, the oldest is dropped.
const MAX_PENDING_ACKS: usize = 1_024;

/// The number of events not yet accepted by the broker at which reading pauses.
const MAX_INFLIGHT: usize = 256;

/// How long a returning client may be kept waiting, so that back ends get `$offline` before `connect`.
const OFFLINE_NOTICE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long commands still wait for a socket that has moved, because its new node may not list it yet.
const MOVE_GRACE: Duration = Duration::from_secs(2);

/// Deliveries taken at once.
const BATCH: usize = 64;

/// How to acknowledge a client's event, by acknowledgment ID, once the broker has a result for its message.
#[derive(Debug, Clone, Copy)]
pub(super) enum AckMode {
    /// Call the callback with the success or error.
    WithResult(u64),
    /// Call the callback without arguments, and only on success.
    OnSuccess(u64),
}

impl AckMode {
    pub(super) fn number(self) -> u64 {
        let (Self::WithResult(number) | Self::OnSuccess(number)) = self;
        number
    }
}

/// The reply address for an acknowledgment that the client owes.
pub(super) struct PendingAck {
    number: u64,
    topic: TopicName,
    correlation: Option<Bytes>,
}

/// The reason why a socket closes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LeaveReason {
    /// The client has left the namespace.
    Left,
    /// The server disconnected it, and it will not reconnect automatically.
    Kicked,
    /// The connection closed.
    Closed(CloseReason),
}

impl LeaveReason {
    /// Returns the reason for the presence event. `kicked` is the code with which the broker ended the socket, if it did.
    fn presence_reason(self, kicked: Option<ReasonCode>) -> DisconnectReason {
        match (self, kicked) {
            (Self::Closed(CloseReason::Migrated), _) => DisconnectReason::Migrated,
            (Self::Left | Self::Closed(CloseReason::ByClient | CloseReason::GoingAway), _) => {
                DisconnectReason::Normal
            }
            (_, Some(code)) => kick_reason(code),
            (Self::Kicked, None) => DisconnectReason::Kicked,
            (Self::Closed(CloseReason::ByServer), None) => DisconnectReason::NodeUnavailable,
            (Self::Closed(CloseReason::PingTimeout), None) => DisconnectReason::KeepAliveTimeout,
            (Self::Closed(CloseReason::TransportError), None) => DisconnectReason::ConnectionLost,
            (Self::Closed(CloseReason::Violation), None) => DisconnectReason::ProtocolError,
        }
    }

    /// Returns the reason in words, for the client's history.
    fn description(self) -> &'static str {
        match self {
            Self::Left => "the client left the namespace",
            Self::Kicked => "disconnected by a back end, an administrator or the access policy",
            Self::Closed(CloseReason::ByClient | CloseReason::GoingAway) => {
                "the client closed the connection"
            }
            Self::Closed(CloseReason::ByServer) => {
                "the node closed the connection, so that the client reconnects"
            }
            Self::Closed(CloseReason::PingTimeout) => "ping timeout",
            Self::Closed(CloseReason::TransportError) => "the connection was lost",
            Self::Closed(CloseReason::Migrated) => "the connection moved to the node that has its WebSocket",
            Self::Closed(CloseReason::Violation) => "the client violated the protocol",
        }
    }
}

/// The meaning of a delivery for a socket.
enum Inbound {
    /// The message is ignored.
    Ignored,
    /// The acknowledgment for the client's event with this ID.
    Answer(u64, Arguments),
    /// A back end's command for the socket.
    Command(Event),
    /// An event for the client.
    Event(Event),
}

/// A command of a back end that is being carried out.
#[derive(Debug, Clone, Copy)]
struct RunningCommand {
    /// Its position in the queue. It stays there until it has taken effect, so that it survives the failure of this
    /// node.
    packet_id: Option<PacketId>,
    /// The ID by which it is confirmed.
    id: Option<u64>,
}

/// What to announce when the socket is connected.
enum Announcement {
    /// Send the recovery ID to the client, and publish the payload to back ends.
    Connect { pid: Option<String>, payload: String },
    /// Nothing, because the socket has migrated from another node, where it connected at this time.
    Migrated { since_ms: u64 },
}

/// The messages from and to a socket that have not been reported to the broker.
#[derive(Debug, Default)]
struct TurnCounts {
    received: u32,
    sent: u32,
}

/// One client in one namespace.
pub(crate) struct Socket {
    pub(super) namespace: Namespace,
    pub(super) topics: NamespaceTopics,
    pub(super) id: ByteString,
    pub(super) user: Option<ByteString>,
    pub(super) attachment: Attachment,
    pub(super) rooms: BTreeSet<String>,
    pub(super) dialect: PacketEncoding,
    /// Its registration in the directory.
    registration: Option<Registration>,
    pub(super) recovery: Option<Recovery>,
    /// The time at which its login expires.
    pub(super) until: Option<Instant>,
    /// Deliveries that were taken from the broker before the socket was connected, or that follow a command.
    backlog: Vec<Delivery>,
    /// The command in progress. Nothing is delivered meanwhile, so that later events find the socket in its new rooms.
    running: Option<RunningCommand>,
    announcement: Option<Box<Announcement>>,
    /// The IDs of the client's events that await an acknowledgment.
    pub(super) awaited: VecDeque<u64>,
    pub(super) pending_acks: VecDeque<PendingAck>,
    next_ack_id: u64,
    /// The messages that the broker has not accepted yet, and how to acknowledge each.
    pub(super) inflight: VecDeque<(PacketId, Option<AckMode>)>,
    next_id: PacketId,
    busy: bool,
    /// Whether it continues an earlier session.
    pub(super) is_resumed: bool,
    /// The messages of this turn.
    counts: TurnCounts,
}

impl Socket {
    pub(super) fn new(
        namespace: Namespace,
        topics: NamespaceTopics,
        id: ByteString,
        attachment: Attachment,
        recovery: Option<Recovery>,
    ) -> Self {
        Self {
            namespace,
            topics,
            id,
            user: None,
            attachment,
            rooms: BTreeSet::new(),
            dialect: PacketEncoding::default(),
            registration: None,
            recovery,
            until: None,
            backlog: Vec::new(),
            running: None,
            announcement: None,
            awaited: VecDeque::new(),
            pending_acks: VecDeque::new(),
            next_ack_id: 0,
            inflight: VecDeque::new(),
            next_id: PacketId::MIN,
            busy: false,
            is_resumed: false,
            counts: TurnCounts::default(),
        }
    }

    /// Sets the user, the rooms, and the deliveries that arrived during the connect.
    pub(super) fn with(
        self,
        user: Option<ByteString>,
        rooms: BTreeSet<String>,
        early: Vec<Delivery>,
    ) -> Self {
        Self { user, rooms, backlog: early, ..self }
    }

    /// Sets the recovery ID for the client, and the `connect` payload for back ends.
    pub(super) fn with_announcement(self, pid: Option<String>, payload: String) -> Self {
        Self { announcement: Some(Box::new(Announcement::Connect { pid, payload })), ..self }
    }

    /// Marks the socket as migrated, with its original connect time.
    pub(super) fn since(self, since_ms: u64) -> Self {
        Self { announcement: Some(Box::new(Announcement::Migrated { since_ms })), is_resumed: true, ..self }
    }

    /// Sets the expiry of the login.
    pub(super) fn until(self, until: Option<Instant>) -> Self {
        Self { until, ..self }
    }

    /// Returns the Unix time in milliseconds at which the socket connected.
    pub(super) fn since_ms(&self) -> u64 {
        self.registration.as_ref().map_or(0, Registration::since_ms)
    }

    /// Records that the socket has joined or left a room.
    pub(super) fn set_membership(&mut self, room: String, is_in: bool) {
        if is_in {
            self.rooms.insert(room);
        } else {
            self.rooms.remove(&room);
        }
        self.registration.iter().for_each(|registration| registration.set_rooms(&self.rooms));
    }

    /// Completes the connect: registers the socket, and notifies the client and then back ends.
    pub(super) fn begin(
        &mut self,
        context: &ListenerContext,
        now_ms: u64,
        engine: &mut Engine,
        now: Instant,
    ) {
        let Some(announcement) = self.announcement.take() else { return };
        let counters = Arc::clone(&context.shared.counters);
        let since_ms =
            if let Announcement::Migrated { since_ms } = *announcement { since_ms } else { now_ms };
        let registration = context.shared.extension.directory.register(
            &self.id,
            counters,
            &self.namespace,
            self.user.as_ref(),
            since_ms,
        );
        registration.set_rooms(&self.rooms);
        self.registration = Some(registration);
        let Announcement::Connect { pid, payload } = *announcement else { return };
        let object = match &pid {
            // A Socket.IO 2 client derives its own ID.
            _ if engine.revision() == Revision::Three => String::new(),
            Some(pid) => format!("{{\"sid\":\"{}\",\"pid\":\"{pid}\"}}", self.id),
            None => format!("{{\"sid\":\"{}\"}}", self.id),
        };
        self.send_packet(packet::connected(&self.namespace, &object), &[], engine);
        self.announce("connect", payload.into(), now);
    }

    /// Describes the connection to the broker's diagnostics.
    pub(super) fn describe(&self, handshake: &HandshakeInfo, recovery_s: u32, engine: &Engine) {
        let info = ConnectionInfo {
            protocol: ClientProtocol::SocketIo(if handshake.revision == Revision::Three { 3 } else { 4 }),
            transport: if engine.has_websocket() { Transport::WebSocket } else { Transport::Polling },
            port: handshake.peer.address().map_or(0, |address| address.port()),
            keep_alive: 0,
            window: 0,
            session_expiry: if self.recovery.is_some() { recovery_s } else { 0 },
        };
        self.attachment.monitor().connected(info, self.is_resumed);
    }

    /// Returns whether it holds deliveries or a command that exist only on this node.
    pub(super) fn has_backlog(&self) -> bool {
        self.running.is_some() || !self.backlog.is_empty()
    }

    /// Ends the command that [`turn`](Self::turn) returned, and confirms it to the back end.
    pub(super) fn finish_command(&mut self, is_applied: bool) {
        let Some(RunningCommand { packet_id, id }) = self.running.take() else { return };
        self.done(packet_id);
        // This hands the acknowledgment to the shard ahead of the next command, so that the two are never replayed together.
        while self.attachment.next_received().is_some() {}
        if let Some((registration, id)) = self.registration.as_ref().zip(id) {
            registration.finished(id, is_applied);
        }
    }

    /// Removes it from the results of `fetch`.
    pub(super) fn hide(&mut self) {
        self.registration.iter_mut().for_each(Registration::hide);
    }

    /// Returns whether there is no capacity for more of its events.
    pub(super) fn is_busy(&self) -> bool {
        self.busy || self.inflight.len() >= MAX_INFLIGHT
    }

    /// Publishes a message as the client.
    pub(super) fn submit(&mut self, message: SocketPublish, ack: Option<AckMode>, now: Instant) {
        let publish = self.publish(message, ack);
        self.counts.received += 1;
        self.busy |= self.attachment.publish(publish, now) == Admission::Busy;
    }

    /// Publishes a notice about the socket with the broker's authority.
    pub(super) fn announce(&mut self, event: &str, payload: Bytes, now: Instant) {
        let Some(topic) = self.topics.from_socket(&self.id, event, None) else { return };
        let publish = self.publish(SocketPublish::new(topic, payload), None);
        self.busy |= self.attachment.announce(publish, now) == Admission::Busy;
    }

    fn publish(&mut self, message: SocketPublish, ack: Option<AckMode>) -> Publish {
        let id = self.next_id;
        self.next_id = id.checked_add(1).unwrap_or(PacketId::MIN);
        if message.qos != QoS::AtMostOnce {
            self.inflight.push_back((id, ack));
        }
        message.into_publish(Some(id))
    }

    /// Publishes a client's event for back ends.
    pub(super) fn event(&mut self, event: &Event, now: Instant) {
        let Event { name, arguments, ack } = event;
        let Some(topic) = self.topics.from_socket(&self.id, name, *ack) else { return };
        let mut message = SocketPublish::event(topic, arguments);
        if let Some(number) = ack {
            message.response_topic = self.topics.ack_topic_for(&message.topic);
            if self.awaited.len() == MAX_PENDING_ACKS {
                self.awaited.pop_front();
            }
            self.awaited.push_back(*number);
        }
        self.submit(message, None, now);
    }

    /// Publishes the client's acknowledgment of an event to its Response Topic.
    pub(super) fn handle_ack(&mut self, number: u64, arguments: &Arguments, now: Instant) {
        let Some(found) = self.pending_acks.iter().position(|pending| pending.number == number) else {
            return;
        };
        let Some(PendingAck { topic, correlation, .. }) = self.pending_acks.remove(found) else { return };
        self.submit(SocketPublish { correlation, ..SocketPublish::event(topic, arguments) }, None, now);
    }

    fn send_packet(&self, text: ByteString, attachments: &[Bytes], engine: &mut Engine) {
        self.dialect.messages(text, attachments).for_each(|message| engine.send(message));
    }

    /// Acknowledges a client's event, if it has an acknowledgment ID.
    pub(super) fn answer(&self, number: Option<u64>, json: &str, engine: &mut Engine) {
        if let Some(number) = number {
            self.send_packet(packet::ack(&self.namespace, number, &Arguments::one(json)), &[], engine);
        }
    }

    /// Sends queued deliveries to the client, and processes the broker's results for its events. It stops at a back
    /// end's command and returns it, after which the caller must call [`finish_command`](Self::finish_command).
    pub(super) fn turn(&mut self, engine: &mut Engine, now: Instant) -> Option<Event> {
        self.confirm(engine, now);
        let mut batch = std::mem::take(&mut self.backlog);
        let mut outcome = None;
        while self.running.is_none() && engine.has_capacity() {
            let max = self.recovery.as_ref().map_or(BATCH, |recovery| recovery.capacity().min(BATCH));
            if batch.is_empty() {
                self.attachment.take(max, &mut batch);
            }
            let mut count = 0;
            outcome =
                batch.iter().take(max).inspect(|_| count += 1).find_map(|it| self.deliver(it, engine, now));
            if count == 0 {
                break;
            }
            batch.drain(..count);
        }
        if !batch.is_empty() {
            self.backlog = batch;
        }
        while self.attachment.next_received().is_some() {}
        let mut accepted = Vec::new();
        self.attachment.take_accepted(&mut accepted);
        for Accepted { packet_id, reason } in accepted {
            let found = self.inflight.iter().position(|(id, _)| *id == packet_id);
            match found.and_then(|found| self.inflight.remove(found)).and_then(|(_, ack)| ack) {
                Some(AckMode::WithResult(number)) => self.answer(Some(number), &ack_json(reason), engine),
                Some(AckMode::OnSuccess(number)) if !reason.is_error() => {
                    self.send_packet(
                        packet::ack(&self.namespace, number, &Arguments::default()),
                        &[],
                        engine,
                    );
                }
                _ => {}
            }
        }
        if self.inflight.is_empty() {
            // Free the allocation, because most clients rarely emit.
            self.inflight = VecDeque::new();
        }
        self.busy = self.busy && self.attachment.poll_admission() == Admission::Busy;
        self.report_turn(engine);
        outcome
    }

    fn report_turn(&mut self, engine: &Engine) {
        let TurnCounts { received, sent } = std::mem::take(&mut self.counts);
        let monitor = self.attachment.monitor();
        let is_write_blocked = !engine.has_capacity();
        monitor.report(Turn {
            received: received.into(),
            sent: sent.into(),
            acknowledged: 0,
            in_flight: 0,
            is_write_blocked,
        });
        if engine.has_websocket() {
            monitor.upgraded();
        }
    }

    fn confirm(&mut self, engine: &mut Engine, now: Instant) {
        let Some(recovery) = &mut self.recovery else { return };
        while let Some(event) = recovery.next_confirmed(engine) {
            self.attachment.acknowledged(event, Stage::Done);
        }
        if recovery.ping_at().is_some_and(|at| at <= now) {
            recovery.record_ping(now);
            engine.ping(now.into_std());
        }
    }

    /// Returns the time at which a turn is due even without an event.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let asks_at = self.recovery.as_ref().and_then(Recovery::ping_at);
        asks_at.into_iter().chain(self.until).min()
    }

    /// Sends one delivery to the client, or returns it if it is a back end's command for the socket.
    pub(super) fn deliver(
        &mut self,
        delivery: &Delivery,
        engine: &mut Engine,
        now: Instant,
    ) -> Option<Event> {
        let packet_id = delivery.packet_id;
        let event = match self.inbound(delivery, now) {
            Inbound::Event(event) => event,
            Inbound::Command(event) => {
                let id = delivery
                    .message
                    .properties()
                    .and_then(|it| it.correlation_data.as_deref()?.try_into().ok());
                self.running = Some(RunningCommand { packet_id, id: id.map(u64::from_be_bytes) });
                return Some(event);
            }
            inbound => {
                self.done(packet_id);
                if let Inbound::Answer(number, arguments) = inbound {
                    self.send_answer(number, &arguments, engine);
                }
                return None;
            }
        };
        if let (Some(packet_id), Some(recovery)) = (packet_id, &mut self.recovery) {
            if recovery.is_duplicate(packet_id) {
                self.done(Some(packet_id));
                return None;
            }
            recovery.sent(packet_id, engine, now);
        }
        self.send(&event, packet_id, engine);
        self.counts.sent += 1;
        let monitor = self.attachment.monitor();
        // A socket does not acknowledge single events, so its traces end here.
        let _is_traced = monitor.is_tracing() && monitor.sent(&delivery.message, None);
        None
    }

    /// Acknowledges a queued message that needs no confirmation from the client.
    fn done(&mut self, packet_id: Option<PacketId>) {
        if let Some(packet_id) = packet_id {
            self.attachment.acknowledged(packet_id, Stage::Done);
        }
    }

    fn send(&mut self, event: &Event, packet_id: Option<PacketId>, engine: &mut Engine) {
        // An event with a callback has no offset, because the callback takes the place of the last argument.
        let offset =
            self.recovery.as_mut().filter(|_| event.ack.is_none()).map(|recovery| recovery.offset(packet_id));
        self.registration.iter().for_each(Registration::record_sent);
        let text = packet::event(&self.namespace, event, offset.as_deref());
        self.send_packet(text, event.arguments.attachments(), engine);
    }

    /// Acknowledges a client's event at most once.
    fn send_answer(&mut self, number: u64, arguments: &Arguments, engine: &mut Engine) {
        let found = self.awaited.iter().position(|awaited| *awaited == number);
        if found.and_then(|found| self.awaited.remove(found)).is_some() {
            let text = packet::ack(&self.namespace, number, arguments);
            self.send_packet(text, arguments.attachments(), engine);
        }
    }

    fn inbound(&mut self, delivery: &Delivery, now: Instant) -> Inbound {
        let message = &delivery.message;
        if message.expiry(now) == Expiry::Expired {
            self.registration.iter().for_each(Registration::record_expired);
            self.attachment.monitor().dropped(DropReason::Expired, 1, message);
            return Inbound::Ignored;
        }
        if self.is_excluded(message.properties()) {
            return Inbound::Ignored;
        }
        if self.namespace.as_str() == MQTT {
            return Inbound::Event(mqtt::event(delivery));
        }
        match self.topics.classify(message.topic()) {
            None => Inbound::Ignored,
            Some(DeliveryKind::Ack(number)) => Inbound::Answer(number, arguments_of(delivery)),
            Some(DeliveryKind::Event(name)) if RESERVED.contains(&name.as_str()) => Inbound::Ignored,
            Some(DeliveryKind::Event(name)) if name.starts_with('$') => {
                Inbound::Command(Event { name, arguments: arguments_of(delivery), ack: None })
            }
            Some(DeliveryKind::Event(name)) => {
                let ack = message.properties().and_then(|properties| self.register_ack(properties));
                Inbound::Event(Event { name, arguments: arguments_of(delivery), ack })
            }
        }
    }

    /// Allocates an acknowledgment ID if the message has a Response Topic.
    fn register_ack(&mut self, properties: &MessageProperties) -> Option<u64> {
        let topic = properties.response_topic.clone()?;
        let number = self.next_ack_id;
        self.next_ack_id += 1;
        if self.pending_acks.len() == MAX_PENDING_ACKS {
            self.pending_acks.pop_front();
        }
        self.pending_acks.push_back(PendingAck {
            number,
            topic,
            correlation: properties.correlation_data.clone(),
        });
        Some(number)
    }

    fn is_excluded(&self, properties: Option<&MessageProperties>) -> bool {
        let user = properties.map(|properties| properties.user.as_slice()).unwrap_or_default();
        let mut except = user.iter().filter(|(key, _)| &**key == EXCEPT).map(|(_, room)| &**room);
        except.any(|room| is_in_room(room, &self.id, self.user.as_deref(), &self.rooms))
    }

    /// Detaches from the broker, and ends the session unless the client may recover it.
    pub(super) async fn leave(mut self, departure: LeaveReason) {
        self.attachment.mark_closing();
        self.hide();
        let ends_session = match departure {
            LeaveReason::Left | LeaveReason::Kicked | LeaveReason::Closed(CloseReason::GoingAway) => true,
            // A client that gives up on a long-polling connection closes it, and then returns to recover its session.
            LeaveReason::Closed(CloseReason::ByClient) => self.recovery.is_none(),
            LeaveReason::Closed(_) => false,
        };
        self.attachment.monitor().closed(
            EventCause::Other,
            departure.description(),
            ends_session.then_some(0),
        );
        let reason = departure.presence_reason(self.attachment.kicked());
        let keeps_session = Detach { fire_will: true, reason, ..Detach::default() };
        if departure == LeaveReason::Closed(CloseReason::Migrated) {
            // Its messages must take effect before any that it sends through the new node.
            let _ = flush(&mut self.attachment).await;
            self.attachment.wait_accepted().await;
            self.attachment.detach(keeps_session).await;
            return sleep(MOVE_GRACE).await;
        }
        let was_announced = self.registration.take().is_some();
        if self.attachment.kicked() == Some(ReasonCode::SessionTakenOver) {
            self.attachment.wait_accepted().await;
            return self.attachment.detach(keeps_session).await;
        }
        let reason = match departure {
            LeaveReason::Left => "left",
            LeaveReason::Kicked => "sent away",
            LeaveReason::Closed(CloseReason::ByClient | CloseReason::GoingAway) => "closed",
            LeaveReason::Closed(CloseReason::ByServer) => "server",
            LeaveReason::Closed(CloseReason::PingTimeout) => "timeout",
            LeaveReason::Closed(CloseReason::TransportError | CloseReason::Migrated) => "lost",
            LeaveReason::Closed(CloseReason::Violation) => "error",
        };
        let reason = Bytes::from(format!("{{\"reason\":\"{reason}\"}}"));
        if !ends_session && self.recovery.is_some() {
            if was_announced {
                self.announce(OFFLINE, reason, Instant::now());
                accepted(&mut self.attachment, OFFLINE_NOTICE_TIMEOUT).await;
            }
            return self.attachment.detach(keeps_session).await;
        }
        let _ = flush(&mut self.attachment).await;
        // The will carries the notice, so that back ends get it exactly once even if this node fails.
        self.attachment
            .detach(Detach { session_expiry: Some(0), will_payload: Some(reason), ..keeps_session })
            .await;
    }
}

/// Returns the JSON acknowledgment for a reason code.
pub(super) fn ack_json(reason: ReasonCode) -> String {
    if reason.is_error() {
        format!("{{\"error\":\"{}\"}}", error_text(reason))
    } else {
        "{\"ok\":true}".to_owned()
    }
}
