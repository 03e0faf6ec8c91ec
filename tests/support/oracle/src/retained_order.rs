//! Checks the order in P5: a clean session receives the retained messages of a subscription before its live ones.
//!
//! A delivery counts only if a single subscription can have caused it. A stored value may also follow the live values of
//! its own topic, so that it is the last one. Start at [`check`].

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use crate::index::HistoryIndex;
use crate::report::{Guarantee, Violation, ViolationKind};

/// Finds retained messages that live ones have overtaken.
pub(crate) fn check(index: &HistoryIndex<'_>) -> Vec<Violation> {
    let mut by_session: HashMap<usize, Vec<usize>> = HashMap::new();
    for (number, sub) in index.subscriptions.iter().enumerate() {
        by_session.entry(sub.session).or_default().push(number);
    }
    // The first live delivery of each subscription.
    let mut first_live: HashMap<usize, usize> = HashMap::new();
    let mut received = HashSet::new();
    let mut violations = Vec::new();
    for arrival in index.arrivals.iter().filter(|arrival| !index.sessions[arrival.session].is_durable()) {
        let Some(published) = arrival.publication.map(|publication| &index.publications[publication]) else {
            continue;
        };
        let is_first_of_topic = received.insert((arrival.session, published.topic));
        let mut matching = by_session.get(&arrival.session).into_iter().flatten().filter(|sub| {
            let sub = &index.subscriptions[**sub];
            sub.sent < arrival.event && sub.matches(published.topic)
        });
        let (Some(&sub), None) = (matching.next(), matching.next()) else { continue };
        if !arrival.retain {
            first_live.entry(sub).or_insert(arrival.event);
        } else if let Some(live) = first_live.get(&sub).filter(|_| is_first_of_topic) {
            let client = &index.sessions[arrival.session].client;
            violations.push(Violation {
                guarantee: Guarantee::P5,
                kind: ViolationKind::Reordered,
                client: Arc::clone(client),
                message: Some(arrival.message),
                description: format!(
                    "{client} received retained message {} on {} after a live message of the same subscription",
                    arrival.message, published.topic
                ),
                events: vec![index.subscriptions[sub].sent, *live, arrival.event],
            });
        }
    }
    violations
}
