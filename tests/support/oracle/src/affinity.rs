//! Checks P13: with a hash or sticky strategy, messages with the same key go to the same member of a shared
//! subscription.
//!
//! The guarantee holds while the members do not change. A history does not show how long a fault lasts, so only the
//! time before the first fault is checked.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use crate::history::{Affinity, CheckOptions, Event, EventKind};
use crate::index::{Arrival, HistoryIndex};
use crate::report::{Guarantee, Violation, ViolationKind};

/// How long the nodes may disagree about a membership change, before and after a client observes it.
const MARGIN: Duration = Duration::from_millis(400);

/// Finds keys whose messages were split among members.
pub(crate) fn check(index: &HistoryIndex<'_>, options: &CheckOptions) -> Vec<Violation> {
    let Some(affinity) = options.affinity else { return Vec::new() };
    let mut groups: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for sub in index.subscriptions.iter().filter(|sub| sub.share.is_some()) {
        groups.entry(sub.full_filter()).or_default().insert(&index.sessions[sub.session].client);
    }
    groups.iter().filter_map(|(group, members)| first_split(index, affinity, group, members)).collect()
}

fn first_split(
    index: &HistoryIndex<'_>,
    affinity: Affinity,
    group: &str,
    members: &BTreeSet<&str>,
) -> Option<Violation> {
    let at = |event: usize| index.events[event].at;
    let is_fault = |event: &Event| matches!(event.kind, EventKind::Fault(_));
    let first_fault = index.events.iter().position(is_fault).unwrap_or(index.events.len());
    let is_change = |event: &Event| members.contains(&*event.client) && changes_membership(&event.kind);
    let changes: Vec<usize> = (0..first_fault).filter(|event| is_change(&index.events[*event])).collect();
    let is_for_group = |arrival: &Arrival, topic: &str| {
        let subs = index.subscriptions.iter().filter(|sub| sub.session == arrival.session);
        let matching: BTreeSet<&str> =
            subs.filter(|sub| sub.matches(topic)).map(|sub| sub.full_filter()).collect();
        matching.into_iter().eq([group])
    };
    // The first arrival for each key in each period between membership changes.
    let mut first: HashMap<(usize, &str), &Arrival> = HashMap::new();
    for arrival in index.arrivals.iter().filter(|arrival| arrival.event < first_fault) {
        let Some(published) = arrival.publication.map(|number| &index.publications[number]) else { continue };
        let period = changes.partition_point(|change| *change < published.sent);
        let period_start = *changes[..period].last().unwrap_or(&0);
        let is_stable = at(period_start) + MARGIN <= at(published.sent)
            && changes.get(period).is_none_or(|next| at(arrival.event) + MARGIN <= at(*next));
        let publisher = &index.streams[published.stream].client;
        let may_stick = || {
            index
                .connections
                .iter()
                .any(|it| it.client == *publisher && at(it.connect) < at(period_start) + MARGIN)
        };
        if !is_stable
            || !is_for_group(arrival, published.topic)
            || (affinity == Affinity::Sticky && may_stick())
        {
            continue;
        }
        let key = if affinity == Affinity::Topic { published.topic } else { publisher };
        let earlier = *first.entry((period, key)).or_insert(arrival);
        let [one, other] = [earlier, arrival].map(|arrival| &index.sessions[arrival.session].client);
        if one != other {
            return Some(Violation {
                guarantee: Guarantee::P13,
                kind: ViolationKind::Split,
                client: Arc::clone(other),
                message: Some(arrival.message),
                description: format!(
                    "messages with key {key} went to both {one} and {other}, although the members of {group} did not \
                     change"
                ),
                events: vec![earlier.event, arrival.event],
            });
        }
    }
    None
}

fn changes_membership(what: &EventKind) -> bool {
    use EventKind::{ConnAck, Connect, End, SubAck, Subscribe, Unsubscribe};
    matches!(
        what,
        Connect { .. } | ConnAck { .. } | Subscribe { .. } | SubAck { .. } | Unsubscribe { .. } | End(_)
    )
}
