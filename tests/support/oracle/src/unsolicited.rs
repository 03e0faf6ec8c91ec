//! Checks that a client receives only messages that match one of its filters.
//!
//! A route may stand for several filters that have the same hash, so a node or a shard can be sent a message that none of
//! its clients asked for. It must not deliver that message. Start at [`check`].

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use crate::history::EventKind;
use crate::index::HistoryIndex;
use crate::report::{Guarantee, Violation, ViolationKind};
use crate::topic;

/// Finds deliveries that match no filter that their client has ever sent. Ended subscriptions count, because their
/// messages may stay queued for any length of time.
pub(crate) fn check(index: &HistoryIndex<'_>) -> Vec<Violation> {
    let mut filters: HashMap<&str, BTreeSet<&str>> = HashMap::new();
    let mut violations = Vec::new();
    for (position, event) in index.events.iter().enumerate() {
        match &event.kind {
            EventKind::Subscribe { filters: sent, .. } => {
                let sent = sent.iter().map(|sent| topic::split_filter(&sent.filter).1);
                filters.entry(&event.client).or_default().extend(sent);
            }
            EventKind::Delivered { message, topic, .. } => {
                // A Socket.IO client receives some events without sending a filter.
                let Some(filters) = filters.get(&*event.client) else { continue };
                if !filters.iter().any(|filter| topic::matches(filter, topic)) {
                    violations.push(Violation {
                        guarantee: Guarantee::P1,
                        kind: ViolationKind::Forged,
                        client: Arc::clone(&event.client),
                        message: Some(*message),
                        description: format!(
                            "{} received message {message} on {topic}, which matches none of its filters",
                            event.client
                        ),
                        events: vec![position],
                    });
                }
            }
            _ => {}
        }
    }
    violations
}
