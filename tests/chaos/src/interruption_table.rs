//! The table of the interruptions that clients experience under each fault.
//!
//! A fault has separate rows for the control leader and for other nodes, and for durations below and above the failure
//! timeout, because the effects differ. Start at `rows`.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::fault::{FAILURE_TIMEOUT, Kind};
use crate::interruption::Interruption;
use crate::nemesis::Incident;
use crate::table::{markdown, seconds};

const COLUMNS: [&str; 11] = [
    "fault",
    "affects",
    "times",
    "longest",
    "CONNACK",
    "SUBACK",
    "PUBACK, persistent",
    "PUBACK, clean",
    "not ready",
    "disconnected",
    "wills",
];

/// The faults that share a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    kind: Kind,
    affects_leader: bool,
    exceeds_timeout: bool,
}

/// One row. Times are the longest of all occurrences in milliseconds, and counts are totals. See [`Interruption`].
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct InterruptionRow {
    fault: &'static str,
    affects: &'static str,
    times: usize,
    duration_ms: u128,
    connack_ms: u128,
    suback_ms: u128,
    persistent_puback_ms: u128,
    clean_puback_ms: u128,
    not_ready_ms: u128,
    disconnected: usize,
    wills: usize,
}

/// Summarizes the interruptions of a run.
pub(crate) fn rows<'a>(
    incidents: impl Iterator<Item = (&'a Incident, Interruption)>,
) -> Vec<InterruptionRow> {
    let mut rows: BTreeMap<Group, InterruptionRow> = BTreeMap::new();
    for (Incident { fault, leader, .. }, interruption) in incidents {
        let affects_leader = !fault.spares(*leader);
        let group =
            Group { kind: fault.kind, affects_leader, exceeds_timeout: fault.duration >= FAILURE_TIMEOUT };
        let row = rows.entry(group).or_default();
        row.fault = fault.kind.name();
        row.affects = match (affects_leader, fault.other) {
            _ if fault.kind.affects_all() => "all",
            (true, None) => "leader",
            (true, Some(_)) => "leader and follower",
            (false, None) => "follower",
            (false, Some(_)) => "two followers",
        };
        row.times += 1;
        row.disconnected += interruption.disconnected;
        row.wills += interruption.wills;
        for (longest, time) in [
            (&mut row.duration_ms, fault.duration),
            (&mut row.connack_ms, interruption.connack),
            (&mut row.suback_ms, interruption.suback),
            (&mut row.persistent_puback_ms, interruption.persistent_puback),
            (&mut row.clean_puback_ms, interruption.clean_puback),
            (&mut row.not_ready_ms, interruption.not_ready),
        ] {
            *longest = time.as_millis().max(*longest);
        }
    }
    rows.into_values().collect()
}

/// Formats the rows as a Markdown table.
pub(crate) fn render(rows: &[InterruptionRow]) -> String {
    let cells = |row: &InterruptionRow| {
        [
            row.fault.to_owned(),
            row.affects.to_owned(),
            row.times.to_string(),
            seconds(row.duration_ms),
            seconds(row.connack_ms),
            seconds(row.suback_ms),
            seconds(row.persistent_puback_ms),
            seconds(row.clean_puback_ms),
            seconds(row.not_ready_ms),
            row.disconnected.to_string(),
            row.wills.to_string(),
        ]
    };
    markdown(COLUMNS, rows.iter().map(cells))
}
