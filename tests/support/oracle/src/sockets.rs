//! Socket.IO: what one back-end connection publishes takes effect in order, and a confirmed `join` or `leave` has taken effect.
//!
//! One step precedes another if it was sent earlier on the same connection, or was confirmed before the other was sent. A history
//! must use QoS 1, and must join and leave each room at most once for each socket. Start at [`check`].

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use crate::history::{Action, Event, EventKind};
use crate::report::{Guarantee, Violation, ViolationKind};

/// One message of a back end. The numbers other than `message` are event indices.
struct Step<'h> {
    message: u64,
    connection: (&'h str, u32),
    action: &'h Action,
    sent: usize,
    confirmed: Option<usize>,
    /// When the socket first received it.
    received: Option<usize>,
}

impl Step<'_> {
    fn precedes(&self, other: &Self) -> bool {
        (self.connection == other.connection && self.sent < other.sent)
            || self.confirmed.is_some_and(|confirmed| confirmed < other.sent)
    }

    fn has_taken_effect_before(&self, other: &Self) -> bool {
        self.confirmed.is_some() && self.precedes(other)
    }
}

/// Finds events and answers that came out of order, and room events that ignored a `join` or `leave`.
pub(crate) fn check(events: &[Event]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (socket, steps) in steps_by_socket(events) {
        for (index, step) in steps.iter().enumerate() {
            let later = &steps[index + 1..];
            let found = overtaken(step, later).or_else(|| misrouted(step, &steps, later));
            violations.extend(found.map(|(kind, description, mut events)| {
                events.sort_unstable();
                let client = Arc::clone(socket);
                let message = step.message;
                let description = format!("message {message} for socket {socket} {description}");
                Violation {
                    guarantee: Guarantee::P9,
                    kind,
                    client,
                    message: Some(message),
                    description,
                    events,
                }
            }));
        }
    }
    violations
}

fn steps_by_socket(events: &[Event]) -> BTreeMap<&Arc<str>, Vec<Step<'_>>> {
    let mut confirmed = HashMap::new();
    let mut received = HashMap::new();
    for (position, event) in events.iter().enumerate().rev() {
        match &event.kind {
            EventKind::BackEndConfirmed { message } => confirmed.insert(*message, position),
            EventKind::SocketReceived { message } => received.insert(*message, position),
            _ => None,
        };
    }
    let mut steps: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (sent, event) in events.iter().enumerate() {
        let EventKind::BackEndSent { message, socket, action } = &event.kind else { continue };
        steps.entry(socket).or_default().push(Step {
            message: *message,
            connection: (&event.client, event.connection),
            action,
            sent,
            confirmed: confirmed.get(message).copied(),
            received: received.get(message).copied(),
        });
    }
    steps
}

/// The kind of violation, the end of a sentence that describes it, and the indices of the events that prove it.
type Finding = (ViolationKind, String, Vec<usize>);

/// Returns the later steps of the same connection that the socket received, each with the event of its receipt.
fn received_successors<'a>(step: &'a Step<'_>, later: &'a [Step<'_>]) -> impl Iterator<Item = (u64, usize)> {
    let same = later.iter().filter(|next| next.connection == step.connection);
    same.filter_map(|next| Some((next.message, next.received?)))
}

fn overtaken(step: &Step<'_>, later: &[Step<'_>]) -> Option<Finding> {
    let received = step.received?;
    let (message, first) = received_successors(step, later).find(|(_, position)| *position < received)?;
    Some((
        ViolationKind::Reordered,
        format!("was overtaken by message {message}"),
        vec![step.sent, first, received],
    ))
}

fn misrouted(event: &Step<'_>, steps: &[Step<'_>], later: &[Step<'_>]) -> Option<Finding> {
    let Action::EmitToRoom(room) = event.action else { return None };
    let join = steps.iter().find(|step| matches!(step.action, Action::Join(joined) if joined == room))?;
    let leave = steps.iter().find(|step| matches!(step.action, Action::Leave(left) if left == room));
    let Some(received) = event.received else {
        // A later message proves that the socket was still there to receive this one.
        let (_, proof) = received_successors(event, later).next()?;
        let is_due = event.confirmed.is_some()
            && join.has_taken_effect_before(event)
            && leave.is_none_or(|leave| event.precedes(leave));
        let description = format!("was lost after a confirmed join of room {room}");
        return is_due.then(|| (ViolationKind::Lost, description, vec![join.sent, event.sent, proof]));
    };
    if event.precedes(join) {
        let description = format!("arrived although it was published before the join of room {room}");
        return Some((ViolationKind::Reordered, description, vec![event.sent, join.sent, received]));
    }
    let leave = leave.filter(|leave| join.precedes(leave) && leave.has_taken_effect_before(event))?;
    let description = format!("arrived after a confirmed leave of room {room}");
    Some((ViolationKind::Reordered, description, vec![leave.sent, event.sent, received]))
}
