//! Checks P1, P2 and P9 for sessions that change and overlap their subscriptions while messages flow.
//!
//! Such a client records [`EventKind::ChangeSent`] instead of `Subscribe` and `Unsubscribe`, so the checks that assume
//! separate subscriptions do not apply to it. It gives every SUBSCRIBE a new identifier, and its topics have no retained
//! messages or wills. A run is *undisturbed* until its first fault.
//!
//! * An acknowledged message arrives if some matching subscription had QoS 1 or 2 until the message was routed. Any QoS
//!   is enough on one connection of an undisturbed run.
//! * A subscription gets a message once. Only a change or a reconnect can add a copy, which has QoS 0.
//! * A copy names only subscriptions that may have existed, and one from a persistent queue names all that did.
//! * In an undisturbed run, the messages of a stream first arrive in order.
//!
//! Start at [`check`].

mod subscriptions;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use self::subscriptions::Subscriptions;
use crate::history::{Event, EventKind};
use crate::index::{Arrival, Connection, HistoryIndex, Publication};
use crate::report::{Guarantee, Violation, ViolationKind};
use crate::topic;

/// How long an acknowledged message may take to reach a connected client in an undisturbed run.
const DELIVERY_TIME: Duration = Duration::from_millis(800);

/// Returns the clients that change their subscriptions.
pub(crate) fn clients(events: &[Event]) -> HashSet<&str> {
    let changes = events.iter().filter(|event| matches!(event.kind, EventKind::ChangeSent { .. }));
    changes.map(|event| &*event.client).collect()
}

/// Finds lost, repeated, invented and reordered messages of such sessions.
pub(crate) fn check(index: &HistoryIndex<'_>) -> Vec<Violation> {
    let first_fault = index.events.iter().position(|event| matches!(event.kind, EventKind::Fault(_)));
    let first_fault = first_fault.unwrap_or(index.events.len());
    let mut violations = Vec::new();
    for (session, subscriptions) in Subscriptions::by_session(index) {
        let mut copies: BTreeMap<usize, Vec<&Arrival>> = BTreeMap::new();
        // The `will` module reports the messages that no client published.
        for arrival in index.arrivals.iter().filter(|arrival| arrival.session == session) {
            arrival.publication.iter().for_each(|number| copies.entry(*number).or_default().push(arrival));
        }
        let checker = Checker { index, session, subscriptions, copies, first_fault };
        for (number, published) in index.publications.iter().enumerate() {
            violations.extend(match checker.copies.get(&number) {
                None => checker.lost(published),
                Some(copies) => copies
                    .iter()
                    .find_map(|copy| {
                        checker.invented(published, copy).or_else(|| checker.incomplete(published, copy))
                    })
                    .or_else(|| checker.repeated(published, copies)),
            });
        }
        violations.extend(checker.reordered());
    }
    violations
}

/// The checks of one session.
struct Checker<'a, 'h> {
    index: &'a HistoryIndex<'h>,
    session: usize,
    subscriptions: Subscriptions<'h>,
    /// The deliveries of each publication, in order.
    copies: BTreeMap<usize, Vec<&'a Arrival>>,
    first_fault: usize,
}

impl Checker<'_, '_> {
    /// Reports a message that never arrived, if it had to.
    fn lost(&self, published: &Publication<'_>) -> Option<Violation> {
        let acked = published.guaranteed.filter(|_| published.qos > 0 && !published.expires)?;
        let matches = |filter: &str| topic::matches(filter, published.topic);
        // This spares the searches below for the topics of other clients.
        self.subscriptions.highest_qos(&(0..usize::MAX), matches)?;
        let is_covered =
            |qos, until| self.subscriptions.lowest_qos(&(published.sent..until), matches) >= Some(qos);
        let reliable = self.routed_by(published, acked).filter(|routed| is_covered(1, *routed));
        let until =
            reliable.or_else(|| self.delivered_by(published, acked).filter(|due| is_covered(0, *due)))?;
        let outcome = "was acknowledged and always had a matching subscription, but never arrived";
        Some(self.violation(Guarantee::P1, ViolationKind::Lost, published, outcome, &[acked, until]))
    }

    /// Returns the event by which a message was routed, if the session was drained afterwards.
    fn routed_by(&self, published: &Publication<'_>, acked: usize) -> Option<usize> {
        let drained = self.index.sessions[self.session].drained.filter(|drained| acked < *drained)?;
        if published.qos < 2 || self.index.connections[published.connection].expiry == 0 {
            return Some(acked);
        }
        // An outbox routes the QoS 2 messages of a persistent session after their PUBCOMP, but in order.
        let stream = self.index.streams[published.stream].publications.iter();
        let later = stream.filter(|later| self.index.publications[**later].sent > acked);
        let proof = later.filter_map(|later| self.copies.get(later)).flatten().find(|copy| copy.qos > 0);
        Some(proof.map_or(drained, |copy| copy.event))
    }

    /// Returns the first event after a message was due, if one connection lasted until then without any fault.
    fn delivered_by(&self, published: &Publication<'_>, acked: usize) -> Option<usize> {
        let deadline = self.index.at(acked) + DELIVERY_TIME;
        let due = self.index.events.partition_point(|event| event.at <= deadline);
        let is_connected = self.connections().any(|connection| {
            connection.connack.is_some_and(|connack| connack < published.sent)
                && connection.ended.is_none_or(|(ended, _)| ended >= due)
        });
        (is_connected && due <= self.first_fault && due < self.index.events.len()).then_some(due)
    }

    /// Reports a copy that no subscription explains.
    fn invented(&self, published: &Publication<'_>, copy: &Arrival) -> Option<Violation> {
        let period = published.sent..copy.event;
        let identifiers = self.identifiers(copy);
        let granted = identifiers.iter().map(|identifier| {
            let named = self.subscriptions.filter_of(*identifier)?;
            self.subscriptions
                .highest_qos(&period, |filter| filter == named && topic::matches(filter, published.topic))
        });
        let granted: Option<Vec<u8>> = granted.collect();
        let highest = granted.and_then(|granted| granted.into_iter().max());
        highest.is_none_or(|highest| copy.qos > highest.min(published.qos)).then(|| {
            let outcome = format!(
                "arrived with QoS {} and the identifiers {identifiers:?}, which fit no subscriptions",
                copy.qos
            );
            self.violation(Guarantee::P1, ViolationKind::Forged, published, &outcome, &[copy.event])
        })
    }

    /// Reports a copy from a persistent queue that omits a matching subscription. No other copy is sent for that one.
    fn incomplete(&self, published: &Publication<'_>, copy: &Arrival) -> Option<Violation> {
        if copy.qos == 0 || !self.index.sessions[self.session].is_durable() {
            return None;
        }
        let period = published.sent..copy.event;
        let omitted = self.subscriptions.filters().into_iter().find(|own| {
            topic::matches(own, published.topic)
                && !self.named_filters(copy).any(|named| named == *own)
                && self.subscriptions.lowest_qos(&period, |filter| filter == *own).is_some()
        })?;
        let outcome = format!("arrived without the identifier of {omitted}");
        Some(self.violation(Guarantee::P1, ViolationKind::Lost, published, &outcome, &[copy.event]))
    }

    /// Reports a message that arrived twice for one filter without a reason.
    fn repeated(&self, published: &Publication<'_>, copies: &[&Arrival]) -> Option<Violation> {
        if published.qos == 1 && published.connections().count() > 1 {
            return None;
        }
        let mut earlier: HashMap<&str, Vec<&Arrival>> = HashMap::new();
        for copy in copies {
            for filter in self.named_filters(copy) {
                let earlier = earlier.entry(filter).or_default();
                if let Some(before) = earlier.iter().find(|before| !self.may_repeat(published, before, copy))
                {
                    let outcome = format!("arrived twice for {filter}");
                    let evidence = [before.event, copy.event];
                    return Some(self.violation(
                        Guarantee::P2,
                        ViolationKind::Twice,
                        published,
                        &outcome,
                        &evidence,
                    ));
                }
                earlier.push(copy);
            }
        }
        None
    }

    /// Returns whether `copy` is a retransmission of `before`, or one of them is the extra copy of a change.
    fn may_repeat(&self, published: &Publication<'_>, before: &Arrival, copy: &Arrival) -> bool {
        if before.qos == 0 || copy.qos == 0 {
            return before.event != copy.event && self.is_changing(&(published.sent..copy.event));
        }
        let is_released = self.index.release_of(before).is_some_and(|released| released < copy.event);
        before.connection != copy.connection
            && before.qos == copy.qos
            && (copy.qos == 1 || (before.packet_id == copy.packet_id && !is_released))
    }

    /// Returns whether a change or a CONNECT was pending at some time. Both can move a filter to another path.
    fn is_changing(&self, period: &Range<usize>) -> bool {
        self.subscriptions.is_changing(period)
            || self.connections().any(|connection| {
                connection.connect < period.end
                    && connection.connack.is_some_and(|connack| connack > period.start)
            })
    }

    /// Finds messages that first arrived after a later one of their stream.
    fn reordered(&self) -> Vec<Violation> {
        // The earliest arrival of the later publications, by stream.
        let mut earliest: HashMap<usize, &Arrival> = HashMap::new();
        let mut violations = Vec::new();
        for (number, copies) in self.copies.iter().rev() {
            let published = &self.index.publications[*number];
            let Some(first) = copies.first().filter(|first| first.event < self.first_fault) else { continue };
            let later = earliest.entry(published.stream).or_insert(first);
            let matches = |filter: &str| topic::matches(filter, published.topic);
            if first.event <= later.event {
                *later = first;
            } else if self.subscriptions.lowest_qos(&(published.sent..first.event), matches).is_some() {
                let outcome = format!("arrived after message {}, which was published later", later.message);
                let evidence = [later.event, first.event];
                violations.push(self.violation(
                    Guarantee::P9,
                    ViolationKind::Reordered,
                    published,
                    &outcome,
                    &evidence,
                ));
            }
        }
        violations
    }

    fn connections(&self) -> impl Iterator<Item = &Connection> {
        self.index.connections.iter().filter(|connection| connection.session == Some(self.session))
    }

    fn identifiers(&self, copy: &Arrival) -> &[u32] {
        match self.index.events.get(copy.event + 1).map(|event| &event.kind) {
            Some(EventKind::Identifiers(identifiers)) => identifiers,
            _ => &[],
        }
    }

    fn named_filters(&self, copy: &Arrival) -> impl Iterator<Item = &str> {
        self.identifiers(copy).iter().filter_map(|identifier| self.subscriptions.filter_of(*identifier))
    }

    fn violation(
        &self,
        guarantee: Guarantee,
        kind: ViolationKind,
        published: &Publication<'_>,
        outcome: &str,
        evidence: &[usize],
    ) -> Violation {
        let client = &self.index.sessions[self.session].client;
        let mut events = [&[published.sent], evidence].concat();
        let last = evidence.iter().copied().max().unwrap_or(published.sent);
        events.extend(self.subscriptions.sent_in(published.sent..last));
        events.sort_unstable();
        events.dedup();
        Violation {
            guarantee,
            kind,
            client: Arc::clone(client),
            message: Some(published.message),
            description: format!(
                "{client}: message {} on {} (QoS {}) {outcome}",
                published.message, published.topic, published.qos
            ),
            events,
        }
    }
}
