//! Renders the results as two Markdown tables: the figures of each setup, and the ratios. Start at [`text`].

use zwerm_harness::{BenchEnvironment, GeneratedSection};

use super::rounds::Round;
use super::setups::{CPU, Figure, MEMORY, RATE, RATIOS, Ratio, SETUPS};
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
    ("p99 before, µs", "/phases/1/latency/p99"),
    ("p99 during, µs", "/phases/2/latency/p99"),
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
    lines.push("\n| Ratio | Median | Each round |\n|---|---|---|".to_owned());
    lines.extend(RATIOS.iter().filter_map(|ratio| ratio_row(ratio, rounds)));
    lines.push("\n".to_owned());
    lines.join("\n")
}

fn value(round: &Round, figure: Figure) -> Option<f64> {
    round.get(figure.setup)?.pointer(figure.pointer)?.as_f64()
}

/// Returns the row of a ratio, or `None` if its setups did not run.
fn ratio_row(ratio: &Ratio, rounds: &[Round]) -> Option<String> {
    let of_round = |round| Some(value(round, ratio.figure)? / value(round, ratio.divisor)?);
    let values: Vec<f64> = rounds.iter().filter_map(of_round).collect();
    let median = median(&values)?;
    let each: Vec<String> = values.into_iter().map(short).collect();
    Some(format!("| {} | {} | {} |", ratio.name, short(median), each.join("; ")))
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
            ratio_row(&RATIOS[0], &rounds).unwrap(),
            "| CPU per clean join, 9 nodes against 3 | 1.400 | 1.200; 2.000; 1.400 |"
        );
        assert_eq!(ratio_row(&RATIOS[1], &rounds), None);
    }
}
