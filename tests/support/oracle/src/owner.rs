//! Checks P3: a client ID has only one owner.
//!
//! A connection is superseded when the broker accepts a newer one with the same client ID, whose CONNECT was sent after
//! the older one's CONNACK. From then on, the older one may receive only packets that were already in flight.
//!
//! Packets are in flight for a short time, unless the connection was [stalled](EventKind::Stalled). TCP then delivers them
//! at the first retransmission after the network has healed, which can be many seconds after the server wrote them. On
//! such a connection, a late message proves a second owner if it was published after the takeover. Start at [`check`].

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use crate::history::{CheckOptions, EventKind};
use crate::index::HistoryIndex;
use crate::report::{Guarantee, Violation, ViolationKind};

/// Finds connections that were still served after they were superseded.
pub(crate) fn check(index: &HistoryIndex<'_>, options: &CheckOptions) -> Vec<Violation> {
    let superseded = superseded(index);
    let mut numbers: HashMap<(&str, u32), usize> = HashMap::new();
    let mut stalled = HashSet::new();
    let mut violations = BTreeMap::new();
    let mut connections = 0..index.connections.len();
    for (position, event) in index.events.iter().enumerate() {
        if matches!(event.kind, EventKind::Connect { .. }) {
            numbers.extend(connections.next().map(|number| ((&*event.client, event.connection), number)));
            continue;
        }
        let number = numbers.get(&(&*event.client, event.connection)).copied();
        if event.kind == EventKind::Stalled {
            stalled.extend(number);
        }
        let Some((number, newer)) = number.and_then(|number| Some((number, superseded[number]?))) else {
            continue;
        };
        let since = index.at(newer);
        if position < newer || !event.kind.is_received() || event.at <= since + options.in_flight_grace {
            continue;
        }
        if stalled.contains(&number) && delivers_message_from_before(index, &event.kind, newer) {
            continue;
        }
        violations.entry(number).or_insert_with(|| Violation {
            guarantee: Guarantee::P3,
            kind: ViolationKind::OldOwner,
            client: Arc::clone(&event.client),
            message: None,
            description: format!(
                "{}: connection {} was served {:?} after a newer one was accepted",
                event.client,
                event.connection,
                event.at.saturating_sub(since)
            ),
            events: vec![index.connections[number].connect, newer, position],
        });
    }
    violations.into_values().collect()
}

/// Returns whether an event is the delivery of a message that was published before the event `takeover`.
fn delivers_message_from_before(index: &HistoryIndex<'_>, kind: &EventKind, takeover: usize) -> bool {
    let EventKind::Delivered { message, .. } = kind else { return false };
    index.publication_of(*message).is_some_and(|publication| index.publications[publication].sent < takeover)
}

/// Returns, for each connection, the event of the first CONNACK that superseded it.
fn superseded(index: &HistoryIndex<'_>) -> Vec<Option<usize>> {
    let mut superseded = vec![None; index.connections.len()];
    // Each client's later connections, newest first, as pairs of the CONNECT and the earliest CONNACK of that or any
    // later connection.
    let mut later: HashMap<&str, Vec<(usize, usize)>> = HashMap::new();
    for (number, connection) in index.connections.iter().enumerate().rev() {
        let Some(connack) = connection.connack else { continue };
        let later = later.entry(&connection.client).or_default();
        let mut nearest_first = later.iter().rev();
        superseded[number] =
            nearest_first.find(|(connect, _)| *connect > connack).map(|(_, accepted)| *accepted);
        let first = later.last().map_or(connack, |(_, accepted)| connack.min(*accepted));
        later.push((connection.connect, first));
    }
    superseded
}
