//! A cluster that runs entirely on the current thread, with an in-memory network and in-memory storage.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use zwerm_broker::{Broker, UnstartedBroker};
use zwerm_cluster::forward::LaneLimits;
use zwerm_cluster::level::Levels;
use zwerm_cluster::{Cluster, Config, LeaseConfig, RaftConfig, ScrubConfig};
use zwerm_gateway::Connections;
use zwerm_gateway_socketio::SocketIo;
use zwerm_peers::MemoryNet;
use zwerm_raft::DiskWork;
use zwerm_store::{MemoryEngine, Stores};
use zwerm_transport::MemoryLink;

/// The wall-clock time at which a node starts, in milliseconds since the Unix epoch.
const EPOCH_MS: u64 = 1_700_000_000_000;

/// How long a ready cluster may still move leaders.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// A running node.
pub(crate) struct Node {
    cluster: Cluster,
    connections: Connections<SocketIo>,
}

impl Node {
    /// Opens a connection, and returns the client's end.
    pub(crate) fn open(&self) -> MemoryLink {
        let (client_end, server_end) = MemoryLink::pair(1 << 20);
        let peer = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        tokio::spawn(self.connections.serve(server_end, peer, CancellationToken::new()));
        client_end
    }
}

/// Starts a cluster, and waits until it is ready. It runs until the runtime is dropped.
pub(crate) async fn start(size: u64) -> Vec<Node> {
    let net = MemoryNet::new();
    let mut nodes = Vec::new();
    for id in 1..=size {
        let config = config(id, size);
        let dial = Arc::new(net.dialer(&config.cluster_addr));
        let incoming = net.listen(&config.cluster_addr);
        let stores = Stores::single(Arc::new(MemoryEngine::default()));
        let unstarted = UnstartedBroker::new(zwerm_broker::Config::default());
        let (cluster, outbox) =
            Cluster::start(config, stores, dial, incoming, unstarted.callbacks()).await.unwrap();
        let broker = Broker::start(unstarted, cluster.clone(), outbox);
        let socketio =
            SocketIo::new(None, broker.clone(), Arc::clone(&cluster.relays), CancellationToken::new());
        let connections = Connections::new(zwerm_gateway::Config::default(), broker, socketio);
        nodes.push(Node { cluster, connections });
    }
    while !nodes.iter().all(|node| node.cluster.status().not_ready().is_empty()) {
        sleep(Duration::from_millis(100)).await;
    }
    sleep(SETTLE_TIME).await;
    nodes
}

fn config(id: u64, size: u64) -> Config {
    let started = Instant::now();
    Config {
        id,
        name: format!("n{id}"),
        zone: String::new(),
        start: 1,
        cluster_addr: format!("n{id}"),
        mqtt_addr: String::new(),
        http_addr: String::new(),
        peers: (1..=size).map(|peer| format!("n{peer}")).collect(),
        bootstrap_expect: usize::try_from(size).unwrap(),
        shards: 1,
        replicas: 3,
        replace_after: Duration::ZERO,
        levels: Levels::up_to(None),
        raft: RaftConfig {
            disk_work: DiskWork::Inline(Arc::new(|| Duration::ZERO)),
            ..RaftConfig::default()
        },
        lease: LeaseConfig::default(),
        lanes: LaneLimits::default(),
        commit_interval: Duration::from_millis(4),
        max_unwritten_bytes: 0,
        memory: Default::default(),
        session_expiry_maximum: u32::MAX,
        scrub: ScrubConfig::default(),
        clock: Arc::new(move || EPOCH_MS + u64::try_from(started.elapsed().as_millis()).unwrap()),
    }
}
