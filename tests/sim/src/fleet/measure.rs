//! One measurement: forms a cluster, lets it idle, lets the devices join, and then takes its memory apart.
//!
//! Start at [`run`].

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use serde::Serialize;
use zwerm_broker::SharedStrategy;
use zwerm_cluster::{GroupId, Role, TrafficSnapshot};

use super::device::{Device, Profile};
use crate::heap::freed_by_dropping;
use crate::net::{HostId, Net};
use crate::node::{Node, NodeConfig};
use crate::rng::Rng;
use crate::topology::Topology;

const CONTROL: GroupId = GroupId(0);
const DEVICE_HOST: HostId = 10_000;
/// How long the cluster may take to form, and the devices to join after the last one has arrived.
const TIMEOUT_MS: u64 = 60_000;
/// How long the logs of a new cluster must stop growing before it is measured. It is longer than the pause between two
/// transfers of leadership.
const SETTLE_MS: u64 = 6_000;
/// How long the idle traffic is counted. It is a multiple of the heartbeat interval.
const IDLE_MS: u64 = 2_000;
/// How long the counting continues after the last join, for the work that follows an acknowledgment.
const TAIL_MS: u64 = 50;
/// The interval at which readiness is polled.
const POLL_INTERVAL_MS: u64 = 100;
/// The number of devices that are sent a message afterwards.
const SAMPLE: usize = 50;

/// The parameters of one measurement.
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct Setup {
    pub(super) profile: Profile,
    pub(super) nodes: u64,
    pub(super) shards: u64,
    /// The number of devices, and how many arrive per second, in the whole cluster.
    pub(super) devices: u64,
    pub(super) rate: u64,
}

/// Calls between nodes and their size.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(super) struct Calls {
    pub(super) calls: f64,
    pub(super) bytes: f64,
}

/// What one node or all nodes have sent to others, divided by the joins or the seconds.
#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct Sent {
    #[serde(flatten)]
    pub(super) total: Calls,
    pub(super) writes: f64,
    /// The calls of each RPC, including its replies.
    pub(super) by_kind: BTreeMap<&'static str, Calls>,
}

/// The work of a cluster in one phase, divided by the joins or the seconds.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Work {
    pub(super) all_nodes: Sent,
    pub(super) control_leader: Sent,
    pub(super) control_entries: f64,
    pub(super) shard_entries: f64,
}

/// The result of one measurement.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Measurement {
    #[serde(flatten)]
    pub(super) setup: Setup,
    pub(super) idle_per_second: Work,
    pub(super) per_join: Work,
    /// The simulated time from CONNECT to the last acknowledgment.
    pub(super) join_p50_ms: u64,
    pub(super) join_p99_ms: u64,
    /// The state of the control group on one node, per route.
    pub(super) route_bytes: f64,
    pub(super) routes_per_device: f64,
    /// The state of the shards, per device and replica.
    pub(super) shard_bytes: f64,
}

/// The counters of a cluster at one moment.
struct Counters {
    traffic: Vec<TrafficSnapshot>,
    /// The index of the node that leads the control group.
    leader: usize,
    control_entries: u64,
    shard_entries: u64,
}

struct Fleet {
    net: Net,
    nodes: Vec<Node>,
    now_ms: u64,
}

/// Measures one cluster.
///
/// # Errors
/// Fails if the cluster does not form, or a device cannot join or misses a message.
pub(super) fn run(setup: Setup) -> anyhow::Result<Measurement> {
    let mut fleet = Fleet::start(setup)?;
    let settled = fleet.counters()?;
    fleet.run_for(IDLE_MS)?;
    let before = fleet.counters()?;
    let (mut devices, mut join_ms) = fleet.join(setup)?;
    fleet.run_for(TAIL_MS)?;
    let after = fleet.counters()?;
    ensure!(settled.leader == after.leader, "the control group changed its leader without a fault");
    let count = setup.devices as f64;
    fleet.check_delivery(&mut devices)?;
    let (routes, control_bytes, shard_bytes) = fleet.into_memory()?;
    join_ms.sort_unstable();
    let percentile = |percent: usize| join_ms.get(join_ms.len() * percent / 100).copied().unwrap_or_default();
    Ok(Measurement {
        setup,
        idle_per_second: before.since(&settled, IDLE_MS as f64 / 1e3),
        per_join: after.since(&before, count),
        join_p50_ms: percentile(50),
        join_p99_ms: percentile(99),
        route_bytes: control_bytes / routes,
        routes_per_device: routes / count,
        shard_bytes: shard_bytes / count,
    })
}

impl Fleet {
    /// Starts a cluster, and waits until it has settled.
    fn start(setup: Setup) -> anyhow::Result<Self> {
        let mut rng = Rng::new(setup.nodes);
        let net = Net::new(rng.fork());
        net.set_delay(1, 2);
        let settings = NodeConfig {
            has_streams: false,
            topology: Topology { shards: setup.shards.try_into()?, ..Topology::plain(setup.nodes) },
            has_browsers: false,
            shared_strategy: SharedStrategy::Local,
            has_low_thresholds: false,
            failure_timeout: zwerm_cluster::LeaseConfig::default().failure_timeout,
        };
        let mut nodes: Vec<Node> = (1..=setup.nodes).map(|host| Node::new(host, &net, settings)).collect();
        nodes.iter_mut().try_for_each(|node| node.start(0, rng.fork()))?;
        let mut fleet = Self { net, nodes, now_ms: 0 };
        while let Some(reason) = fleet.nodes.iter().find_map(|node| node.not_ready().pop()) {
            ensure!(fleet.now_ms < TIMEOUT_MS, "the cluster failed to bootstrap: {reason}");
            fleet.run_for(POLL_INTERVAL_MS)?;
        }
        let mut entries = (0, 0);
        let mut changed_ms = fleet.now_ms;
        // A cluster that never comes to rest is measured anyway, and its log entries show in the idle table.
        while fleet.now_ms < TIMEOUT_MS.min(changed_ms + SETTLE_MS) {
            fleet.run_for(5 * POLL_INTERVAL_MS)?;
            let Counters { control_entries, shard_entries, .. } = fleet.counters()?;
            if std::mem::replace(&mut entries, (control_entries, shard_entries)) != entries {
                changed_ms = fleet.now_ms;
            }
        }
        Ok(fleet)
    }

    fn run_for(&mut self, ms: u64) -> anyhow::Result<()> {
        for _ in 0..ms {
            self.now_ms += 1;
            self.net.advance(self.now_ms);
            for node in &mut self.nodes {
                node.run_to(self.now_ms)?;
                node.ensure_no_failure()?;
            }
        }
        Ok(())
    }

    /// Lets the devices join the nodes in turn. Returns them in that order, and the duration of each join.
    fn join(&mut self, setup: Setup) -> anyhow::Result<(Vec<Device>, Vec<u64>)> {
        let mut devices = Vec::new();
        let mut joining = Vec::new();
        let mut join_ms = Vec::new();
        let deadline_ms = setup.devices * 1_000 / setup.rate + TIMEOUT_MS;
        for elapsed_ms in 1..deadline_ms {
            self.run_for(1)?;
            for number in devices.len() as u64..(elapsed_ms * setup.rate / 1_000).min(setup.devices) {
                let node = &self.nodes[devices.len() % self.nodes.len()];
                let (near, far) = self.net.connect(DEVICE_HOST, node.host).context("the link is cut")?;
                ensure!(node.accept(far, None), "node {} is not running", node.host);
                joining.push(devices.len());
                devices.push(Device::connect(number, setup.profile, near, self.now_ms)?);
            }
            joining.iter().try_for_each(|number| devices[*number].poll(self.now_ms))?;
            let joined = joining.extract_if(.., |number| devices[*number].has_joined);
            join_ms.extend(joined.map(|number| self.now_ms - devices[number].started_ms));
            if join_ms.len() as u64 == setup.devices {
                return Ok((devices, join_ms));
            }
        }
        bail!("timed out after {} of {} devices had joined", join_ms.len(), setup.devices)
    }

    /// Checks that a sample of the devices receives a message from a device on another node.
    fn check_delivery(&mut self, devices: &mut [Device]) -> anyhow::Result<()> {
        let sample: Vec<usize> = (1..devices.len()).step_by(devices.len().div_ceil(SAMPLE)).collect();
        for &number in &sample {
            let topic = devices[number].command_topic();
            devices[number - 1].publish(topic, false, self.now_ms)?;
        }
        for _ in 0..TIMEOUT_MS {
            self.run_for(1)?;
            sample.iter().try_for_each(|number| devices[*number].poll(self.now_ms))?;
            if sample.iter().all(|number| devices[*number].has_message) {
                return Ok(());
            }
        }
        bail!("a device that has joined did not receive its message")
    }

    fn counters(&self) -> anyhow::Result<Counters> {
        let mut traffic = Vec::new();
        let mut leader = None;
        let mut entries = BTreeMap::new();
        for (index, node) in self.nodes.iter().enumerate() {
            traffic.push(node.parts().context("a node has stopped")?.cluster.traffic.snapshot());
            for group in node.groups() {
                let last: &mut u64 = entries.entry(group.id).or_default();
                *last = group.last_log.max(*last);
                leader = leader.or((group.id == CONTROL && group.state == Role::Leader).then_some(index));
            }
        }
        Ok(Counters {
            traffic,
            leader: leader.context("the control group has no leader")?,
            control_entries: entries.remove(&CONTROL).unwrap_or_default(),
            shard_entries: entries.values().sum(),
        })
    }

    /// Stops the cluster. Returns the number of routes, the bytes of one replica of the control group's state, and those
    /// of one replica of every shard.
    fn into_memory(mut self) -> anyhow::Result<(f64, f64, f64)> {
        let mut control = None;
        let mut shards = BTreeMap::new();
        for parts in self.nodes.iter().filter_map(Node::parts) {
            control = Some(parts.cluster.control.state());
            shards.extend(parts.cluster.replicas.all().iter().map(|(shard, view)| (*shard, view.state())));
        }
        self.nodes.iter_mut().for_each(Node::kill);
        drop(self);
        let control = control.context("no node is running")?;
        let is_unshared =
            Arc::strong_count(&control) == 1 && shards.values().all(|shard| Arc::strong_count(shard) == 1);
        ensure!(is_unshared, "a stopped node still refers to its state, so its memory cannot be measured");
        let routes = control.routes().len();
        Ok((routes as f64, freed_by_dropping(control) as f64, freed_by_dropping(shards) as f64))
    }
}

impl Counters {
    /// Returns the work since an earlier moment, divided by `unit`.
    fn since(&self, earlier: &Self, unit: f64) -> Work {
        let mut all_nodes = Sent::default();
        let mut control_leader = Sent::default();
        for (index, (now, then)) in self.traffic.iter().zip(&earlier.traffic).enumerate() {
            all_nodes.add(now, then, unit);
            if index == self.leader {
                control_leader.add(now, then, unit);
            }
        }
        Work {
            all_nodes,
            control_leader,
            control_entries: (self.control_entries - earlier.control_entries) as f64 / unit,
            shard_entries: (self.shard_entries - earlier.shard_entries) as f64 / unit,
        }
    }
}

impl Sent {
    fn add(&mut self, now: &TrafficSnapshot, then: &TrafficSnapshot, unit: f64) {
        self.writes += (now.writes - then.writes) as f64 / unit;
        for (now, then) in now.kinds.iter().zip(&then.kinds).filter(|(now, then)| now != then) {
            for sum in [&mut self.total, self.by_kind.entry(now.kind.trim_end_matches("_reply")).or_default()]
            {
                sum.calls += (now.calls - then.calls) as f64 / unit;
                sum.bytes += (now.bytes - then.bytes) as f64 / unit;
            }
        }
    }
}
