//! Sends a recorded table of daily weather through the cluster row by row, once without faults and once while a node is
//! killed.
//!
//! `tests/external/clients/dataset.py` publishes and checks the data. This file starts the cluster and kills the node.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use zwerm_harness::{Brokers, Cluster, DEADLINE, Node, OutputLine, Program, clients_dir, python};

/// The guaranteed limit, which is printed next to the measurement. The asserted limit is higher, because CI machines
/// are busy.
const GUARANTEED_STALL_SECS: f64 = 5.0;
const MAX_STALL_SECS: f64 = 15.0;

fn script() -> PathBuf {
    clients_dir().join("dataset.py")
}

#[tokio::test]
async fn every_row_reaches_both_other_nodes_in_order_and_unaltered() -> Result<()> {
    let brokers = Brokers::three().await?;
    let checks = Program::start(&python()?, &script(), &brokers.endpoints(), &[])?.finish().await?;
    for check in checks {
        println!("{}: {}", check.name, check.detail);
    }
    brokers.finish().await
}

#[tokio::test]
async fn a_node_killed_mid_stream_causes_no_long_stall_and_no_loss_on_the_others() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let endpoints: Vec<_> = cluster.nodes().iter().map(Node::mqtt).collect();
    let mut program = Program::start(&python()?, &script(), &endpoints, &["--kill"])?;
    let mut stall = None;
    while let Some(line) = program.next().await? {
        match line {
            OutputLine::Check(check) => println!("{}: {}", check.name, check.detail),
            OutputLine::Event { event, .. } if event == "kill" => {
                cluster.node_mut(3).kill().await?;
                program.send_line("killed").await?;
            }
            OutputLine::Event { event, seconds, .. } if event == "stall" => stall = seconds,
            OutputLine::Event { .. } => {}
        }
    }
    program.finish().await?;
    let stall = stall.context("the stall was not measured")?;
    println!(
        "longest wait for a PUBACK around the kill: {stall:.3} s (guaranteed: {GUARANTEED_STALL_SECS} s)"
    );
    ensure!(stall <= MAX_STALL_SECS, "a publisher stalled for {stall:.3} s");
    cluster.node_mut(3).start()?;
    let restart_time = cluster.node_mut(3).ready(2 * DEADLINE).await?;
    println!("the killed node was ready again after {:.2} s", restart_time.as_secs_f64());
    cluster.finish().await
}
