//! Checks P9 across connections: once a connection has had a message acknowledged, nothing of its client's earlier
//! connections or abandoned attempts takes effect.
//!
//! Four observations prove that something did:
//!
//! * A subscriber receives a will after a message that a later connection published on the will's topic.
//! * A subscriber receives a copy of an earlier connection's message after such a message. During a fault, this is
//!   allowed until the node that routed the copy is [declared down](crate::EventKind::DeclaredDown).
//! * A new subscriber reads a retained value that a later connection, or the connection's own will, has replaced.
//! * A connection is [taken over](crate::EventKind::TakenOver) although its client has made no further attempt.
//!
//! An attempt that the cluster cannot tell from its successor is exempt: see [`HistoryIndex::may_overtake`]. If an
//! attempt deletes a session or repeats a QoS 2 message, the other modules report that. Start at [`check`].

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use crate::history::{CheckOptions, EventKind};
use crate::index::{Arrival, Connection, HistoryIndex, Publication, Subscription};
use crate::report::{Guarantee, Violation, ViolationKind};

/// How long a shard may take to learn that a node was declared down, once the nodes know it.
const FENCE_PROPAGATION: Duration = Duration::from_secs(1);

/// Finds effects of connections that had been superseded.
pub(crate) fn check(index: &HistoryIndex<'_>, options: &CheckOptions) -> Vec<Violation> {
    let checker = Checker::new(index, options);
    let mut violations = checker.late_deliveries();
    violations.extend(checker.replaced_retained_values());
    violations.extend(index.connections.iter().filter_map(|connection| checker.late_takeover(connection)));
    violations
}

struct Checker<'a, 'h> {
    index: &'a HistoryIndex<'h>,
    options: &'a CheckOptions,
    /// The connection of each will, by its message number.
    wills: HashMap<u64, usize>,
    subscriptions: HashMap<usize, Vec<&'a Subscription<'h>>>,
    first_fault: usize,
}

/// A will or a publication, as far as its order is concerned.
#[derive(Clone, Copy)]
struct Source<'a, 'h> {
    /// The last connection that carried it.
    connection: usize,
    topic: &'a str,
    publication: Option<&'a Publication<'h>>,
}

impl<'a, 'h> Checker<'a, 'h> {
    fn new(index: &'a HistoryIndex<'h>, options: &'a CheckOptions) -> Self {
        let connections = index.connections.iter().enumerate();
        let wills = connections.filter_map(|(number, it)| Some((it.will.as_ref()?.message, number)));
        let mut subscriptions: HashMap<_, Vec<_>> = HashMap::new();
        index.subscriptions.iter().for_each(|sub| subscriptions.entry(sub.session).or_default().push(sub));
        let first_fault = index.events.iter().position(|event| matches!(event.kind, EventKind::Fault(_)));
        let first_fault = first_fault.unwrap_or(usize::MAX);
        Self { index, options, wills: wills.collect(), subscriptions, first_fault }
    }

    fn source(&self, arrival: &Arrival) -> Option<Source<'a, 'h>> {
        if let Some(published) = arrival.publication.map(|number| &self.index.publications[number]) {
            let connection = published.last_connection();
            return Some(Source { connection, topic: published.topic, publication: Some(published) });
        }
        let connection = *self.wills.get(&arrival.message)?;
        let topic = &self.index.connections[connection].will.as_ref()?.topic;
        Some(Source { connection, topic, publication: None })
    }

    fn client(&self, connection: usize) -> &'a str {
        &self.index.connections[connection].client
    }

    fn matching(&self, session: usize, topic: &str) -> impl Iterator<Item = &'a Subscription<'h>> {
        self.subscriptions.get(&session).into_iter().flatten().copied().filter(move |sub| sub.matches(topic))
    }

    /// Returns whether `successor` was acknowledged on its first connection, and the cluster must have put that
    /// connection after `older`.
    fn supersedes(&self, successor: &Publication<'_>, older: usize) -> bool {
        let connections = &self.index.connections;
        older < successor.connection
            && successor.acknowledged_on == Some(successor.connection)
            && !self.index.may_overtake(&connections[older], &connections[successor.connection], self.options)
    }

    /// Returns whether a delivery has an order with the messages of later connections. At QoS 0, only a will has one.
    fn is_ordered(&self, arrival: &Arrival) -> bool {
        let will = self.wills.get(&arrival.message).and_then(|it| self.index.connections[*it].will.as_ref());
        !arrival.retain && (arrival.qos > 0 || will.is_some_and(|will| will.qos == 0))
    }

    /// Finds live deliveries that follow a message of a later connection.
    fn late_deliveries(&self) -> Vec<Violation> {
        let index = self.index;
        // The last acknowledged publication and its arrival, by session, publishing client and topic, and by whether it
        // belongs to the publisher's session.
        let mut newest: HashMap<(_, bool), (&Publication<'_>, usize)> = HashMap::new();
        // The last PUBLISH whose message has arrived, by session and connection.
        let mut progress: HashMap<(usize, u32), usize> = HashMap::new();
        let mut seen = HashSet::new();
        let mut violations = Vec::new();
        for arrival in index.arrivals.iter().filter(|arrival| self.is_ordered(arrival)) {
            let Some(source) = self.source(arrival) else { continue };
            let event = &index.events[arrival.event];
            let is_first = seen.insert((arrival.session, arrival.message));
            let is_redelivery = !is_first && matches!(event.kind, EventKind::Delivered { dup: true, .. });
            let progress = progress.entry((arrival.session, event.connection)).or_default();
            let key = (arrival.session, self.client(source.connection), source.topic);
            let mut successors =
                [false, true].into_iter().filter_map(|kind| newest.get(&(key, kind)).copied());
            let overtaken = successors.find(|&(successor, received)| {
                event.connection >= index.events[received].connection
                    && match source.publication {
                        Some(copy) => self.is_stale_copy(copy, successor, arrival.event, *progress),
                        None => is_first && self.supersedes(successor, source.connection),
                    }
            });
            if let Some((successor, received)) = overtaken
                && !is_redelivery
                && self.matching(arrival.session, source.topic).all(|sub| sub.share.is_none())
            {
                let outcome = format!("arrived after message {} of a later connection", successor.message);
                violations.push(self.violation(arrival, source, &outcome, [successor.sent, received]));
            }
            let Some(published) = source.publication else { continue };
            *progress = published.sent.max(*progress);
            let key = (key, self.is_in_session(published));
            if published.acknowledged_on == Some(published.connection)
                && newest.get(&key).is_none_or(|(newest, _)| newest.sent < published.sent)
            {
                newest.insert(key, (published, arrival.event));
            }
        }
        violations
    }

    /// Returns whether a message belongs to its publisher's session, and is published when any connection releases it. It has
    /// no order with the QoS 1 messages of that connection, including those that the connection retransmits.
    fn is_in_session(&self, published: &Publication<'_>) -> bool {
        published.qos == 2 && self.index.connections[published.connection].expiry > 0
    }

    /// Returns whether no connection can still have delivered `copy` after `successor`. It arrived at the event
    /// `arrival`, behind a message that was published at the event `progress`.
    fn is_stale_copy(
        &self,
        copy: &Publication<'_>,
        successor: &Publication<'_>,
        arrival: usize,
        progress: usize,
    ) -> bool {
        let index = self.index;
        let was_accepted = copy.guaranteed.is_some_and(|guaranteed| guaranteed < successor.sent);
        let is_fenced = |connection: usize| {
            let declared_down = index.connections[connection].declared_down;
            declared_down.is_some_and(|down| index.at(down) + FENCE_PROPAGATION < index.at(progress))
        };
        let is_excluded = |connection: usize| {
            (connection == successor.connection && !self.is_in_session(successor))
                || (self.supersedes(successor, connection)
                    && (arrival < self.first_fault
                        || is_fenced(connection)
                        || (was_accepted && copy.acknowledged_on == Some(connection))))
        };
        copy.connection < successor.connection
            && !self.is_in_session(copy)
            && copy.connections().all(is_excluded)
    }

    /// Finds retained deliveries of values that had been replaced before the SUBSCRIBE.
    fn replaced_retained_values(&self) -> Vec<Violation> {
        let index = self.index;
        let mut values: HashMap<&str, Vec<&Publication<'_>>> = HashMap::new();
        for published in index.publications.iter().filter(|published| published.retain) {
            values.entry(published.topic).or_default().push(published);
        }
        // The first delivery of each connection's will. A retained message is stored before it is routed.
        let mut fired: HashMap<usize, usize> = HashMap::new();
        let mut violations = Vec::new();
        for arrival in &index.arrivals {
            let Some(source) = self.source(arrival) else { continue };
            if source.publication.is_none() {
                fired.entry(source.connection).or_insert(arrival.event);
            }
            let first = arrival.retain.then(|| self.matching(arrival.session, source.topic).next());
            let Some(read) = first.flatten().map(|sub| sub.sent) else { continue };
            let values = values.get(source.topic).map_or(&[][..], Vec::as_slice);
            if let Some(successor) = self.replacing_value(source, values, read) {
                let outcome =
                    format!("was retained after message {} of a later connection", successor.message);
                violations.push(self.violation(arrival, source, &outcome, [successor.sent, read]));
            } else if let Some(&will) = fired.get(&source.connection).filter(|will| **will < read)
                && self.is_replaced_by_will(source)
            {
                let outcome = "was retained after the will of that connection";
                violations.push(self.violation(arrival, source, outcome, [will, read]));
            }
        }
        violations
    }

    /// Returns a value of a later connection that was stored before the event `read`, and that `source` cannot have
    /// overwritten. A late message can overwrite a deletion, or the value of another client.
    fn replacing_value(
        &self,
        source: Source<'_, '_>,
        values: &[&'a Publication<'h>],
        read: usize,
    ) -> Option<&'a Publication<'h>> {
        let is_own =
            |value: &Publication<'_>| self.client(value.connection) == self.client(source.connection);
        let is_protected = |published: &Publication<'_>| {
            published.qos < 2 && values.iter().all(|value| is_own(value) && !value.empty)
        };
        if !source.publication.is_none_or(is_protected) {
            return None;
        }
        values.iter().copied().find(|value| {
            value.guaranteed.is_some_and(|stored| stored < read)
                && is_own(value)
                && self.supersedes(value, source.connection)
                && source.publication.is_none_or(|it| it.connections().all(|old| self.supersedes(value, old)))
        })
    }

    /// Returns whether `source` is a message that the retained will of its only connection must have replaced.
    fn is_replaced_by_will(&self, source: Source<'_, '_>) -> bool {
        let will = self.index.connections[source.connection].will.as_ref();
        source.publication.is_some_and(|it| it.qos < 2 && it.connection == source.connection)
            && will.is_some_and(|will| will.retain && *will.topic == *source.topic)
    }

    /// Reports a connection that can only have been taken over by an attempt that its client had abandoned.
    fn late_takeover(&self, connection: &Connection) -> Option<Violation> {
        let taken_over = connection.taken_over?;
        let accepted = connection.first_acknowledged.filter(|accepted| *accepted < taken_over)?;
        let is_explained = self.index.connections.iter().any(|other| {
            other.client == connection.client
                && match other.connect.cmp(&connection.connect) {
                    std::cmp::Ordering::Less => self.index.may_overtake(other, connection, self.options),
                    std::cmp::Ordering::Equal => false,
                    std::cmp::Ordering::Greater => other.connect < taken_over,
                }
        });
        (!is_explained).then(|| Violation {
            guarantee: Guarantee::P9,
            kind: ViolationKind::Superseded,
            client: Arc::clone(&connection.client),
            message: None,
            description: format!(
                "{}: an abandoned attempt took over its newest connection",
                connection.client
            ),
            events: vec![connection.connect, accepted, taken_over],
        })
    }

    fn violation(
        &self,
        arrival: &Arrival,
        source: Source<'_, '_>,
        outcome: &str,
        evidence: [usize; 2],
    ) -> Violation {
        let client = &self.index.sessions[arrival.session].client;
        let connection = &self.index.connections[source.connection];
        let (label, sent) =
            source.publication.map_or(("will", connection.connect), |it| ("message", it.sent));
        let mut events = [&evidence[..], &[sent, arrival.event]].concat();
        events.sort_unstable();
        Violation {
            guarantee: Guarantee::P9,
            kind: ViolationKind::Superseded,
            client: Arc::clone(client),
            message: Some(arrival.message),
            description: format!(
                "{client}: {label} {} of {} on {} {outcome}",
                arrival.message, connection.client, source.topic
            ),
            events,
        }
    }
}
