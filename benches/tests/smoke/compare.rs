//! The comparison with other brokers runs every scenario, and has a table row for it.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use zwerm_benches::compare::scenario::SCENARIOS;

use crate::quick_run::{QuickRun, ensure_nothing_lost};

#[test]
#[ignore = "slow: ./tests/run --full"]
fn every_scenario_has_its_line() -> Result<()> {
    let QuickRun { tables, reports } = QuickRun::of(&["compare"])?;
    for scenario in SCENARIOS {
        let line = tables.lines().find(|line| line.starts_with(&format!("| {} |", scenario.name)));
        let line = line.with_context(|| format!("no line for {}", scenario.name))?;
        let zwerm = line.split(" | ").nth(2).context("no column for zwerm")?;
        ensure!(zwerm.chars().any(|letter| letter.is_ascii_digit()), "nothing was measured: {line}");
    }
    let zwerm_reports: Vec<&Value> = reports.iter().filter(|report| report["broker"] == "zwerm").collect();
    // The idle scenario has no report.
    ensure!(zwerm_reports.len() + 1 == SCENARIOS.len(), "{} reports of zwerm", zwerm_reports.len());
    zwerm_reports.into_iter().try_for_each(ensure_nothing_lost)
}
