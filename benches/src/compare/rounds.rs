//! Runs every scenario on every broker in turn, for several rounds.
//!
//! Each round starts with a different broker. Each measurement uses a new broker process and an empty directory. The
//! entry point is [`run`].

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use zwerm_bench::Report;

use super::scenario::{SCENARIOS, Scenario};
use super::table::Results;
use crate::broker::Broker;
use crate::options::is_selected;
use crate::work::Task;

/// The brokers and scenarios to compare.
#[derive(Debug)]
pub struct Plan {
    /// Brokers that are installed, zwerm first.
    pub brokers: Vec<Broker>,
    /// Brokers that are measured only in multi-node scenarios.
    pub in_clusters: Vec<Broker>,
    /// The selected entries of [`SCENARIOS`].
    pub scenarios: Vec<&'static Scenario>,
    /// How often each is measured.
    pub rounds: usize,
    /// No new measurement starts after this time.
    pub time_limit: Duration,
    /// Use tiny workloads, as a smoke test.
    pub tiny: bool,
}

impl Plan {
    /// Whether the broker supports the scenario and is selected for it.
    fn includes(&self, scenario: &Scenario, broker: Broker) -> bool {
        scenario.unsupported_by(broker).is_none()
            && (scenario.nodes > 1 || !self.in_clusters.contains(&broker))
    }

    /// Returns the scenarios whose names contain one of `words`, or all if `words` is empty.
    #[must_use]
    pub fn select(words: &[String]) -> Vec<&'static Scenario> {
        let wanted = |scenario: &&Scenario| is_selected(words, scenario.name);
        SCENARIOS.iter().filter(wanted).collect()
    }
}

/// Runs all measurements and passes each report to `each`, with its scenario and broker.
///
/// # Errors
///
/// Fails if zwerm fails. A failure of another broker is recorded as a note and skipped.
pub async fn run(plan: &Plan, mut each: impl FnMut(&str, Broker, &Report) -> Result<()>) -> Result<Results> {
    let mut results = Results::new(plan);
    let started = Instant::now();
    for round in 0..plan.rounds {
        for (row, scenario) in plan.scenarios.iter().enumerate() {
            for turn in 0..plan.brokers.len() {
                let broker = plan.brokers[(turn + round) % plan.brokers.len()];
                if !plan.includes(scenario, broker) {
                    continue;
                }
                if started.elapsed() > plan.time_limit {
                    return Ok(results);
                }
                let Scenario { name, nodes, work, measures, .. } = **scenario;
                let task = Task { broker, nodes, settings: &[], work, measures, tiny: plan.tiny };
                let label = format!("round {}/{}: {name}: {}", round + 1, plan.rounds, broker.name());
                match task.perform(&label).await {
                    Ok(outcome) => {
                        results.add(row, broker, &outcome.figures);
                        outcome.violations.iter().for_each(|broken| results.add_note(row, broker, broken));
                        if let Some(report) = &outcome.report {
                            let delivered = report.phase("deliver").filter(|_| !plan.tiny);
                            if let Some(note) =
                                delivered.and_then(|phase| scenario.shortfall(phase.per_second))
                            {
                                results.add_note(row, broker, &note);
                            }
                            each(scenario.name, broker, report)?;
                        }
                    }
                    Err(error) if broker == Broker::Zwerm => return Err(error).context(scenario.name),
                    Err(error) => results.add_note(row, broker, &format!("failed: {error:#}")),
                }
            }
        }
    }
    Ok(results)
}
