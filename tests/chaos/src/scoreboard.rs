//! Updates the fault-injection results document. A run generates the part between its two markers, and the rest is
//! written by hand.
//!
//! Start at `update`.

use std::path::Path;

use anyhow::Result;
use zwerm_harness::GeneratedSection;

use crate::interruption_table;
use crate::report::{COLUMNS, Report, Row};
use crate::table::{markdown, seconds};

const MARKERS: GeneratedSection = GeneratedSection {
    begin: "<!-- measured: written by zwerm-chaos --scoreboard; do not edit -->\n",
    end: "<!-- end of what was measured -->\n",
};

/// Replaces the generated part of a document.
///
/// # Errors
/// The document does not exist or lacks one of the markers.
pub(crate) fn update(path: &Path, report: &Report) -> Result<()> {
    MARKERS.update(path, &measured(report))
}

fn measured(report: &Report) -> String {
    let Report { surroundings, total, connections, published, delivered, subscriptions, wills, .. } = report;
    let mut text = String::new();
    let mut line = |line: String| {
        text.push_str(&line);
        text.push('\n');
    };
    line(format!(
        "\nMeasured {}, commit {}, {} build.",
        surroundings.date, surroundings.commit, surroundings.profile
    ));
    line(format!(
        "Host: {} cores ({}), {} GiB, {}; the nodes, clients and fault injector all ran on it.\n",
        surroundings.cores, surroundings.processor, surroundings.memory_gib, surroundings.kernel
    ));
    let profile = match surroundings.profile.as_str() {
        name @ ("dev" | "system" | "long") => format!("--profile {name}"),
        _ => "--release".to_owned(),
    };
    line(format!("To reproduce: `cargo run {profile} -p zwerm-chaos -- {}`\n", report.options));
    line(markdown(COLUMNS.map(|(name, _)| name), report.rows.iter().chain([total]).map(Row::cells)));
    if !report.interruptions.is_empty() {
        line(interruption_table::render(&report.interruptions));
    }
    line(format!(
        "{published} messages published over {connections} connections, {delivered} deliveries, {subscriptions} \
         subscriptions, {wills} wills. Everything was delivered and the cluster was idle {} after the load ended.",
        seconds(report.rest_ms)
    ));
    if let (Some(p50), Some(p99), Some(worst)) =
        (total.takeover_p50_ms, total.takeover_p99_ms, total.takeover_worst_ms)
    {
        line(format!(
            "\n\
             Takeover after `kill -9` of the owner: {} persistent clients moved; p50 {}, p99 {}, worst {}; {} \
             received nothing until the next fault.",
            total.takeovers,
            seconds(p50),
            seconds(p99),
            seconds(worst),
            total.stranded
        ));
    }
    line(format!(
        "\nSlowest recovery, from healing a fault until all nodes were ready: {}.",
        seconds(total.recovery_ms)
    ));
    if !report.passed() {
        line("\n**Guarantees were violated:**\n".to_owned());
        report.failure_lines().iter().for_each(|failure| line(format!("* {failure}")));
    }
    text.push('\n');
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_page_has_the_markers() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../benches/results/faults.md");
        let document = std::fs::read_to_string(path).unwrap();
        assert!(MARKERS.replace(&document, "").is_some());
    }
}
