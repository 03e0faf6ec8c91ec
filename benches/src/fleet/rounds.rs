//! Runs every setup on a new broker, for several rounds. Every other round runs them in reverse order.
//!
//! The load generator is a `zwerm bench` process, so this program need not be an optimized build. Start at [`run`].

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tokio::process::Command;

use super::setups::{CPU, RATE, SETUPS, Setup};
use crate::options::is_selected;
use crate::running_broker::RunningBroker;

/// The devices for each node in a smoke test.
const TINY_DEVICES: u32 = 20;

/// What to measure.
#[derive(Debug)]
pub struct Plan {
    /// The `zwerm` binary that generates the load.
    pub generator: PathBuf,
    /// Only the setups whose names contain one of these texts run, or all if there are none.
    pub only: Vec<String>,
    /// The maximum number of rounds.
    pub rounds: u16,
    /// After the first round, another starts only if it is likely to end within this time.
    pub time_limit: Duration,
    /// Use tiny workloads, as a smoke test.
    pub tiny: bool,
}

/// The report of `zwerm bench fleet` for each setup of one round.
pub type Round = BTreeMap<&'static str, Value>;

/// Runs the rounds, and prints their progress to standard error.
///
/// # Errors
/// Fails if no setup is selected, or if a broker fails or loses a command.
pub async fn run(plan: &Plan) -> Result<Vec<Round>> {
    let mut setups = select(&plan.only)?;
    let mut rounds = Vec::new();
    let started = Instant::now();
    for number in 1..=u32::from(plan.rounds) {
        let mut round = Round::new();
        for setup in &setups {
            let report = measure(setup, plan).await.context(setup.name)?;
            let [rate, cpu] =
                [RATE, CPU].map(|figure| report.pointer(figure).and_then(Value::as_f64).unwrap_or_default());
            let seconds = started.elapsed().as_secs();
            eprintln!(
                "{seconds} s, round {number}: {}: {rate:.0} joins per second, {cpu:.0} µs each",
                setup.name
            );
            round.insert(setup.name, report);
        }
        rounds.push(round);
        setups.reverse();
        if started.elapsed() / number * (number + 1) > plan.time_limit {
            break;
        }
    }
    Ok(rounds)
}

fn select(only: &[String]) -> Result<Vec<&'static Setup>> {
    let is_wanted = |setup: &&Setup| is_selected(only, setup.name);
    let (installed, missing): (Vec<_>, Vec<_>) =
        SETUPS.iter().filter(is_wanted).partition(|setup| setup.broker.binary().is_some());
    for Setup { name, broker, .. } in missing {
        eprintln!("skipped {name}: {} is not installed ({})", broker.name(), broker.install_command());
    }
    ensure!(!installed.is_empty(), "no setup that can run has a name that contains {}", only.join(" or "));
    Ok(installed)
}

async fn measure(setup: &Setup, plan: &Plan) -> Result<Value> {
    let unlimited = (!setup.has_admission).then_some("limits.connect_rate=0");
    let settings: Vec<&str> = unlimited.into_iter().chain(["node.shutdown_grace=0"]).collect();
    let broker = RunningBroker::start(setup.broker, setup.nodes, &settings).await?;
    let devices = if plan.tiny { TINY_DEVICES } else { setup.devices };
    let mut command = Command::new(&plan.generator);
    command.args(["bench", "fleet"]).args(setup.arguments);
    command.arg(format!("--devices={}", devices * u32::from(setup.nodes)));
    command.arg(format!("--at-once={}", setup.at_once * u32::from(setup.nodes)));
    let report = broker.bench(command).await?;
    broker.stop().await?;
    Ok(report)
}
