//! Complete nodes in one process, with real gRPC over pipes, real Raft over in-memory engines, and links that can be
//! cut.
//!
//! The tests use real time, because Raft's log writer runs on its own thread, which a paused clock would outrun. They
//! wait for conditions with a generous deadline instead of sleeping. Start at `World::new`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::sync::mpsc;
use tokio::time::Instant;
use zwerm_cluster::forward::LaneLimits;
use zwerm_cluster::level::{Level, Levels};
use zwerm_cluster::{
    BrokerCallbacks, Cluster, Config, LeaseConfig, MemoryNet, NodeId, OutboxMessage, RaftConfig, ScrubConfig,
    StartError,
};

use zwerm_store::Stores;

use crate::disk::Disk;

/// Long enough for any step, even on a loaded host.
pub const DEADLINE: Duration = Duration::from_secs(40);

const SHARDS: u32 = 4;

const LEASE: LeaseConfig = LeaseConfig {
    interval: Duration::from_millis(150),
    ttl: Duration::from_millis(1_000),
    margin: Duration::from_millis(200),
};

/// Polls until the condition is true, and panics after `DEADLINE`.
pub async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + DEADLINE;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting for: {what}");
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
}

/// Awaits a future, and panics after `DEADLINE`.
pub async fn soon<T>(what: &str, work: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, work).await.unwrap_or_else(|_| panic!("timed out waiting for: {what}"))
}

pub fn address(node: NodeId) -> String {
    format!("n{node}")
}

pub fn config(node: NodeId, start: u64, nodes: u64) -> Config {
    let now_ms = || u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap();
    Config {
        id: node,
        name: address(node),
        zone: String::new(),
        start,
        cluster_addr: address(node),
        mqtt_addr: String::new(),
        http_addr: String::new(),
        peers: (1..=nodes).map(address).collect(),
        bootstrap_expect: usize::try_from(nodes).unwrap(),
        shards: SHARDS,
        replicas: 3,
        replace_after: Duration::ZERO,
        levels: Levels::up_to(None),
        raft: RaftConfig {
            heartbeat: Duration::from_millis(80),
            election_min: Duration::from_millis(300),
            election_max: Duration::from_millis(600),
            ..RaftConfig::default()
        },
        lease: LEASE,
        lanes: LaneLimits::default(),
        max_unwritten_bytes: 0,
        session_expiry_maximum: u32::MAX,
        scrub: ScrubConfig::default(),
        clock: Arc::new(now_ms),
    }
}

/// A running node. `app` is the test's layer on top of the cluster.
pub struct Node<A> {
    pub cluster: Cluster,
    pub app: A,
}

/// The name and network address of a node.
#[derive(Debug, Clone)]
pub struct NodeAddress {
    pub name: String,
    /// The address that the node advertises.
    pub address: String,
    /// Whether the name resolves to this node.
    pub resolves: bool,
}

/// A set of nodes, numbered from 1, with their disks and network.
pub struct World<A> {
    pub net: MemoryNet,
    pub disks: BTreeMap<NodeId, Arc<Disk>>,
    pub nodes: BTreeMap<NodeId, Node<A>>,
    starts: BTreeMap<NodeId, u64>,
    pub lanes: LaneLimits,
    pub lease: LeaseConfig,
    /// The number of nodes that bootstrap the cluster.
    pub expect: usize,
    pub peers: Vec<String>,
    /// The replication factor of a new cluster.
    pub replicas: u32,
    /// The number of shards of a new cluster.
    pub shards: u32,
    /// The highest feature level that nodes started from now on support, or `None` for all levels.
    pub max_level: Option<Level>,
    /// The number of log entries after which a Raft group takes a snapshot. A tenth of them is kept.
    pub snapshot_entries: u64,
    /// Overrides for nodes whose name and address are not derived from their ID.
    pub addresses: BTreeMap<NodeId, NodeAddress>,
    /// The clock skew of each node, in milliseconds.
    pub clock_skews: BTreeMap<NodeId, i64>,
    size: u64,
}

impl<A> World<A> {
    /// Creates a world in which no node is running yet.
    pub fn new(size: u64) -> Self {
        Self {
            net: MemoryNet::new(),
            disks: (1..=size).map(|node| (node, Arc::default())).collect(),
            nodes: BTreeMap::new(),
            starts: BTreeMap::new(),
            lanes: LaneLimits::default(),
            lease: LEASE,
            expect: usize::try_from(size).unwrap(),
            peers: (1..=size).map(address).collect(),
            replicas: 3,
            shards: SHARDS,
            max_level: None,
            snapshot_entries: RaftConfig::default().snapshot_after_entries,
            addresses: BTreeMap::new(),
            clock_skews: BTreeMap::new(),
            size,
        }
    }

    pub fn address_of(&self, node: NodeId) -> NodeAddress {
        self.addresses.get(&node).cloned().unwrap_or(NodeAddress {
            name: address(node),
            address: address(node),
            resolves: true,
        })
    }

    /// Starts a node. `local` receives the cluster's callbacks, and `app` builds the test's layer from the cluster and
    /// its outbox.
    pub async fn start_with(
        &mut self,
        node: NodeId,
        local: Arc<dyn BrokerCallbacks>,
        app: impl FnOnce(&Cluster, mpsc::Receiver<OutboxMessage>) -> A,
    ) {
        self.try_start_with(node, local, app).await.unwrap();
    }

    /// Like `start_with`, but returns the error if the node fails to start.
    pub async fn try_start_with(
        &mut self,
        node: NodeId,
        local: Arc<dyn BrokerCallbacks>,
        app: impl FnOnce(&Cluster, mpsc::Receiver<OutboxMessage>) -> A,
    ) -> Result<(), StartError> {
        let start = self.starts.entry(node).or_default();
        *start += 1;
        let start = *start;
        let NodeAddress { name, address: at, resolves } = self.address_of(node);
        let mut incoming = self.net.listen(&at);
        if resolves && at != name {
            // The name resolves to the node's current address.
            incoming = Box::pin(futures::stream::select(self.net.listen(&name), incoming));
        }
        let defaults = config(node, start, self.size);
        let raft = RaftConfig {
            snapshot_after_entries: self.snapshot_entries,
            max_deferred_bytes: 0,
            keep_entries: self.snapshot_entries / 10,
            ..defaults.raft
        };
        let true_clock = Arc::clone(&defaults.clock);
        let skew_ms = self.clock_skews.get(&node).copied();
        let config = Config {
            clock: Arc::new(move || true_clock().saturating_add_signed(skew_ms.unwrap_or_default())),
            raft,
            lanes: self.lanes,
            lease: self.lease,
            name,
            cluster_addr: at,
            peers: self.peers.clone(),
            bootstrap_expect: self.expect,
            replicas: self.replicas,
            shards: self.shards,
            levels: Levels::up_to(self.max_level),
            ..defaults
        };
        let dial = Arc::new(self.net.dialer(&address(node)));
        let stores = Stores::single(Arc::<Disk>::clone(self.disks.entry(node).or_default()));
        let (cluster, outbox) = Cluster::start(config, stores, dial, incoming, local).await?;
        let app = app(&cluster, outbox);
        self.nodes.insert(node, Node { cluster, app });
        Ok(())
    }

    pub fn cluster(&self, node: NodeId) -> &Cluster {
        &self.nodes[&node].cluster
    }

    pub fn app(&self, node: NodeId) -> &A {
        &self.nodes[&node].app
    }

    /// Waits until every running node is ready and sees all the others as up.
    pub async fn ready(&self) {
        for (id, node) in &self.nodes {
            until(&format!("node {id} is ready"), || node.cluster.status().not_ready().is_empty()).await;
            let sees = |other: &Cluster| node.cluster.control.is_up(other.own.id, other.own.incarnation());
            until(&format!("node {id} sees all nodes as up"), || {
                self.nodes.values().all(|other| sees(&other.cluster))
            })
            .await;
        }
    }

    /// Returns the links from a node to all others.
    fn links(&self, node: NodeId) -> impl Iterator<Item = (String, String)> + use<A> {
        (1..=self.size).filter(move |other| *other != node).map(move |other| (address(node), address(other)))
    }

    pub fn isolate(&self, node: NodeId) {
        self.links(node).for_each(|(one, other)| self.net.stall(&one, &other));
    }

    pub fn rejoin(&self, node: NodeId) {
        self.links(node).for_each(|(one, other)| self.net.heal(&one, &other));
    }

    /// Simulates a power loss: the node's links break, and its disk loses all unsynced writes.
    pub async fn kill(&mut self, node: NodeId) {
        self.links(node).for_each(|(one, other)| self.net.cut(&one, &other));
        let Node { cluster, .. } = self.nodes.remove(&node).unwrap();
        soon("the killed node's tasks end", cluster.stop()).await;
        self.disks[&node].crash();
        self.rejoin(node);
    }

    /// Simulates a power loss on all nodes.
    pub async fn kill_all(&mut self) {
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        ids.iter().for_each(|node| self.links(*node).for_each(|(one, other)| self.net.cut(&one, &other)));
        let nodes = std::mem::take(&mut self.nodes);
        let stops = nodes.values().map(|node| node.cluster.stop());
        soon("the tasks of all nodes end", futures::future::join_all(stops)).await;
        self.disks.values().for_each(|engine| engine.crash());
        ids.iter().for_each(|node| self.rejoin(*node));
    }

    pub async fn stop(mut self) {
        let nodes = std::mem::take(&mut self.nodes);
        let stops = nodes.values().map(|node| node.cluster.stop());
        soon("all nodes stop", futures::future::join_all(stops)).await;
    }
}
