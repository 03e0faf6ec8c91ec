//! Measures the cost of a message to a persistent session, compared with a bare write and `fdatasync` on the same disk.
//!
//! One publisher fills the queues of offline sessions, which then reconnect and consume everything. Start at [`LOADS`]
//! and [`text`].

mod probe;
mod round;

use zwerm_harness::{BenchEnvironment, GeneratedSection};

pub use self::round::{Load, Round};
use crate::figures::{median, short};
use crate::heading::heading;

/// The markers that delimit the generated section.
pub const MARKS: GeneratedSection = GeneratedSection {
    begin: "<!-- measured: written by zwerm-benches disk; do not edit -->\n",
    end: "<!-- end of what was measured by disk -->\n",
};

/// The workloads, one per table column.
pub const LOADS: [Load; 6] = [
    Load { nodes: 1, sessions: 1, size: 1_000, inflight: 1, messages: 50_000 },
    Load { nodes: 3, sessions: 1, size: 1_000, inflight: 1, messages: 20_000 },
    Load { nodes: 1, sessions: 1, size: 1_000, inflight: 10, messages: 300_000 },
    Load { nodes: 1, sessions: 1, size: 1_000, inflight: 100, messages: 300_000 },
    Load { nodes: 1, sessions: 1, size: 50_000, inflight: 10, messages: 6_000 },
    Load { nodes: 3, sessions: 5, size: 50_000, inflight: 10, messages: 6_000 },
];

type Figure = fn(&Round) -> f64;

const ROWS: [(&str, Figure); 8] = [
    ("from PUBACK to PUBACK, us", |round| round.per_message * 1e6),
    ("a bare write with fdatasync, us", |round| round.sync * 1e6),
    ("ratio of the two", |round| round.per_message / round.sync),
    ("CPU of all nodes, queued and consumed, us", |round| round.cpu * 1e6),
    ("bytes written by a node per queued byte", |round| round.written / round.queued_bytes),
    ("MB queued", |round| round.queued_bytes / 1e6),
    ("MB on the disk of a node", |round| round.full / 1e6),
    ("MB on the disk of a node after consuming", |round| round.emptied / 1e6),
];

/// Renders the section, with one column per workload holding the medians of its rounds.
#[must_use]
pub fn text(environment: &BenchEnvironment, columns: &[(Load, Vec<Round>)]) -> String {
    let mut lines = heading(environment, columns.first().map_or(0, |(_, rounds)| rounds.len()));
    let names: Vec<String> = columns.iter().map(|(load, _)| load.to_string()).collect();
    lines.push(format!("| | {} |\n|---|{}", names.join(" | "), "---|".repeat(columns.len())));
    for (name, figure) in ROWS {
        let cell = |(_, rounds): &(Load, Vec<Round>)| {
            median(&rounds.iter().map(figure).collect::<Vec<_>>()).map(short).unwrap_or_default()
        };
        lines.push(format!("| {name} | {} |", columns.iter().map(cell).collect::<Vec<_>>().join(" | ")));
    }
    lines.join("\n") + "\n\n"
}
