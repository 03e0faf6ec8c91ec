//! What a message for a durable session costs: time beside a bare `fdatasync`, processor, bytes written, room.
//!
//! Run with `--release`. What is measured and how is in `zwerm_benches::disk`.

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use serde_json::json;
use tokio::runtime::Runtime;
use zwerm_benches::disk::{LOADS, Load, MARKS, text};
use zwerm_benches::options::Options;
use zwerm_harness::BenchEnvironment;

const EXAMPLES: &str = "\
Examples:
  cargo run --release -p zwerm-benches --bin disk -- --document docs/internals/performance.md
  TMPDIR=/mnt/data cargo run --release -p zwerm-benches --bin disk -- --only '50 kB'

The disk is that of TMPDIR. ZWERM_BIN names another zwerm than the one built here.";

/// Measures what durable messages cost on a disk of this machine
#[derive(Debug, Parser)]
#[command(after_help = EXAMPLES)]
struct Arguments {
    /// Number of times to repeat each workload
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    #[command(flatten)]
    options: Options,
}

fn main() -> Result<()> {
    let Arguments { rounds, options } = Arguments::parse();
    let only = &options.only;
    let is_wanted =
        |load: &Load| only.is_empty() || only.iter().any(|words| load.to_string().contains(words));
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
