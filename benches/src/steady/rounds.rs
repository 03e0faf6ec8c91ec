//! Runs every workload on a new broker of each setup. Every other round runs them in reverse order. Start at [`run`].

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tokio::process::Command;

use super::setups::{CPU, SETTINGS, SETUPS, Setup, WORKLOADS, Workload, measurement};
use crate::options::is_selected;
use crate::running_broker::RunningBroker;

/// What to measure.
#[derive(Debug)]
pub struct Plan {
    /// The `zwerm` binary that generates the load.
    pub generator: PathBuf,
    /// Only the measurements whose names contain one of these texts run, or all if there are none.
    pub only: Vec<String>,
    /// The number of rounds.
    pub rounds: u16,
    /// The arguments of `zwerm bench steady` that all workloads share.
    pub arguments: String,
}

impl Plan {
    pub(super) fn includes(&self, name: &str) -> bool {
        is_selected(&self.only, name)
    }
}

/// The report of `zwerm bench steady` for each measurement of one round.
pub type Round = BTreeMap<String, Value>;

/// Runs the rounds, and prints their progress to standard error.
///
/// # Errors
/// Fails if no measurement is selected, or if a broker fails or violates a guarantee.
pub async fn run(plan: &Plan) -> Result<Vec<Round>> {
    let mut selected = select(plan)?;
    let mut rounds = Vec::new();
    for number in 1..=plan.rounds {
        let mut round = Round::new();
        for (workload, setup) in &selected {
            let name = measurement(workload, setup.name);
            let report = measure(workload, setup, plan).await.with_context(|| name.clone())?;
            let cpu = report.pointer(CPU).and_then(Value::as_f64).unwrap_or_default();
            eprintln!("round {number}: {name}: {cpu:.0} µs per message");
            round.insert(name, report);
        }
        rounds.push(round);
        selected.reverse();
    }
    Ok(rounds)
}

fn select(plan: &Plan) -> Result<Vec<(&'static Workload, &'static Setup)>> {
    let (installed, missing): (Vec<&Setup>, Vec<&Setup>) =
        SETUPS.iter().partition(|setup| setup.broker.binary().is_some());
    for Setup { name, broker, .. } in missing {
        eprintln!("skipped {name}: {} is not installed ({})", broker.name(), broker.install_command());
    }
    let mut selected = Vec::new();
    for workload in &WORKLOADS {
        for setup in &installed {
            let name = measurement(workload, setup.name);
            if plan.includes(&name) {
                selected.push((workload, *setup));
            }
        }
    }
    ensure!(
        !selected.is_empty(),
        "no measurement that can run has a name that contains {}",
        plan.only.join(" or ")
    );
    Ok(selected)
}

async fn measure(workload: &Workload, setup: &Setup, plan: &Plan) -> Result<Value> {
    let broker = RunningBroker::start_with(setup.broker, setup.nodes, &SETTINGS, workload.has_tls).await?;
    let mut command = Command::new(&plan.generator);
    command.args(["bench", "steady"]).args(workload.arguments.split(' ')).args(plan.arguments.split(' '));
    let report = broker.bench(command).await?;
    broker.stop().await?;
    Ok(report)
}
