//! A cluster in one process: hosts on a [`MemoryNetwork`], each with a disk that outlives it.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use tempfile::TempDir;
use tokio::sync::watch;
use zwerm_store::{Engine, Files, JournalConfig, MemoryDisk, MemoryEngine, StoreError, Stores, SyncMode};

use super::throttle::{PageThrottle, ThrottledNetwork};
use crate::{
    Config, DiskWork, Group, GroupId, GroupStatus, Host, Machine, MemoryNetwork, NodeId, ProposeError,
    Proposed,
};

/// A timeout that is long enough for a loaded machine, so that only a failure reaches it.
const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) const GROUP: GroupId = GroupId(0);

/// Runs a future, and panics if it times out.
pub(super) async fn with_timeout<T>(what: &str, work: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, work).await.unwrap_or_else(|_| panic!("timed out waiting for: {what}"))
}

/// The published state of a [`CommandLog`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct View {
    pub(super) applied: u64,
    pub(super) commands: Arc<Vec<Bytes>>,
}

const AWAITED_BY: &[u8] = b"awaited by ";

/// Returns a command for which only these nodes wait.
pub(super) fn awaited_by(nodes: &[NodeId]) -> Bytes {
    AWAITED_BY.iter().copied().chain(nodes.iter().map(|node| *node as u8)).collect()
}

/// A state machine that records every command in order and replies with their count.
pub(super) struct CommandLog {
    commands: Arc<Vec<Bytes>>,
    view: watch::Sender<View>,
}

impl CommandLog {
    fn make(_: Arc<dyn Engine>, _: GroupId, view: watch::Sender<View>) -> Box<dyn Machine> {
        Box::new(Self { commands: Arc::default(), view })
    }
}

impl Machine for CommandLog {
    fn apply(&mut self, _index: u64, command: Bytes) -> Bytes {
        Arc::make_mut(&mut self.commands).push(command);
        Bytes::copy_from_slice(&(self.commands.len() as u64).to_be_bytes())
    }

    fn waiting_nodes(&mut self) -> Option<Vec<NodeId>> {
        let nodes = self.commands.last()?.strip_prefix(AWAITED_BY)?;
        Some(nodes.iter().copied().map(NodeId::from).collect())
    }

    fn applied(&mut self, index: u64) -> Result<(), String> {
        self.view.send_replace(View { applied: index, commands: Arc::clone(&self.commands) });
        Ok(())
    }

    fn snapshot(&self) -> crate::SnapshotEncoder {
        let commands = Arc::clone(&self.commands);
        Box::new(move |out| {
            for command in commands.iter() {
                out(&u32::try_from(command.len()).unwrap().to_be_bytes());
                out(command);
            }
            Vec::new()
        })
    }

    fn restore(&mut self, reader: &mut dyn std::io::Read, _index: u64) -> Result<(), String> {
        let mut bytes = Vec::new();
        reader.read_to_end(&mut bytes).map_err(|error| error.to_string())?;
        let mut snapshot = Bytes::from(bytes);
        let mut commands = Vec::new();
        while snapshot.has_remaining() {
            let length = snapshot.try_get_u32().map_err(|error| error.to_string())?;
            commands.push(snapshot.split_to(length as usize));
        }
        self.commands = Arc::new(commands);
        Ok(())
    }
}

/// A node's storage, which survives restarts.
#[derive(Clone)]
pub(super) enum Disk {
    Memory(Arc<MemoryEngine>, [Arc<MemoryDisk>; 3]),
    Sled(Arc<TempDir>),
}

impl Disk {
    pub(super) fn memory() -> Self {
        Self::Memory(Arc::default(), Default::default())
    }

    pub(super) fn sled() -> Self {
        Self::Sled(Arc::new(tempfile::tempdir().unwrap()))
    }

    /// Opens the stores. sled's background threads can hold the lock of a database for a moment after it was dropped.
    pub(super) fn open(&self) -> Stores {
        let started = std::time::Instant::now();
        loop {
            match self.try_open() {
                Err(StoreError::Locked(_)) if started.elapsed() < TIMEOUT => std::thread::yield_now(),
                opened => return opened.unwrap(),
            }
        }
    }

    pub(super) fn try_open(&self) -> Result<Stores, StoreError> {
        let config = JournalConfig { segment_bytes: 64 << 10, ..JournalConfig::new(7, SyncMode::Fsync) };
        match self {
            Self::Memory(state, [log, chunks, queues]) => {
                let files = Files {
                    log: log.clone(),
                    chunks: chunks.clone(),
                    queues: queues.clone(),
                    watermark: None,
                };
                Stores::open(state.clone(), files, config)
            }
            Self::Sled(dir) => Stores::open_dir(dir.path(), 8 << 20, SyncMode::Fsync, 7),
        }
    }
}

pub(super) struct Node {
    pub(super) host: Host,
    pub(super) groups: BTreeMap<GroupId, (Group, watch::Receiver<View>)>,
    stores: Stores,
}

/// Makes the machine of a group on an engine.
pub(super) type MakeMachine = fn(Arc<dyn Engine>, GroupId, watch::Sender<View>) -> Box<dyn Machine>;

pub(super) struct Cluster {
    pub(super) network: MemoryNetwork,
    /// Throttles the transfer of record pages.
    pub(super) tolls: Arc<PageThrottle>,
    pub(super) nodes: BTreeMap<NodeId, Node>,
    disks: BTreeMap<NodeId, Disk>,
    config: Box<dyn Fn(NodeId) -> Config + Send + Sync>,
    groups: u32,
    machine: MakeMachine,
}

/// Returns timings that fail over quickly but tolerate a loaded machine.
pub(super) fn fast_config() -> Config {
    Config {
        heartbeat: Duration::from_millis(60),
        election_min: Duration::from_millis(300),
        election_max: Duration::from_millis(600),
        // The state of a `CommandLog` is as large as its log, so snapshots would soon become rare.
        max_deferred_bytes: 0,
        ..Config::default()
    }
}

/// Like [`fast_config`], but for a paused clock: the disk work runs in tasks instead of threads.
pub(super) fn inline_config() -> Config {
    Config { disk_work: DiskWork::Inline(Arc::new(|| Duration::from_millis(1))), ..fast_config() }
}

fn is_clock_paused() -> bool {
    let before = tokio::time::Instant::now();
    let real = std::time::Instant::now();
    while real.elapsed().is_zero() {
        std::hint::spin_loop();
    }
    before.elapsed().is_zero()
}

impl Cluster {
    /// Starts nodes 1 to `count` with `groups` groups each and forms the groups.
    pub(super) async fn start(count: u64, groups: u32, config: Config, disk: fn() -> Disk) -> Self {
        Self::start_with(count, groups, config, disk, CommandLog::make).await
    }

    /// Like `start`, but with another state machine.
    pub(super) async fn start_with(
        count: u64,
        groups: u32,
        config: Config,
        disk: fn() -> Disk,
        machine: MakeMachine,
    ) -> Self {
        Self::form(count, groups, Box::new(move |_| config.clone()), disk, machine).await
    }

    /// Like `start`, but with disks in memory and separate settings for each node.
    pub(super) async fn start_each(
        count: u64,
        groups: u32,
        config: impl Fn(NodeId) -> Config + Send + Sync + 'static,
    ) -> Self {
        Self::form(count, groups, Box::new(config), Disk::memory, CommandLog::make).await
    }

    async fn form(
        count: u64,
        groups: u32,
        config: Box<dyn Fn(NodeId) -> Config + Send + Sync>,
        disk: fn() -> Disk,
        machine: MakeMachine,
    ) -> Self {
        let disks = (1..=count).map(|node| (node, disk())).collect();
        let network = MemoryNetwork::new();
        let tolls = PageThrottle::unlimited();
        let mut cluster = Self { network, tolls, nodes: BTreeMap::new(), disks, config, groups, machine };
        for node in 1..=count {
            cluster.start_node(node).await;
        }
        let voters: BTreeSet<NodeId> = (1..=count).collect();
        for node in cluster.nodes.values() {
            for (group, _) in node.groups.values() {
                // Every voter may call it.
                group.initialize(voters.clone()).await.unwrap();
            }
        }
        cluster
    }

    /// Sets the disk that a node will start from.
    pub(super) fn set_disk(&mut self, node: NodeId, disk: Disk) {
        self.disks.insert(node, disk);
    }

    /// Starts a node from its disk.
    pub(super) async fn start_node(&mut self, node: NodeId) {
        let stores = self.disks.entry(node).or_insert_with(Disk::memory).open();
        let socket =
            Arc::new(ThrottledNetwork { socket: self.network.socket(node), tolls: Arc::clone(&self.tolls) });
        let config = (self.config)(node);
        assert!(
            matches!(config.disk_work, DiskWork::Inline(_)) || !is_clock_paused(),
            "a paused clock skips to the next timeout while the log's thread works: use `inline_config`"
        );
        let host = Host::start(node, config, stores.clone(), socket).await.unwrap();
        self.network.attach(host.clone());
        let mut groups = BTreeMap::new();
        for group in (0..self.groups).map(GroupId) {
            let (view, seen) = watch::channel(View::default());
            let machine = (self.machine)(Arc::clone(&stores.state), group, view);
            groups.insert(group, (host.open(group, machine).await.unwrap(), seen));
        }
        self.nodes.insert(node, Node { host, groups, stores });
    }

    /// Erases a node's copy of the group, and reopens it as a learner.
    pub(super) async fn reopen_as_learner(&mut self, node: NodeId) {
        let Some(Node { host, groups, stores }) = self.nodes.get_mut(&node) else { panic!("no node {node}") };
        host.close(GROUP).await;
        host.erase(GROUP, Vec::new()..Vec::new()).await.unwrap();
        let (view, seen) = watch::channel(View::default());
        let machine = (self.machine)(Arc::clone(&stores.state), GROUP, view);
        groups.insert(GROUP, (host.open_as_learner(GROUP, machine).await.unwrap(), seen));
    }

    /// Kills a node as a power loss would. An in-memory disk loses all unsynced commits.
    pub(super) async fn kill(&mut self, node: NodeId) {
        self.kill_keeping(node, |_| 0).await;
    }

    /// Like `kill`, but `surviving` maps the number of unsynced commits to the number that survive.
    pub(super) async fn kill_keeping(&mut self, node: NodeId, surviving: impl FnOnce(usize) -> usize) {
        let Node { host, groups, stores } = self.nodes.remove(&node).unwrap();
        self.network.detach(node);
        host.shutdown().await;
        drop((host, groups));
        if let Some(Disk::Memory(state, files)) = self.disks.get(&node) {
            let surviving = surviving(state.unsynced());
            state.crash_keeping(surviving);
            let mut drawn = surviving;
            let mut is_written = || {
                drawn = drawn.wrapping_mul(0x5851_f42d_4c95_7f2d).rotate_left(13);
                drawn % 3 == 1
            };
            files.iter().for_each(|disk| disk.crash(&mut is_written));
            return;
        }
        // sled releases its lock when the last handle is dropped.
        let released = async {
            while Arc::strong_count(&stores.state) > 1 {
                tokio::task::yield_now().await;
            }
        };
        with_timeout("the host releases its engine", released).await;
    }

    /// Returns the data directory of a node that uses sled.
    pub(super) fn directory(&self, node: NodeId) -> &Path {
        match &self.disks[&node] {
            Disk::Sled(dir) => dir.path(),
            Disk::Memory(..) => panic!("node {node} has no directory"),
        }
    }

    pub(super) fn stores(&self, node: NodeId) -> &Stores {
        &self.nodes[&node].stores
    }

    pub(super) fn group(&self, node: NodeId) -> &Group {
        &self.nodes[&node].groups[&GROUP].0
    }

    pub(super) async fn wait_status(
        &self,
        node: NodeId,
        what: &str,
        condition: impl FnMut(&GroupStatus) -> bool,
    ) -> GroupStatus {
        let mut watch = self.group(node).watch();
        with_timeout(&format!("node {node}: {what}"), watch.wait_for(condition)).await.unwrap().clone()
    }

    /// Waits until all running nodes agree on a running leader.
    pub(super) async fn leader(&self) -> NodeId {
        let agreed = async {
            loop {
                let leaders: BTreeSet<_> = self.nodes.keys().map(|node| self.group(*node).leader()).collect();
                if let (1, Some(Some(leader))) = (leaders.len(), leaders.first())
                    && self.nodes.contains_key(leader)
                    && self.group(*leader).is_leader()
                {
                    return *leader;
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        with_timeout("one leader", agreed).await
    }

    /// Retries a proposal until it succeeds. The command must be safe to repeat.
    pub(super) async fn propose(&self, command: &Bytes) -> Proposed {
        let taken = async {
            loop {
                for node in self.nodes.keys() {
                    match self.group(*node).propose(command.clone()).await {
                        Ok(proposed) => return proposed,
                        Err(ProposeError::Closed) => panic!("node {node} is closed"),
                        // Sleep instead of yielding, because a paused clock advances only when all tasks are idle.
                        Err(_) => tokio::time::sleep(Duration::from_millis(1)).await,
                    }
                }
            }
        };
        with_timeout("a proposal is committed", taken).await
    }

    /// Waits until a linearizable read succeeds, and returns the leader and the read index.
    pub(super) async fn linearize(&self) -> (NodeId, u64) {
        let read = async {
            loop {
                for node in self.nodes.keys() {
                    if let Ok(index) = self.group(*node).linearize().await {
                        return (*node, index);
                    }
                }
                // Sleep instead of yielding, because a paused clock advances only when all tasks are idle.
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        with_timeout("a linearizable read", read).await
    }

    /// Waits until a node has applied up to an index.
    pub(super) async fn wait_applied(&self, node: NodeId, index: u64) -> View {
        let mut view = self.nodes[&node].groups[&GROUP].1.clone();
        let what = format!("node {node} applies {index}");
        with_timeout(&what, view.wait_for(|view| view.applied >= index)).await.unwrap().clone()
    }

    pub(super) async fn shutdown(self) {
        for node in self.nodes.values() {
            node.host.shutdown().await;
        }
    }
}

/// Returns a numbered command of at least `size` bytes.
pub(super) fn command(number: u32, size: usize) -> Bytes {
    let mut command = format!("command {number} ").into_bytes();
    command.resize(command.len().max(size), b'.');
    command.into()
}
