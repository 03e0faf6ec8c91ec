//! Chaos tests. Nodes run as real processes in separate network namespaces, under a load of real MQTT clients
//! (rumqttc) and impatient ones (`raw_client`), with faults at regular intervals. At the end, the oracle checks all acknowledgments against all
//! deliveries. Clients that are pinned to each node measure the interruptions (`interruption`).
//!
//! With `--pods`, the nodes are instead the pods of an emulated StatefulSet (`pods`). With `--power-cuts`, one node's
//! disk loses unsynced writes (`power`).
//!
//! The broker is accessed only through its command line, its ports and MQTT. In every mode, a node that panics, exits
//! unexpectedly or hangs fails the run (`watchdog`). The exit code is 0 if all guarantees held, 77 if the host lacks a
//! prerequisite, and 1 if the run failed. Start at `main`, then `run::run`.

mod availability;
mod balance;
mod bug;
mod client;
mod cluster;
mod damage;
mod disk;
mod fault;
mod interruption;
mod interruption_table;
mod library;
mod load;
mod log;
mod measure;
mod nemesis;
mod network;
mod node;
mod plan;
mod pods;
mod power;
mod raw_client;
mod readiness;
mod report;
mod retransmission;
mod run;
mod sandbox;
mod scoreboard;
mod slow_disk;
mod small_queue;
mod table;
mod watchdog;
mod world;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::Parser;
use tokio::runtime::Builder;
use tokio::signal::ctrl_c;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::LocalSet;

use crate::bug::Bug;
use crate::fault::Kind;
use crate::network::Side;
use crate::plan::Plan;

/// The exit code if the host lacks a prerequisite. Automake and Meson use it for a skipped test.
const MISSING_PREREQUISITE: u8 = 77;

/// Injects faults into a real cluster, or scales it, under load, and checks that no guarantee is violated.
#[derive(Debug, Parser)]
#[command(name = "zwerm-chaos", version)]
struct Arguments {
    /// Duration of the load and the faults
    #[arg(long, default_value_t = 60, value_name = "SECONDS")]
    seconds: u64,
    /// Interval between faults
    #[arg(long, default_value_t = 15, value_name = "SECONDS")]
    every: u64,
    /// Minimum number of faults, even if they take longer than --seconds
    #[arg(long, default_value_t = 0, value_name = "NUMBER", conflicts_with = "calm")]
    faults: usize,
    /// Inject every selected kind of fault at least once, even if that takes longer than --seconds
    #[arg(long, conflicts_with = "calm")]
    all_kinds: bool,
    /// Seed for the fault schedule; it is printed so that a run can be repeated [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// Scenario to run; only `faults` uses the seed and --seconds for its schedule
    #[arg(long, value_enum, default_value = "faults", value_name = "PLAN")]
    plan: Plan,
    /// Duration of the minority partition in plans that have one
    #[arg(long, default_value_t = 60, value_name = "SECONDS")]
    cut: u64,
    /// Inject only faults of this kind; may be repeated [default: the kinds from kill to roll-back]
    #[arg(long, value_enum, value_name = "KIND")]
    only: Vec<Kind>,
    /// Inject only gray faults: pauses, partitions, slow and hung disks and flapping, on one node and on all
    #[arg(long, conflicts_with_all = ["only", "calm", "plan"])]
    gray: bool,
    /// Maximum duration of a random fault; the minimum is a quarter of it [default: 55% of --every]
    #[arg(long, value_name = "SECONDS")]
    longest: Option<u64>,
    /// Number of nodes in the plans `faults` and `gray` [default: 3]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(Side).range(3..=9))]
    nodes: Option<Side>,
    /// Also check the availability guarantee P15, whose time limits need an otherwise idle host
    #[arg(long)]
    check_availability: bool,
    /// Number of clients with wills on each node that never leave; 0 also omits the other clients that measure interruptions
    #[arg(long, default_value_t = 5, value_name = "NUMBER")]
    residents: u16,
    /// Instead, emulate and scale a Kubernetes StatefulSet whose pods restart with new addresses
    #[arg(long, conflicts_with_all = ["seconds", "every", "only", "calm", "json", "scoreboard"])]
    pods: bool,
    /// Instead, cut the power of one node this many times; its disk keeps synced writes and a random part of the rest
    #[arg(long, value_name = "NUMBER", conflicts_with_all = ["pods", "seconds", "every", "only", "calm", "json", "scoreboard"])]
    power_cuts: Option<u32>,
    /// Run the power cuts without fsync, to check that the data loss is detected
    #[arg(long, requires = "power_cuts")]
    unsynced: bool,
    /// Instead, show that TCP can deliver a message long after a takeover, and that the oracle accepts this
    #[arg(long, conflicts_with_all = ["pods", "power_cuts", "inject", "seconds", "every", "only", "calm", "json", "scoreboard", "keep"])]
    retransmission: bool,
    /// Simulate a bug in the first node, to check that the run fails; the panics need `ZWERM_BIN=$PWD/target/system/zwerm`
    #[arg(long, value_enum, value_name = "BUG")]
    inject: Option<Bug>,
    /// Inject no faults; run only the load and the oracle
    #[arg(long, conflicts_with = "only")]
    calm: bool,
    /// Interval between the messages of one publisher
    #[arg(long, default_value_t = 50, value_name = "MILLISECONDS")]
    pace: u64,
    /// Number of persistent subscribers that are used to measure takeovers when their node is killed
    #[arg(long, default_value_t = 60, value_name = "NUMBER")]
    followers: u16,
    /// Number of Socket.IO clients; they require the packages that ./tests/tools/prepare installs
    #[arg(long, default_value_t = 100, value_name = "NUMBER")]
    browsers: u16,
    /// Size of the disk that the disk-full fault fills
    #[arg(long, default_value_t = 1024, value_name = "MIB")]
    disk: u32,
    /// Write the result to this file as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Write the result into this fault-injection results document
    #[arg(long, value_name = "FILE")]
    scoreboard: Option<PathBuf>,
    /// Keep the logs and data of the nodes, and the history, in this directory
    #[arg(long, value_name = "DIRECTORY")]
    keep: Option<PathBuf>,
    /// Use the existing zwerm binary instead of building it first
    #[arg(long)]
    no_build: bool,
}

impl Arguments {
    /// Returns the kinds of random faults. A kind occurs in each round as often as it is listed.
    fn kinds(&self) -> Vec<Kind> {
        if self.calm {
            Vec::new()
        } else if self.gray {
            Kind::GRAY.to_vec()
        } else if self.only.is_empty() {
            // `Kill` occurs twice, because takeovers are measured on it.
            Kind::BASIC.into_iter().chain([Kind::Kill]).collect()
        } else {
            self.only.clone()
        }
    }

    /// Returns whether the run slows down or hangs disks.
    fn needs_slow_disks(&self) -> bool {
        self.plan == Plan::Gray || self.kinds().iter().any(|kind| kind.disk_state().is_some())
    }
}

/// The entry point.
fn main() -> ExitCode {
    match start() {
        Ok(code) => code,
        Err(error) => {
            eprintln!("zwerm-chaos: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn start() -> Result<ExitCode> {
    let arguments = Arguments::parse();
    if sandbox::is_outside() && !arguments.no_build {
        zwerm_harness::build_zwerm()?;
    }
    let mut missing = sandbox::enter()?;
    if missing.is_none() && arguments.power_cuts.is_some() {
        missing = power::missing_prerequisite()?;
    }
    if missing.is_none() && arguments.needs_slow_disks() {
        missing = sandbox::missing_program(&[slow_disk::COMPILER]);
    }
    if let Some(missing) = missing {
        eprintln!("zwerm-chaos: nothing was tested, because {missing}");
        return Ok(ExitCode::from(MISSING_PREREQUISITE));
    }
    let runtime =
        Builder::new_current_thread().enable_all().build().context("failed to start the runtime")?;
    runtime.block_on(LocalSet::new().run_until(async {
        tokio::select! {
            passed = scenario(&arguments) => Ok(if passed? { ExitCode::SUCCESS } else { ExitCode::FAILURE }),
            interrupted = interrupted() => {
                interrupted?;
                println!("interrupted");
                Ok(ExitCode::FAILURE)
            }
        }
    }))
}

/// Runs the selected scenario and returns whether all guarantees held.
async fn scenario(arguments: &Arguments) -> Result<bool> {
    if arguments.pods {
        let seed = arguments.seed.unwrap_or_else(rand::random);
        return pods::run(seed, arguments.keep.as_deref(), arguments.inject).await.map(|()| true);
    }
    if let Some(cuts) = arguments.power_cuts {
        let sync = if arguments.unsynced { "os" } else { "fsync" };
        return power::run(arguments.seed.unwrap_or_else(rand::random), cuts, sync, arguments.inject)
            .await
            .map(|()| true);
    }
    if arguments.retransmission {
        return retransmission::run().await.map(|()| true);
    }
    run::run(arguments).await
}

/// Waits for Ctrl-C or SIGTERM. The first process of a PID namespace receives only the signals that it handles.
async fn interrupted() -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        interrupted = ctrl_c() => Ok(interrupted?),
        _ = terminate.recv() => Ok(()),
    }
}
