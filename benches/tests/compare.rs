//! Smoke tests of the comparisons: every scenario runs and has a table row.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use zwerm_benches::compare::scenario::SCENARIOS;

#[test]
fn every_scenario_has_its_line() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let json = dir.path().join("reports.json");
    let mut command = Command::new(env!("CARGO_BIN_EXE_compare"));
    command.args(["--quick", "--no-build", "--json"]).arg(&json);
    let output = command.output().context("running compare")?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    println!("{stdout}{stderr}");
    ensure!(output.status.success(), "compare exited with {}", output.status);
    for scenario in SCENARIOS {
        let line = stdout.lines().find(|line| line.starts_with(&format!("| {} |", scenario.name)));
        let line = line.with_context(|| format!("no line for {}", scenario.name))?;
        let zwerm = line.split(" | ").nth(2).context("no column for zwerm")?;
        ensure!(zwerm.chars().any(|letter| letter.is_ascii_digit()), "nothing was measured: {line}");
    }
    let reports: Value = serde_json::from_slice(&std::fs::read(&json)?)?;
    let reports = reports.pointer("/reports").and_then(Value::as_array).context("no reports")?;
    let zwerm_reports: Vec<&Value> = reports.iter().filter(|report| report["broker"] == "zwerm").collect();
    ensure!(zwerm_reports.len() + 1 == SCENARIOS.len(), "{} reports of zwerm", zwerm_reports.len());
    for report in zwerm_reports {
        let lost = report.pointer("/report/messages/lost").and_then(Value::as_u64).unwrap_or_default();
        ensure!(lost == 0, "zwerm lost messages: {report}");
    }
    Ok(())
}

#[test]
fn the_fleet_targets_of_one_node_are_measured() -> Result<()> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_fleet"));
    command.args(["--quick", "--no-build", "--only", "admission", "--only", "1 node, persistent"]);
    let output = command.output().context("running fleet")?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "fleet exited with {}: {stdout}{stderr}", output.status);
    for target in ["| Resident bytes per persistent device", "| Joins per second, default against"] {
        ensure!(stdout.contains(target), "no line for {target} in {stdout}");
    }
    Ok(())
}
