//! Measures the cost of Raft on this machine.
//!
//! Three nodes run in one process, with 17 groups each (the control group and 16 shards), on sled with `fdatasync`. The
//! benchmark prints their idle CPU usage, and then the throughput, latency and syncs for several numbers of concurrent
//! proposers. The network is not measured: requests are encoded, but delivered in memory.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use clap::Args;
use tokio::task::JoinSet;
use zwerm_benches::NoopMachine;
use zwerm_raft::{Config, Group, GroupId, Host, MemoryNetwork, Role};
use zwerm_store::{Stores, SyncMode};

const GROUPS: u32 = 17;
const IDLE: Duration = Duration::from_secs(10);
const LOAD: Duration = Duration::from_secs(4);

/// Measure the throughput, latency and CPU time of Raft alone
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Directory on the disk to measure [default: the system's temporary directory]
    dir: Option<PathBuf>,
}

#[tokio::main(worker_threads = 2)]
pub(crate) async fn run(arguments: Arguments) -> Result<()> {
    let root = arguments.dir.unwrap_or_else(std::env::temp_dir).join("zwerm-raft-cost");
    let network = MemoryNetwork::new();
    let mut hosts = Vec::new();
    for node in 1..=3 {
        let stores = Stores::open_dir(&root.join(node.to_string()), 32 << 20, SyncMode::Fsync, 1)?;
        let host = Host::start(node, Config::default(), stores, network.socket(node)).await?;
        network.attach(host.clone());
        for group in 0..GROUPS {
            host.open(GroupId(group), Box::new(NoopMachine)).await?;
        }
        hosts.push(host);
    }
    let leaders = bootstrap(&hosts).await?;
    idle().await?;
    for (groups, proposers) in [(1, 1), (1, 64), (1, 1_024), (16, 64), (16, 1_024)] {
        load(&hosts, &leaders, groups, proposers).await?;
    }
    for host in &hosts {
        host.shutdown().await;
    }
    std::fs::remove_dir_all(root)?;
    Ok(())
}

/// Initializes all groups and returns the leader's handle for each.
async fn bootstrap(hosts: &[Host]) -> Result<Vec<Group>> {
    let mut leaders = Vec::new();
    for id in (0..GROUPS).map(GroupId) {
        let groups: Vec<Group> = hosts.iter().filter_map(|host| host.group(id)).collect();
        let first = groups.first().context("no group")?;
        first.initialize(BTreeSet::from([1, 2, 3])).await?;
        let mut status = first.watch();
        let leader = status.wait_for(|status| status.leader.is_some()).await?.leader;
        let leader =
            groups.into_iter().zip(1..).find(|(_, node)| Some(*node) == leader).context("no leader")?.0;
        leader.watch().wait_for(|status| status.state == Role::Leader).await?;
        leaders.push(leader);
    }
    Ok(leaders)
}

/// CPU time of this process in milliseconds.
fn cpu_ms() -> Result<u64> {
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    let fields: Vec<&str> = stat.rsplit(')').next().context("no stat")?.split_whitespace().collect();
    let ticks: u64 = fields.get(11).context("no utime")?.parse::<u64>()?
        + fields.get(12).context("no stime")?.parse::<u64>()?;
    Ok(ticks * 10)
}

async fn idle() -> Result<()> {
    let start = Instant::now();
    let before = cpu_ms()?;
    tokio::time::sleep(IDLE).await;
    let share = (cpu_ms()? - before) as f64 / start.elapsed().as_millis() as f64;
    println!("idle: 3 nodes x {GROUPS} groups use {:.1} % of a core", share * 100.0);
    Ok(())
}

async fn load(hosts: &[Host], leaders: &[Group], groups: usize, proposers: usize) -> Result<()> {
    let syncs = || hosts.iter().map(|host| host.flush_stats().syncs).sum::<u64>();
    let start = Instant::now();
    let cpu = cpu_ms()?;
    let before = syncs();
    let mut work = JoinSet::new();
    for proposer in 0..proposers {
        let group = leaders.get(proposer % groups).context("no such group")?.clone();
        work.spawn(propose_until(group, start + LOAD));
    }
    let mut latencies: Vec<Duration> = work.join_all().await.into_iter().flatten().collect();
    latencies.sort_unstable();
    let seconds = start.elapsed().as_secs_f64();
    let at =
        |share: f64| latencies.get((latencies.len() as f64 * share) as usize).copied().unwrap_or_default();
    println!(
        "{groups:2} groups, {proposers:4} proposers: {:7.0}/s, p50 {:?}, p99 {:?}, {:.0} us CPU each, {:.0} syncs/s (3 nodes)",
        latencies.len() as f64 / seconds,
        at(0.5),
        at(0.99),
        (cpu_ms()? - cpu) as f64 * 1_000.0 / latencies.len().max(1) as f64,
        (syncs() - before) as f64 / seconds,
    );
    Ok(())
}

async fn propose_until(group: Group, end: Instant) -> Vec<Duration> {
    let command = Bytes::from_static(&[7; 300]);
    let mut latencies = Vec::new();
    while Instant::now() < end {
        let start = Instant::now();
        if group.propose(command.clone()).await.is_ok() {
            latencies.push(start.elapsed());
        }
    }
    latencies
}
