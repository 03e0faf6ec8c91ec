//! Runs one workload once on newly started nodes. The entry point is [`Load::measure`].

use std::fmt;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::runtime::Runtime;
use zwerm_bench::Report;

use super::probe::{disk_usage, sync_time, written};
use crate::broker::Broker;
use crate::running_broker::RunningBroker;
use crate::work::load;

/// The maximum number of bare syncs per round.
const MAX_SYNCS: u32 = 5_000;

/// A queueing workload.
#[derive(Debug, Clone, Copy)]
pub struct Load {
    /// The cluster size.
    pub nodes: u16,
    /// The number of sessions that subscribe to each message.
    pub sessions: u32,
    /// The payload size in bytes.
    pub size: u32,
    /// The maximum number of messages in flight.
    pub inflight: u32,
    /// The total number of messages.
    pub messages: u32,
}

/// The results of one round. Times are in seconds per message, and sizes in bytes per node.
#[derive(Debug)]
pub struct Round {
    pub(super) per_message: f64,
    pub(super) sync: f64,
    pub(super) cpu: f64,
    pub(super) queued_bytes: f64,
    pub(super) written: f64,
    pub(super) full: f64,
    pub(super) emptied: f64,
    /// The reports of the enqueue and consume phases.
    pub reports: [Report; 2],
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} kB, {} in flight", self.size / 1_000, self.inflight)?;
        let several = [(u32::from(self.nodes), "nodes"), (self.sessions, "sessions")];
        several
            .iter()
            .filter(|(count, _)| *count > 1)
            .try_for_each(|(count, what)| write!(f, ", {count} {what}"))
    }
}

impl Load {
    /// Runs the workload.
    ///
    /// # Errors
    ///
    /// Fails if a node fails or loses a message.
    pub fn measure(self, runtime: &Runtime) -> Result<Round> {
        let started = runtime.block_on(RunningBroker::start(Broker::Zwerm, self.nodes, &[]))?;
        let round = self.run_on(&started)?;
        runtime.block_on(started.stop())?;
        Ok(round)
    }

    fn run_on(self, started: &RunningBroker) -> Result<Round> {
        let Self { nodes, sessions, size, inflight, messages } = self;
        let bench = |half| {
            let traffic = format!("--sessions {sessions} --messages {messages} -s {size} -i {inflight}");
            let line = format!("durable --publishers 1 {traffic} --{half} disk");
            zwerm_bench::measure(&load(&line, &started.endpoints, &started.pids, false)?)
        };
        let dirs = started.data_dirs();
        let per_node = |bytes: u64| bytes as f64 / f64::from(nodes);
        let dir = dirs.first().context("there is no node")?;
        let written = || written(dir).map_or(f64::NAN, per_node);
        let usage = || dirs.iter().map(|dir| disk_usage(dir)).sum::<Result<u64, _>>().map(per_node);

        let before = written();
        let queued = bench("leave")?;
        let written = written() - before;
        let full = usage()?;
        let per_message = queued.phase("queue").context("nothing was queued")?.per_second.recip();
        let sync = sync_time(dir, size, messages.min(MAX_SYNCS), Duration::from_secs_f64(per_message))?
            .as_secs_f64();

        let consumed = bench("take")?;
        ensure!(consumed.violations().is_empty(), "{}", consumed.violations().join(", "));
        let reports = [queued, consumed];
        let cpu: f64 =
            reports.iter().flat_map(|report| &report.phases).filter_map(|phase| phase.cpu_seconds).sum();
        let cpu = cpu / f64::from(messages);
        let queued_bytes = f64::from(messages) * f64::from(size);
        Ok(Round { per_message, sync, cpu, queued_bytes, written, full, emptied: usage()?, reports })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_stores_one_copy_for_five_sessions() {
        let load = Load { nodes: 3, sessions: 5, size: 50_000, inflight: 10, messages: 200 };
        let round = load.measure(&Runtime::new().unwrap()).unwrap();
        // One of the three nodes may lag.
        assert!((0.6..1.5).contains(&(round.full / round.queued_bytes)), "{round:?}");
        assert!(round.per_message > 0.0 && round.sync > 0.0 && round.cpu > 0.0, "{round:?}");
    }
}
