//! The outbound messages that were sent on the current connection, and the remote broker's answers.
//!
//! A message leaves the window only when all earlier ones have. If one must be sent again, all that follow it are too, so the
//! remote broker always ends up with the newest message on each topic.

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::time::Instant;
use zwerm_connector::{Message, Rejection};
use zwerm_wire::{Ack, PacketId, QoS, ReasonCode};

use crate::connection::{QOS1_IDS, QOS2_IDS, describe, packet_id};
use crate::limits::Limits;
use crate::routes::Route;
use crate::suspicion::{Accepted, Refusals, Suspicion, Verdict};

/// Why a message is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// It is from the queue, and the runtime waits for its outcome.
    Delivery,
    /// It only shows whether the broker accepts any message.
    Probe,
    /// It restores a retained value. See the module `retained`.
    Copy,
}

/// An outbound message and its history.
#[derive(Clone)]
pub(crate) struct Entry<'a> {
    pub(crate) message: Arc<Message>,
    pub(crate) route: &'a Route,
    pub(crate) taken_at: Instant,
    pub(crate) purpose: Purpose,
    pub(crate) suspicion: Suspicion,
    refusals: Refusals,
}

impl<'a> Entry<'a> {
    pub(crate) fn new(message: Arc<Message>, route: &'a Route, taken_at: Instant) -> Self {
        Self {
            message,
            route,
            taken_at,
            purpose: Purpose::Delivery,
            suspicion: Suspicion::Clear,
            refusals: Refusals::default(),
        }
    }

    pub(crate) fn copy(message: Message, route: &'a Route) -> Self {
        Self { purpose: Purpose::Copy, ..Self::new(Arc::new(message), route, Instant::now()) }
    }

    pub(crate) fn is_probe(&self) -> bool {
        self.purpose == Purpose::Probe
    }

    pub(crate) fn is_copy(&self) -> bool {
        self.purpose == Purpose::Copy
    }

    /// Returns the QoS to send it with, if the broker supports that. A probe or a copy needs an answer.
    pub(crate) fn qos(&self) -> QoS {
        let lowest = if self.purpose == Purpose::Delivery { self.route.min_qos } else { QoS::AtLeastOnce };
        self.message.qos.min(self.route.qos).max(lowest)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// It waits for PUBACK or PUBREC.
    Published,
    /// It waits for PUBCOMP.
    Released,
    Accepted,
    Refused(ReasonCode),
}

struct Sent<'a> {
    entry: Entry<'a>,
    id: PacketId,
    size: usize,
    state: State,
}

impl Sent<'_> {
    fn is_open(&self) -> bool {
        matches!(self.state, State::Published | State::Released)
    }
}

/// The messages that were sent with QoS 1 or 2, in order.
#[derive(Default)]
pub(crate) struct Window<'a> {
    sent: VecDeque<Sent<'a>>,
    /// No message before this index is open, so the search for an acknowledged one starts here.
    first_open: usize,
    /// The number and size of the messages without a final answer, and how many of them have QoS 2.
    open: usize,
    open_bytes: usize,
    open_qos2: usize,
    /// The offsets of the next packet IDs in their ranges.
    next_qos1: u16,
    next_qos2: u16,
    /// How often the oldest open message has changed.
    progress: u64,
    /// Whether a message must be sent again before any new one is.
    is_halted: bool,
}

impl<'a> Window<'a> {
    pub(crate) fn len(&self) -> usize {
        self.sent.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sent.is_empty()
    }

    pub(crate) fn is_halted(&self) -> bool {
        debug_assert!(!self.is_halted || !self.is_empty(), "only a message in the window can halt it");
        self.is_halted
    }

    /// Identifies the oldest message without an answer, if there is one.
    pub(crate) fn awaited(&self) -> Option<u64> {
        (self.open > 0).then_some(self.progress)
    }

    /// Returns the oldest message.
    pub(crate) fn front(&self) -> Option<&Entry<'a>> {
        self.sent.front().map(|sent| &sent.entry)
    }

    /// Returns the messages without a final answer, oldest first.
    pub(crate) fn unanswered(&self) -> impl Iterator<Item = &Entry<'a>> {
        self.sent.iter().filter(|sent| sent.is_open()).map(|sent| &sent.entry)
    }

    /// Returns the oldest message if it was refused, and no answer is outstanding that could change what that means.
    pub(crate) fn refused(&self) -> Option<(&Message, ReasonCode)> {
        match self.sent.front() {
            Some(Sent { entry, state: State::Refused(reason), .. }) if self.open == 0 => {
                Some((&entry.message, *reason))
            }
            _ => None,
        }
    }

    /// Returns the packet ID for the next message, or `None` if it must wait for an acknowledgment.
    pub(crate) fn next_id(&self, qos: QoS, limits: &Limits) -> Option<PacketId> {
        if qos != QoS::AtMostOnce && limits.max_inflight.is_some_and(|limit| self.open >= limit) {
            return None;
        }
        if qos == QoS::ExactlyOnce {
            // The IDs ascend among the open messages, so releasing all of them after a failure keeps the order.
            return QOS2_IDS.clone().nth(self.next_qos2.into()).map(packet_id);
        }
        // A broker may forward a QoS 2 message only at PUBREL, so another message could overtake it.
        (self.open_qos2 == 0).then(|| packet_id(QOS1_IDS.start() + self.next_qos1))
    }

    /// Returns whether a packet fits in `max_inflight_bytes`. A larger one is sent alone.
    pub(crate) fn has_room_for(&self, size: usize, limits: &Limits) -> bool {
        self.open == 0 || self.open_bytes + size <= limits.max_inflight_bytes
    }

    /// Adds a message that was sent with the ID from [`next_id`](Self::next_id).
    pub(crate) fn push(&mut self, entry: Entry<'a>, id: PacketId, size: usize) {
        if QOS2_IDS.contains(&id.get()) {
            self.open_qos2 += 1;
            self.next_qos2 += 1;
        } else {
            self.next_qos1 = (self.next_qos1 + 1) % (QOS1_IDS.end() - QOS1_IDS.start());
        }
        self.open += 1;
        self.open_bytes += size;
        self.sent.push_back(Sent { entry, id, size, state: State::Published });
    }

    /// Handles a PUBACK or PUBREC. One for an unknown ID is ignored.
    pub(crate) fn answer(&mut self, ack: &Ack, is_pubrec: bool) {
        let state = match ack.reason {
            reason if reason.is_error() => State::Refused(reason),
            _ if is_pubrec => State::Released,
            _ => State::Accepted,
        };
        self.advance(ack.packet_id, State::Published, state);
    }

    /// Handles a PUBCOMP, and returns whether it belongs to a message in the window.
    pub(crate) fn complete(&mut self, id: PacketId) -> bool {
        self.advance(id, State::Released, State::Accepted)
    }

    fn advance(&mut self, id: PacketId, from: State, to: State) -> bool {
        self.first_open += self.sent.range(self.first_open..).take_while(|sent| !sent.is_open()).count();
        let mut open = self.sent.range_mut(self.first_open..).filter(|sent| sent.is_open()).enumerate();
        let Some((older, sent)) = open.find(|(_, sent)| sent.id == id && sent.state == from) else {
            return false;
        };
        sent.state = to;
        self.progress += u64::from(older == 0);
        if to == State::Released {
            return true;
        }
        self.open -= 1;
        self.open_bytes -= sent.size;
        if QOS2_IDS.contains(&id.get()) {
            self.open_qos2 -= 1;
            if self.open_qos2 == 0 {
                self.next_qos2 = 0;
            }
        }
        if let State::Refused(reason) = to {
            sent.entry.refusals = sent.entry.refusals.after_refusal();
            self.is_halted |= sent.entry.refusals.judge(reason, || Accepted::Nothing) == Verdict::Resend;
        }
        true
    }

    /// Removes the oldest message if it was accepted, or was refused permanently.
    pub(crate) fn pop_finished(&mut self) -> Option<(Entry<'a>, Result<(), Rejection>)> {
        let front = self.sent.front()?;
        let result = match front.state {
            State::Published | State::Released => return None,
            State::Accepted => Ok(()),
            State::Refused(reason) => {
                let verdict = match front.entry.purpose {
                    Purpose::Delivery => front.entry.refusals.judge(reason, || self.accepted_after(front)),
                    Purpose::Probe | Purpose::Copy => Verdict::Reject,
                };
                if verdict != Verdict::Reject {
                    self.is_halted |= verdict == Verdict::Resend;
                    return None;
                }
                let label = match reason {
                    ReasonCode::NotAuthorized => "not_authorized",
                    ReasonCode::PacketTooLarge => "too_large",
                    _ => "refused",
                };
                Err(Rejection::new(label, format!("the remote broker refused it: {}", describe(reason))))
            }
        };
        self.first_open = self.first_open.saturating_sub(1);
        self.is_halted &= self.sent.len() > 1;
        self.sent.pop_front().map(|sent| (sent.entry, result))
    }

    fn accepted_after(&self, oldest: &Sent) -> Accepted {
        let mut accepted = self.sent.iter().filter(|sent| sent.state == State::Accepted).peekable();
        if accepted.peek().is_none() {
            return Accepted::Nothing;
        }
        let has_same_topic = accepted.any(|sent| sent.entry.message.topic == oldest.entry.message.topic);
        if has_same_topic { Accepted::SameTopic } else { Accepted::OnlyOtherTopics }
    }

    /// Empties the window, and returns the messages to send again, each with whether it lacked an answer.
    pub(crate) fn rewind(&mut self) -> Vec<(Entry<'a>, bool)> {
        let sent = std::mem::take(&mut self.sent);
        *self = Self { next_qos1: self.next_qos1, progress: self.progress + 1, ..Self::default() };
        let last_accepted = sent.iter().rposition(|sent| sent.state == State::Accepted);
        let unsent = |(index, mut sent): (usize, Sent<'a>)| {
            if let State::Refused(reason) = sent.state
                && Some(index) < last_accepted
            {
                sent.entry.refusals = sent.entry.refusals.after_overtaking(reason);
            }
            let is_open = sent.is_open();
            (sent.entry, is_open)
        };
        sent.into_iter().enumerate().map(unsent).collect()
    }
}
