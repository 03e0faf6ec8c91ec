//! A simulated MQTT client that follows the specification, with the behavior that its plan defines.
//!
//! It is a state machine that is polled once per millisecond and records what it sends and receives. After losing its
//! connection it reconnects to a random node, and retransmits unacknowledged messages with DUP if its session is
//! present. It does not check the broker's behavior; the oracle does. Start at [`Client::tick`].

mod back_end;
mod browser;
mod caller;
mod changes;
mod connection;
mod devices;
mod early_close;
mod hijacker;
mod impatience;
mod one_shot;
mod packets;
mod plan;
mod scripted;
mod session;
mod stream_reader;
mod websocket;

use std::collections::VecDeque;
use std::sync::Arc;

use zwerm_oracle::{Ending, EventKind, Will};
use zwerm_wire::{Connect, ConnectProperties, Disconnect, Packet, Protocol, QoS, ReasonCode, TopicName};

use crate::net::{HostId, Socket};
use crate::recorder::Recorder;
use crate::rng::Rng;
use changes::Changes;
use connection::Phase;
use early_close::EarlyCloses;
use scripted::QueuedMessage;
use session::{Outgoing, Session};

pub(crate) use back_end::BackEnd;
pub(crate) use browser::{BEAT_TOPIC, Browser, DISCONNECT_FILTER, without_unconfirmed_sockets};
pub(crate) use caller::Caller;
pub(crate) use changes::ChangePlan;
pub(crate) use connection::Connection;
pub(crate) use devices::{Device, Devices};
pub(crate) use hijacker::Hijacker;
pub(crate) use impatience::Impatience;
pub(crate) use one_shot::{OneShotClient, OneShotPlan};
pub(crate) use plan::{
    Behavior, Patience, Plan, PublishPlan, SMALL_QUEUE_MESSAGES, SMALL_QUEUE_USER, SubscriptionPlan,
};
pub(crate) use stream_reader::{ReaderPlan, StreamReader};

/// How long a client waits for a response before it reconnects.
const RESPONSE_TIMEOUT_MS: std::ops::Range<u64> = 3_000..9_000;
/// The delay before a client reconnects after losing its connection.
const RECONNECT_DELAY_MS: std::ops::Range<u64> = 1..600;
/// How long a client keeps reading a connection that was taken over.
const SUPERSEDED_READ_MS: u64 = 4_000;
/// The keep alive in seconds. A PINGREQ is sent after half of it.
const KEEP_ALIVE_S: u16 = 4;

/// The interface through which a client reaches the rest of the simulation.
pub(crate) trait Environment {
    /// Connects to a random node as `user`, as if authenticated by a certificate. Returns `None` if the node is
    /// unreachable.
    fn dial(&mut self, from: HostId, user: Option<&'static str>) -> Option<Socket>;
    /// Connects to the Socket.IO listener of a random node.
    fn dial_websocket(&mut self, from: HostId) -> Option<Socket>;
    /// Returns the recorder of the history.
    fn recorder(&mut self) -> &mut Recorder;
    /// Returns a new, unique message number.
    fn next_message(&mut self) -> u64;
    /// Returns whether no cluster fault is active or has been recently.
    fn is_calm(&self) -> bool;
    /// Returns the time in milliseconds since which there has been no fault of any kind. It is in the future during and
    /// shortly after a fault.
    fn fault_free_since_ms(&self) -> u64;
    /// Returns whether the run is ending, so that clients finish their work and start nothing new.
    fn is_ending(&self) -> bool;
}

/// A simulated MQTT client.
pub(crate) struct Client {
    pub(crate) name: Arc<str>,
    host: HostId,
    plan: Plan,
    rng: Rng,
    number: u32,
    connection: Option<Connection>,
    /// The connections that this client has taken over, each with the time at which it stops reading them.
    superseded: Vec<(u64, Connection)>,
    /// The attempts that it has abandoned without closing their sockets, each with the time at which that happens.
    leaked: VecDeque<(u64, Connection)>,
    early_closes: EarlyCloses,
    session: Session,
    /// The messages that a scenario has asked it to publish.
    queued: VecDeque<QueuedMessage>,
    changes: Changes,
    connect_at_ms: u64,
    publish_at_ms: u64,
    behavior_at_ms: u64,
    /// The earliest time for the next SUBSCRIBE. A rejected subscription is retried after a delay.
    subscribe_at_ms: u64,
    timeout_ms: u64,
    /// Whether the client disconnected on purpose. If so, it does not reconnect once the run is ending.
    is_gone: bool,
    /// Whether a scenario has asked it to reconnect without a delay.
    retries_at_once: bool,
}

impl Client {
    pub(crate) fn new(name: &str, host: HostId, plan: Plan, mut rng: Rng) -> Self {
        let connect_at_ms = rng.within(0..plan.start_within_ms.max(1));
        let timeout_ms = rng.within(RESPONSE_TIMEOUT_MS);
        Self {
            name: name.into(),
            host,
            session: Session::new(&plan),
            plan,
            rng,
            number: 0,
            connection: None,
            superseded: Vec::new(),
            leaked: VecDeque::new(),
            early_closes: EarlyCloses::default(),
            queued: VecDeque::new(),
            changes: Changes::default(),
            connect_at_ms,
            publish_at_ms: 0,
            behavior_at_ms: u64::MAX,
            subscribe_at_ms: 0,
            timeout_ms,
            is_gone: false,
            retries_at_once: false,
        }
    }

    pub(crate) fn host(&self) -> HostId {
        self.host
    }

    /// Returns whether the client uses a persistent session.
    pub(crate) fn is_durable(&self) -> bool {
        self.plan.expiry_s > 0
    }

    /// Returns whether the client logs in as the user with a small queue.
    pub(crate) fn has_small_queue(&self) -> bool {
        self.plan.username == Some(SMALL_QUEUE_USER)
    }

    /// Handles received packets and performs the actions that are due.
    pub(crate) fn tick(&mut self, now_ms: u64, env: &mut impl Environment) {
        self.early_closes.tick(now_ms, env);
        self.close_leaked(now_ms);
        for (until_ms, mut old) in std::mem::take(&mut self.superseded) {
            self.receive(&mut old, now_ms, env);
            if old.is_closed() || now_ms >= until_ms {
                self.record_event(&old, now_ms, env, EventKind::End(Ending::Lost));
            } else {
                self.superseded.push((until_ms, old));
            }
        }
        if let Some(mut connection) = self.connection.take() {
            self.receive(&mut connection, now_ms, env);
            if connection.is_open() {
                self.run_workload(&mut connection, now_ms, env);
                connection.flush(now_ms);
            } else if self.plan.impatience.is_some() && connection.is_connecting() {
                self.send_requests(&mut connection, now_ms, env);
                connection.flush(now_ms);
            }
            if self.is_done(&mut connection, now_ms) {
                self.handle_close(&connection, now_ms, env);
                self.discard(connection, now_ms);
            } else if self.connection.is_some() {
                // The client has taken over its own connection.
                self.superseded.push((now_ms + SUPERSEDED_READ_MS, connection));
            } else {
                self.connection = Some(connection);
            }
        } else if now_ms >= self.connect_at_ms && !(env.is_ending() && self.is_gone) {
            self.connect(now_ms, env);
        }
    }

    /// Returns whether the client is connected, or has left on purpose, and has nothing pending.
    pub(crate) fn is_settled(&self) -> bool {
        let Some(connection) = &self.connection else { return self.is_gone && self.superseded.is_empty() };
        let is_subscribed = |subscription: &SubscriptionPlan| {
            subscription.is_exclusive() || self.session.subscribed.contains(&subscription.filter)
        };
        let subscribed = self.plan.subscriptions.iter().all(is_subscribed);
        connection.is_open()
            && connection.is_flushed()
            && self.session.is_idle()
            && self.queued.is_empty()
            && self.changes.is_empty()
            && subscribed
            && self.superseded.is_empty()
    }

    /// Records that the client has received everything, if it is connected.
    pub(crate) fn record_drained(&self, now_ms: u64, env: &mut impl Environment) {
        let hangs = matches!(self.plan.behavior, Behavior::Hangs);
        if let Some(connection) = self.connection.as_ref().filter(|connection| connection.is_open() && !hangs)
        {
            self.record_event(connection, now_ms, env, EventKind::Drained);
        }
    }

    /// Describes what the client is waiting for, for failure reports.
    pub(crate) fn describe_pending(&self) -> String {
        format!(
            "{}: {:?}, {} superseded connections, {:?}",
            self.name,
            self.connection.as_ref().map(|connection| (connection.number, connection.phase)),
            self.superseded.len(),
            self.session
        )
    }

    fn record_event(
        &self,
        connection: &Connection,
        now_ms: u64,
        env: &mut impl Environment,
        kind: EventKind,
    ) {
        env.recorder().push(now_ms, &self.name, connection.number, kind);
    }

    fn receive(&mut self, connection: &mut Connection, now_ms: u64, env: &mut impl Environment) {
        for packet in connection.receive(now_ms) {
            self.handle_packet(connection, packet, now_ms, env);
        }
        connection.flush(now_ms);
    }

    /// Returns whether a connection has closed or timed out. Sends a PINGREQ when one is due.
    fn is_done(&self, connection: &mut Connection, now_ms: u64) -> bool {
        if connection.is_closed() {
            return true;
        }
        let is_patient = self.plan.patience.is_some();
        let half_ms = u64::from(KEEP_ALIVE_S) * 500;
        match connection.phase {
            Phase::Connecting { since_ms } => !is_patient && now_ms >= since_ms + self.timeout_ms,
            Phase::Disconnecting { since_ms } => now_ms >= since_ms + 1_000,
            Phase::Open if is_patient => {
                // It honors its keep alive whether or not the server answers.
                if (now_ms + self.host).is_multiple_of(half_ms) {
                    connection.send(&Packet::PingReq);
                    connection.flush(now_ms);
                }
                false
            }
            Phase::Open => {
                if connection.ping_sent_ms.is_none() && now_ms >= connection.last_received_ms + half_ms {
                    connection.ping_sent_ms = Some(now_ms);
                    connection.send(&Packet::PingReq);
                    connection.flush(now_ms);
                }
                connection.ping_sent_ms.is_some_and(|ping_sent_ms| now_ms >= ping_sent_ms + self.timeout_ms)
            }
        }
    }

    fn handle_close(&mut self, connection: &Connection, now_ms: u64, env: &mut impl Environment) {
        let ending = match connection.phase {
            Phase::Disconnecting { .. } => {
                let is_early = matches!(self.plan.behavior, Behavior::DisconnectsEarly { .. });
                let confirmed = connection.is_closed() && env.is_calm() && !is_early;
                Ending::Disconnected { confirmed, expiry: None }
            }
            _ => Ending::Lost,
        };
        self.record_event(connection, now_ms, env, EventKind::End(ending));
        self.session.disconnected();
        if self.plan.expiry_s == 0 {
            self.session.clear();
        }
        if self.plan.patience == Some(Patience::Probe) {
            self.session.subscribed.clear();
        }
        let offline_ms = match self.plan.behavior {
            Behavior::Disconnects { offline_ms, .. } | Behavior::DropsConnection { offline_ms, .. }
                if self.is_gone =>
            {
                self.rng.within(offline_ms.0..offline_ms.1)
            }
            Behavior::DisconnectsEarly { offline_ms, .. } => self.rng.within(offline_ms.0..offline_ms.1),
            _ => self.rng.within(RECONNECT_DELAY_MS),
        };
        let is_retrying = std::mem::take(&mut self.retries_at_once);
        self.connect_at_ms = if is_retrying { now_ms } else { now_ms + offline_ms };
    }

    fn connect(&mut self, now_ms: u64, env: &mut impl Environment) {
        self.connect_at_ms = now_ms + self.rng.within(RECONNECT_DELAY_MS);
        let Some(end) = env.dial(self.host, self.plan.username) else { return };
        self.number += 1;
        let node = end.remote;
        let mut connection = Connection::new(self.number, self.plan.protocol, end, now_ms);
        connection.will = self.plan.will_delay_s.map(|delay| Will {
            message: env.next_message(),
            topic: self.plan.status_topic.clone().unwrap_or_else(|| format!("w/{}", self.name).into()),
            qos: self.plan.will_qos as u8,
            retain: self.plan.status_topic.is_some(),
            // MQTT 3.1.1 has no will delay.
            delay: if self.plan.protocol == Protocol::V5 { delay } else { 0 },
        });
        let Some(connect) = self.connect_packet(connection.will.as_ref()) else { return };
        let kind = EventKind::Connect {
            clean: self.plan.clean,
            expiry: self.plan.expiry_s,
            will: connection.will.clone(),
        };
        self.record_event(&connection, now_ms, env, kind);
        self.describe_connection(node).for_each(|kind| self.record_event(&connection, now_ms, env, kind));
        connection.send(&Packet::Connect(Box::new(connect)));
        let mut timeout_ms = RESPONSE_TIMEOUT_MS;
        if let Some(impatience) = self.plan.impatience {
            timeout_ms = impatience.timeout_ms.0..impatience.timeout_ms.1;
            self.pipeline_requests(&mut connection, now_ms, env);
        }
        connection.flush(now_ms);
        self.timeout_ms = self.rng.within(timeout_ms);
        self.is_gone = false;
        self.connection = Some(connection);
    }

    /// Returns what the oracle needs to know about a connection to `node`, besides its CONNECT event.
    fn describe_connection(&self, node: HostId) -> impl Iterator<Item = EventKind> {
        let role = match self.plan.patience {
            Some(Patience::Probe) => EventKind::Probe { node },
            Some(Patience::Witness) => EventKind::Witness { node },
            None => EventKind::ConnectedTo { node },
        };
        let window = self.plan.receive_maximum.map(|maximum| EventKind::ReceiveMaximum(maximum.get()));
        let queue = self.has_small_queue().then_some(EventKind::QueueLimit(SMALL_QUEUE_MESSAGES.into()));
        [Some(role), window, queue].into_iter().flatten()
    }

    fn connect_packet(&self, will: Option<&Will>) -> Option<Connect> {
        let will = match will {
            Some(will) => Some(zwerm_wire::Will {
                topic: TopicName::new(&*will.topic).ok()?,
                payload: plan::payload(will.message, 0),
                qos: self.plan.will_qos,
                retain: will.retain,
                delay: will.delay,
                properties: None,
            }),
            None => None,
        };
        let session_expiry = (self.plan.protocol == Protocol::V5).then_some(self.plan.expiry_s);
        Some(Connect {
            protocol: self.plan.protocol,
            bridge: false,
            clean_start: self.plan.clean,
            keep_alive: KEEP_ALIVE_S,
            client_id: (&*self.name).into(),
            will,
            username: None,
            password: None,
            properties: ConnectProperties {
                session_expiry,
                receive_maximum: self.plan.receive_maximum,
                ..ConnectProperties::default()
            },
        })
    }

    /// Performs the actions that are due on an open connection.
    fn run_workload(&mut self, connection: &mut Connection, now_ms: u64, env: &mut impl Environment) {
        self.change_subscriptions(connection, now_ms, env);
        self.send_requests(connection, now_ms, env);
        if !env.is_ending()
            && now_ms >= self.behavior_at_ms
            && (self.plan.patience != Some(Patience::Probe) || self.session.is_idle())
        {
            self.run_behavior(connection, now_ms, env);
        }
    }

    /// Sends the subscriptions and messages that are due.
    fn send_requests(&mut self, connection: &mut Connection, now_ms: u64, env: &mut impl Environment) {
        if now_ms >= self.subscribe_at_ms {
            self.subscribe(connection, now_ms, env);
        }
        self.announce(connection, now_ms, env);
        if !env.is_ending() {
            self.publish(connection, now_ms, env);
            self.publish_queued(connection, now_ms, env);
        }
    }

    /// Publishes the next message if it is due.
    fn publish(&mut self, connection: &mut Connection, now_ms: u64, env: &mut impl Environment) {
        let Some(publishing) = &self.plan.publishing else { return };
        if now_ms < self.publish_at_ms || !self.session.may_publish() {
            return;
        }
        self.publish_at_ms = now_ms + self.rng.within(publishing.every_ms.0..publishing.every_ms.1);
        let (Some(topic), Some(qos)) = (self.rng.pick(&publishing.topics), self.rng.pick(&publishing.qos))
        else {
            return;
        };
        let retain = self.rng.percent(publishing.retain_percent);
        let is_deletion = retain && self.rng.percent(publishing.delete_percent);
        let message = env.next_message();
        let max_padding = if self.rng.percent(if retain { 15 } else { 2 }) { 20_000 } else { 60 };
        let padding = self.rng.within(0..max_padding);
        let payload = if is_deletion { bytes::Bytes::new() } else { plan::payload(message, padding) };
        let outgoing = Outgoing::new(message, &topic.into(), qos, retain, payload);
        let outgoing = if qos == QoS::AtMostOnce { outgoing } else { self.session.track(outgoing) };
        self.send(connection, &outgoing, false, now_ms, env);
    }

    fn send(
        &self,
        connection: &mut Connection,
        outgoing: &Outgoing,
        is_retransmission: bool,
        now_ms: u64,
        env: &mut impl Environment,
    ) {
        let Some(packet) = outgoing.packet(is_retransmission) else { return };
        if matches!(packet, Packet::Publish(_)) {
            self.record_event(connection, now_ms, env, outgoing.to_event());
        }
        connection.send(&packet);
    }

    /// Performs the client's periodic behavior, and schedules the next occurrence.
    fn run_behavior(&mut self, connection: &mut Connection, now_ms: u64, env: &mut impl Environment) {
        self.schedule_behavior(now_ms);
        match self.plan.behavior {
            Behavior::StaysConnected | Behavior::Hangs => {}
            Behavior::TakesOver { .. } => self.connect(now_ms, env),
            Behavior::Disconnects { .. } => {
                connection.send(&Packet::Disconnect(Disconnect::with_reason(ReasonCode::Success)));
                connection.phase = Phase::Disconnecting { since_ms: now_ms };
                self.is_gone = true;
            }
            Behavior::DropsConnection { .. } => {
                connection.abort();
                self.is_gone = true;
            }
            Behavior::Resubscribes { .. } => self.unsubscribe(connection, now_ms, env),
            Behavior::DisconnectsEarly { .. } => self.disconnect_early(connection, now_ms, env),
        }
    }

    /// Sends a few last packets and closes the connection without waiting for their acknowledgments.
    fn disconnect_early(&mut self, connection: &mut Connection, now_ms: u64, env: &mut impl Environment) {
        for _ in 0..self.rng.within(0..4) {
            self.publish_at_ms = now_ms;
            self.publish(connection, now_ms, env);
        }
        if self.rng.percent(30) {
            self.unsubscribe(connection, now_ms, env);
        }
        connection.send(&Packet::Disconnect(Disconnect::with_reason(ReasonCode::Success)));
        if connection.close(now_ms) {
            self.early_closes.push(now_ms, &self.name, connection.number);
        }
        self.session.assume_subscribed();
    }

    fn schedule_behavior(&mut self, now_ms: u64) {
        self.behavior_at_ms = match self.plan.behavior {
            Behavior::StaysConnected | Behavior::Hangs => u64::MAX,
            Behavior::TakesOver { every_ms }
            | Behavior::Disconnects { every_ms, .. }
            | Behavior::DropsConnection { every_ms, .. }
            | Behavior::DisconnectsEarly { every_ms, .. }
            | Behavior::Resubscribes { every_ms } => now_ms + self.rng.within(every_ms.0..every_ms.1),
        };
    }
}
