//! Workloads, metrics and the execution of one measurement.
//!
//! A workload is a `zwerm bench` command line, so that anyone can repeat it by hand. Start at [`Work`] and [`Measure`];
//! `Task` runs one measurement.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::Parser;
use zwerm_bench::{Arguments, Report, Scenario as Load, cpu_seconds};

use crate::broker::Broker;
use crate::running_broker::RunningBroker;

const GIB: f64 = (1 << 30) as f64;

/// How long a new broker needs to become idle. Until then, it moves leaders and tidies up files.
const SETTLE_TIME: Duration = Duration::from_secs(20);

/// A workload.
#[derive(Debug, Clone, Copy)]
pub enum Work<'a> {
    /// `zwerm bench` with these arguments; publishers on the first node, subscribers on the second if there is one.
    Bench(&'a str),
    /// Queues messages with these `zwerm bench` arguments, sends SIGKILL to the sessions' node, restarts it if it is
    /// the only one, and consumes the messages.
    Killed(&'a str),
    /// Stay idle for this many seconds after the broker has settled.
    Idle(u64),
}

/// A metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Measure {
    /// User and system CPU seconds of all nodes per million operations of a phase.
    CpuPerMillion(&'static str),
    /// Operations per second in a phase.
    PerSecond(&'static str),
    /// How long a phase took.
    Seconds(&'static str),
    /// Median latency of a phase, microseconds.
    P50(&'static str),
    /// The 99th percentile latency of a phase, in microseconds.
    P99(&'static str),
    /// Resident bytes per connection.
    BytesPerConnection,
    /// Resident bytes per item counted by a phase.
    BytesEach(&'static str),
    /// User and system CPU seconds of all nodes per GiB of payload in a phase.
    CpuPerGib(&'static str),
    /// Messages that were acknowledged but never delivered.
    Lost,
    /// Percent of one core that all nodes use together.
    IdlePercent,
}

impl Measure {
    /// Returns the label, including the unit.
    #[must_use]
    pub fn name(self) -> String {
        match self {
            Self::CpuPerMillion(phase) => format!("CPU s per million ({phase})"),
            Self::PerSecond(phase) => format!("per second ({phase})"),
            Self::Seconds(phase) => format!("seconds ({phase})"),
            Self::P50(phase) => format!("p50 latency us ({phase})"),
            Self::P99(phase) => format!("p99 latency us ({phase})"),
            Self::BytesPerConnection => "bytes per connection".to_owned(),
            Self::BytesEach(phase) => format!("bytes each ({phase})"),
            Self::CpuPerGib(phase) => format!("CPU s per GiB ({phase})"),
            Self::Lost => "messages lost".to_owned(),
            Self::IdlePercent => "% of a core".to_owned(),
        }
    }

    /// Whether more is better.
    #[must_use]
    pub fn more_is_better(self) -> bool {
        matches!(self, Self::PerSecond(_))
    }

    /// Extracts this metric from a report, if present.
    #[must_use]
    #[expect(clippy::cast_precision_loss, reason = "figures for people")]
    pub fn extract(self, report: &Report) -> Option<f64> {
        match self {
            Self::CpuPerMillion(phase) => report.phase(phase)?.cpu_seconds_per_million,
            Self::PerSecond(phase) => Some(report.phase(phase)?.per_second),
            Self::Seconds(phase) => Some(report.phase(phase)?.seconds),
            Self::P50(phase) => Some(report.phase(phase)?.latency?.p50 as f64),
            Self::P99(phase) => Some(report.phase(phase)?.latency?.p99 as f64),
            Self::BytesPerConnection => report.bytes_per_connection.map(|bytes| bytes as f64),
            Self::BytesEach(phase) => report.phase(phase)?.bytes_each.map(|bytes| bytes as f64),
            Self::CpuPerGib(phase) => {
                let size = report.messages.filter(|messages| messages.size > 0)?.size;
                let per_million = report.phase(phase)?.cpu_seconds_per_million?;
                Some(per_million / 1e6 / f64::from(size) * GIB)
            }
            Self::Lost => Some(report.messages?.lost as f64),
            Self::IdlePercent => None,
        }
    }
}

/// One measurement: a workload on a newly started broker with an empty directory.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Task<'a> {
    pub(crate) broker: Broker,
    pub(crate) nodes: u16,
    /// Settings for zwerm in addition to the common ones.
    pub(crate) settings: &'a [&'a str],
    pub(crate) work: Work<'a>,
    pub(crate) measures: &'a [Measure],
    /// Use a tiny workload, as a smoke test.
    pub(crate) tiny: bool,
}

/// The result of one measurement.
#[derive(Debug)]
pub(crate) struct Outcome {
    /// In the order of the task's measures.
    pub(crate) figures: Vec<Option<f64>>,
    /// Descriptions of violated guarantees.
    pub(crate) violations: Vec<String>,
    /// The report of `zwerm bench`, or `None` for an idle workload.
    pub(crate) report: Option<Report>,
}

impl Task<'_> {
    /// Runs the measurement and prints the outcome to standard error.
    ///
    /// # Errors
    ///
    /// Fails if the broker fails or does not become ready.
    pub(crate) async fn perform(&self, label: &str) -> Result<Outcome> {
        let started = Instant::now();
        let outcome = self.measure().await;
        let took = started.elapsed().as_secs_f64();
        eprintln!("{label}: {} ({took:.1} s)", self.describe(&outcome));
        outcome
    }

    async fn measure(&self) -> Result<Outcome> {
        let mut started = RunningBroker::start(self.broker, self.nodes, self.settings).await?;
        let worked = self.work(&mut started).await;
        let stopped = started.stop().await;
        let outcome = worked?;
        stopped?;
        Ok(outcome)
    }

    async fn work(&self, started: &mut RunningBroker) -> Result<Outcome> {
        match self.work {
            Work::Bench(line) => self.bench(line, started).await,
            Work::Killed(line) => {
                self.bench(&format!("{line} --leave killed"), started).await?;
                started.kill_subscriber_node().await?;
                self.bench(&format!("{line} --take killed"), started).await
            }
            Work::Idle(seconds) => {
                let time = Duration::from_secs(if self.tiny { 1 } else { seconds });
                if !self.tiny {
                    tokio::time::sleep(SETTLE_TIME).await;
                }
                let percent = idle(&started.pids, time).await?;
                let figure = |measure: &Measure| (*measure == Measure::IdlePercent).then_some(percent);
                let figures = self.measures.iter().map(figure).collect();
                Ok(Outcome { figures, violations: Vec::new(), report: None })
            }
        }
    }

    async fn bench(&self, line: &str, started: &RunningBroker) -> Result<Outcome> {
        let arguments = load(line, &started.endpoints, &started.pids, self.tiny)?;
        // The load generator has its own threads and runtime.
        let report = tokio::task::spawn_blocking(move || zwerm_bench::measure(&arguments)).await??;
        let figures = self.measures.iter().map(|measure| measure.extract(&report)).collect();
        Ok(Outcome { figures, violations: report.violations(), report: Some(report) })
    }

    fn describe(&self, outcome: &Result<Outcome>) -> String {
        match outcome {
            Ok(outcome) => {
                let figures = self.measures.iter().zip(&outcome.figures);
                let mut words: Vec<String> = figures
                    .map(|(measure, figure)| match figure {
                        Some(figure) => format!("{} {figure:.3}", measure.name()),
                        None => format!("{} unknown", measure.name()),
                    })
                    .collect();
                words.extend(outcome.violations.iter().cloned());
                words.join(", ")
            }
            Err(error) => format!("failed: {error:#}"),
        }
    }
}

/// Returns the CPU usage of idle processes, in percent of one core.
async fn idle(pids: &[u32], time: Duration) -> Result<f64> {
    let used = || pids.iter().map(|pid| cpu_seconds(*pid)).sum::<Result<Duration>>();
    let before = used()?;
    let started = Instant::now();
    tokio::time::sleep(time).await;
    Ok((used()?.saturating_sub(before)).as_secs_f64() / started.elapsed().as_secs_f64() * 100.0)
}

#[derive(Debug, Parser)]
struct BenchCli {
    #[command(flatten)]
    arguments: Arguments,
}

/// Parses a `zwerm bench` command line and points it at a broker. `tiny` shrinks the workload for a smoke test.
///
/// # Errors
///
/// Fails if the command line is invalid.
pub fn load(line: &str, endpoints: &[SocketAddr], pids: &[u32], tiny: bool) -> Result<Arguments> {
    let parsed = BenchCli::try_parse_from(["bench"].into_iter().chain(line.split(' ')))
        .with_context(|| format!("zwerm bench {line}"))?;
    let mut arguments = parsed.arguments;
    if tiny {
        shrink(&mut arguments.scenario);
    }
    let common = &mut arguments.common;
    common.broker_pid = pids.to_vec();
    common.quiet = true;
    send_across(&mut arguments, endpoints);
    Ok(arguments)
}

/// Places all publishers on the first node, and all subscribers on the second if there is one.
pub fn send_across(arguments: &mut Arguments, endpoints: &[SocketAddr]) {
    let name = |index: usize| endpoints[index % endpoints.len()].to_string();
    arguments.common.publish_to = vec![name(0)];
    arguments.common.subscribe_to = vec![name(1)];
}

fn shrink(load: &mut Load) {
    let traffic = match load {
        Load::PubSub(load) => {
            load.pairs = load.pairs.min(3);
            &mut load.traffic
        }
        Load::FanOut(load) => {
            load.subscribers = load.subscribers.min(10);
            &mut load.traffic
        }
        Load::FanIn(load) => {
            load.publishers = load.publishers.min(10);
            &mut load.traffic
        }
        Load::Shared(load) => {
            (load.publishers, load.subscribers) = (load.publishers.min(3), load.subscribers.min(3));
            &mut load.traffic
        }
        Load::Connect(load) => {
            load.connections = load.connections.min(50);
            return;
        }
        Load::Retained(load) => {
            load.topics = load.topics.min(100);
            return;
        }
        Load::Durable(load) => {
            load.messages = load.messages.min(50);
            return;
        }
        Load::Fleet(load) => {
            load.devices = load.devices.min(50);
            return;
        }
        Load::Steady(load) => {
            load.devices = load.devices.min(50);
            return;
        }
        Load::Churn(load) => {
            load.messages = Some(3);
            return;
        }
    };
    traffic.idle_connections = traffic.idle_connections.min(50);
    traffic.idle_filters = traffic.idle_filters.min(2_000);
    if traffic.rate > 0.0 {
        traffic.rate = traffic.rate.min(500.0);
    }
    traffic.messages = Some(100);
}
