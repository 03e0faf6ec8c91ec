//! Checks P2 from the subscriber's side: the server releases the packet ID of every QoS 2 message that it has sent.
//!
//! A client keeps the ID until the PUBREL, and must discard any message that arrives with it meanwhile (MQTT-4.3.3-10).
//! It is a violation if the ID is used for another message, or is still held when the session is drained. A client that
//! never records a PUBREL is not checked, because a Socket.IO client has none. Start at [`check`].

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use crate::history::EventKind;
use crate::index::{Arrival, HistoryIndex};
use crate::report::{Guarantee, Violation, ViolationKind};

/// Finds packet IDs that were not released.
pub(crate) fn check(index: &HistoryIndex<'_>) -> Vec<Violation> {
    let released = index.events.iter().filter(|event| matches!(event.kind, EventKind::Released { .. }));
    let checked: HashSet<&str> = released.map(|event| &*event.client).collect();
    let mut newest_connections: HashMap<usize, u32> = HashMap::new();
    let mut held: BTreeMap<(usize, u16), &Arrival> = BTreeMap::new();
    let mut violations = Vec::new();
    for arrival in index.arrivals.iter().filter(|arrival| arrival.qos == 2) {
        let event = &index.events[arrival.event];
        let newest = newest_connections.entry(arrival.session).or_default();
        *newest = event.connection.max(*newest);
        // What was in flight on a superseded connection may have been released on its successor already.
        let is_checked = event.connection == *newest && checked.contains(&*event.client);
        let Some(packet_id) = arrival.packet_id.filter(|_| is_checked) else { continue };
        let holder = held.entry((arrival.session, packet_id)).or_insert(arrival);
        if index.sessions[arrival.session].may_be_replaced_between(holder.connection, arrival.connection) {
            *holder = arrival;
        } else if holder.message != arrival.message {
            if index.release_of(holder).is_none_or(|released| released > arrival.event) {
                violations.push(violation(index, holder, "was used again", arrival.event));
            }
            *holder = arrival;
        }
    }
    for holder in held.into_values().filter(|holder| index.release_of(holder).is_none()) {
        let session = &index.sessions[holder.session];
        if session.hidden_expiries_after(holder.connection).next().is_some() {
            continue;
        }
        let drained = session.drained.filter(|drained| *drained > holder.event);
        violations.extend(drained.map(|drained| violation(index, holder, "was still held", drained)));
    }
    violations
}

fn violation(index: &HistoryIndex<'_>, holder: &Arrival, outcome: &str, event: usize) -> Violation {
    let client = &index.sessions[holder.session].client;
    Violation {
        guarantee: Guarantee::P2,
        kind: ViolationKind::Unreleased,
        client: Arc::clone(client),
        message: Some(holder.message),
        description: format!(
            "{client}: the packet ID of message {} {outcome} without a PUBREL",
            holder.message
        ),
        events: vec![holder.event, event],
    }
}
