//! What is known about the subscriptions of a session that keeps changing them.
//!
//! Changes take effect in order, each at some time before its answer. One that was rejected or never answered may or may
//! not have taken effect. A period is a range of events, and a QoS of `None` means that there is no subscription. Start at
//! [`Subscriptions::by_session`].

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;

use crate::history::EventKind;
use crate::index::HistoryIndex;

/// The changes of one session, in the order in which they were sent.
#[derive(Debug, Default)]
pub(super) struct Subscriptions<'h> {
    changes: Vec<Change<'h>>,
    filters: HashMap<u32, &'h str>,
    /// The filters after each number of changes, beginning with none.
    states: Vec<BTreeMap<&'h str, QosBounds>>,
}

/// A SUBSCRIBE or an UNSUBSCRIBE.
#[derive(Debug)]
struct Change<'h> {
    filter: &'h str,
    qos: Option<u8>,
    sent: usize,
    /// The event of its successful answer.
    confirmed: Option<usize>,
    /// The event at which its connection ended.
    abandoned: Option<usize>,
}

/// The QoS that a filter may have.
#[derive(Debug, Clone, Copy, Default)]
struct QosBounds {
    lowest: Option<u8>,
    highest: Option<u8>,
}

impl<'h> Subscriptions<'h> {
    /// Collects the changes of all sessions that have any.
    pub(super) fn by_session(index: &HistoryIndex<'h>) -> BTreeMap<usize, Self> {
        let connections =
            index.connections.iter().map(|it| ((&*it.client, index.events[it.connect].connection), it));
        let connections: HashMap<_, _> = connections.collect();
        let mut sessions: BTreeMap<usize, Self> = BTreeMap::new();
        let mut pending = HashMap::new();
        for (position, event) in index.events.iter().enumerate() {
            let Some(connection) = connections.get(&(&*event.client, event.connection)) else { continue };
            let Some(session) = connection.session else { continue };
            match &event.kind {
                EventKind::ChangeSent { packet_id, filter, subscription } => {
                    let own = sessions.entry(session).or_default();
                    pending.insert((connection.connect, *packet_id), own.changes.len());
                    own.filters.extend(subscription.map(|subscription| (subscription.identifier, &**filter)));
                    own.changes.push(Change {
                        filter,
                        qos: subscription.map(|subscription| subscription.qos),
                        sent: position,
                        confirmed: None,
                        abandoned: connection.ended.map(|(ended, _)| ended),
                    });
                }
                EventKind::ChangeAnswered { packet_id, success: true } => {
                    if let Some(change) = pending.remove(&(connection.connect, *packet_id)) {
                        sessions.entry(session).or_default().changes[change].confirmed = Some(position);
                    }
                }
                _ => {}
            }
        }
        sessions.values_mut().for_each(Self::compute_states);
        sessions
    }

    fn compute_states(&mut self) {
        let mut state: BTreeMap<&str, QosBounds> = BTreeMap::new();
        self.states.push(state.clone());
        for Change { filter, qos, confirmed, .. } in &self.changes {
            let bounds = state.entry(filter).or_default();
            *bounds = match confirmed {
                Some(_) => QosBounds { lowest: *qos, highest: *qos },
                None => QosBounds { lowest: bounds.lowest.min(*qos), highest: bounds.highest.max(*qos) },
            };
            self.states.push(state.clone());
        }
    }

    /// Returns the states that the session may have had in a period.
    fn states_in(&self, period: &Range<usize>) -> &[BTreeMap<&'h str, QosBounds>] {
        self.states_since(period, usize::MAX)
    }

    /// Like [`states_in`](Self::states_in), but it never assumes that more than `max_applied` changes have taken effect.
    fn states_since(&self, period: &Range<usize>, max_applied: usize) -> &[BTreeMap<&'h str, QosBounds>] {
        let sent = self.changes.partition_point(|change| change.sent < period.end);
        let is_applied =
            |change: &Change<'_>| change.confirmed.is_some_and(|confirmed| confirmed < period.start);
        let applied = self.changes[..sent].iter().rposition(is_applied).map_or(0, |last| last + 1);
        &self.states[applied.min(max_applied)..=sent]
    }

    /// Returns the QoS that at least one of the selected filters certainly had at every moment of a period.
    pub(super) fn lowest_qos(&self, period: &Range<usize>, is_selected: impl Fn(&str) -> bool) -> Option<u8> {
        // Pipelined SUBSCRIBEs wait for their routes concurrently, so only its own SUBACK proves that a filter is routed (P4).
        let awaits_route = |change: &Change<'_>| {
            change.qos.is_some()
                && is_selected(change.filter)
                && change.confirmed.is_some_and(|confirmed| confirmed >= period.start)
        };
        let routed = self.changes.iter().position(awaits_route).unwrap_or(usize::MAX);
        let best = self.states_since(period, routed).iter().map(|state| {
            state
                .iter()
                .filter(|(filter, _)| is_selected(filter))
                .filter_map(|(_, bounds)| bounds.lowest)
                .max()
        });
        best.min().flatten()
    }

    /// Returns the highest QoS that one of the selected filters may have had at some moment of a period.
    pub(super) fn highest_qos(
        &self,
        period: &Range<usize>,
        is_selected: impl Fn(&str) -> bool,
    ) -> Option<u8> {
        let selected = self.states_in(period).iter().flatten().filter(|(filter, _)| is_selected(filter));
        selected.filter_map(|(_, bounds)| bounds.highest).max()
    }

    /// Returns whether a change may have been in progress at some moment of a period.
    pub(super) fn is_changing(&self, period: &Range<usize>) -> bool {
        self.changes.iter().any(|change| {
            change.sent < period.end
                && change.confirmed.or(change.abandoned).is_none_or(|end| end > period.start)
        })
    }

    /// Returns the events of the changes that were sent in a period.
    pub(super) fn sent_in(&self, period: Range<usize>) -> impl Iterator<Item = usize> {
        self.changes.iter().map(|change| change.sent).filter(move |sent| period.contains(sent))
    }

    /// Returns every filter that a change has named.
    pub(super) fn filters(&self) -> BTreeSet<&'h str> {
        self.states.last().into_iter().flat_map(BTreeMap::keys).copied().collect()
    }

    /// Returns the filter of the SUBSCRIBE that had this identifier.
    pub(super) fn filter_of(&self, identifier: u32) -> Option<&'h str> {
        self.filters.get(&identifier).copied()
    }
}
