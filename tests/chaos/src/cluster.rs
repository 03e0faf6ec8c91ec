//! The nodes with their networks and disks, and the injection and healing of each kind of fault.
//!
//! The caller decides when faults happen. A node is restarted only to heal a fault that stopped it. Start at
//! `Cluster::new`.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use zwerm_harness::{Signal, get};

use crate::balance::leaders;
use crate::disk::SmallDisk;
use crate::fault::{DiskState, Fault, Kind, SMALL_DISK_NODE};
use crate::network::{CLIENTS, Network, Side};
use crate::node::{CLUSTER_PORT, Node};
use crate::plan::ClusterShape;
use crate::slow_disk::{self, SlowDisk};
use crate::watchdog;

/// The time within which a node in a minority must reject a CONNECT.
const REJECT_TIMEOUT: Duration = Duration::from_secs(10);

/// An MQTT 5.0 CONNECT with clean start, a keep alive of 30 s, no properties and the client ID "witness".
const CONNECT: &[u8] = b"\x10\x14\x00\x04MQTT\x05\x02\x00\x1e\x00\x00\x07witness";
const CONNACK: u8 = 0x20;
/// The lowest reason code that indicates a failure.
const MIN_ERROR_CODE: u8 = 0x80;

/// The nodes and their infrastructure.
#[derive(Debug)]
pub(crate) struct Cluster {
    /// All nodes of the run, including those that have not joined yet.
    nodes: Vec<Node>,
    network: Network,
    /// The disk that can be filled. It exists only in runs with random faults.
    disk: Option<SmallDisk>,
    /// The disk of each node, in runs that slow down or hang disks.
    slow_disks: Vec<SlowDisk>,
}

impl Cluster {
    /// Sets up the cluster in `dir`, without starting a node. If `disk_mib` is set, one node gets a disk of that size.
    ///
    /// # Errors
    /// The setup fails.
    pub(crate) async fn new(
        binary: &Path,
        dir: &Path,
        shape: ClusterShape,
        disk_mib: Option<u32>,
    ) -> Result<Self> {
        let network = Network::build(shape.max_nodes).await?;
        let configure = |side| Node::configure(side, shape, &dir.join(format!("node-{side}")), binary);
        let nodes = (1..=shape.max_nodes).map(configure).collect::<Result<Vec<Node>>>()?;
        let mut disk = None;
        if let Some(mib) = disk_mib {
            let small = nodes.get(usize::from(SMALL_DISK_NODE) - 1).context("no node has the small disk")?;
            disk = Some(SmallDisk::mount(&small.data(), mib).await?);
        }
        Ok(Self { nodes, network, disk, slow_disks: Vec::new() })
    }

    /// Gives every node a disk that can be slowed down or hung. Call it before the nodes start.
    ///
    /// # Errors
    /// The setup in `dir` fails.
    pub(crate) async fn attach_slow_disks(&mut self, dir: &Path) -> Result<()> {
        let library = slow_disk::compile(dir).await?;
        for node in &mut self.nodes {
            self.slow_disks.push(SlowDisk::attach(node, &library)?);
        }
        Ok(())
    }

    /// Starts the first `count` nodes and waits until they are ready.
    ///
    /// # Errors
    /// A node does not become ready.
    pub(crate) async fn start(&mut self, count: Side) -> Result<()> {
        self.nodes.iter_mut().take(usize::from(count)).try_for_each(Node::start)?;
        watchdog::wait_ready(&mut self.nodes).await
    }

    /// Returns all nodes of the run.
    pub(crate) fn nodes(&mut self) -> &mut [Node] {
        &mut self.nodes
    }

    /// Returns the network.
    pub(crate) fn network(&mut self) -> &mut Network {
        &mut self.network
    }

    /// Returns the MQTT address of each node.
    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(Node::mqtt).collect()
    }

    /// Returns the running nodes.
    fn members(&self) -> impl Iterator<Item = (Side, &Node)> {
        (1..).zip(&self.nodes).filter(|(_, node)| node.is_running())
    }

    /// Returns the running nodes that a fault affects.
    pub(crate) fn affected(&self, fault: &Fault) -> Vec<Side> {
        self.members().map(|(side, _)| side).filter(|side| !fault.spares(*side)).collect()
    }

    /// Returns the leader of the control group.
    ///
    /// # Errors
    /// A node panics, exits or hangs.
    pub(crate) async fn control_leader(&mut self) -> Result<Side> {
        watchdog::wait_until(&mut self.nodes, "a leader of the control group", async |nodes| {
            for node in nodes.iter().filter(|node| node.is_running()) {
                let status = node.status().await?;
                let mut groups = status["groups"].as_array().into_iter().flatten();
                if groups.any(|group| group["group"] == "control" && group["leader"] == status["node"]["id"])
                {
                    return Ok(node.side());
                }
            }
            bail!("no node leads it")
        })
        .await
    }

    /// Returns the node on this side.
    ///
    /// # Errors
    /// There is no such node.
    pub(crate) fn node(&mut self, side: Side) -> Result<&mut Node> {
        self.nodes.get_mut(index_of(side)).context("no such node")
    }

    /// Injects a fault and returns notes for the report.
    ///
    /// # Errors
    /// The fault cannot be injected.
    pub(crate) async fn inject(&mut self, fault: &Fault) -> Result<Vec<String>> {
        let node = fault.node;
        match fault.kind {
            Kind::Kill => self.node(node)?.kill().await?,
            kind if kind.pauses() => self.signal(fault, Signal::STOP)?,
            Kind::Restart => {
                self.node(node)?.terminate()?;
                watchdog::wait_for_exit(&mut self.nodes, index_of(node)).await?;
            }
            Kind::DiskFull => drop(self.disk.as_ref().context("this run has no small disk")?.fill().await?),
            Kind::RejectLink => {
                self.network.reject(node, fault.other.context("the link has one end")?, CLUSTER_PORT).await?;
            }
            Kind::Wipe => self.node(node)?.wipe().await?,
            Kind::Corrupt => return Ok(vec![self.node(node)?.corrupt().await?]),
            Kind::RollBack => self.node(node)?.take_snapshot().await?,
            Kind::Join => {
                for node in fault.nodes() {
                    self.node(node)?.start()?;
                }
            }
            Kind::Leave => {
                let mut notes = Vec::new();
                for side in fault.nodes() {
                    let left = self.leave(side).await?.as_secs_f64();
                    notes.push(format!("node {side} left after {left:.1} s"));
                }
                return Ok(notes);
            }
            kind => match kind.disk_state() {
                Some(state) => self.set_disks(fault, state)?,
                None => self.partition(fault).await?,
            },
        }
        Ok(Vec::new())
    }

    fn signal(&mut self, fault: &Fault, signal: Signal) -> Result<()> {
        self.affected(fault).into_iter().try_for_each(|side| self.node(side)?.signal(signal))
    }

    fn set_disks(&self, fault: &Fault, state: DiskState) -> Result<()> {
        for side in self.affected(fault) {
            self.slow_disks.get(index_of(side)).context("this run has no slow disks")?.set(state)?;
        }
        Ok(())
    }

    /// Decommissions a node and waits for its process to exit. Returns how long that took.
    async fn leave(&mut self, side: Side) -> Result<Duration> {
        let begin = Instant::now();
        let mut command = self.node(side)?.leave_command();
        let request = async {
            let output = command.output().await?;
            let stderr = String::from_utf8_lossy(&output.stderr);
            ensure!(output.status.success(), "node {side} failed to leave: {}", stderr.trim());
            Ok(())
        };
        tokio::try_join!(request, watchdog::wait_for_exit(&mut self.nodes, index_of(side)))?;
        Ok(begin.elapsed())
    }

    /// Cuts the links that a network fault affects.
    async fn partition(&mut self, fault: &Fault) -> Result<()> {
        let node = fault.node;
        let all: Vec<Side> = self.members().map(|(side, _)| side).collect();
        let others = all.iter().copied().filter(|side| *side != node);
        let cuts: Vec<(Side, Side)> = match (fault.kind, fault.other) {
            (Kind::Isolate, _) => others.flat_map(|side| both_directions(node, side)).collect(),
            (Kind::Mute, _) => others.map(|side| (node, side)).collect(),
            (Kind::Deaf, _) => others.map(|side| (side, node)).collect(),
            (Kind::Vanish, _) => {
                others.chain([CLIENTS]).flat_map(|side| both_directions(node, side)).collect()
            }
            (Kind::Halves, _) => {
                let others: Vec<Side> = others.filter(|side| fault.spares(*side)).collect();
                let pairs = fault
                    .nodes()
                    .flat_map(|node| others.iter().map(move |side| both_directions(node, *side)));
                pairs.flatten().collect()
            }
            (Kind::IsolateAll | Kind::FlapAll, _) => {
                let pairs = all.iter().flat_map(|from| all.iter().map(move |to| (*from, *to)));
                pairs.filter(|(from, to)| from != to).collect()
            }
            (Kind::CutLink | Kind::FlapLink, Some(other)) => both_directions(node, other).to_vec(),
            (Kind::CutOneWay, Some(other)) => vec![(node, other)],
            _ => Vec::new(),
        };
        for (from, to) in cuts {
            self.network.cut(from, to).await?;
        }
        Ok(())
    }

    /// Checks the behavior of the nodes just before a fault is healed, and returns notes for the report.
    ///
    /// # Errors
    /// A node behaves incorrectly.
    pub(crate) async fn check_during_fault(&self, fault: &Fault) -> Result<Vec<String>> {
        if fault.kind != Kind::Halves {
            return Ok(Vec::new());
        }
        let mut notes = Vec::new();
        for (side, node) in self.members() {
            let response = get(node.http(), "/readyz").await?;
            if fault.spares(side) {
                // With three replicas on five nodes, most shards may happen to have two of them in the minority.
                let is_as_expected =
                    response.status == 200 || response.body.contains("shards have no quorum");
                ensure!(is_as_expected, "node {side} of the majority is not ready: {}", response.body);
                continue;
            }
            let reasons = response.body.trim().replace('\n', "; ");
            ensure!(
                response.status != 200 && !reasons.is_empty(),
                "node {side} of the minority reports that it is ready"
            );
            let refused = timeout(REJECT_TIMEOUT, rejection_code(node.mqtt()))
                .await
                .context("timed out waiting for a CONNACK")??;
            notes.push(format!("node {side} of the minority rejects CONNECT with {refused:#04x}; {reasons}"));
        }
        Ok(notes)
    }

    /// Waits until every shard has the expected number of voters, all of them members, and the leader counts of the
    /// nodes differ by at most one. Returns a description of the counts.
    ///
    /// # Errors
    /// A node panics, exits or hangs.
    pub(crate) async fn wait_balanced(&mut self) -> Result<String> {
        let leaders = watchdog::wait_until(&mut self.nodes, "the shards to be rebalanced", async |nodes| {
            leaders(nodes.iter().filter(|node| node.is_running()).map(|node| (node.side(), node.http())))
                .await
        })
        .await?;
        let counts: Vec<String> =
            leaders.iter().map(|(side, count)| format!("node {side} leads {count}")).collect();
        Ok(counts.join(", "))
    }

    /// Heals a fault.
    ///
    /// # Errors
    /// The fault cannot be healed.
    pub(crate) async fn heal(&mut self, fault: &Fault) -> Result<()> {
        match fault.kind {
            Kind::Kill | Kind::Restart | Kind::Wipe | Kind::Corrupt => self.node(fault.node)?.start(),
            Kind::RollBack => {
                // The node has kept running since the snapshot, and its restart must not hide a hang.
                watchdog::wait_serving(&mut self.nodes).await?;
                self.node(fault.node)?.restore_snapshot().await
            }
            kind if kind.pauses() => self.signal(fault, Signal::CONT),
            kind if kind.disk_state().is_some() => self.set_disks(fault, DiskState::Healthy),
            Kind::DiskFull => self.disk.as_ref().context("this run has no small disk")?.free(),
            Kind::Join | Kind::Leave => Ok(()),
            _ => self.network.heal().await,
        }
    }
}

fn index_of(side: Side) -> usize {
    usize::from(side).wrapping_sub(1)
}

/// Sends an MQTT 5.0 CONNECT that must be rejected, and returns the reason code.
async fn rejection_code(mqtt: SocketAddr) -> Result<u8> {
    let mut stream = TcpStream::connect(mqtt).await?;
    stream.write_all(CONNECT).await?;
    let mut response = [0; 4];
    stream.read_exact(&mut response).await?;
    let [kind, _, _, code] = response;
    ensure!(
        kind == CONNACK && code >= MIN_ERROR_CODE,
        "expected a CONNACK with an error code, got {response:02x?}"
    );
    Ok(code)
}

fn both_directions(one: Side, other: Side) -> [(Side, Side); 2] {
    [(one, other), (other, one)]
}
