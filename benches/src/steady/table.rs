//! Renders the results as one Markdown table for each workload. Start at [`text`].

use zwerm_harness::{BenchEnvironment, GeneratedSection};

use super::rounds::{Plan, Round};
use super::setups::{BASELINE, CPU, P99, SETUPS, WORKLOADS, Workload, measurement};
use crate::figures::{median, rounded};
use crate::heading::heading;

/// The markers that delimit the generated section.
pub const MARKS: GeneratedSection = GeneratedSection {
    begin: "<!-- measured: written by zwerm-benches steady; do not edit -->\n",
    end: "<!-- end of what was measured by steady -->\n",
};

/// The title and the figure of each column. Costs are per message.
const COLUMNS: [(&str, &str); 10] = [
    ("CPU, µs", CPU),
    ("Written, B", "/per_message/disk_bytes"),
    ("Wake-ups", "/per_message/wake_ups"),
    ("Syncs", "/per_message/syncs"),
    ("Raft entries", "/per_message/raft_entries"),
    ("Raft calls", "/per_message/raft_calls"),
    ("Peer writes", "/per_message/peer_writes"),
    ("p50, µs", "/phases/0/latency/p50"),
    ("p99, µs", P99),
    ("Per second", "/phases/0/per_second"),
];

/// Renders the section.
#[must_use]
pub fn text(environment: &BenchEnvironment, plan: &Plan, rounds: &[Round]) -> String {
    let mut lines = heading(environment, rounds.len());
    for workload in &WORKLOADS {
        let rows: Vec<String> = SETUPS.iter().filter_map(|setup| row(workload, setup.name, rounds)).collect();
        if rows.is_empty() {
            continue;
        }
        let tls = if workload.has_tls { " --cafile ca.pem" } else { "" };
        lines.push(format!("## {}\n", workload.name));
        lines.push(format!("`zwerm bench steady {} {}{tls}`\n", workload.arguments, plan.arguments));
        lines.push(format!(
            "| Broker | CPU against {BASELINE} | {} |",
            COLUMNS.map(|(title, _)| title).join(" | ")
        ));
        lines.push(format!("|---|--:|{}", "--:|".repeat(COLUMNS.len())));
        lines.extend(rows);
        lines.push(String::new());
    }
    lines.push(String::new());
    lines.join("\n")
}

/// Returns the row of a setup, or `None` if it did not run.
fn row(workload: &Workload, setup: &str, rounds: &[Round]) -> Option<String> {
    let name = measurement(workload, setup);
    let baseline = measurement(workload, BASELINE);
    let ratio = cell(rounds, |round| Some(value(round, &name, CPU)? / value(round, &baseline, CPU)?));
    let cells = COLUMNS.map(|(_, pointer)| cell(rounds, |round| value(round, &name, pointer)));
    rounds.first()?.contains_key(&name).then(|| format!("| {setup} | {ratio} | {} |", cells.join(" | ")))
}

fn value(round: &Round, name: &str, pointer: &str) -> Option<f64> {
    round.get(name)?.pointer(pointer)?.as_f64()
}

/// Formats the median of a figure over the rounds.
pub(super) fn cell<R>(rounds: &[R], figure: impl Fn(&R) -> Option<f64>) -> String {
    let values: Vec<f64> = rounds.iter().filter_map(figure).collect();
    median(&values).map_or_else(|| "–".to_owned(), rounded)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ratios_are_taken_within_each_round() {
        let workload = &WORKLOADS[0];
        let entry = |setup: &str, cpu: u32| {
            (measurement(workload, setup), json!({ "per_message": { "cpu_microseconds": cpu } }))
        };
        let rounds = [(100, 120), (200, 400), (400, 560)]
            .map(|(baseline, node)| Round::from([entry(BASELINE, baseline), entry("1 node", node)]));
        assert!(row(workload, "1 node", &rounds).unwrap().starts_with("| 1 node | 1.4 | 400 | – |"));
        assert_eq!(row(workload, "3 nodes", &rounds), None);
    }
}
