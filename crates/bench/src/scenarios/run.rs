//! [`Run`]: names the clients and topics of one benchmark run, and measures the broker's processes.

use std::net::SocketAddr;
use std::process;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result};
use tokio::time::sleep;

use crate::arguments::Common;
use crate::connection::Client;
use crate::endpoints::Endpoints;
use crate::process::{cpu_seconds, listening_at, name, peak_resident_bytes, resident_bytes};
use crate::report::Broker;

/// The delay before memory is measured, because allocators keep freed memory for a moment.
const MEMORY_SETTLE_DELAY: Duration = Duration::from_millis(500);

/// The context of one benchmark run: the broker's addresses and processes, and a unique name prefix.
#[derive(Debug, Clone)]
pub(super) struct Run {
    pub(super) endpoints: Endpoints,
    login: Option<(String, String)>,
    pub(super) name: String,
    brokers: Vec<MonitorState>,
    pub(super) quiet: bool,
}

/// A broker process and its resource usage at the start of the run.
#[derive(Debug, Clone)]
struct MonitorState {
    pid: u32,
    cpu: Duration,
    resident: u64,
}

impl Run {
    pub(super) async fn prepare(common: &Common) -> Result<Self> {
        let endpoints = Endpoints::resolve(common).await?;
        let mut pids = common.broker_pid.clone();
        if pids.is_empty() {
            let mut addresses: Vec<SocketAddr> = endpoints.all().collect();
            addresses.sort_unstable();
            addresses.dedup();
            pids = addresses.into_iter().filter_map(listening_at).collect();
            pids.sort_unstable();
            pids.dedup();
        }
        let watch = |pid| {
            let watched =
                || anyhow::Ok(MonitorState { pid, cpu: cpu_seconds(pid)?, resident: resident_bytes(pid)? });
            watched().with_context(|| format!("failed to read the resource usage of broker process {pid}"))
        };
        let brokers = pids.into_iter().map(watch).collect::<Result<_>>()?;
        let name = unique_name();
        Ok(Self { endpoints, login: common.login(), name, brokers, quiet: common.quiet })
    }

    /// Returns a client whose ID is unique to this run, `kind` and `number`.
    pub(super) fn client(&self, kind: &str, number: u32) -> Client {
        Client {
            id: format!("{}-{kind}{number}", self.name),
            login: self.login.clone(),
            tls: self.endpoints.tls.clone(),
            ..Client::default()
        }
    }

    pub(super) fn topic(&self, rest: impl std::fmt::Display) -> String {
        format!("{}/{rest}", self.name)
    }

    /// Returns the IDs of the broker processes that are known.
    pub(super) fn pids(&self) -> Vec<u32> {
        self.brokers.iter().map(|broker| broker.pid).collect()
    }

    /// Returns the total CPU time of the broker processes, or `None` if they are unknown.
    pub(super) fn cpu(&self) -> Result<Option<Duration>> {
        if self.brokers.is_empty() {
            return Ok(None);
        }
        let sum: Result<Duration> = self.brokers.iter().map(|broker| cpu_seconds(broker.pid)).sum();
        sum.context("the broker process exited").map(Some)
    }

    /// Returns the CPU time used since `before`.
    pub(super) fn cpu_since(&self, before: Option<Duration>) -> Result<Option<Duration>> {
        Ok(self.cpu()?.zip(before).map(|(now, before)| now.saturating_sub(before)))
    }

    /// Returns the total resident memory of the broker processes in bytes, or `None` if they are unknown.
    pub(super) fn resident(&self) -> Result<Option<u64>> {
        if self.brokers.is_empty() {
            return Ok(None);
        }
        let sum: Result<u64> = self.brokers.iter().map(|broker| resident_bytes(broker.pid)).sum();
        sum.context("the broker process exited").map(Some)
    }

    /// Waits for memory usage to settle, and then measures it like `resident`.
    pub(super) async fn settled_resident(&self) -> Result<Option<u64>> {
        sleep(MEMORY_SETTLE_DELAY).await;
        self.resident()
    }

    /// Returns the resource usage of each broker process since the start of the run.
    pub(super) fn brokers(&self) -> Result<Vec<Broker>> {
        let usage = |watched: &MonitorState| {
            let pid = watched.pid;
            anyhow::Ok(Broker {
                pid,
                name: name(pid),
                cpu_seconds: (cpu_seconds(pid)?.saturating_sub(watched.cpu)).as_secs_f64(),
                resident_before: watched.resident,
                resident: resident_bytes(pid)?,
                resident_peak: peak_resident_bytes(pid)?,
            })
        };
        self.brokers.iter().map(usage).collect::<Result<_>>().context("the broker process exited")
    }
}

/// Returns a short name that is unique to this run, because other clients may be using the broker.
fn unique_name() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("bench{:x}-{:x}", process::id(), now.as_millis() & 0xffff_ffff)
}
