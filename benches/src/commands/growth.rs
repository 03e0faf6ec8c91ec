//! Measures how zwerm's costs grow with connections, filters, nodes, payload size and queue length.
//!
//! `zwerm_benches::growth` describes the measurements.

use anyhow::{Result, ensure};
use clap::Args;
use serde_json::json;
use tokio::runtime::Runtime;
use zwerm_benches::growth::document::{MARKS, text};
use zwerm_benches::growth::rounds::{self, Plan};
use zwerm_benches::options::Options;
use zwerm_harness::BenchEnvironment;

const EXAMPLES: &str = "\
Examples:
  cargo run --release -p zwerm-benches -- growth --document benches/results/growth.md
  cargo run --release -p zwerm-benches -- growth --rounds 1 --only filters --json /tmp/filters.json
  cargo run -p zwerm-benches -- growth --quick

ZWERM_BIN selects the binary to measure.";

/// Measure how zwerm's costs grow on this machine
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Arguments {
    /// Number of times to repeat each measurement
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    #[command(flatten)]
    options: Options,
}

pub(crate) fn run(arguments: Arguments) -> Result<()> {
    let Arguments { rounds, options } = arguments;
    let series = Plan::select(&options.only);
    ensure!(!series.is_empty(), "no series name contains {}", options.only.join(" or "));
    options.prepare()?;
    let rounds = if options.quick { 1 } else { usize::from(rounds) };
    let plan = Plan { series, rounds, tiny: options.quick };
    let environment = BenchEnvironment::detect();
    let mut reports = Vec::new();
    let results = Runtime::new()?.block_on(rounds::run(&plan, |series, size, report| {
        reports.push(json!({ "series": series, "size": size, "report": report }));
    }))?;
    options.write_results(&environment, &reports, &MARKS, &text(&environment, &plan, &results))
}
