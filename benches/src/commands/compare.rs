//! Compares zwerm with Mosquitto, rumqttd, rmqttd and nats-server under the same workloads.
//!
//! `zwerm_benches::compare` describes the measurements.

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use serde_json::json;
use tokio::runtime::Runtime;
use zwerm_benches::broker::Broker;
use zwerm_benches::compare::document::{MARKS, text};
use zwerm_benches::compare::rounds::{self, Plan};
use zwerm_benches::options::Options;
use zwerm_harness::BenchEnvironment;

const EXAMPLES: &str = "\
Examples:
  cargo run --release -p zwerm-benches -- compare --document benches/results/compare.md
  cargo run --release -p zwerm-benches -- compare --rounds 1 --only '50 pairs' --broker zwerm --broker mosquitto
  cargo run -p zwerm-benches -- compare --quick

The other brokers are taken from the PATH. ZWERM_BIN selects the zwerm binary to measure.";

/// Compare zwerm with other brokers on this machine
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Arguments {
    /// Number of times to repeat each measurement
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Start no new measurement after this many minutes; the table shows the number of completed rounds
    #[arg(long, value_name = "N")]
    minutes: Option<u64>,
    /// Broker to compare with zwerm; may be repeated [default: all that are installed]
    #[arg(long, value_enum)]
    broker: Vec<Broker>,
    /// Measure this broker only in multi-node scenarios, to save time; may be repeated
    #[arg(long, value_enum, value_name = "BROKER")]
    in_clusters: Vec<Broker>,
    #[command(flatten)]
    options: Options,
}

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    arguments.options.prepare()?;
    let plan = plan(arguments)?;
    let environment = BenchEnvironment::detect();
    let mut reports = Vec::new();
    let runtime = Runtime::new()?;
    let results = runtime.block_on(rounds::run(&plan, |scenario, broker, report| {
        reports.push(json!({ "scenario": scenario, "broker": broker.name(), "report": report }));
        Ok(())
    }))?;
    arguments.options.write_results(&environment, &reports, &MARKS, &text(&environment, &plan, &results))
}

fn plan(arguments: &Arguments) -> Result<Plan> {
    let options = &arguments.options;
    let wanted: &[Broker] = match (options.quick, &*arguments.broker) {
        (true, _) => &[Broker::Zwerm, Broker::Mosquitto],
        (false, []) => Broker::value_variants(),
        (false, named) => named,
    };
    let mut brokers = vec![Broker::Zwerm];
    for broker in wanted.iter().copied().filter(|broker| *broker != Broker::Zwerm) {
        if broker.binary().is_some() {
            brokers.push(broker);
        } else {
            eprintln!("skipped: {} is not installed ({})", broker.name(), broker.install_command());
        }
    }
    let scenarios = Plan::select(&options.only);
    ensure!(!scenarios.is_empty(), "no scenario name contains {}", options.only.join(" or "));
    let rounds = if options.quick { 1 } else { usize::from(arguments.rounds) };
    let time_limit = arguments.minutes.map_or(Duration::MAX, |minutes| Duration::from_secs(60 * minutes));
    let in_clusters = arguments.in_clusters.clone();
    Ok(Plan { brokers, in_clusters, scenarios, rounds, time_limit, tiny: options.quick })
}
