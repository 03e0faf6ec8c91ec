//! One connection to a strict broker, and the state that it shares with the test.
//!
//! Start at [`serve`].

use std::collections::{HashMap, VecDeque};
use std::io::ErrorKind;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use zwerm_wire::{
    Ack, ConnAck, ConnAckProperties, Connect, Disconnect, Packet, PacketId, Protocol, Publish, QoS,
    ReasonCode, SubAck, Subscribe, TopicFilter, Will,
};

use super::framed::{Framed, Stream};
use super::rules::{Authentication, Budget, Rule, Rules};

/// Messages are acknowledged after this long without input, so that a client sends as many as it believes it may.
const PAUSE: Duration = Duration::from_millis(40);
/// The number of unacknowledged messages to the client, unless it asks for fewer.
const OUTBOUND_WINDOW: usize = 20;

/// What a broker has seen, and the sessions of its clients.
#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) violations: Vec<Rule>,
    /// The messages that were acknowledged. A connection that ends loses the others.
    pub(crate) received: Vec<Publish>,
    /// The number of accepted connections.
    pub(crate) connections: usize,
    /// When the token of each accepted connection expires, and when it was presented.
    pub(crate) tokens: Vec<(SystemTime, SystemTime)>,
    /// The will of the last accepted connection.
    pub(crate) will: Option<Will>,
    pub(crate) withholds_acknowledgments: bool,
    /// Whether an acknowledgment has been withheld.
    pub(crate) has_withheld: bool,
    pub(crate) sessions: HashMap<String, Session>,
    pub(super) connects: Option<Budget>,
}

#[derive(Debug, Default)]
pub(crate) struct Session {
    /// The number of its current connection. Any other connection with its client ID closes.
    pub(super) connection: Option<usize>,
    pub(super) filters: Vec<TopicFilter>,
    /// The messages that the client has not acknowledged.
    pub(super) queue: VecDeque<Publish>,
}

/// Why a connection ends.
enum End {
    Violation(Rule),
    Closed,
}

impl From<Rule> for End {
    fn from(rule: Rule) -> Self {
        Self::Violation(rule)
    }
}

/// Serves a connection until it ends, and records a violation if that is the reason.
pub(super) async fn serve(tcp: TcpStream, tls: Option<TlsAcceptor>, rules: Rules, state: Arc<Mutex<State>>) {
    let accepted = Instant::now();
    let record = |rule| state.lock().unwrap().violations.push(rule);
    let mut framed = match handshake(tcp, tls, &rules).await {
        Ok(stream) => Framed::new(stream, None),
        Err(End::Violation(rule)) => return record(rule),
        Err(End::Closed) => return,
    };
    let farewell = match Connection::accept(&mut framed, &rules, &state, accepted).await {
        Ok(mut connection) => {
            let Err(End::Violation(rule)) = connection.run(&mut framed).await else { return };
            record(rule);
            Packet::Disconnect(Disconnect::with_reason(rule.reason()))
        }
        Err(End::Violation(rule)) => {
            record(rule);
            if rule == Rule::Protocol && framed.protocol() == Protocol::V5 {
                // A broker that does not know MQTT 5 answers in its own version.
                framed.set_protocol(Protocol::V311);
            }
            connack(rule.reason(), false, ConnAckProperties::default())
        }
        Err(End::Closed) => return,
    };
    // MQTT 3 has no packet for most reasons, and the connection then closes without one.
    if framed.protocol() == Protocol::V5 || matches!(farewell, Packet::ConnAck(_)) {
        drop(framed.write(&[farewell]).await);
    }
}

async fn handshake(tcp: TcpStream, tls: Option<TlsAcceptor>, rules: &Rules) -> Result<Box<dyn Stream>, End> {
    let Some(acceptor) = tls else { return Ok(Box::new(tcp)) };
    let stream = acceptor.accept(tcp).await.map_err(|error| match error.kind() {
        ErrorKind::InvalidData => End::Violation(Rule::Tls),
        _ => End::Closed,
    })?;
    let (_, session) = stream.get_ref();
    let needs_certificate =
        matches!(rules.authentication, Authentication::Certificate | Authentication::NamedCertificate);
    Rule::Sni.require(session.server_name().is_some() || !rules.requires_sni)?;
    Rule::Alpn.require(session.alpn_protocol() == rules.alpn)?;
    Rule::Certificate.require(session.peer_certificates().is_some() || !needs_certificate)?;
    Ok(Box::new(stream))
}

fn connack(reason: ReasonCode, session_present: bool, properties: ConnAckProperties) -> Packet {
    Packet::ConnAck(Box::new(ConnAck { session_present, reason, properties }))
}

async fn read(framed: &mut Framed) -> Result<(Packet, usize), End> {
    framed.read().await.map_err(|_| Rule::Packet)?.ok_or(End::Closed)
}

struct Connection<'a> {
    rules: &'a Rules,
    state: &'a Mutex<State>,
    connect: Box<Connect>,
    number: usize,
    token_expiry: Option<SystemTime>,
    messages: Budget,
    bytes: Budget,
    subscribes: Budget,
    unacknowledged: Vec<Publish>,
    /// How many messages at the front of the session's queue were sent on this connection.
    sent: usize,
    output: Vec<Packet>,
}

impl<'a> Connection<'a> {
    async fn accept(
        framed: &mut Framed,
        rules: &'a Rules,
        state: &'a Mutex<State>,
        accepted: Instant,
    ) -> Result<Self, End> {
        let (Packet::Connect(connect), _) = read(framed).await? else { return Err(Rule::Packet.into()) };
        let token_expiry = rules.check_connect(&connect)?;
        let mut shared = state.lock().unwrap();
        Rule::ConnectRate.require(shared.connects.as_mut().is_none_or(|budget| budget.spend(1)))?;
        shared.connections += 1;
        shared.will.clone_from(&connect.will);
        shared.tokens.extend(token_expiry.map(|expiry| (expiry, SystemTime::now())));
        let previous = shared.sessions.remove(&*connect.client_id).filter(|_| !connect.clean_start);
        let is_present = previous.is_some() && connect.protocol != Protocol::V31;
        let number = shared.connections;
        let session = Session { connection: Some(number), ..previous.unwrap_or_default() };
        shared.sessions.insert(connect.client_id.to_string(), session);
        let properties =
            if connect.protocol == Protocol::V5 { rules.announced() } else { Default::default() };
        Ok(Self {
            rules,
            state,
            connect,
            number,
            token_expiry,
            messages: Budget::new(rules.max_messages_per_s, accepted),
            bytes: Budget::new(rules.max_bytes_per_s, accepted),
            subscribes: Budget::new(rules.max_subscribes_per_s, accepted),
            unacknowledged: Vec::new(),
            sent: 0,
            output: vec![connack(ReasonCode::Success, is_present, properties)],
        })
    }

    async fn run(&mut self, framed: &mut Framed) -> Result<(), End> {
        let keep_alive_timeout = Duration::from_secs(self.connect.keep_alive.into()) * 3 / 2;
        let mut last_input = Instant::now();
        // A token may expire while its connection is open. That ends the connection, but is no violation.
        while self.token_expiry.is_none_or(|expiry| SystemTime::now() < expiry) {
            framed.write(&std::mem::take(&mut self.output)).await.map_err(|_| End::Closed)?;
            let input = timeout(PAUSE, read(framed)).await.ok().transpose()?;
            if input.is_some() {
                last_input = Instant::now();
            }
            Rule::KeepAlive
                .require(keep_alive_timeout.is_zero() || last_input.elapsed() <= keep_alive_timeout)?;
            self.step(input)?;
        }
        Ok(())
    }

    /// Handles a packet or a pause, and sends what is queued.
    fn step(&mut self, input: Option<(Packet, usize)>) -> Result<(), End> {
        let State { sessions, received, withholds_acknowledgments, has_withheld, .. } =
            &mut *self.state.lock().unwrap();
        let session = sessions.get_mut(&*self.connect.client_id);
        let session = session.filter(|session| session.connection == Some(self.number)).ok_or(End::Closed)?;
        match input {
            Some((packet, bytes)) => self.handle(packet, bytes, session)?,
            None if *withholds_acknowledgments => *has_withheld |= !self.unacknowledged.is_empty(),
            None => {
                for publish in self.unacknowledged.drain(..) {
                    let acknowledge =
                        if publish.qos == QoS::ExactlyOnce { Packet::PubRec } else { Packet::PubAck };
                    self.output.extend(publish.packet_id.map(Ack::success).map(acknowledge));
                    received.push(publish);
                }
            }
        }
        let requested =
            self.connect.properties.receive_maximum.map_or(usize::MAX, |count| count.get().into());
        let end = session.queue.len().min(requested).min(OUTBOUND_WINDOW);
        self.output.extend(session.queue.range(self.sent..end).cloned().map(Packet::Publish));
        self.sent = end;
        Ok(())
    }

    fn handle(&mut self, packet: Packet, bytes: usize, session: &mut Session) -> Result<(), End> {
        match packet {
            Packet::Publish(publish) => {
                self.rules.check_publish(&publish, bytes, self.connect.protocol)?;
                if publish.qos != QoS::AtMostOnce {
                    let inflight = self.unacknowledged.iter().filter_map(|earlier| earlier.packet_id).count();
                    Rule::Inflight.require(inflight < self.rules.max_inflight)?;
                }
                Rule::MessageRate.require(self.messages.spend(1))?;
                Rule::ByteRate.require(self.bytes.spend(bytes))?;
                self.unacknowledged.push(publish);
            }
            Packet::PubAck(ack) => {
                Rule::Packet.require(!ack.reason.is_error())?;
                self.rules.check_other_user_properties(ack.properties.map_or(0, |found| found.user.len()))?;
                self.dequeue(ack.packet_id, session)?;
            }
            Packet::PubRel(ack) => self.output.push(Packet::PubComp(Ack::success(ack.packet_id))),
            Packet::Subscribe(subscribe) => self.subscribe(subscribe, session)?,
            Packet::PingReq => self.output.push(Packet::PingResp),
            Packet::Disconnect(disconnect) => {
                self.rules.check_other_user_properties(disconnect.user.len())?;
                return Err(End::Closed);
            }
            _ => return Err(Rule::Packet.into()),
        }
        Ok(())
    }

    fn dequeue(&mut self, id: PacketId, session: &mut Session) -> Result<(), Rule> {
        let index = session.queue.iter().take(self.sent).position(|publish| publish.packet_id == Some(id));
        session.queue.remove(index.ok_or(Rule::Packet)?);
        self.sent -= 1;
        Ok(())
    }

    fn subscribe(&mut self, subscribe: Subscribe, session: &mut Session) -> Result<(), Rule> {
        self.rules.check_subscribe(&subscribe)?;
        let mut reasons = Vec::new();
        for entry in subscribe.filters {
            let is_qos0 = entry.options.qos == QoS::AtMostOnce;
            reasons.push(if is_qos0 { ReasonCode::Success } else { ReasonCode::GrantedQoS1 });
            session.filters.retain(|filter| *filter != entry.filter);
            session.filters.push(entry.filter);
        }
        Rule::Subscriptions.require(session.filters.len() <= self.rules.max_subscriptions)?;
        Rule::SubscribeRate.require(self.subscribes.spend(1))?;
        self.output.push(Packet::SubAck(SubAck {
            packet_id: subscribe.packet_id,
            reasons,
            properties: None,
        }));
        Ok(())
    }
}
