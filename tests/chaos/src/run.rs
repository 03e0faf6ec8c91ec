//! A complete run: start the cluster and the load, inject faults, settle, run the oracle and report.
//!
//! Start at `run`.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum as _;
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};
use zwerm_harness::{BenchEnvironment, zwerm_binary};
use zwerm_oracle::{CheckOptions, EventKind, History, check};

use crate::Arguments;
use crate::bug;
use crate::cluster::Cluster;
use crate::fault::{FaultGenerator, Kind};
use crate::load::{self, CtlConfig, LoadConfig};
use crate::measure::measure;
use crate::nemesis::{Schedule, inject_faults};
use crate::node::token_path;
use crate::plan::Plan;
use crate::report::{Report, RunRecord};
use crate::scoreboard;
use crate::watchdog::{self, POLL_INTERVAL};
use crate::world::{ConnectionTarget, IN_FLIGHT_GRACE, Phase, World};

/// How late a will may be published.
const WILL_TIMEOUT: Duration = Duration::from_secs(15);
/// The minimum settling time before the history is closed. It ensures that a will from the end of the load that has not
/// arrived is really missing.
const MIN_SETTLE_TIME: Duration =
    WILL_TIMEOUT.saturating_add(Duration::from_secs(load::MAX_WILL_DELAY_SECS as u64 + 2));
/// The maximum settling time.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The system counts as drained when no client has published or received anything for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(3);
/// How long clients may take to disconnect.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum duration of a fault, as a fraction of the interval between faults.
const MAX_FAULT_FRACTION: f64 = 0.55;

/// Returns the oracle's tolerances for real processes on a real network.
pub(crate) fn check_options() -> CheckOptions {
    CheckOptions {
        in_flight_grace: IN_FLIGHT_GRACE,
        will_timeout: WILL_TIMEOUT,
        check_older_messages: false,
        ..CheckOptions::default()
    }
}

/// Runs the test and returns whether all guarantees held.
///
/// # Errors
/// A node panics, exits unexpectedly or hangs, the run tests nothing, or a result cannot be written.
pub(crate) async fn run(arguments: &Arguments) -> Result<bool> {
    let binary = zwerm_binary()?;
    let surroundings = BenchEnvironment::detect();
    let seed = arguments.seed.unwrap_or_else(rand::random);
    println!("zwerm-chaos: {} s, a fault every {} s, --seed {seed}", arguments.seconds, arguments.every);
    println!("{} ({}, commit {})", binary.display(), surroundings.profile, surroundings.commit);
    let temporary = TempDir::with_prefix("zwerm-chaos-")?;
    let dir = arguments.keep.as_deref().unwrap_or(temporary.path());
    fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
    let is_empty = fs::read_dir(dir)?.next().is_none();
    ensure!(is_empty, "{} is not empty: a run needs nodes without existing data", dir.display());
    let dir = dir.canonicalize()?;

    let plan = arguments.plan;
    let disk = (plan == Plan::Faults).then_some(arguments.disk);
    let mut cluster = Cluster::new(&binary, &dir, plan.shape(), disk).await?;
    let token = token_path(&dir.join("node-1"));
    let ctl = CtlConfig { binary: binary.clone(), token, policy: dir.join("policy.toml") };
    let outcome = course(arguments, &mut cluster, seed, ctl).await;
    let (course, history, placed) = watchdog::conclude(cluster.nodes(), outcome)?;
    if arguments.keep.is_some() {
        write_history(&dir.join("history.txt"), &history, &placed)?;
    }
    let verdicts = check(&history, &check_options());
    let report = Report::new(surroundings, &course, &history, &verdicts);
    print!("{report}");
    for verdict in verdicts.violations.iter().take(5) {
        println!("\n{}", verdict.render(&history, 12));
    }
    if let Some(path) = &arguments.json {
        let json = serde_json::to_string_pretty(&report)?;
        fs::write(path, json).with_context(|| format!("failed to write {}", path.display()))?;
    }
    if let Some(path) = &arguments.scoreboard {
        scoreboard::update(path, &report)?;
    }
    if !report.passed() {
        watchdog::show_logs(cluster.nodes());
    }
    ensure!(report.total.acknowledged > 0, "no message was acknowledged, so the run proves nothing");
    Ok(report.passed())
}

/// Runs the load and the faults until the system has settled.
async fn course(
    arguments: &Arguments,
    cluster: &mut Cluster,
    seed: u64,
    ctl: CtlConfig,
) -> Result<(RunRecord, History, Vec<ConnectionTarget>)> {
    let plan = arguments.plan;
    cluster.start(plan.initial_nodes()).await?;
    bug::inject(cluster.nodes(), arguments.inject)?;
    let world = Rc::new(World::new(cluster.addresses(), plan.initial_nodes(), seed));
    let pace = Duration::from_millis(arguments.pace.max(1));
    let size = LoadConfig { pace, followers: arguments.followers, browsers: arguments.browsers };
    let mut clients = load::spawn(&world, plan.initial_nodes(), size, ctl);
    let every = Duration::from_secs(arguments.every);
    let kinds = match (arguments.calm, arguments.only.is_empty()) {
        (true, _) => Vec::new(),
        // `Kill` occurs twice per round, because takeovers are measured on it.
        (false, true) => Kind::value_variants().iter().copied().chain([Kind::Kill]).collect(),
        (false, false) => arguments.only.clone(),
    };
    let incidents = match plan.steps(Duration::from_secs(arguments.cut)) {
        Some(steps) => {
            inject_faults(cluster, &world, steps, Schedule { every, until: None, min_faults: 0 }).await?
        }
        None => {
            let min_faults = arguments.faults.max(if arguments.all_kinds { kinds.len() } else { 0 });
            let generator =
                FaultGenerator::new(seed, kinds, plan.initial_nodes(), every.mul_f64(MAX_FAULT_FRACTION));
            let until = Some(Duration::from_secs(arguments.seconds));
            inject_faults(cluster, &world, generator, Schedule { every, until, min_faults }).await?
        }
    };
    ensure!(
        arguments.calm || !incidents.is_empty(),
        "no fault was injected, so the run proves nothing: raise --seconds, or pass --calm"
    );
    let end = world.now();

    world.set_phase(Phase::Settle);
    println!("{:8.1} s  all faults healed; settling", end.as_secs_f64());
    let mut notes = Vec::from_iter(settle(cluster, &world).await?);
    let drained = world.now().saturating_sub(end);
    world.close_history();
    let (history, placed) = world.take_history();
    world.set_phase(Phase::Over);
    // The history is closed, so a client that fails to disconnect in time is simply dropped.
    let _ = timeout(DISCONNECT_TIMEOUT, async {
        while let Some(client) = clients.join_next().await {
            notes.extend(client.err().map(|error| format!("a client task failed: {error}")));
        }
    })
    .await;
    notes.extend(world.take_failures());
    watchdog::wait_serving(cluster.nodes()).await?;
    let effects = measure(history.events(), &placed, &incidents, end);
    let course = RunRecord {
        seed,
        seconds: arguments.seconds,
        every: arguments.every,
        incidents: incidents.into_iter().zip(effects).collect(),
        settle_time: drained,
        notes,
        endings: world.endings(),
    };
    Ok((course, history, placed))
}

/// Waits until all clients have finished and traffic has stopped. Returns the reason if that does not happen.
async fn settle(cluster: &mut Cluster, world: &World) -> Result<Option<String>> {
    let begin = Instant::now();
    loop {
        watchdog::check(cluster.nodes())?;
        let (finished, quiet) = world.settle_status();
        if finished && quiet >= QUIET_PERIOD && begin.elapsed() >= MIN_SETTLE_TIME {
            return Ok(None);
        }
        if begin.elapsed() >= SETTLE_TIMEOUT {
            let reason = if finished { "messages were still arriving" } else { "clients had not finished" };
            return Ok(Some(format!("failed to settle within {} s: {reason}", SETTLE_TIMEOUT.as_secs())));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Writes every event to a file, with the target node after each CONNECT.
fn write_history(path: &Path, history: &History, placed: &[ConnectionTarget]) -> Result<()> {
    let nodes: HashMap<_, _> = placed.iter().map(|it| ((&it.client, it.connection), it.node)).collect();
    let mut file = BufWriter::new(File::create(path)?);
    for (index, event) in history.events().iter().enumerate() {
        write!(file, "[{index}] {event}")?;
        match nodes.get(&(&event.client, event.connection)) {
            Some(node) if matches!(event.kind, EventKind::Connect { .. }) => {
                writeln!(file, " to node {node}")?
            }
            _ => writeln!(file)?,
        }
    }
    Ok(file.flush()?)
}
