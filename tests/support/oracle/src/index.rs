//! An index of the history by connections, sessions, subscriptions, publications and arrivals.
//!
//! Uncertainty is resolved in the broker's favor: an unanswered CONNECT may have ended or created a session, and an
//! unacknowledged SUBSCRIBE may be in effect. Building the index checks only Session Present and the topic of each
//! delivery. The other modules check their guarantees against the index. Start at [`HistoryIndex::build`].

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use crate::history::{
    CheckOptions, Ending, Event, EventKind, Filter, Granted, History, RetainedRead, Stage, Will,
};
use crate::report::{Counts, Guarantee, Violation, ViolationKind};
use crate::{access, topic};

/// A shard refuses a claim only if it is at least this old.
const STALE_CLAIM_AGE: Duration = Duration::from_millis(500);
/// A claim that a shard refuses is also at least this much older than the client's newest claim.
const STALE_CLAIM_GAP: Duration = Duration::from_millis(100);

/// An indexed history. A `usize` named after an entity, such as `session`, is an index into the list of that entity.
/// One named after a moment, such as `sent`, `acked` or `until`, is an index into `events`.
#[derive(Debug, Default)]
pub(crate) struct HistoryIndex<'h> {
    pub(crate) events: &'h [Event],
    pub(crate) connections: Vec<Connection>,
    pub(crate) sessions: Vec<Session>,
    /// The subscriptions. Those of one session are in the order of their SUBSCRIBE packets.
    pub(crate) subscriptions: Vec<Subscription<'h>>,
    /// The publications, in the order in which they were first sent.
    pub(crate) publications: Vec<Publication<'h>>,
    pub(crate) streams: Vec<Stream<'h>>,
    pub(crate) arrivals: Vec<Arrival>,
    publication_of: HashMap<u64, usize>,
    /// The PUBREL events by session and packet ID.
    releases: HashMap<(usize, u16), Vec<usize>>,
}

/// One connection of a client.
#[derive(Debug, Default)]
pub(crate) struct Connection {
    pub(crate) client: Arc<str>,
    pub(crate) connect: usize,
    pub(crate) clean: bool,
    pub(crate) expiry: u32,
    pub(crate) will: Option<Will>,
    pub(crate) connack: Option<usize>,
    pub(crate) session: Option<usize>,
    /// The session that this connection may have ended.
    replaces: Option<usize>,
    pub(crate) ended: Option<(usize, Ending)>,
    /// The event of the last packet received on this connection.
    pub(crate) last_received: Option<usize>,
    pub(crate) drained: Option<usize>,
    /// The first successful acknowledgment of a PUBLISH.
    pub(crate) first_acknowledged: Option<usize>,
    pub(crate) taken_over: Option<usize>,
    /// The event from which the incarnation that accepted it is known to be down.
    pub(crate) declared_down: Option<usize>,
    pub(crate) node: Option<u64>,
    pub(crate) receive_maximum: Option<u16>,
    pub(crate) is_probe: bool,
    pub(crate) is_witness: bool,
    /// Whether its CONNECT may have been delayed on the way to its node.
    is_connect_stalled: bool,
    /// The events of the requests that the client sent before the CONNACK, when it did not know its session yet.
    pipelined: Vec<usize>,
}

/// A session, which may span several connections of one client.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) client: Arc<str>,
    /// The shortest expiry interval that may be in effect, in seconds.
    expiry: u32,
    /// The event from which the session may no longer exist.
    pub(crate) ended: Option<usize>,
    /// The event from which the client can be certain that the session no longer exists.
    pub(crate) gone: Option<usize>,
    /// The event up to which the session must have received everything.
    pub(crate) drained: Option<usize>,
    /// The number of messages at which its queue overflows, if the harness has set one.
    pub(crate) queue_limit: Option<usize>,
    last_received: Duration,
    hidden_expiries: Vec<HiddenExpiry>,
}

/// A point at which a session may have lost its state despite Session Present: it may have expired, and an attempt whose
/// CONNACK was lost may have replaced it with an empty one.
#[derive(Debug)]
pub(crate) struct HiddenExpiry {
    /// The event of the first unanswered CONNECT.
    attempt: usize,
    /// The connection that got Session Present. Only what earlier connections left in the session is in doubt.
    connection: usize,
    pub(crate) connack: usize,
}

/// One filter of a SUBSCRIBE. If it was rejected, `withdrawn` equals `sent`.
#[derive(Debug)]
pub(crate) struct Subscription<'h> {
    pub(crate) session: usize,
    pub(crate) connection: usize,
    /// The requested QoS.
    pub(crate) requested_qos: u8,
    pub(crate) share: Option<&'h str>,
    pub(crate) filter: &'h str,
    full_filter: &'h str,
    pub(crate) no_local: bool,
    pub(crate) retained: RetainedRead,
    pub(crate) sent: usize,
    /// The event of the SUBACK, and the granted QoS.
    pub(crate) acked: Option<(usize, u8)>,
    /// The event from which the subscription is known to be in effect, if it was granted: its SUBACK, or the first
    /// visible effect of a later PUBLISH on the same connection.
    pub(crate) effective: Option<usize>,
    /// The event at which the client gave it up: an UNSUBSCRIBE, or another SUBSCRIBE to the same filter.
    pub(crate) withdrawn: Option<usize>,
    /// The event from which it may no longer be in effect: `withdrawn`, or an earlier [`HiddenExpiry`].
    pub(crate) until: Option<usize>,
}

/// One message that a client published.
#[derive(Debug)]
pub(crate) struct Publication<'h> {
    pub(crate) message: u64,
    /// The connection on which it was first sent.
    pub(crate) connection: usize,
    pub(crate) stream: usize,
    pub(crate) retain: bool,
    pub(crate) empty: bool,
    /// Whether it may be lost, because it has an expiry or its topic was denied at some time.
    pub(crate) expires: bool,
    pub(crate) sent: usize,
    /// The event from which delivery is guaranteed: PUBACK, PUBCOMP, PUBREC for a clean session, or [`EventKind::Taken`] for
    /// a publisher that did not wait for an acknowledgment.
    pub(crate) guaranteed: Option<usize>,
    /// The connection on which the client received that acknowledgment.
    pub(crate) acknowledged_on: Option<usize>,
    /// The connections on which it was retransmitted. A retransmission stores it again, even after [`EventKind::Taken`].
    retransmitted_on: Vec<usize>,
    /// The event after which it can no longer overwrite another retained value.
    pub(crate) done: Option<usize>,
    pub(crate) topic: &'h str,
    pub(crate) qos: u8,
}

/// The ordered messages of one publisher on one topic with one QoS. Each session is a separate publisher, and with QoS
/// 0 so is each connection.
#[derive(Debug)]
pub(crate) struct Stream<'h> {
    pub(crate) client: Arc<str>,
    pub(crate) topic: &'h str,
    pub(crate) qos: u8,
    pub(crate) publications: Vec<usize>,
}

/// One delivery of a message to a client.
#[derive(Debug)]
pub(crate) struct Arrival {
    pub(crate) session: usize,
    pub(crate) connection: usize,
    pub(crate) event: usize,
    pub(crate) message: u64,
    pub(crate) qos: u8,
    pub(crate) retain: bool,
    pub(crate) packet_id: Option<u16>,
    /// The publication, or `None` for a will or a message that no client published.
    pub(crate) publication: Option<usize>,
}

/// The state of a client at the current point in the history.
#[derive(Debug, Default)]
struct Client {
    connections: HashMap<u32, usize>,
    session: Option<usize>,
    /// Whether a session may exist that the client cannot be sure of, as after an unanswered CONNECT.
    may_have_session: bool,
    /// The first CONNECT since the last CONNACK.
    first_attempt: Option<usize>,
    queue_limit: Option<usize>,
    publications: HashMap<u16, usize>,
}

struct Indexer<'h> {
    index: HistoryIndex<'h>,
    options: CheckOptions,
    clients: HashMap<&'h str, Client>,
    /// The subscriptions of each pending SUBSCRIBE in order, by connection and packet ID.
    subscribes: HashMap<(usize, u16), Vec<usize>>,
    publishes: HashMap<(usize, u16), usize>,
    streams: HashMap<(usize, &'h str, u8), usize>,
    live: HashMap<(usize, &'h str), usize>,
    violations: Vec<Violation>,
}

impl<'h> HistoryIndex<'h> {
    /// Indexes a history, and returns the violations found along the way.
    pub(crate) fn build(history: &'h History, options: &CheckOptions) -> (Self, Vec<Violation>) {
        let mut indexer = Indexer {
            index: Self { events: &history.events, ..Self::default() },
            options: *options,
            clients: HashMap::new(),
            subscribes: HashMap::new(),
            publishes: HashMap::new(),
            streams: HashMap::new(),
            live: HashMap::new(),
            violations: Vec::new(),
        };
        for (position, event) in history.events.iter().enumerate() {
            indexer.event(position, event);
        }
        indexer.index.find_effective_events();
        indexer.index.find_subscription_ends();
        let denied = access::denied_topics(&history.events);
        for published in indexer.index.publications.iter_mut().filter(|it| denied.contains(it.topic)) {
            published.expires = true;
        }
        (indexer.index, indexer.violations)
    }

    pub(crate) fn publication_of(&self, message: u64) -> Option<usize> {
        self.publication_of.get(&message).copied()
    }

    /// Returns the first PUBREL for the packet ID of a delivery that follows it.
    pub(crate) fn release_of(&self, arrival: &Arrival) -> Option<usize> {
        let releases = self.releases.get(&(arrival.session, arrival.packet_id?))?;
        releases.get(releases.partition_point(|release| *release < arrival.event)).copied()
    }

    /// Returns whether the cluster may accept the CONNECT of `older` after that of `newer`. It may if the client has
    /// abandoned the older attempt, and that was delayed before it reached its node or is too recent to be refused.
    pub(crate) fn may_overtake(
        &self,
        older: &Connection,
        newer: &Connection,
        options: &CheckOptions,
    ) -> bool {
        if older.connack.is_some_and(|connack| connack < newer.connect) {
            return false;
        }
        let sent = self.at(older.connect) + options.in_flight_grace.max(options.clock_slack);
        older.is_connect_stalled
            || self.at(newer.connect) < sent + STALE_CLAIM_GAP
            || newer.connack.is_none_or(|connack| self.at(connack) < sent + STALE_CLAIM_AGE)
    }

    /// Sets `effective` for each subscription. A client's packets take effect in order, so any visible effect of a PUBLISH
    /// proves that an earlier SUBSCRIBE on its connection is in effect.
    fn find_effective_events(&mut self) {
        let mut first_effect: Vec<Option<usize>> = self.publications.iter().map(|it| it.guaranteed).collect();
        for arrival in &self.arrivals {
            if let Some(first_effect) =
                arrival.publication.and_then(|publication| first_effect.get_mut(publication))
            {
                *first_effect = Some(first_effect.map_or(arrival.event, |first| first.min(arrival.event)));
            }
        }
        let mut effects_by_connection: HashMap<usize, Vec<(usize, usize)>> = HashMap::new();
        for (publication, first_effect) in self.publications.iter().zip(first_effect) {
            let positions = first_effect.map(|first_effect| (publication.sent, first_effect));
            effects_by_connection.entry(publication.connection).or_default().extend(positions);
        }
        for sub in &mut self.subscriptions {
            let later_effects = effects_by_connection.get(&sub.connection).into_iter().flatten();
            let later_effects =
                later_effects.filter(|(sent, _)| *sent > sub.sent).map(|(_, first_effect)| *first_effect);
            sub.effective = later_effects.chain(sub.acked.map(|(acked, _)| acked)).min();
        }
    }

    /// Sets `until` for each subscription.
    fn find_subscription_ends(&mut self) {
        for sub in &mut self.subscriptions {
            let expiries = self.sessions[sub.session].hidden_expiries_after(sub.connection);
            sub.until = expiries.map(|expiry| expiry.attempt).chain(sub.withdrawn).min();
        }
    }

    pub(crate) fn at(&self, position: usize) -> Duration {
        self.events.get(position).map_or(Duration::ZERO, |event| event.at)
    }

    /// Counts what the history contains.
    pub(crate) fn counts(&self) -> Counts {
        let guaranteed = self.publications.iter().filter(|publication| publication.guaranteed.is_some());
        Counts {
            events: self.events.len(),
            connections: self.connections.iter().filter(|connection| connection.connack.is_some()).count(),
            published: self.publications.len(),
            acknowledged: guaranteed.count(),
            delivered: self.arrivals.len(),
            subscriptions: self.subscriptions.iter().filter(|sub| sub.acked.is_some()).count(),
            wills: self.connections.iter().filter(|connection| connection.will.is_some()).count(),
        }
    }
}

impl<'h> Indexer<'h> {
    fn event(&mut self, position: usize, event: &'h Event) {
        if let EventKind::Connect { clean, expiry, will } = &event.kind {
            return self.connect(position, event, *clean, *expiry, will.as_ref());
        }
        if let EventKind::DeclaredDown { node } = event.kind {
            let accepted = self.index.connections.iter_mut().filter(|it| it.connack.is_some());
            for connection in accepted.filter(|connection| connection.node == Some(node)) {
                connection.declared_down.get_or_insert(position);
            }
            return;
        }
        let client = self.clients.get(&*event.client);
        let Some(number) = client.and_then(|client| client.connections.get(&event.connection)).copied()
        else {
            return;
        };
        let connection = &mut self.index.connections[number];
        if event.kind.is_received() {
            connection.last_received = Some(position);
            if let Some(session) = connection.session {
                self.index.sessions[session].last_received = event.at;
            }
        }
        let is_request = matches!(event.kind, EventKind::Subscribe { .. } | EventKind::Publish { .. });
        if is_request && connection.connack.is_none() {
            connection.pipelined.push(position);
        }
        match &event.kind {
            EventKind::ConnAck { present, expiry } => {
                self.connack(position, number, *present, *expiry);
                self.adopt_pipelined(number);
            }
            EventKind::Subscribe { packet_id, filters } => {
                self.subscribe(position, number, *packet_id, filters)
            }
            EventKind::SubAck { packet_id, granted } => self.suback(position, number, *packet_id, granted),
            EventKind::Unsubscribe { filters } => self.unsubscribe(position, number, filters),
            EventKind::Publish { .. } => self.publish(position, number, event),
            EventKind::Acknowledged { packet_id, stage, success } if *success => {
                self.acknowledged(position, number, *packet_id, *stage);
            }
            EventKind::Delivered { .. } => self.delivered(position, number, event),
            EventKind::Released { packet_id } => {
                if let Some(session) = connection.session {
                    self.index.releases.entry((session, *packet_id)).or_default().push(position);
                }
            }
            EventKind::Stalled => connection.is_connect_stalled |= connection.connack.is_none(),
            EventKind::TakenOver => connection.taken_over = Some(position),
            EventKind::ReceiveMaximum(maximum) => connection.receive_maximum = Some(*maximum),
            EventKind::QueueLimit(limit) => {
                self.clients.entry(&event.client).or_default().queue_limit = Some(*limit);
            }
            EventKind::ConnectedTo { node } | EventKind::Probe { node } | EventKind::Witness { node } => {
                connection.node = Some(*node);
                connection.is_probe |= matches!(event.kind, EventKind::Probe { .. });
                connection.is_witness |= matches!(event.kind, EventKind::Witness { .. });
            }
            EventKind::End(ending) => self.end(position, number, *ending),
            EventKind::Taken => self.taken(position, number),
            EventKind::Drained => {
                connection.drained = Some(position);
                if let Some(session) = connection.session.map(|session| &mut self.index.sessions[session]) {
                    session.drained = session.ended.is_none().then_some(position);
                }
            }
            _ => {}
        }
    }

    fn connect(&mut self, position: usize, event: &'h Event, clean: bool, expiry: u32, will: Option<&Will>) {
        let client = self.clients.entry(&event.client).or_default();
        let mut replaces = None;
        if let Some(number) = client.session {
            let session = &mut self.index.sessions[number];
            // A clean session ends with its connection. A CONNECT with Clean Start or an expiry of 0 also ends the
            // existing session.
            if clean || session.expiry == 0 || expiry == 0 {
                session.ended = session.ended.or(Some(position));
                client.may_have_session |= session.expiry > 0;
                client.session = None;
                replaces = Some(number);
            } else {
                session.expiry = session.expiry.min(expiry);
            }
        }
        client.connections.insert(event.connection, self.index.connections.len());
        self.index.connections.push(Connection {
            client: Arc::clone(&event.client),
            connect: position,
            clean,
            expiry,
            will: will.cloned(),
            replaces,
            ..Connection::default()
        });
        // Until the CONNACK arrives, it is unknown whether a session was created. See `connack`.
        client.may_have_session |= expiry > 0;
        client.first_attempt.get_or_insert(position);
    }

    fn connack(&mut self, position: usize, number: usize, present: bool, expiry_override: Option<u32>) {
        let event = &self.index.events[position];
        let connection = &mut self.index.connections[number];
        connection.connack = Some(position);
        let replaced = connection.replaces.map(|session| &mut self.index.sessions[session]);
        if let Some(replaced) = replaced {
            replaced.gone = replaced.gone.or(Some(position));
        }
        let expiry = expiry_override.unwrap_or(connection.expiry);
        let Some(client) = self.clients.get_mut(&*connection.client) else { return };
        let before = client.session.take();
        let unanswered = client.first_attempt.take().filter(|attempt| *attempt < connection.connect);
        let mut report = |guarantee, description: &str| {
            self.violations.push(Violation {
                guarantee,
                kind: ViolationKind::Session,
                client: Arc::clone(&event.client),
                message: None,
                description: format!("{}: {description}", event.client),
                events: vec![connection.connect, position],
            });
        };
        let continued = match (present, before) {
            (true, _) if connection.clean => {
                report(Guarantee::P4, "Session Present was set after a clean start");
                None
            }
            (true, None) if !client.may_have_session => {
                report(Guarantee::P4, "Session Present was set, but no session existed");
                None
            }
            (true, None) => None,
            (true, Some(before)) => {
                let session = &mut self.index.sessions[before];
                if let Some(attempt) = unanswered
                    && session.may_have_expired(event.at + self.options.clock_slack)
                {
                    session.hidden_expiries.push(HiddenExpiry {
                        attempt,
                        connection: number,
                        connack: position,
                    });
                    session.last_received = event.at;
                }
                Some(before)
            }
            (false, Some(before)) => {
                let session = &mut self.index.sessions[before];
                // The CONNACK of the attempt that replaced the session may be late rather than lost.
                let may_have_expired = session.may_have_expired(event.at + self.options.clock_slack)
                    || session.hidden_expiries_after(number).next().is_some();
                if !may_have_expired && session.ended.is_none() {
                    report(Guarantee::P1, "the persistent session was lost");
                }
                session.ended = session.ended.or(Some(connection.connect));
                session.gone = session.gone.or(Some(position));
                None
            }
            (false, None) => None,
        };
        let session = continued.unwrap_or_else(|| {
            let client = Arc::clone(&event.client);
            self.index.sessions.push(Session {
                client,
                expiry,
                ended: None,
                gone: None,
                drained: None,
                queue_limit: None,
                last_received: event.at,
                hidden_expiries: Vec::new(),
            });
            self.index.sessions.len() - 1
        });
        self.index.sessions[session].expiry = expiry;
        self.index.sessions[session].queue_limit = client.queue_limit;
        connection.session = Some(session);
        client.session = Some(session);
        client.may_have_session = false;
    }

    /// Assigns the requests that preceded a CONNACK to the session that the connection turned out to have.
    fn adopt_pipelined(&mut self, number: usize) {
        let events = self.index.events;
        let Some(session) = self.index.connections[number].session else { return };
        for position in std::mem::take(&mut self.index.connections[number].pipelined) {
            match &events[position].kind {
                EventKind::Subscribe { packet_id, filters } => {
                    self.subscribe(position, number, *packet_id, filters);
                }
                EventKind::Publish { topic, qos: qos @ 1.., .. } => {
                    if let Some(&stream) = self.streams.get(&(number * 2 + 1, &**topic, *qos)) {
                        self.streams.entry((session * 2, topic, *qos)).or_insert(stream);
                    }
                }
                _ => {}
            }
        }
    }

    fn subscribe(&mut self, position: usize, number: usize, packet_id: u16, filters: &'h [Filter]) {
        let Some(session) = self.index.connections[number].session else { return };
        let mut subs = Vec::new();
        for sub in filters {
            let (share, filter) = topic::split_filter(&sub.filter);
            subs.push(self.index.subscriptions.len());
            self.end_subscription(session, &sub.filter, position);
            self.live.insert((session, &sub.filter), self.index.subscriptions.len());
            self.index.subscriptions.push(Subscription {
                session,
                connection: number,
                requested_qos: sub.qos,
                share,
                filter,
                full_filter: &sub.filter,
                no_local: sub.no_local,
                retained: sub.retained,
                sent: position,
                acked: None,
                effective: None,
                withdrawn: None,
                until: None,
            });
        }
        self.subscribes.insert((number, packet_id), subs);
    }

    fn end_subscription(&mut self, session: usize, filter: &str, position: usize) {
        if let Some(sub) = self.live.get(&(session, filter)) {
            self.index.subscriptions[*sub].withdrawn.get_or_insert(position);
        }
    }

    fn suback(&mut self, position: usize, number: usize, packet_id: u16, granted: &[Granted]) {
        let subs = self.subscribes.remove(&(number, packet_id)).unwrap_or_default();
        for (sub, granted) in subs.into_iter().zip(granted) {
            let subscription = &mut self.index.subscriptions[sub];
            match granted {
                Granted::QoS(qos) => subscription.acked = Some((position, *qos)),
                Granted::Refused => subscription.withdrawn = Some(subscription.sent),
            }
        }
    }

    fn unsubscribe(&mut self, position: usize, number: usize, filters: &[Arc<str>]) {
        let Some(session) = self.index.connections[number].session else { return };
        for filter in filters {
            self.end_subscription(session, filter, position);
        }
    }

    fn publish(&mut self, position: usize, number: usize, event: &'h Event) {
        let EventKind::Publish { message, packet_id, topic, qos, retain, empty, expires } = &event.kind
        else {
            return;
        };
        let publication = match self.index.publication_of(*message) {
            Some(known) => {
                self.index.publications[known].retransmitted_on.push(number);
                self.index.publications[known].done = None;
                known
            }
            None => {
                // Sessions get even publisher keys and connections get odd ones, so that they cannot collide.
                // Before its CONNACK, a client publishes in the session that it expects to resume.
                let expected = || self.clients.get(&*event.client)?.session;
                let session = self.index.connections[number].session.or_else(expected).filter(|_| *qos > 0);
                let publisher = session.map_or(number * 2 + 1, |session| session * 2);
                let stream = *self.streams.entry((publisher, topic, *qos)).or_insert_with(|| {
                    let client = Arc::clone(&event.client);
                    self.index.streams.push(Stream { client, topic, qos: *qos, publications: Vec::new() });
                    self.index.streams.len() - 1
                });
                let publication = self.index.publications.len();
                self.index.streams[stream].publications.push(publication);
                self.index.publications.push(Publication {
                    message: *message,
                    connection: number,
                    stream,
                    retain: *retain,
                    empty: *empty,
                    expires: *expires,
                    sent: position,
                    guaranteed: None,
                    acknowledged_on: None,
                    retransmitted_on: Vec::new(),
                    done: None,
                    topic,
                    qos: *qos,
                });
                self.index.publication_of.insert(*message, publication);
                publication
            }
        };
        if let (Some(packet_id), Some(client)) = (*packet_id, self.clients.get_mut(&*event.client)) {
            self.publishes.insert((number, packet_id), publication);
            client.publications.insert(packet_id, publication);
        }
    }

    fn acknowledged(&mut self, position: usize, number: usize, packet_id: u16, stage: Stage) {
        self.index.connections[number].first_acknowledged.get_or_insert(position);
        let connection = &self.index.connections[number];
        let on_connection = self.publishes.get(&(number, packet_id));
        // A retransmitted PUBREL has no PUBLISH on its own connection, so fall back to the client's earlier ones.
        let client = || self.clients.get(&*connection.client)?.publications.get(&packet_id);
        let Some(publication) = on_connection.or_else(client) else { return };
        let session = connection.session.map(|session| &self.index.sessions[session]);
        let sent_on = self.index.publications[*publication].last_connection();
        // A session that has lost the message still answers its PUBREL.
        if stage == Stage::PubComp && session.is_some_and(|it| it.may_be_replaced_between(sent_on, number)) {
            return;
        }
        let transient = session.is_some_and(|session| session.expiry == 0);
        if stage != Stage::PubRec || transient {
            let publication = &mut self.index.publications[*publication];
            publication.guaranteed = publication.guaranteed.or(Some(position));
            publication.acknowledged_on.get_or_insert(number);
            publication.done = publication.done.or(Some(position));
        }
    }

    /// Treats the unanswered packets of a connection as acknowledged. QoS 2 messages are excluded, because the server
    /// may not take ownership of them until PUBREL.
    fn taken(&mut self, position: usize, number: usize) {
        for publication in self.index.publications.iter_mut().filter(|publication| publication.qos < 2) {
            if publication.connection == number {
                publication.guaranteed = publication.guaranteed.or(Some(position));
            }
            if publication.last_connection() == number {
                publication.done = publication.done.or(Some(position));
            }
        }
        let subs = self.index.subscriptions.iter_mut().filter(|sub| sub.connection == number);
        for sub in subs.filter(|sub| sub.withdrawn.is_none_or(|withdrawn| withdrawn > sub.sent)) {
            sub.acked = sub.acked.or(Some((position, sub.requested_qos)));
        }
    }

    fn delivered(&mut self, position: usize, number: usize, event: &'h Event) {
        let EventKind::Delivered { message, qos, retain, packet_id, topic, .. } = &event.kind else { return };
        let Some(session) = self.index.connections[number].session else { return };
        let publication = self.index.publication_of(*message);
        if let Some(published) = publication.map(|publication| &self.index.publications[publication])
            && published.topic != &**topic
        {
            self.violations.push(Violation {
                guarantee: Guarantee::P1,
                kind: ViolationKind::Forged,
                client: Arc::clone(&event.client),
                message: Some(*message),
                description: format!(
                    "message {message} was published on {} but delivered on {topic}",
                    published.topic
                ),
                events: vec![published.sent, position],
            });
        }
        self.index.arrivals.push(Arrival {
            session,
            connection: number,
            event: position,
            message: *message,
            qos: *qos,
            retain: *retain,
            packet_id: *packet_id,
            publication,
        });
    }

    fn end(&mut self, position: usize, number: usize, ending: Ending) {
        let connection = &mut self.index.connections[number];
        connection.ended = Some((position, ending));
        let Some(client) = self.clients.get_mut(&*connection.client) else { return };
        // The end of a connection to an earlier session does not affect the current one.
        let Some(current) = connection.session.filter(|session| client.session == Some(*session)) else {
            return;
        };
        let session = &mut self.index.sessions[current];
        if let Ending::Disconnected { expiry: Some(expiry), .. } = ending
            && session.expiry > 0
        {
            session.expiry = session.expiry.min(expiry);
            // The broker may or may not have read the DISCONNECT, so the session may outlive the new expiry.
            client.may_have_session = true;
        }
        if session.expiry == 0 {
            session.ended = session.ended.or(Some(position));
            session.gone = session.gone.or(Some(position));
            client.session = None;
        }
    }
}

impl Session {
    fn may_have_expired(&self, at: Duration) -> bool {
        self.expiry != u32::MAX
            && at.saturating_sub(self.last_received) >= Duration::from_secs(self.expiry.into())
    }

    /// Returns the points at which the session may have lost what a connection left in it.
    pub(crate) fn hidden_expiries_after(&self, connection: usize) -> impl Iterator<Item = &HiddenExpiry> {
        self.hidden_expiries.iter().filter(move |expiry| expiry.connection > connection)
    }

    /// Returns whether a [`HiddenExpiry`] separates two connections.
    pub(crate) fn may_be_replaced_between(&self, older: usize, newer: usize) -> bool {
        self.hidden_expiries_after(older).any(|expiry| expiry.connection <= newer)
    }

    /// Returns whether the session is persistent.
    pub(crate) fn is_durable(&self) -> bool {
        self.expiry > 0
    }
}

impl Publication<'_> {
    /// Returns the connections on which it was sent, in order.
    pub(crate) fn connections(&self) -> impl Iterator<Item = usize> {
        std::iter::once(self.connection).chain(self.retransmitted_on.iter().copied())
    }

    pub(crate) fn last_connection(&self) -> usize {
        self.retransmitted_on.last().copied().unwrap_or(self.connection)
    }
}

impl Subscription<'_> {
    /// Returns the filter as it was sent, including any `$share` or `$exclusive` prefix.
    pub(crate) fn full_filter(&self) -> &str {
        self.full_filter
    }

    /// Returns whether the subscription was in effect when a message was published: it was already known to be, or it
    /// was sent earlier on the same connection.
    pub(crate) fn precedes(&self, published: &Publication<'_>) -> bool {
        self.effective.is_some_and(|effective| effective < published.sent)
            || (self.connection == published.connection && self.sent < published.sent)
    }

    /// Returns whether the filter matches a topic.
    pub(crate) fn matches(&self, topic: &str) -> bool {
        topic::matches(self.filter, topic)
    }
}
