//! Checks P15: ready nodes answer in time, and a short interruption closes no connection.
//!
//! The guarantee has three clauses:
//!
//! 1. While a majority of every group is healthy and connected, every node that stays ready completes CONNECT,
//!    SUBSCRIBE and PUBLISH within 5 s. This is checked for the requests of [probes](EventKind::Probe). The time starts
//!    again whenever these conditions return, so a request that hangs after an outage is found too. A fault that
//!    leaves only a slow majority can set [its own limit](crate::Impairment::max_wait).
//! 2. Acknowledgments that depend on a clean session of a suspended node, and those ordered behind them, may take the
//!    failure timeout plus 5 s. Clients cannot see a suspension, so every node that is not ready counts as suspended.
//! 3. A single interruption shorter than the failure timeout closes no established connection and publishes no will.
//!    This is checked for [witnesses](EventKind::Witness). A single node must survive any number of interruptions, of
//!    any length.
//!
//! A harness records [`EventKind::Readiness`] for each node, and [`EventKind::Impaired`] and [`EventKind::Repaired`]
//! for each fault. [`readiness`] checks that enough nodes stay ready. Start at [`check`].

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use crate::history::{CheckOptions, Ending, EventKind, Granted, Stage};
use crate::index::HistoryIndex;
use crate::readiness;
use crate::report::{Guarantee, Violation, ViolationKind};
use crate::timeline::{Period, Timeline};

/// How long a ready node may take to complete a request.
pub(crate) const BOUND: Duration = Duration::from_secs(5);
/// How long before its process stopped a node can take a pause to have begun.
const BEFORE_PAUSE: Duration = Duration::from_millis(400);
/// How long after a pause a node takes a new CONNECT to have waited in it.
const AFTER_PAUSE: Duration = Duration::from_millis(200);

/// Finds slow and failed requests of probes, and witnesses that lost their connection.
pub(crate) fn check(index: &HistoryIndex<'_>, options: &CheckOptions) -> Vec<Violation> {
    let checker = Checker {
        index,
        options,
        timeline: Timeline::build(index.events),
        observed: Observations::collect(index),
    };
    let requests = checker.observed.requests.iter().filter_map(|request| checker.check_request(request));
    let witnesses = checker.observed.witnesses.iter().flat_map(|witness| checker.check_witness(*witness));
    requests.chain(witnesses).chain(readiness::check(index)).collect()
}

/// A CONNECT, a SUBSCRIBE, or a PUBLISH with QoS 1 or 2, that a probe sent.
#[derive(Debug)]
struct Request {
    connection: usize,
    node: u64,
    sent: usize,
    /// The event that completed it, or that ended its connection.
    ended: Option<usize>,
    has_failed: bool,
}

/// What the probes and witnesses did. Connections are identified as in [`HistoryIndex`].
#[derive(Debug, Default)]
struct Observations {
    /// The requests, in the order in which they were sent.
    requests: Vec<Request>,
    /// The open requests of each probe, by packet ID. A CONNECT has the ID 0.
    pending: HashMap<usize, BTreeMap<u16, usize>>,
    witnesses: Vec<usize>,
    /// The node of each probe and witness.
    nodes: HashMap<usize, u64>,
}

impl Observations {
    fn collect(index: &HistoryIndex<'_>) -> Self {
        let mut observed = Self::default();
        let mut numbers: HashMap<(&str, u32), usize> = HashMap::new();
        let mut connections = 0..index.connections.len();
        for (position, event) in index.events.iter().enumerate() {
            let key = (&*event.client, event.connection);
            if matches!(event.kind, EventKind::Connect { .. }) {
                numbers.extend(connections.next().map(|number| (key, number)));
            } else if let Some(&connection) = numbers.get(&key) {
                observed.add(index, connection, position);
            }
        }
        observed
    }

    fn add(&mut self, index: &HistoryIndex<'_>, connection: usize, position: usize) {
        match &index.events[position].kind {
            EventKind::Probe { node } => {
                self.nodes.insert(connection, *node);
                self.pending.insert(connection, BTreeMap::new());
                self.begin(connection, 0, index.connections[connection].connect);
            }
            EventKind::Witness { node } => {
                self.nodes.insert(connection, *node);
                self.witnesses.push(connection);
            }
            EventKind::Subscribe { packet_id, .. }
            | EventKind::Publish { packet_id: Some(packet_id), .. } => {
                self.begin(connection, *packet_id, position);
            }
            EventKind::ConnAck { .. } => self.end(connection, 0, position, false),
            EventKind::Refused { .. } => self.end(connection, 0, position, true),
            EventKind::SubAck { packet_id, granted } => {
                self.end(connection, *packet_id, position, granted.contains(&Granted::Refused));
            }
            EventKind::Acknowledged { packet_id, stage, success } if *stage != Stage::PubRec || !success => {
                self.end(connection, *packet_id, position, !success);
            }
            EventKind::End(ending) => {
                for request in self.pending.remove(&connection).unwrap_or_default().into_values() {
                    self.requests[request].ended = Some(position);
                    self.requests[request].has_failed = *ending == Ending::Lost;
                }
            }
            _ => {}
        }
    }

    fn begin(&mut self, connection: usize, packet_id: u16, sent: usize) {
        if let (Some(pending), Some(&node)) = (self.pending.get_mut(&connection), self.nodes.get(&connection))
        {
            pending.insert(packet_id, self.requests.len());
            self.requests.push(Request { connection, node, sent, ended: None, has_failed: false });
        }
    }

    fn end(&mut self, connection: usize, packet_id: u16, position: usize, has_failed: bool) {
        if let Some(request) = self.pending.get_mut(&connection).and_then(|open| open.remove(&packet_id)) {
            self.requests[request].ended = Some(position);
            self.requests[request].has_failed = has_failed;
        }
    }
}

struct Checker<'a, 'h> {
    index: &'a HistoryIndex<'h>,
    options: &'a CheckOptions,
    timeline: Timeline,
    observed: Observations,
}

impl Checker<'_, '_> {
    fn check_request(&self, request: &Request) -> Option<Violation> {
        let wait = self.wait(request);
        let served = self.timeline.longest_service(request.node, &wait);
        let (kind, outcome) = if served > BOUND && served > self.bound(request) {
            (ViolationKind::Slow, format!("left a request unanswered for {served:?}"))
        } else if let Some(limit) =
            self.timeline.max_wait(wait.start).filter(|limit| wait.end > wait.start + *limit)
        {
            (ViolationKind::Slow, format!("left a request unanswered for more than {limit:?}"))
        } else if request.has_failed && self.stayed_ready(request) && !self.may_look_stale(request) {
            (ViolationKind::Failed, "failed a request".to_owned())
        } else {
            return None;
        };
        let client = &self.index.connections[request.connection].client;
        Some(Violation {
            guarantee: Guarantee::P15,
            kind,
            client: Arc::clone(client),
            message: None,
            description: format!(
                "{client}: node {} {outcome}, although it was ready and every group had a majority",
                request.node
            ),
            events: [request.sent].into_iter().chain(request.ended).collect(),
        })
    }

    /// Returns the period for which a request was open. One that never ended was open until the end of the history.
    fn wait(&self, request: &Request) -> Period {
        let last = self.index.events.len().saturating_sub(1);
        self.index.at(request.sent)..self.index.at(request.ended.unwrap_or(last))
    }

    /// Returns whether the conditions of the first clause held for all the time that a request had. A node may fail a
    /// request shortly before it reports that it is not ready.
    fn stayed_ready(&self, request: &Request) -> bool {
        let wait = self.wait(request);
        let end = wait.end.max(wait.start + BOUND);
        self.timeline.longest_service(request.node, &(wait.start..end)) == end.saturating_sub(wait.start)
    }

    /// Returns whether a request is a CONNECT that was refused because a pause of its node hides whether it is newer than
    /// another connection of its client. That is a known limitation, which `docs/internals/connection-order.md` bounds.
    fn may_look_stale(&self, request: &Request) -> bool {
        let was_unready = |period| self.timeline.was_unready(Some(request.node), &period);
        let sent = self.index.at(request.sent);
        let client = &self.index.connections[request.connection].client;
        let mut connections = self.index.connections.iter().filter(|other| other.client == *client);
        request.ended.is_some_and(|ended| matches!(self.index.events[ended].kind, EventKind::Refused { .. }))
            && was_unready(sent.saturating_sub(AFTER_PAUSE)..sent)
            && connections.any(|other| {
                let connect = self.index.at(other.connect);
                other
                    .connack
                    .is_some_and(|connack| was_unready(connect..self.index.at(connack) + BEFORE_PAUSE))
            })
    }

    /// Returns how long a request may take.
    fn bound(&self, request: &Request) -> Duration {
        let mut open = self.observed.requests.iter().filter(|other| {
            other.connection == request.connection
                && other.sent <= request.sent
                && other.ended.is_none_or(|ended| ended > request.sent)
        });
        if open.any(|other| self.may_wait_for_suspended_node(other)) {
            self.options.failure_timeout + BOUND
        } else {
            BOUND
        }
    }

    /// Returns whether a request is a PUBLISH that may have to wait for a clean session of a suspended node. Such a
    /// node keeps the routes of sessions that have ended for their clients, so every earlier subscription counts.
    fn may_wait_for_suspended_node(&self, request: &Request) -> bool {
        let EventKind::Publish { topic, .. } = &self.index.events[request.sent].kind else {
            return false;
        };
        let is_durable = |session: usize| self.index.sessions[session].is_durable();
        let wait = self.wait(request);
        self.index.subscriptions.iter().any(|sub| {
            !is_durable(sub.session)
                && request.ended.is_none_or(|ended| sub.sent < ended)
                && sub.matches(topic)
                && self.timeline.was_unready(self.observed.nodes.get(&sub.connection).copied(), &wait)
        })
    }

    fn check_witness(&self, witness: usize) -> Vec<Violation> {
        let connection = &self.index.connections[witness];
        let Some(connack) = connection.connack else { return Vec::new() };
        let violation = |kind, message, outcome: &str, position| Violation {
            guarantee: Guarantee::P15,
            kind,
            client: Arc::clone(&connection.client),
            message,
            description: format!(
                "{}: {outcome}, although nothing worse than a short interruption had happened",
                connection.client
            ),
            events: vec![connack, position],
        };
        let mut violations = Vec::new();
        if let Some((ended, Ending::Lost)) = connection.ended {
            let at = self.index.at(ended);
            if !self.timeline.may_close(&(at..at), self.options) {
                violations.push(violation(ViolationKind::Closed, None, "its connection was closed", ended));
            }
        }
        let will = connection.will.as_ref().map(|will| will.message);
        if let Some(arrival) = self.index.arrivals.iter().find(|arrival| Some(arrival.message) == will) {
            // A will can be delivered long after it was published, so any fault during the connection may explain it.
            let until = connection.ended.map_or(arrival.event, |(ended, _)| ended.min(arrival.event));
            if !self.timeline.may_close(&(self.index.at(connack)..self.index.at(until)), self.options) {
                violations.push(violation(
                    ViolationKind::WillWrong,
                    will,
                    "its will was published",
                    arrival.event,
                ));
            }
        }
        violations
    }
}
