//! Renders the results as two Markdown tables: the figures of each setup, and the targets. Start at [`text`].

use zwerm_harness::{BenchEnvironment, GeneratedSection};

use super::rounds::Round;
use super::setups::{Bound, CPU, Figure, MEMORY, P99_BEFORE, P99_DURING, RATE, SETUPS, TARGETS, Target};
use crate::figures::{median, short};
use crate::heading::heading;

/// The markers that delimit the generated section.
pub const MARKS: GeneratedSection = GeneratedSection {
    begin: "<!-- measured: written by zwerm-benches fleet; do not edit -->\n",
    end: "<!-- end of what was measured by fleet -->\n",
};

/// The title and the figure of each column. Costs are per join.
const COLUMNS: [(&str, &str); 9] = [
    ("Joins per second", RATE),
    ("p99 join, µs", "/phases/0/latency/p99"),
    ("CPU, µs", CPU),
    ("Memory, B", MEMORY),
    ("Peer calls", "/joins/peer_traffic/calls"),
    ("Peer bytes", "/joins/peer_traffic/bytes"),
    ("Peer writes", "/joins/peer_traffic/writes"),
    ("p99 before, µs", P99_BEFORE),
    ("p99 during, µs", P99_DURING),
];

/// Renders the section.
#[must_use]
pub fn text(environment: &BenchEnvironment, rounds: &[Round]) -> String {
    let mut lines = heading(environment, rounds.len());
    lines.push(format!("| Setup | {} |", COLUMNS.map(|(title, _)| title).join(" | ")));
    lines.push(format!("|---|{}", "---|".repeat(COLUMNS.len())));
    for setup in SETUPS.iter().filter(|setup| rounds.iter().any(|round| round.contains_key(setup.name))) {
        let cells = COLUMNS.map(|(_, pointer)| {
            let values: Vec<f64> = rounds
                .iter()
                .filter_map(|round| value(round, Figure { setup: setup.name, pointer }))
                .collect();
            median(&values).map_or_else(|| "–".to_owned(), short)
        });
        lines.push(format!("| {} | {} |", setup.name, cells.join(" | ")));
    }
    lines.push("\n| Target | Limit | Median | Each round | Met |\n|---|---|---|---|---|".to_owned());
    lines.extend(TARGETS.iter().filter_map(|target| target_row(target, rounds)));
    lines.push("\n".to_owned());
    lines.join("\n")
}

fn value(round: &Round, figure: Figure) -> Option<f64> {
    round.get(figure.setup)?.pointer(figure.pointer)?.as_f64()
}

/// Returns the row of a target, or `None` if its setups did not run.
fn target_row(target: &Target, rounds: &[Round]) -> Option<String> {
    let of_round = |round| {
        let divisor = target.divisor.map_or(Some(1.0), |divisor| value(round, divisor))?;
        Some(value(round, target.figure)? / divisor)
    };
    let values: Vec<f64> = rounds.iter().filter_map(of_round).collect();
    let median = median(&values)?;
    let (limit, is_met) = match target.bound {
        Bound::AtMost(limit) => (format!("at most {limit}"), median <= limit),
        Bound::AtLeast(limit) => (format!("at least {limit}"), median >= limit),
    };
    let each: Vec<String> = values.into_iter().map(short).collect();
    let met = if is_met { "yes" } else { "no" };
    Some(format!("| {} | {limit} | {} | {} | {met} |", target.name, short(median), each.join("; ")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ratios_are_taken_within_each_round() {
        let report = |cpu| json!({ "phases": [{ "cpu_seconds_per_million": cpu }] });
        let round = |(three, nine)| {
            Round::from([("3 nodes, clean", report(three)), ("9 nodes, clean", report(nine))])
        };
        let rounds = [(100, 120), (200, 400), (400, 560)].map(round);
        assert_eq!(
            target_row(&TARGETS[0], &rounds).unwrap(),
            "| CPU per clean join, 9 nodes against 3 | at most 1.5 | 1.400 | 1.200; 2.000; 1.400 | yes |"
        );
        assert!(target_row(&TARGETS[0], &rounds[..2]).unwrap().ends_with("| no |"));
        assert_eq!(target_row(&TARGETS[1], &rounds), None);
    }
}
