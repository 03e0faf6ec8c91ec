//! Checks that an exclusive subscription has only one holder at a time.
//!
//! A client holds `$exclusive/...` from its SUBACK until it unsubscribes or its session ends. It is a violation if the
//! first holder receives a message that was published after a second client got its SUBACK. Start at [`check`].

use crate::history::{CheckOptions, EventKind};
use crate::index::{HistoryIndex, Subscription};
use crate::report::{Guarantee, Violation, ViolationKind};
use crate::topic::EXCLUSIVE;

/// Finds holders that kept receiving messages after another client was granted the subscription.
pub(crate) fn check(index: &HistoryIndex<'_>, options: &CheckOptions) -> Vec<Violation> {
    let exclusive = |sub: &&Subscription<'_>| sub.full_filter().starts_with(EXCLUSIVE) && sub.acked.is_some();
    let subs: Vec<_> = index.subscriptions.iter().filter(exclusive).collect();
    let mut violations = Vec::new();
    for first in &subs {
        let later = subs.iter().filter(|second| is_competing(index, first, second));
        // The earliest later grant gives the strictest check.
        let Some(granted) = later.filter_map(|second| Some(second.acked?.0)).min() else { continue };
        violations.extend(find_late_delivery(index, options, first, granted));
    }
    violations
}

/// Returns whether another client was granted the same filter while the first still believed that it held it.
fn is_competing(index: &HistoryIndex<'_>, first: &Subscription<'_>, second: &Subscription<'_>) -> bool {
    let (Some((held, _)), Some((granted, _))) = (first.acked, second.acked) else { return false };
    let one = &index.sessions[first.session];
    let other = &index.sessions[second.session];
    one.client != other.client
        && first.full_filter() == second.full_filter()
        && held < granted
        && ended(index, first).is_none_or(|ended| ended > granted)
}

fn ended(index: &HistoryIndex<'_>, sub: &Subscription<'_>) -> Option<usize> {
    sub.until.into_iter().chain(index.sessions[sub.session].ended).min()
}

/// Finds a message that was published after `granted` and that only this subscription can have delivered.
fn find_late_delivery(
    index: &HistoryIndex<'_>,
    options: &CheckOptions,
    sub: &Subscription<'_>,
    granted: usize,
) -> Option<Violation> {
    let end = ended(index, sub).unwrap_or(usize::MAX);
    let since = index.at(granted) + options.in_flight_grace;
    let own =
        |other: &&Subscription<'_>| other.session == sub.session && other.full_filter() != sub.full_filter();
    let others: Vec<_> = index.subscriptions.iter().filter(own).collect();
    index.arrivals.iter().find_map(|arrival| {
        let EventKind::Delivered { topic, .. } = &index.events[arrival.event].kind else { return None };
        let published = &index.publications[arrival.publication?];
        let is_late = arrival.session == sub.session
            && (granted..end).contains(&arrival.event)
            && published.sent > granted
            && index.at(arrival.event) > since
            && sub.matches(topic)
            && !others.iter().any(|other| other.matches(topic));
        let client = &index.sessions[sub.session].client;
        is_late.then(|| Violation {
            guarantee: Guarantee::P3,
            kind: ViolationKind::TwoHolders,
            client: client.clone(),
            message: Some(arrival.message),
            description: format!(
                "{client} received message {} through {} while another client held that subscription",
                arrival.message,
                sub.full_filter()
            ),
            events: vec![granted, published.sent, arrival.event],
        })
    })
}
