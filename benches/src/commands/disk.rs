//! Measures the latency, CPU time, disk writes and disk space of a message to a persistent session.
//!
//! `zwerm_benches::disk` describes the measurements.

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use serde_json::json;
use tokio::runtime::Runtime;
use zwerm_benches::disk::{LOADS, Load, MARKS, text};
use zwerm_benches::options::{Options, is_selected};
use zwerm_harness::BenchEnvironment;

const EXAMPLES: &str = "\
Examples:
  cargo run --release -p zwerm-benches -- disk --document benches/results/disk.md
  TMPDIR=/mnt/data cargo run --release -p zwerm-benches -- disk --only '50 kB'

The disk is that of TMPDIR. ZWERM_BIN selects the binary to measure.";

/// Measure what durable messages cost on a disk of this machine
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Arguments {
    /// Number of times to repeat each workload
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    #[command(flatten)]
    options: Options,
}

pub(crate) fn run(arguments: Arguments) -> Result<()> {
    let Arguments { rounds, options } = arguments;
    let only = &options.only;
    let is_wanted = |load: &Load| is_selected(only, &load.to_string());
    let mut columns: Vec<_> = LOADS.into_iter().filter(is_wanted).map(|load| (load, Vec::new())).collect();
    ensure!(!columns.is_empty(), "no workload name contains {}", only.join(" or "));
    options.prepare()?;
    let environment = BenchEnvironment::detect();
    let runtime = Runtime::new()?;
    let mut reports = Vec::new();
    for number in 1..=if options.quick { 1 } else { rounds } {
        for (load, measured) in &mut columns {
            eprintln!("round {number}: {load}");
            let load = if options.quick { Load { messages: 100, ..*load } } else { *load };
            let round = load.measure(&runtime).with_context(|| load.to_string())?;
            reports.push(json!({ "load": load.to_string(), "reports": round.reports }));
            measured.push(round);
        }
    }
    options.write_results(&environment, &reports, &MARKS, &text(&environment, &columns))
}
