//! Runs a benchmark with `--quick`, and reads its results.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

/// The results of a benchmark.
pub(crate) struct QuickRun {
    /// The Markdown tables that it printed.
    pub(crate) tables: String,
    /// The entries of its JSON file.
    pub(crate) reports: Vec<Value>,
}

impl QuickRun {
    /// Runs a subcommand, and fails unless it succeeds.
    pub(crate) fn of(arguments: &[&str]) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let file = dir.path().join("reports.json");
        let mut command = Command::new(env!("CARGO_BIN_EXE_zwerm-benches"));
        command.args(arguments).args(["--quick", "--no-build", "--json"]).arg(&file);
        let output = command.output().with_context(|| format!("failed to run {command:?}"))?;
        let tables = String::from_utf8_lossy(&output.stdout).into_owned();
        println!("{tables}{}", String::from_utf8_lossy(&output.stderr));
        ensure!(output.status.success(), "{command:?} exited with {}", output.status);
        let results: Value = serde_json::from_slice(&fs::read(&file)?)?;
        let reports = results["reports"].as_array().context("the JSON file has no reports")?.clone();
        Ok(Self { tables, reports })
    }
}

/// Fails unless the entry's report counts zero lost messages. Only the workload `connect` has no messages to count.
pub(crate) fn ensure_nothing_lost(entry: &Value) -> Result<()> {
    let report = &entry["report"];
    if report["scenario"] == "connect" {
        return Ok(());
    }
    let lost = report["messages"]["lost"].as_u64();
    let lost = lost.with_context(|| format!("the report does not count lost messages: {entry}"))?;
    ensure!(lost == 0, "zwerm lost messages: {entry}");
    Ok(())
}

#[test]
fn a_missing_count_is_not_taken_for_zero() {
    let check =
        |messages| ensure_nothing_lost(&json!({ "report": { "scenario": "pub-sub", "messages": messages } }));
    assert!(check(json!({ "lost": 0 })).is_ok());
    for messages in [json!({ "lost": 1 }), json!({ "missing": 0 }), Value::Null] {
        assert!(check(messages).is_err());
    }
}
