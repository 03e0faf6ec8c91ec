//! Runs many seeds in parallel, each in a separate process.
//!
//! Start at [`run`].

use std::ops::Range;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Instant;

use anyhow::Context as _;

/// The number of seeds between two progress lines with `--brief`.
const PROGRESS_INTERVAL: u64 = 100;

/// Parses a range such as `0..200`.
///
/// # Errors
/// Fails if the text does not have this form.
pub(crate) fn parse(text: &str) -> anyhow::Result<Range<u64>> {
    let (first, end) = text.split_once("..").context("invalid seed range: expected FIRST..END")?;
    Ok(first.parse()?..end.parse()?)
}

/// A range of seeds, and how to run them.
#[derive(Debug, Clone)]
pub(crate) struct SeedBatch {
    pub(crate) seeds: Range<u64>,
    /// The number of seeds to run in parallel, or `None` for the number of CPUs.
    pub(crate) jobs: Option<usize>,
    /// Whether to continue after a seed fails.
    pub(crate) keep_going: bool,
    /// Whether to print only failing seeds and periodic progress.
    pub(crate) is_brief: bool,
}

/// Runs the seeds, stopping at the first failure unless `keep_going` is set. Returns whether all passed.
///
/// # Errors
/// Fails if a process cannot be started.
pub(crate) fn run(batch: &SeedBatch, options: &[String]) -> anyhow::Result<bool> {
    let seeds = &batch.seeds;
    let jobs = batch.jobs.or_else(|| thread::available_parallelism().ok().map(usize::from)).unwrap_or(1);
    let next = AtomicU64::new(seeds.start);
    let done = AtomicU64::new(0);
    let failed = AtomicU64::new(0);
    let started = Instant::now();
    let worker = || -> anyhow::Result<()> {
        while batch.keep_going || failed.load(Ordering::Relaxed) == 0 {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                break;
            }
            let output = spawn(seed, options)?.wait_with_output()?;
            let passed = output.status.success();
            if !(passed && batch.is_brief) {
                print!("{}", String::from_utf8_lossy(&output.stdout));
            }
            if !passed {
                eprint!("{}", String::from_utf8_lossy(&output.stderr));
                println!("seed {seed} failed ({})", output.status);
                if output.status.code().is_none() {
                    println!("killed by a signal; replay: {}", replay_command(seed, options));
                }
                failed.fetch_add(1, Ordering::Relaxed);
            }
            let done = done.fetch_add(1, Ordering::Relaxed) + 1;
            if batch.is_brief && done.is_multiple_of(PROGRESS_INTERVAL) {
                let total = seeds.end - seeds.start;
                println!("{done} of {total} seeds, {} failed", failed.load(Ordering::Relaxed));
            }
        }
        Ok(())
    };
    thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(worker)).collect();
        workers.into_iter().try_for_each(|worker| {
            worker.join().map_err(|_| anyhow::anyhow!("a worker panicked")).and_then(|result| result)
        })
    })?;
    let failed = failed.into_inner();
    println!(
        "{} seeds in {:.1} s: {}",
        done.into_inner(),
        started.elapsed().as_secs_f64(),
        if failed == 0 { "passed".to_owned() } else { format!("{failed} FAILED") }
    );
    Ok(failed == 0)
}

/// Returns the command that runs a seed again with a full trace.
pub(crate) fn replay_command(seed: u64, options: &[String]) -> String {
    let options: String = options.iter().map(|option| format!(" {option}")).collect();
    format!("./tests/run --sim --seed {seed}{options} --trace")
}

fn spawn(seed: u64, options: &[String]) -> anyhow::Result<Child> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--seed", &seed.to_string()]).args(options);
    command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("failed to start the process for a seed")
}
