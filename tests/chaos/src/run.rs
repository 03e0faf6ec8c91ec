//! A complete run: start the cluster and the load, inject faults, settle, run the oracle and report.
//!
//! Start at `run`.

use std::collections::HashMap;
use std::env;
use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};
use zwerm_harness::{BenchEnvironment, zwerm_binary};
use zwerm_oracle::{CheckOptions, EventKind, History, check};

use crate::Arguments;
use crate::availability;
use crate::bug;
use crate::cluster::Cluster;
use crate::fault::{FAILURE_TIMEOUT, FaultGenerator};
use crate::load::{self, CtlConfig, LoadConfig};
use crate::measure::measure;
use crate::nemesis::{Incident, Schedule, inject_faults};
use crate::network::Side;
use crate::node::token_path;
use crate::plan::{ClusterShape, Plan};
use crate::report::{Report, RunRecord};
use crate::scoreboard;
use crate::small_queue;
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
/// The time without a fault after each recovery, when interruptions are measured. The oracle treats faults that follow
/// each other more closely as one.
const REST: Duration = Duration::from_secs(5);

/// Returns the oracle's tolerances for real processes on a real network.
pub(crate) fn check_options() -> CheckOptions {
    CheckOptions {
        in_flight_grace: IN_FLIGHT_GRACE,
        will_timeout: WILL_TIMEOUT,
        check_older_messages: false,
        failure_timeout: FAILURE_TIMEOUT,
        ..CheckOptions::default()
    }
}

/// Runs the test and returns whether all guarantees held.
///
/// # Errors
/// A node panics, exits unexpectedly or hangs, the run tests nothing, or a result cannot be written.
pub(crate) async fn run(arguments: &Arguments) -> Result<bool> {
    ensure!(
        !arguments.check_availability || arguments.residents > 0,
        "--check-availability needs the clients that --residents 0 omits"
    );
    let shape = shape(arguments)?;
    let binary = zwerm_binary()?;
    let surroundings = BenchEnvironment::detect();
    let seed = arguments.seed.unwrap_or_else(rand::random);
    println!("zwerm-chaos {}", repeating_options(env::args().skip(1), seed));
    println!("{} ({}, commit {})", binary.display(), surroundings.profile, surroundings.commit);
    let mut temporary = TempDir::with_prefix("zwerm-chaos-")?;
    let dir = arguments.keep.as_deref().unwrap_or(temporary.path());
    fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
    let is_empty = fs::read_dir(dir)?.next().is_none();
    ensure!(is_empty, "{} is not empty: a run needs nodes without existing data", dir.display());
    let dir = dir.canonicalize()?;

    let disk = (arguments.plan == Plan::Faults).then_some(arguments.disk);
    let mut cluster = Cluster::new(&binary, &dir, shape, disk).await?;
    if arguments.needs_slow_disks() {
        cluster.attach_slow_disks(&dir).await?;
    }
    let token = token_path(&dir.join("node-1"));
    let ctl = CtlConfig { binary: binary.clone(), token, policy: dir.join("policy.toml") };
    let outcome = course(arguments, &mut cluster, shape.initial_nodes, seed, ctl).await;
    let mut keep_files = || {
        temporary.disable_cleanup(arguments.keep.is_none());
        println!("The files of this run are in {}.", dir.display());
    };
    let (course, history, placed) =
        watchdog::conclude(cluster.nodes(), outcome).inspect_err(|_| keep_files())?;
    let verdicts = check(&history, &check_options());
    let report = Report::new(surroundings, &course, &history, &verdicts);
    print!("{report}");
    if arguments.keep.is_some() || !report.passed() {
        keep_files();
        write_history(&dir.join("history.txt"), &history, &placed)?;
    }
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

/// Returns the size and replication factor of the cluster.
fn shape(arguments: &Arguments) -> Result<ClusterShape> {
    let shape = arguments.plan.shape();
    let Some(nodes) = arguments.nodes else { return Ok(shape) };
    ensure!(matches!(arguments.plan, Plan::Faults | Plan::Gray), "this plan does not support --nodes");
    Ok(ClusterShape { initial_nodes: nodes, max_nodes: nodes, ..shape })
}

/// Returns the command line options that repeat a run. It adds the seed, and omits the paths of the outputs.
fn repeating_options(mut words: impl Iterator<Item = String>, seed: u64) -> String {
    const REPLACED: [&str; 4] = ["--seed", "--json", "--scoreboard", "--keep"];
    let mut options = Vec::new();
    while let Some(word) = words.next() {
        let name = word.split_once('=').map_or(&*word, |(name, _)| name);
        if REPLACED.contains(&&*word) {
            words.next();
        } else if !REPLACED.contains(&name) && name != "--no-build" {
            options.push(word);
        }
    }
    options.push(format!("--seed {seed}"));
    options.join(" ")
}

/// Runs the load and the faults until the system has settled.
async fn course(
    arguments: &Arguments,
    cluster: &mut Cluster,
    nodes: Side,
    seed: u64,
    ctl: CtlConfig,
) -> Result<(RunRecord, History, Vec<ConnectionTarget>)> {
    cluster.start(nodes).await?;
    small_queue::create_user(cluster.nodes(), &ctl).await?;
    bug::inject(cluster.nodes(), arguments.inject)?;
    let world = Rc::new(World::new(cluster.addresses(), nodes, seed));
    let pace = Duration::from_millis(arguments.pace.max(1));
    let Arguments { followers, browsers, residents, .. } = *arguments;
    let mut clients = load::spawn(&world, nodes, LoadConfig { pace, followers, browsers, residents }, ctl);
    let incidents = inject_plan(arguments, cluster, &world, nodes, seed).await?;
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
    let (mut history, placed) = world.take_history();
    let readiness = world.readiness();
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
    let effects = measure(history.events(), &placed, &readiness, &incidents, end);
    if arguments.check_availability {
        history = availability::annotate(&history, &incidents, &readiness, nodes);
    }
    let course = RunRecord {
        seed,
        seconds: arguments.seconds,
        every: arguments.every,
        options: repeating_options(env::args().skip(1), seed),
        has_residents: residents > 0,
        incidents: incidents.into_iter().zip(effects).collect(),
        settle_time: drained,
        notes,
        endings: world.endings(),
    };
    Ok((course, history, placed))
}

/// Injects the fixed steps of the plan, or else random faults.
async fn inject_plan(
    arguments: &Arguments,
    cluster: &mut Cluster,
    world: &Rc<World>,
    nodes: Side,
    seed: u64,
) -> Result<Vec<Incident>> {
    let is_gray = arguments.plan == Plan::Gray;
    let every = if is_gray { REST } else { Duration::from_secs(arguments.every) };
    let rest = if arguments.residents > 0 { REST } else { Duration::ZERO };
    let schedule = Schedule { every, until: None, min_faults: 0, rest, counts_from_leader: is_gray };
    if let Some(steps) = arguments.plan.steps(Duration::from_secs(arguments.cut)) {
        return inject_faults(cluster, world, steps, schedule).await;
    }
    let kinds = arguments.kinds();
    let min_faults = arguments.faults.max(if arguments.all_kinds { kinds.len() } else { 0 });
    let longest = arguments.longest.map_or(every.mul_f64(MAX_FAULT_FRACTION), Duration::from_secs);
    let generator = FaultGenerator::new(seed, kinds, nodes, longest);
    let until = Some(Duration::from_secs(arguments.seconds));
    inject_faults(cluster, world, generator, Schedule { until, min_faults, ..schedule }).await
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_repeating_options_have_the_seed_and_no_paths() {
        let words =
            "--no-build --plan gray --keep /a --json=/b --seed 7 --pace 10".split(' ').map(str::to_owned);
        assert_eq!(repeating_options(words, 7), "--plan gray --pace 10 --seed 7");
    }
}
