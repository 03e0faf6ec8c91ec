//! Checks P14: the `connected` and `disconnected` events of each client are complete and in order.
//!
//! An observer is a client that subscribes to [`PRESENCE_FILTER`] and keeps that subscription in a persistent session.
//! It may receive an event again, so only the first copy counts. A connection whose CONNECT precedes the observer's SUBACK
//! may lack its `connected` event. Start at [`check`].

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use crate::history::{Event, EventKind, Granted, Presence};
use crate::report::{Guarantee, Violation, ViolationKind};

/// The filter that makes a client an observer of presence events.
pub const PRESENCE_FILTER: &str = "$events/+/#";

/// What one client did, and what the observer was told about it. Numbers are positions in the history.
#[derive(Debug, Default)]
struct Subject {
    /// Its connection attempts, by their number.
    attempts: BTreeMap<u32, Attempt>,
    /// The first copy of each event, in the order of arrival.
    reports: Vec<Reported>,
}

#[derive(Debug)]
struct Attempt {
    connect: usize,
    /// Session Present, if the client received a CONNACK.
    present: Option<bool>,
    has_ended: bool,
}

#[derive(Debug, Clone, Copy)]
struct Reported {
    position: usize,
    epoch: u64,
    presence: Presence,
}

/// The kind of a violation, its description and its evidence.
type Finding = (ViolationKind, String, Vec<usize>);

/// Compares what each observer received with the connections of all clients.
pub(crate) fn check(events: &[Event]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (observer, subscribed) in observers(events) {
        let is_drained = |event: &Event| event.client == *observer && event.kind == EventKind::Drained;
        let drained = events.iter().position(is_drained);
        for (client, subject) in subjects(&events[..drained.unwrap_or(events.len())], observer) {
            let finding = subject.check_order().or_else(|| subject.check_pairs(subscribed));
            let finding = finding.or_else(|| subject.check_connections(subscribed, drained?));
            violations.extend(finding.map(|(kind, description, events)| Violation {
                guarantee: Guarantee::P14,
                kind,
                client: Arc::clone(client),
                message: None,
                description: format!("{client}: {description}"),
                events,
            }));
        }
    }
    violations
}

/// Returns the observers, each with the position of its first successful SUBACK.
fn observers(events: &[Event]) -> BTreeMap<&Arc<str>, usize> {
    let mut requests = HashSet::new();
    let mut observers = BTreeMap::new();
    for (position, Event { client, connection, kind, .. }) in events.iter().enumerate() {
        match kind {
            EventKind::Subscribe { packet_id, filters }
                if filters.iter().any(|filter| &*filter.filter == PRESENCE_FILTER) =>
            {
                requests.insert((client, connection, packet_id));
            }
            EventKind::SubAck { packet_id, granted }
                if requests.contains(&(client, connection, packet_id))
                    && !granted.contains(&Granted::Refused) =>
            {
                observers.entry(client).or_insert(position);
            }
            _ => {}
        }
    }
    observers
}

fn subjects<'h>(events: &'h [Event], observer: &str) -> BTreeMap<&'h Arc<str>, Subject> {
    let mut subjects: BTreeMap<_, Subject> = BTreeMap::new();
    let mut seen = HashSet::new();
    for (position, event) in events.iter().enumerate() {
        match &event.kind {
            // A Socket.IO client does not have the ID of its socket in the history, so that has events but no attempts.
            EventKind::Connect { will: Some(will), .. } if will.topic.starts_with("$io/") => {}
            EventKind::Connect { .. } => {
                let attempt = Attempt { connect: position, present: None, has_ended: false };
                subjects.entry(&event.client).or_default().attempts.insert(event.connection, attempt);
            }
            EventKind::ConnAck { .. } | EventKind::End(_) => {
                let subject = subjects.get_mut(&event.client);
                match (subject.and_then(|subject| subject.attempts.get_mut(&event.connection)), &event.kind) {
                    (Some(attempt), EventKind::ConnAck { present, .. }) => attempt.present = Some(*present),
                    (Some(attempt), _) => attempt.has_ended = true,
                    (None, _) => {}
                }
            }
            EventKind::PresenceReceived { client, epoch, presence }
                if &*event.client == observer && seen.insert((client, epoch, presence)) =>
            {
                let reported = Reported { position, epoch: *epoch, presence: *presence };
                subjects.entry(client).or_default().reports.push(reported);
            }
            _ => {}
        }
    }
    subjects
}

impl Reported {
    fn is_connected(self) -> bool {
        self.presence != Presence::Disconnected
    }
}

impl Subject {
    fn pairs(&self) -> impl Iterator<Item = (Reported, Reported)> {
        self.reports.iter().copied().zip(self.reports.iter().copied().skip(1))
    }

    /// Checks that epochs increase, and that `connected` comes first within one.
    fn check_order(&self) -> Option<Finding> {
        let rank = |report: Reported| (report.epoch, !report.is_connected());
        let (one, next) = self.pairs().find(|(one, next)| rank(*one) >= rank(*next))?;
        let description = format!(
            "{:?} of epoch {} arrived after {:?} of epoch {}",
            next.presence, next.epoch, one.presence, one.epoch
        );
        Some((ViolationKind::Reordered, description, vec![one.position, next.position]))
    }

    /// Checks that events, which are known to be in order, alternate.
    fn check_pairs(&self, subscribed: usize) -> Option<Finding> {
        if let Some((one, next)) =
            self.pairs().find(|(one, next)| one.is_connected() && one.epoch != next.epoch)
        {
            let description =
                format!("epoch {} has no disconnected event before epoch {}", one.epoch, next.epoch);
            return Some((ViolationKind::Lost, description, vec![one.position, next.position]));
        }
        let early = self.attempts.values().filter(|attempt| attempt.connect < subscribed).count();
        let excused = if self.attempts.is_empty() { 1 } else { early };
        let first = self.reports.first().copied();
        let starts = first
            .into_iter()
            .chain(self.pairs().filter(|(one, _)| !one.is_connected()).map(|(_, next)| next));
        let unannounced = starts.filter(|start| !start.is_connected()).nth(excused)?;
        let description = format!("epoch {} has no connected event", unannounced.epoch);
        Some((ViolationKind::Lost, description, vec![subscribed, unannounced.position]))
    }

    /// Checks that the events match the client's connections, once the observer has received everything. An attempt
    /// without a CONNACK may have events or not.
    fn check_connections(&self, subscribed: usize, drained: usize) -> Option<Finding> {
        let last = self.attempts.values().next_back()?;
        let connected = || self.reports.iter().filter(|report| report.is_connected());
        if let Some(surplus) = connected().nth(self.attempts.len()) {
            let description = format!("{} attempts to connect produced more events", self.attempts.len());
            return Some((ViolationKind::Forged, description, vec![surplus.position]));
        }
        let mut remaining = connected();
        for (number, attempt) in self.attempts.iter().filter(|(_, attempt)| attempt.connect > subscribed) {
            let Some(session_present) = attempt.present else { continue };
            if !remaining.any(|report| report.presence == Presence::Connected { session_present }) {
                let description =
                    format!("connection {number} was accepted, but has no matching connected event");
                return Some((ViolationKind::Lost, description, vec![attempt.connect, drained]));
            }
        }
        let report = self.reports.last()?;
        let is_gone = self.attempts.values().all(|attempt| attempt.has_ended);
        let is_open = last.present.is_some() && !last.has_ended && last.connect > subscribed;
        let (kind, description) = match report.is_connected() {
            true if is_gone => (ViolationKind::Lost, "it is gone, but its last event is connected"),
            false if is_open => {
                (ViolationKind::Forged, "it is connected, but its last event is disconnected")
            }
            _ => return None,
        };
        Some((kind, description.to_owned(), vec![report.position, drained]))
    }
}
