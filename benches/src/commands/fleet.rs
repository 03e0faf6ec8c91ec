//! Measures the cost of a joining device: on nine nodes against three, against Mosquitto, and with admission control.
//!
//! `zwerm_benches::fleet` describes the measurements.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use serde_json::json;
use tokio::runtime::Runtime;
use zwerm_benches::fleet::rounds::{self, Plan};
use zwerm_benches::fleet::table::{MARKS, text};
use zwerm_benches::options::Options;
use zwerm_harness::{BenchEnvironment, zwerm_binary};

const EXAMPLES: &str = "\
Examples:
  cargo run --release -p zwerm-benches -- fleet --document benches/results/fleet.md
  ZWERM_BIN=target/release/zwerm cargo run --release -p zwerm-benches -- fleet --only admission

ZWERM_BIN selects the binary to measure. mosquitto is taken from the PATH.";

/// Measure what a fleet of devices costs when it connects and subscribes
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Arguments {
    /// Maximum number of rounds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Start no further round that is likely to end after this many minutes
    #[arg(long, default_value_t = 4, value_name = "N")]
    minutes: u16,
    /// The zwerm binary that generates the load, for measuring a release without `bench fleet` [default: the measured one]
    #[arg(long, value_name = "FILE")]
    generator: Option<PathBuf>,
    #[command(flatten)]
    options: Options,
}

pub(crate) fn run(arguments: Arguments) -> Result<()> {
    let Arguments { rounds, minutes, generator, options } = arguments;
    options.prepare()?;
    let plan = Plan {
        generator: generator.map_or_else(zwerm_binary, Ok)?,
        only: options.only.clone(),
        rounds: if options.quick { 1 } else { rounds },
        time_limit: Duration::from_secs(60 * u64::from(minutes)),
        tiny: options.quick,
    };
    let environment = BenchEnvironment::detect();
    let rounds = Runtime::new()?.block_on(rounds::run(&plan))?;
    let reports: Vec<_> = rounds.iter().map(|round| json!(round)).collect();
    options.write_results(&environment, &reports, &MARKS, &text(&environment, &rounds))
}
