//! The test oracle: a history checker that compares the acknowledgments that clients got with the messages that they
//! received.
//!
//! It is pure and shares no code with the broker. It takes a history and returns verdicts, each naming the violated
//! guarantee (P1 to P17 in docs/internals/guarantees.md) and the events that prove it. Its only source of time is the events.
//!
//! The harness that drives the clients (the simulation or the chaos test) records a [`History`]. Once all faults are
//! healed and the cluster is quiescent, it adds an [`EventKind::Drained`] for every connection that it waited for. Start at
//! [`check`].

mod access;
mod affinity;
mod availability;
mod changes;
mod duplicate;
mod exclusive;
mod history;
mod index;
mod latency;
mod loss;
mod order;
mod owner;
mod packet_ids;
mod presence;
mod readiness;
mod report;
mod retained;
mod retained_order;
mod sockets;
mod streams;
mod superseded;
mod timeline;
mod topic;
mod unsolicited;
mod will;

pub use history::{
    Action, Affinity, CheckOptions, Ending, Event, EventKind, Filter, Granted, History, Impairment,
    NewSubscription, Presence, RetainedRead, Stage, StreamEvent, StreamId, Will,
};
pub use presence::PRESENCE_FILTER;
pub use report::{Counts, Guarantee, Report, Violation, ViolationKind};

use index::HistoryIndex;

/// Checks a history against the guarantees.
///
/// # Example
/// ```
/// use std::time::Duration;
/// use zwerm_oracle::{CheckOptions, EventKind, History, check};
///
/// let mut history = History::new();
/// history.push(Duration::ZERO, "a", 1, EventKind::Connect { clean: true, expiry: 0, will: None });
/// history.push(Duration::from_millis(1), "a", 1, EventKind::ConnAck { present: false, expiry: None });
/// assert!(check(&history, &CheckOptions::default()).violations.is_empty());
/// ```
#[must_use]
pub fn check(history: &History, options: &CheckOptions) -> Report {
    let (index, mut violations) = HistoryIndex::build(history, options);
    violations.extend(owner::check(&index, options));
    violations.extend(exclusive::check(&index, options));
    violations.extend(access::check(&index, options));
    violations.extend(loss::check(&index, options));
    violations.extend(unsolicited::check(&index));
    violations.extend(duplicate::check(&index));
    violations.extend(changes::check(&index));
    violations.extend(packet_ids::check(&index));
    violations.extend(order::check(&index, options));
    violations.extend(superseded::check(&index, options));
    violations.extend(affinity::check(&index, options));
    violations.extend(sockets::check(history.events()));
    violations.extend(presence::check(history.events()));
    violations.extend(streams::check(&index));
    violations.extend(retained::check(&index));
    violations.extend(retained_order::check(&index));
    violations.extend(will::check(&index, options));
    violations.extend(availability::check(&index, options));
    violations.extend(latency::check(&index));
    violations.sort_by_key(|violation| violation.events.last().copied());
    Report { counts: index.counts(), violations }
}
