//! Measures what the pinned clients experience during a fault: how long they wait, and whether they are disconnected.
//!
//! At a node that the fault affects, such as either end of a cut link, a wait does not include the time in which the node
//! reported that it was not ready, because clients should then use another node. At all other nodes the whole wait counts.
//! A node that its clients cannot reach is left out, because their waits would only show when TCP retransmits. Start at
//! `Observations::new`.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;
use std::time::Duration;

use zwerm_oracle::{Event, EventKind, Granted, Stage};

use crate::fault::Fault;
use crate::load::Role;
use crate::network::Side;
use crate::readiness::Readiness;

/// The effect of a fault on the pinned clients. Each duration is the longest one at any node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Interruption {
    /// The time from a new client's first CONNECT until it was accepted, including its retries.
    pub(crate) connack: Duration,
    /// The same for its SUBSCRIBE.
    pub(crate) suback: Duration,
    /// The time without a PUBACK for a publisher to subscribers of all kinds.
    pub(crate) puback: Duration,
    /// The same for a publisher to a persistent session.
    pub(crate) persistent_puback: Duration,
    /// The same for a publisher to clean sessions on all nodes, including the affected ones.
    pub(crate) clean_puback: Duration,
    /// The total time in which a node was not ready.
    pub(crate) not_ready: Duration,
    /// The number of connections that ended although their clients never left.
    pub(crate) disconnected: usize,
    /// The number of wills of those connections that were published.
    pub(crate) wills: usize,
}

/// The request whose response a client waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Request {
    Connect,
    Subscribe,
    Publish(Role),
}

/// A period in which a client waited.
#[derive(Debug)]
struct Wait {
    request: Request,
    node: Side,
    period: Range<Duration>,
}

/// The end of a resident's connection.
#[derive(Debug)]
struct Disconnection {
    at: Duration,
    is_will_published: bool,
}

/// Everything that the pinned clients observed in a run.
#[derive(Debug)]
pub(crate) struct Observations<'r> {
    readiness: &'r Readiness,
    waits: Vec<Wait>,
    disconnections: Vec<Disconnection>,
}

impl<'r> Observations<'r> {
    /// Extracts the observations from a history.
    pub(crate) fn new(events: &[Event], readiness: &'r Readiness) -> Self {
        let mut clients: BTreeMap<&str, Vec<&Event>> = BTreeMap::new();
        let mut delivered = HashSet::new();
        for event in events {
            if let EventKind::Delivered { message, .. } = event.kind {
                delivered.insert(message);
            } else {
                clients.entry(&event.client).or_default().push(event);
            }
        }
        let mut observations = Self { readiness, waits: Vec::new(), disconnections: Vec::new() };
        for (client, events) in clients {
            match Role::of(client) {
                Some((Role::Newcomer, node)) => observations.waits.extend(newcomer_waits(&events, node)),
                Some((Role::Resident, _)) => {
                    observations.disconnections.extend(disconnections(&events, &delivered))
                }
                Some((probe, node)) => observations.waits.extend(probe_waits(&events, probe, node)),
                None => {}
            }
        }
        observations
    }

    /// Returns the effect of a fault within `period`, which lasts until the next fault.
    pub(crate) fn during(&self, fault: &Fault, period: &Range<Duration>) -> Interruption {
        let longest = |request| {
            let waits =
                self.waits.iter().filter(|wait| wait.request == request && !fault.cuts_clients_of(wait.node));
            waits.map(|wait| self.counted_time(wait, fault, period)).max().unwrap_or_default()
        };
        let nodes: HashSet<Side> = self.waits.iter().map(|wait| wait.node).collect();
        let not_ready = nodes.into_iter().map(|node| self.readiness.unready_time(node, period)).max();
        let ended = || self.disconnections.iter().filter(|ended| period.contains(&ended.at));
        Interruption {
            connack: longest(Request::Connect),
            suback: longest(Request::Subscribe),
            puback: longest(Request::Publish(Role::Probe)),
            persistent_puback: longest(Request::Publish(Role::PersistentProbe)),
            clean_puback: longest(Request::Publish(Role::CleanProbe)),
            not_ready: not_ready.unwrap_or_default(),
            disconnected: ended().count(),
            wills: ended().filter(|ended| ended.is_will_published).count(),
        }
    }

    fn counted_time(&self, wait: &Wait, fault: &Fault, period: &Range<Duration>) -> Duration {
        let overlap = wait.period.start.max(period.start)..wait.period.end.min(period.end);
        let time = overlap.end.saturating_sub(overlap.start);
        if time.is_zero() || fault.spares(wait.node) {
            return time;
        }
        time.saturating_sub(self.readiness.unready_time(wait.node, &overlap))
    }
}

/// Returns the periods before, between and after the acknowledgments of a publisher.
fn probe_waits(events: &[&Event], role: Role, node: Side) -> Vec<Wait> {
    let is_puback = |event: &&&Event| {
        matches!(event.kind, EventKind::Acknowledged { stage: Stage::PubAck, success: true, .. })
    };
    let times = events.iter().filter(is_puback).map(|event| event.at);
    let starts = [Duration::ZERO].into_iter().chain(times.clone());
    let periods = starts.zip(times.chain([Duration::MAX]));
    periods.map(|(from, to)| Wait { request: Request::Publish(role), node, period: from..to }).collect()
}

/// Returns the waits of a newcomer, each from its first request until the first successful response.
fn newcomer_waits(events: &[&Event], node: Side) -> impl Iterator<Item = Wait> + use<> {
    let first = |is_wanted: fn(&EventKind) -> bool| {
        events.iter().find(|event| is_wanted(&event.kind)).map(|event| event.at)
    };
    let wait = |request, from: Option<Duration>, to: Option<Duration>| {
        Some(Wait { request, node, period: from?..to.unwrap_or(Duration::MAX) })
    };
    let connect = first(|kind| matches!(kind, EventKind::Connect { .. }));
    let connack = first(|kind| matches!(kind, EventKind::ConnAck { .. }));
    let subscribe = first(|kind| matches!(kind, EventKind::Subscribe { .. }));
    let suback = first(
        |kind| matches!(kind, EventKind::SubAck { granted, .. } if !granted.contains(&Granted::Refused)),
    );
    [wait(Request::Connect, connect, connack), wait(Request::Subscribe, subscribe, suback)]
        .into_iter()
        .flatten()
}

/// Returns the ends of a resident's accepted connections.
fn disconnections(events: &[&Event], delivered: &HashSet<u64>) -> Vec<Disconnection> {
    let mut wills = HashMap::new();
    let mut accepted = HashSet::new();
    let mut ends = Vec::new();
    for event in events {
        match &event.kind {
            EventKind::Connect { will: Some(will), .. } => drop(wills.insert(event.connection, will.message)),
            EventKind::ConnAck { .. } => drop(accepted.insert(event.connection)),
            EventKind::End(_) if accepted.contains(&event.connection) => {
                let is_will_published =
                    wills.get(&event.connection).is_some_and(|will| delivered.contains(will));
                ends.push(Disconnection { at: event.at, is_will_published });
            }
            _ => {}
        }
    }
    ends
}

#[cfg(test)]
mod tests {
    use zwerm_oracle::{Ending, History, Will};

    use super::*;
    use crate::fault::Kind;

    const CUT_LINK: Fault = Fault { kind: Kind::CutLink, node: 1, other: Some(2), duration: s(10) };

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn measure(history: &History, readiness: &Readiness) -> Interruption {
        Observations::new(history.events(), readiness).during(&CUT_LINK, &(s(10)..s(30)))
    }

    /// Returns the longest wait of a publisher that has no PUBACK from 10 s to 20 s.
    fn puback_wait(node: Side, not_ready: Option<Range<u64>>) -> Duration {
        let mut history = History::new();
        for at in (0..=10).chain(20..30) {
            let puback = EventKind::Acknowledged { packet_id: 1, stage: Stage::PubAck, success: true };
            history.push(s(at), Role::Probe.client_id(node, 1), 1, puback);
        }
        let mut readiness = Readiness::default();
        if let Some(period) = not_ready {
            readiness.record(node, s(period.start), false);
            readiness.record(node, s(period.end), true);
        }
        measure(&history, &readiness).puback
    }

    #[test]
    fn an_end_of_a_cut_link_counts_while_it_reports_ready() {
        assert_eq!(puback_wait(2, None), s(10));
        assert_eq!(puback_wait(2, Some(12..20)), s(2));
    }

    #[test]
    fn an_unaffected_node_counts_even_while_it_is_not_ready() {
        assert_eq!(puback_wait(3, Some(12..20)), s(10));
    }

    #[test]
    fn the_wait_of_a_newcomer_includes_its_retries_and_may_never_end() {
        let mut history = History::new();
        let id = Role::Newcomer.client_id(3, 1);
        let connect = || EventKind::Connect { clean: true, expiry: 0, will: None };
        history.push(s(11), &*id, 1, connect());
        history.push(s(16), &*id, 1, EventKind::End(Ending::Lost));
        history.push(s(17), &*id, 2, connect());
        history.push(s(18), &*id, 2, EventKind::ConnAck { present: false, expiry: None });
        history.push(s(18), &*id, 2, EventKind::Subscribe { packet_id: 1, filters: Vec::new() });
        let interruption = measure(&history, &Readiness::default());
        assert_eq!((interruption.connack, interruption.suback), (s(7), s(12)));
    }

    #[test]
    fn only_accepted_connections_of_residents_count_as_disconnected() {
        let mut history = History::new();
        for (number, is_accepted) in [(1, true), (2, true), (3, false)] {
            let id = Role::Resident.client_id(1, number);
            let will = Will { message: number.into(), topic: "t".into(), qos: 1, retain: false, delay: 0 };
            history.push(s(12), &*id, 1, EventKind::Connect { clean: true, expiry: 0, will: Some(will) });
            if is_accepted {
                history.push(s(12), &*id, 1, EventKind::ConnAck { present: false, expiry: None });
            }
            history.push(s(12), &*id, 1, EventKind::End(Ending::Lost));
        }
        let will = EventKind::Delivered {
            message: 2,
            topic: "t".into(),
            qos: 1,
            retain: false,
            dup: false,
            packet_id: None,
        };
        history.push(s(40), "watcher", 1, will);
        let interruption = measure(&history, &Readiness::default());
        assert_eq!((interruption.disconnected, interruption.wills), (2, 1));
    }
}
