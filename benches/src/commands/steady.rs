//! Measures the cost of a message in a steady fleet: on Mosquitto, one node and three nodes.
//!
//! `zwerm_benches::steady` describes the measurements.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use serde_json::json;
use tokio::runtime::Runtime;
use zwerm_benches::options::Options;
use zwerm_benches::steady::replicated;
use zwerm_benches::steady::rounds::{self, Plan};
use zwerm_benches::steady::table::{MARKS, text};
use zwerm_harness::{BenchEnvironment, zwerm_binary};

const EXAMPLES: &str = "\
Examples:
  cargo run --release -p zwerm-benches -- steady --document benches/results/steady.md
  cargo run --release -p zwerm-benches -- steady --replicated --only zwerm --only RabbitMQ
  ZWERM_BIN=target/release/zwerm cargo run --release -p zwerm-benches -- steady --rounds 1 --only 'Retained state: 1 node'

ZWERM_BIN selects the binary to measure. The other brokers are taken from the PATH.";

/// Measure what a message costs when thousands of devices each send one at a time
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Arguments {
    /// Number of times to repeat each measurement
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Duration of each measurement, after its warm-up
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    seconds: u16,
    /// The zwerm binary that generates the load, for measuring a release without `bench steady` [default: the measured one]
    #[arg(long, value_name = "FILE")]
    generator: Option<PathBuf>,
    /// Compare three nodes with clusters of RabbitMQ and NATS, and search for the highest rate of each
    #[arg(long, conflicts_with = "quick")]
    replicated: bool,
    #[command(flatten)]
    options: Options,
}

pub(crate) fn run(arguments: Arguments) -> Result<()> {
    let Arguments { rounds, seconds, generator, replicated, options } = arguments;
    options.prepare()?;
    let plan = Plan {
        generator: generator.map_or_else(zwerm_binary, Ok)?,
        only: options.only.clone(),
        rounds: if options.quick { 1 } else { rounds },
        arguments: if options.quick {
            "--devices 20 --seconds 0.5 --warm-up 0".to_owned()
        } else if replicated {
            // RabbitMQ's manual advises quorum queues for at most hundreds of clients.
            format!("--devices 200 --seconds {seconds}")
        } else {
            format!("--devices 4000 --seconds {seconds}")
        },
    };
    let environment = BenchEnvironment::detect();
    if replicated {
        let rounds = Runtime::new()?.block_on(replicated::run(&plan))?;
        let reports: Vec<_> = rounds.iter().map(|round| json!(round)).collect();
        let text = replicated::text(&environment, &plan, &rounds);
        return options.write_results(&environment, &reports, &replicated::MARKS, &text);
    }
    let rounds = Runtime::new()?.block_on(rounds::run(&plan))?;
    let reports: Vec<_> = rounds.iter().map(|round| json!(round)).collect();
    options.write_results(&environment, &reports, &MARKS, &text(&environment, &plan, &rounds))
}
