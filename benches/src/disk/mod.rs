//! What a message for a durable session costs, beside what the same disk takes for a bare write with `fdatasync`.
//!
//! One publisher fills the queues of sessions that are away; then these come and take all. Start at [`LOADS`] and [`text`].

mod probe;
mod round;

use zwerm_tests::{Measured, Surroundings};

pub use self::round::{Load, Round};
use crate::figures::{median, short};
use crate::heading::heading;

/// Where it is written.
pub const MARKS: Measured = Measured {
    begin: "<!-- measured: written by zwerm-benches disk; do not edit -->\n",
    end: "<!-- end of what was measured by disk -->\n",
};

/// The columns.
pub const LOADS: [Load; 6] = [
    Load { nodes: 1, sessions: 1, size: 1_000, under_way: 1, messages: 50_000 },
    Load { nodes: 3, sessions: 1, size: 1_000, under_way: 1, messages: 20_000 },
    Load { nodes: 1, sessions: 1, size: 1_000, under_way: 10, messages: 300_000 },
    Load { nodes: 1, sessions: 1, size: 1_000, under_way: 100, messages: 300_000 },
    Load { nodes: 1, sessions: 1, size: 50_000, under_way: 10, messages: 6_000 },
    Load { nodes: 3, sessions: 5, size: 50_000, under_way: 10, messages: 6_000 },
];

type Figure = fn(&Round) -> f64;

const ROWS: [(&str, Figure); 8] = [
    ("from PUBACK to PUBACK, us", |round| round.each * 1e6),
    ("a bare write with fdatasync, us", |round| round.sync * 1e6),
    ("the one to the other", |round| round.each / round.sync),
    ("CPU of all nodes, queued and taken, us", |round| round.cpu * 1e6),
    ("a node writes for each byte that waits", |round| round.written / round.waits),
    ("MB that wait", |round| round.waits / 1e6),
    ("MB on the disk of a node", |round| round.full / 1e6),
    ("the same when all was taken", |round| round.emptied / 1e6),
];

/// The measured part of the document: a column for each load, with the medians of its rounds.
#[must_use]
pub fn text(surroundings: &Surroundings, columns: &[(Load, Vec<Round>)]) -> String {
    let mut lines = heading(surroundings, columns.first().map_or(0, |(_, rounds)| rounds.len()));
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
