//! The benchmark scenarios.
//!
//! `flow` implements pub-sub, fan-out, fan-in and shared, and `idle` adds their background load. `bystanders` adds that
//! of `fleet`. `run` addresses clients and measures the broker, `workers` and `parallel` run the tasks, and `progress`
//! prints progress. Each other file is one subcommand. Start at [`measure`].

mod bystanders;
mod churn;
mod connect;
mod durable;
mod fleet;
mod flow;
mod idle;
mod parallel;
mod progress;
mod retained;
mod run;
mod steady;
mod workers;

use anyhow::Result;

use crate::arguments::{Common, Scenario};
use crate::process::raise_open_files;
use crate::report::Report;

/// Runs a scenario.
///
/// # Errors
/// Fails if the broker is unreachable or closes a connection.
pub(crate) async fn measure(scenario: &Scenario, common: &Common) -> Result<Report> {
    raise_open_files()?;
    match scenario {
        Scenario::PubSub(arguments) => flow::pub_sub(arguments, common).await,
        Scenario::FanOut(arguments) => flow::fan_out(arguments, common).await,
        Scenario::FanIn(arguments) => flow::fan_in(arguments, common).await,
        Scenario::Shared(arguments) => flow::shared(arguments, common).await,
        Scenario::Connect(arguments) => connect::measure(arguments, common).await,
        Scenario::Retained(arguments) => retained::measure(arguments, common).await,
        Scenario::Durable(arguments) => durable::measure(arguments, common).await,
        Scenario::Churn(arguments) => churn::measure(arguments, common).await,
        Scenario::Fleet(arguments) => fleet::measure(arguments, common).await,
        Scenario::Steady(arguments) => steady::measure(arguments, common).await,
    }
}
