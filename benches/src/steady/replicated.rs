//! Compares three nodes with other brokers that replicate persistent sessions. Start at [`run`] and [`text`].

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tokio::process::Command;
use zwerm_harness::{BenchEnvironment, GeneratedSection};

use super::rate_search::RateSearch;
use super::rounds::Plan;
use super::setups::{CPU, P99, SETTINGS};
use super::table::cell;
use crate::broker::Broker;
use crate::figures::median;
use crate::heading::heading;
use crate::running_broker::RunningBroker;

/// The markers that delimit the generated section.
pub const MARKS: GeneratedSection = GeneratedSection {
    begin: "<!-- measured: written by zwerm-benches steady --replicated; do not edit -->\n",
    end: "<!-- end of what was measured by steady --replicated -->\n",
};

const CLUSTERS: [(&str, Broker); 4] = [
    ("zwerm", Broker::Zwerm),
    ("RabbitMQ", Broker::Rabbitmq),
    ("NATS, synced", Broker::SyncedNats),
    ("NATS, default", Broker::Nats),
];

const WORKLOAD: &str = "bench steady commands --durable";

/// The messages per second at which the costs are compared.
const RATES: [u32; 2] = [400, 2_000];

/// A rate counts as sustained if the p99 latency is below this.
const MAX_P99_MS: f64 = 50.0;

/// The report of `zwerm bench steady` for each rate, or an object with its `error`.
pub type Reports = BTreeMap<u32, Value>;

/// The reports of each cluster in one round.
pub type Round = BTreeMap<&'static str, Reports>;

/// Runs the rounds, and prints their progress to standard error.
///
/// # Errors
/// Fails if no cluster is selected, if a selected one is not installed or does not start, or if a run on zwerm fails.
pub async fn run(plan: &Plan) -> Result<Vec<Round>> {
    let mut selected: Vec<_> = CLUSTERS.into_iter().filter(|(name, _)| plan.includes(name)).collect();
    ensure!(!selected.is_empty(), "no cluster has a name that contains {}", plan.only.join(" or "));
    for (_, broker) in &selected {
        ensure!(
            broker.binary().is_some(),
            "{} is not installed ({})",
            broker.name(),
            broker.install_command()
        );
    }
    let mut rounds = Vec::new();
    for number in 1..=plan.rounds {
        let mut round = Round::new();
        for &(name, broker) in &selected {
            let reports = round.entry(name).or_default();
            while let Some(rate) = RATES.get(reports.len()).copied().or_else(|| search(reports).next_rate()) {
                let name = format!("{name} at {rate} per second");
                let report = measure(broker, rate, plan).await.with_context(|| name.clone())?;
                let outcome =
                    p99_ms(&report).map_or_else(|| report.to_string(), |ms| format!("p99 {ms:.0} ms"));
                eprintln!("round {number}: {name}: {outcome}");
                reports.insert(rate, report);
            }
        }
        rounds.push(round);
        selected.reverse();
    }
    Ok(rounds)
}

/// Measures one rate on a new cluster, so that it inherits no backlog.
async fn measure(broker: Broker, rate: u32, plan: &Plan) -> Result<Value> {
    let cluster = RunningBroker::start(broker, 3, &SETTINGS).await?;
    let mut command = Command::new(&plan.generator);
    command.args(format!("{WORKLOAD} {} --rate {rate}", plan.arguments).split(' '));
    let report = cluster.bench(command).await;
    cluster.stop().await?;
    match report {
        // Another broker may stall or close connections when it is overloaded.
        Err(error) if broker != Broker::Zwerm => Ok(json!({ "error": format!("{error:#}") })),
        report => report,
    }
}

fn p99_ms(report: &Value) -> Option<f64> {
    Some(report.pointer(P99)?.as_f64()? / 1_000.0)
}

fn search(reports: &Reports) -> RateSearch {
    let is_sustained = |report| p99_ms(report).is_some_and(|ms| ms < MAX_P99_MS);
    RateSearch(reports.iter().map(|(rate, report)| (*rate, is_sustained(report))).collect())
}

/// Renders the section.
#[must_use]
pub fn text(environment: &BenchEnvironment, plan: &Plan, rounds: &[Round]) -> String {
    let clusters = || CLUSTERS.into_iter().filter(|(name, _)| plan.includes(name));
    let mut lines = heading(environment, rounds.len());
    lines.push(format!("`zwerm {WORKLOAD} {} --rate N`\n", plan.arguments));
    lines.push(
        "| Per second | Cluster | CPU, µs | zwerm's CPU against it | p99, ms |\n|--:|---|--:|--:|--:|"
            .to_owned(),
    );
    for rate in RATES {
        lines.extend(clusters().map(|(name, _)| cost_row(name, rate, rounds)));
    }
    lines.push(format!(
        "\n| Cluster | Highest rate with p99 below {MAX_P99_MS} ms | Failed runs | Version | Settings |"
    ));
    lines.push("|---|--:|--:|---|---|".to_owned());
    for (name, broker) in clusters() {
        let highest = cell(rounds, |round| Some(search(round.get(name)?).highest().map_or(0.0, f64::from)));
        let reports = rounds.iter().filter_map(|round| round.get(name)).flat_map(Reports::values);
        let failed = reports.filter(|report| p99_ms(report).is_none()).count();
        lines.push(format!(
            "| {name} | {highest} | {failed} | {} | {} |",
            broker.version(),
            broker.config_summary()
        ));
    }
    lines.join("\n") + "\n\n"
}

fn cost_row(name: &str, rate: u32, rounds: &[Round]) -> String {
    let cpu = |round: &Round, name: &str| round.get(name)?.get(&rate)?.pointer(CPU)?.as_f64();
    let cost = cell(rounds, |round| cpu(round, name));
    let p99 = |round: &Round, name: &str| p99_ms(round.get(name)?.get(&rate)?);
    let latency = cell(rounds, |round| p99(round, name));
    // An overloaded cluster works off a backlog, so its CPU time is not the cost of a message at this rate.
    let is_sustained = |name: &str| {
        let latencies: Vec<f64> = rounds.iter().filter_map(|round| p99(round, name)).collect();
        median(&latencies).is_some_and(|ms| ms < MAX_P99_MS)
    };
    let ratio = if is_sustained("zwerm") && is_sustained(name) {
        cell(rounds, |round| Some(cpu(round, "zwerm")? / cpu(round, name)?))
    } else {
        "–".to_owned()
    };
    format!("| {rate} | {name} | {cost} | {ratio} | {latency} |")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(cpu: u32, p99: u32) -> Value {
        json!({ "per_message": { "cpu_microseconds": cpu }, "phases": [{ "latency": { "p99": p99 } }] })
    }

    #[test]
    fn a_slow_or_failed_run_is_not_sustained() {
        let other = Reports::from([
            (400, report(800, 49_000)),
            (900, report(700, 50_000)),
            (2_000, json!({ "error": "lost" })),
        ]);
        assert_eq!(search(&other).highest(), Some(400));
        let rounds = [Round::from([("zwerm", [(400, report(200, 1))].into()), ("other", other)])];
        assert_eq!(cost_row("other", 400, &rounds), "| 400 | other | 800 | 0.25 | 49 |");
        assert_eq!(cost_row("other", 2_000, &rounds), "| 2000 | other | – | – | – |");
    }

    #[test]
    fn cpu_times_are_not_compared_if_either_cluster_is_overloaded() {
        let row = |zwerm_p99, other_p99| {
            let zwerm = Reports::from([(400, report(200, zwerm_p99))]);
            let other = Reports::from([(400, report(800, other_p99))]);
            cost_row("other", 400, &[Round::from([("zwerm", zwerm), ("other", other)])])
        };
        assert_eq!(row(10_000, 50_000), "| 400 | other | 800 | – | 50 |");
        assert_eq!(row(50_000, 10_000), "| 400 | other | 800 | – | 10 |");
    }
}
