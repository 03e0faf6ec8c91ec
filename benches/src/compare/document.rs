//! Renders the comparison section of `benches/results/compare.md`.
//!
//! The entry point is [`text`].

use zwerm_harness::{BenchEnvironment, GeneratedSection};

use super::rounds::Plan;
use super::table::Results;
use crate::heading::heading;
use crate::work::Work;

/// The markers that delimit the generated section.
pub const MARKS: GeneratedSection = GeneratedSection {
    begin: "<!-- measured: written by zwerm-benches compare; do not edit -->\n",
    end: "<!-- end of what was measured by compare -->\n",
};

/// Renders the section: machine, versions, method, table and notes.
#[must_use]
pub fn text(environment: &BenchEnvironment, plan: &Plan, results: &Results) -> String {
    let mut lines = heading(environment, results.rounds());
    lines.push(results.table());
    if !results.notes().is_empty() {
        lines.push("`*`: excluded from the ratios.\n".to_owned());
        lines.extend(results.notes().iter().map(|note| format!("* {note}")));
        lines.push(String::new());
    }
    lines.push("| broker | version | settings |\n|---|---|---|".to_owned());
    for broker in results.brokers() {
        lines.push(format!("| {} | {} | {} |", broker.name(), broker.version(), broker.config_summary()));
    }
    lines.push("\n| scenario | nodes | load |\n|---|---|---|".to_owned());
    for scenario in &plan.scenarios {
        let load = match scenario.work {
            Work::Bench(line) => format!("`zwerm bench {line}`"),
            Work::Killed(line) => {
                format!("`zwerm bench {line} --leave NAME`, `kill -9`, the same with `--take NAME`")
            }
            Work::Idle(seconds) => format!("none for {seconds} s"),
        };
        lines.push(format!("| {} | {} | {load} |", scenario.name, scenario.nodes));
    }
    lines.push(String::new());
    let mut text = lines.join("\n");
    text.push('\n');
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_document_of_this_repository_has_the_marks() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/results/compare.md");
        let document = std::fs::read_to_string(path).unwrap();
        assert!(MARKS.replace(&document, "").is_some());
    }
}
