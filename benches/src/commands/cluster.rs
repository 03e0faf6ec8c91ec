//! Starts a local cluster, runs a workload of `zwerm bench` against it, and stops it.
//!
//! The nodes run `ZWERM_BIN`, or the `zwerm` binary next to this program.

use anyhow::{Result, ensure};
use clap::Args;
use tokio::runtime::Runtime;
use zwerm_bench::{Arguments as Load, Scenario};
use zwerm_benches::work::send_across;
use zwerm_harness::Cluster;

const EXAMPLES: &str = "\
Examples:
  cargo run --release -p zwerm-benches -- cluster --nodes 3 pub-sub --pairs 4 -q 1 -m 50000
  cargo run --release -p zwerm-benches -- cluster --set storage.sync=os durable --messages 100000
  cargo run --release -p zwerm-benches -- cluster --nodes 9 fleet --devices 9000 --at-once 1800 --keep";

/// Start a local cluster and run a `zwerm bench` workload against it
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
// The implicit group name would collide with that of the flattened struct.
#[group(skip)]
pub(crate) struct Arguments {
    /// Nodes to start
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=12))]
    nodes: u16,
    /// All publishers on the first node and all subscribers on the second [default: spread over all]
    #[arg(long)]
    across: bool,
    /// Configuration of the nodes, as for `zwerm serve`
    #[arg(long, value_name = "SECTION.KEY=VALUE")]
    set: Vec<String>,
    #[command(flatten)]
    load: Load,
}

pub(crate) fn run(arguments: Arguments) -> Result<()> {
    let Arguments { nodes, across, set, mut load } = arguments;
    zwerm_bench::raise_open_files()?;
    let common = &mut load.common;
    ensure!(
        common.endpoint.is_empty() && common.publish_to.is_empty() && common.subscribe_to.is_empty(),
        "endpoints cannot be specified, because this tool starts its own nodes; use zwerm bench for a running broker"
    );
    let runtime = Runtime::new()?;
    let settings: Vec<&str> = set.iter().map(String::as_str).collect();
    let cluster = runtime.block_on(Cluster::start_with(nodes, &settings))?;
    let endpoints: Vec<_> = cluster.nodes().iter().map(|node| node.mqtt()).collect();
    common.endpoint = endpoints.iter().map(ToString::to_string).collect();
    common.broker_pid = cluster.nodes().iter().filter_map(zwerm_harness::Node::pid).collect();
    let metrics: Vec<String> = cluster.nodes().iter().map(|node| node.http().to_string()).collect();
    match &mut load.scenario {
        Scenario::Fleet(fleet) => fleet.metrics = metrics,
        Scenario::Steady(steady) => steady.metrics = metrics,
        _ => {}
    }
    if across {
        send_across(&mut load, &endpoints);
    }
    zwerm_bench::run(&load)?;
    runtime.block_on(cluster.finish())
}
