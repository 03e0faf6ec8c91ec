//! The benchmark program, with one subcommand for each benchmark. Run it with `--release`.

mod commands;

use anyhow::Result;
use clap::Parser;

use crate::commands::{cluster, compare, disk, events, fleet, growth, raft_cost, steady};

/// Benchmarks of zwerm that need several processes or a disk
#[derive(Debug, Parser)]
enum Command {
    Cluster(Box<cluster::Arguments>),
    Compare(compare::Arguments),
    Disk(disk::Arguments),
    Events(events::Arguments),
    Fleet(fleet::Arguments),
    Growth(growth::Arguments),
    RaftCost(raft_cost::Arguments),
    Steady(steady::Arguments),
}

fn main() -> Result<()> {
    match Command::parse() {
        Command::Cluster(arguments) => cluster::run(*arguments),
        Command::Compare(arguments) => compare::run(&arguments),
        Command::Disk(arguments) => disk::run(arguments),
        Command::Events(arguments) => events::run(arguments),
        Command::Fleet(arguments) => fleet::run(arguments),
        Command::Growth(arguments) => growth::run(arguments),
        Command::RaftCost(arguments) => raft_cost::run(arguments),
        Command::Steady(arguments) => steady::run(arguments),
    }?;
    if cfg!(debug_assertions) {
        eprintln!(
            "warning: this build is not optimized, so its figures are not representative; add --release"
        );
    }
    Ok(())
}
