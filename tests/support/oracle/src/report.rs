//! The oracle's output: the violated guarantees and the events that prove each violation.
//!
//! Start at [`Report`].

use std::fmt;
use std::sync::Arc;

use crate::History;

/// The guarantees in docs/internals/guarantees.md that a history can violate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Guarantee {
    /// An acknowledged message is not lost.
    P1,
    /// QoS 2 messages are delivered exactly once.
    P2,
    /// A client ID has one owner.
    P3,
    /// SUBACK and Session Present imply that the subscriptions are routed.
    P4,
    /// Retained reads are linearizable.
    P5,
    /// A will is published exactly once.
    P6,
    /// Messages are delivered in order, and nothing of a connection takes effect after its successor.
    P9,
    /// No client receives what the ACL rules deny.
    P11,
    /// A shared subscription keeps related messages with one member, and strands none.
    P13,
    /// The presence events of each client are complete and in order.
    P14,
    /// Ready nodes answer in time, and a short interruption closes no connection.
    P15,
    /// A stream keeps what was acknowledged, in one order, and its readers learn of every gap.
    P17,
}

/// The kind of a violation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ViolationKind {
    /// An acknowledged message or a presence event was never delivered.
    Lost,
    /// A QoS 2 message was delivered twice.
    Twice,
    /// A QoS 2 message never got its PUBREL, so the client must discard the next one with that packet ID.
    Unreleased,
    /// A session that should have existed was gone, or one that should have been gone existed.
    Session,
    /// A superseded connection was still served.
    OldOwner,
    /// Two clients held the same exclusive subscription.
    TwoHolders,
    /// A subscriber received no retained message, or an outdated one.
    Stale,
    /// A will that was due was never delivered.
    WillMissed,
    /// A will was delivered twice.
    WillTwice,
    /// A will was delivered although its client had disconnected normally, was still connected, or had reconnected in
    /// time.
    WillWrong,
    /// A message overtook an earlier one.
    Reordered,
    /// An earlier connection or an abandoned attempt took effect after its successor.
    Superseded,
    /// A message was delivered that no client published, on the wrong topic or without a matching filter, or a presence
    /// event is untrue.
    Forged,
    /// A message that the ACL rules deny was delivered or acknowledged.
    Forbidden,
    /// Messages that belong to one member of a shared subscription went to two.
    Split,
    /// An unsent message stayed with a member of a shared subscription that could not take it, although another could.
    Stranded,
    /// A node that stayed ready answered a request too late or never, or delivered a message too late.
    Slow,
    /// A node that stayed ready rejected a request, or closed the connection instead of answering.
    Failed,
    /// An established connection was closed, although nothing worse than a short interruption had happened.
    Closed,
    /// Most nodes were not ready for longer than the fault explains.
    Unready,
}

/// One violation of a guarantee.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The violated guarantee.
    pub guarantee: Guarantee,
    /// The kind of violation.
    pub kind: ViolationKind,
    /// The client that observed it.
    pub client: Arc<str>,
    /// The message concerned, if any.
    pub message: Option<u64>,
    /// A one-sentence description.
    pub description: String,
    /// The indices of the events that prove it, in order.
    pub events: Vec<usize>,
}

/// The size of a checked history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    /// The number of events.
    pub events: usize,
    /// The number of accepted connections.
    pub connections: usize,
    /// The number of messages that clients published.
    pub published: usize,
    /// The number of those that were acknowledged, or covered by `EventKind::Taken`.
    pub acknowledged: usize,
    /// The number of deliveries, including duplicates.
    pub delivered: usize,
    /// The number of acknowledged subscriptions.
    pub subscriptions: usize,
    /// The number of CONNECT packets with a will.
    pub wills: usize,
}

/// The result of checking a history.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// The size of the history.
    pub counts: Counts,
    /// The violations, in the order in which they became visible.
    pub violations: Vec<Violation>,
}

impl Report {
    /// Returns the number of violations of this kind.
    #[must_use]
    pub fn count(&self, kind: ViolationKind) -> usize {
        self.violations.iter().filter(|violation| violation.kind == kind).count()
    }
}

impl Violation {
    /// Formats the verdict with the events that prove it, and up to `context` of its client's events before the last
    /// one.
    #[must_use]
    pub fn render(&self, history: &History, context: usize) -> String {
        let mut text = format!("{self}\n");
        let evidence = self.events.iter().copied().collect::<std::collections::BTreeSet<_>>();
        let last = self.events.last().copied().unwrap_or_default();
        let before = history.events.iter().enumerate().take(last + 1).rev();
        let own = before.filter(|(_, event)| event.client == self.client).map(|(index, _)| index);
        let mut positions: Vec<usize> = own.take(context).chain(evidence.iter().copied()).collect();
        positions.sort_unstable();
        positions.dedup();
        for position in positions {
            let Some(event) = history.events.get(position) else { continue };
            let mark = if evidence.contains(&position) { '>' } else { ' ' };
            text.push_str(&format!("{mark} [{position}] {event}\n"));
        }
        text
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?}: {}", self.guarantee, self.kind, self.description)
    }
}
