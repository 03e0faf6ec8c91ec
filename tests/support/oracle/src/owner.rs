//! Checks P3: a client ID has only one owner.
//!
//! A connection is superseded when the broker accepts a newer one with the same client ID, whose CONNECT was sent after
//! the older one's CONNACK. From then on, the older one may receive only packets that were already in flight. There are
//! two proofs that a packet was not:
//!
//! * Its cause came after the takeover: the message was published then, or the client sent the request then. This needs
//!   no clock and has no tolerance.
//! * It arrives after [`CheckOptions::in_flight_grace`]. This does not apply to a connection that was
//!   [stalled](EventKind::Stalled), because TCP delivers its packets at the first retransmission after the network has
//!   healed, which can be many seconds after the server wrote them.
//!
//! Start at [`check`].

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use crate::history::{CheckOptions, Event, EventKind};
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
        let Some(&number) = numbers.get(&(&*event.client, event.connection)) else { continue };
        if event.kind == EventKind::Stalled {
            stalled.insert(number);
        }
        let Some(takeover) = superseded[number] else { continue };
        if position < takeover || !event.kind.is_received() || violations.contains_key(&number) {
            continue;
        }
        let delay = event.at.saturating_sub(index.at(takeover));
        let cause = cause_after(index, takeover, position);
        let is_overdue = delay > options.in_flight_grace && !stalled.contains(&number);
        if cause.is_none() && !is_overdue {
            continue;
        }
        let events = [Some(index.connections[number].connect), Some(takeover), cause, Some(position)];
        let violation = Violation {
            guarantee: Guarantee::P3,
            kind: ViolationKind::OldOwner,
            client: Arc::clone(&event.client),
            message: None,
            description: format!(
                "{}: connection {} was served {delay:?} after a newer one was accepted",
                event.client, event.connection
            ),
            events: events.into_iter().flatten().collect(),
        };
        violations.insert(number, violation);
    }
    violations.into_values().collect()
}

/// Returns the event after `takeover` without which the server could not have sent the packet at `received`, if any.
fn cause_after(index: &HistoryIndex<'_>, takeover: usize, received: usize) -> Option<usize> {
    let packet = &index.events[received];
    let cause = match packet.kind {
        EventKind::Delivered { message, .. } => first_sent(index, message),
        _ => (takeover..received).find(|request| answers(packet, &index.events[*request])),
    };
    cause.filter(|cause| *cause > takeover)
}

/// Returns the first PUBLISH of a message, or the CONNECT that had it as its will.
fn first_sent(index: &HistoryIndex<'_>, message: u64) -> Option<usize> {
    index.publication_of(message).map(|publication| index.publications[publication].sent).or_else(|| {
        let mut connections = index.connections.iter();
        let connection = connections.find(|it| it.will.as_ref().is_some_and(|will| will.message == message));
        connection.map(|connection| connection.connect)
    })
}

/// Returns whether a packet is the acknowledgment of a request.
fn answers(packet: &Event, request: &Event) -> bool {
    let has_same_id = match (&packet.kind, &request.kind) {
        (EventKind::Acknowledged { packet_id, .. }, EventKind::Publish { packet_id: sent, .. }) => {
            Some(packet_id) == sent.as_ref()
        }
        (EventKind::SubAck { packet_id, .. }, EventKind::Subscribe { packet_id: sent, .. }) => {
            packet_id == sent
        }
        _ => false,
    };
    has_same_id && packet.client == request.client && packet.connection == request.connection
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
