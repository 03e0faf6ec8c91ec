//! One node of the simulation: the broker's own code on a runtime, a clock and a disk of its own.
//!
//! Each start of a node is a runtime of one thread with paused time. It runs when [`Node::run_to`] says until
//! when, so that all nodes keep step; a crash drops the runtime and all its tasks wherever they are. A
//! stopped process (SIGSTOP) is a node that is not run for a while; then its clock jumps.
//! Knows no clients. Start at [`Node::start`].

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use zwerm_broker::{Broker, Unstarted};
use zwerm_cluster::forward::LaneLimits;
use zwerm_cluster::{AccessError, ChangeAccess, Cluster, LeaseConfig, RaftConfig};
use zwerm_gateway::{Connections, Peer, SocketIo, SocketIoConfig};
use zwerm_raft::DiskWork;
use zwerm_store::{Files, JournalConfig, MemoryDisk, MemoryEngine, Stores, SyncMode};

use crate::dice::Dice;
use crate::net::{End, Net, Place};

/// The time of day when a simulation begins, in milliseconds since 1970: far from every zero.
const EPOCH_MS: u64 = 1_700_000_000_000;
/// Shards of the cluster: few, for each costs time.
const SHARDS: u32 = 3;
/// How long a sync of the disk takes, in microseconds.
const SYNC_US: std::ops::Range<u64> = 0..3_000;
/// Log entries between two snapshots: so few that a short run sees some.
const SNAPSHOT_ENTRIES: u64 = 400;
/// The same in bytes of all groups.
const SNAPSHOT_BYTES: u64 = 256 << 10;
/// Bytes whose messages are not on the disk yet, of each shard: more than one entry, less than a run has.
const UNWRITTEN: usize = 10_000;
/// Bytes of a file of the log: so few that there are some.
const SEGMENT_BYTES: u64 = 64 << 10;

/// Seconds that a web client may be away: less than some are.
pub(crate) const RECOVERY_S: u32 = 4;
/// How often web clients are asked for a sign of life, and how long that may take.
pub(crate) const PING: Duration = Duration::from_secs(2);

/// How long a node may be down before others are given what it holds: less than some are.
const REPLACE_AFTER: Duration = Duration::from_secs(2);

/// One node; its disk outlives its crashes.
pub(crate) struct Node {
    pub(crate) place: Place,
    size: u64,
    net: Net,
    /// Its disk: the database, and the files of its log, of snapshots and of queues.
    engine: Arc<MemoryEngine>,
    log: Arc<MemoryDisk>,
    chunks: Arc<MemoryDisk>,
    queues: Arc<MemoryDisk>,
    starts: u64,
    /// Web clients come.
    has_browsers: bool,
    /// Milliseconds since the run began: the true time, which the node's clock may miss.
    now_ms: Arc<AtomicU64>,
    skew_ms: Arc<AtomicI64>,
    life: Option<Life>,
}

/// From one start to its crash.
struct Life {
    runtime: Runtime,
    began: Instant,
    began_ms: u64,
    parts: Arc<Mutex<Option<Parts>>>,
}

/// What a started node consists of.
#[derive(Clone)]
pub(crate) struct Parts {
    pub(crate) cluster: Cluster,
    connections: Connections,
    /// For web clients, if there are some.
    socketio: Option<SocketIo>,
}

impl Node {
    /// A node that does not run, with an empty disk.
    pub(crate) fn new((place, size): (Place, u64), net: &Net, has_browsers: bool) -> Self {
        Self {
            place,
            size,
            net: net.clone(),
            engine: Arc::default(),
            log: Arc::default(),
            chunks: Arc::default(),
            queues: Arc::default(),
            starts: 0,
            has_browsers,
            now_ms: Arc::default(),
            skew_ms: Arc::default(),
            life: None,
        }
    }

    /// What it consists of, once it has started.
    pub(crate) fn parts(&self) -> Option<Parts> {
        self.life.as_ref()?.parts.lock().clone()
    }

    /// Moves its clock, to or fro.
    pub(crate) fn jump(&self, by_ms: i64) {
        self.skew_ms.fetch_add(by_ms, Ordering::Relaxed);
    }

    /// Starts it from its disk.
    ///
    /// # Errors
    /// The runtime cannot be made.
    pub(crate) fn start(&mut self, now_ms: u64, mut dice: Dice) -> anyhow::Result<()> {
        self.starts += 1;
        self.now_ms.store(now_ms, Ordering::Relaxed);
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
        let parts: Arc<Mutex<Option<Parts>>> = Arc::default();
        let began = runtime.block_on(async { Instant::now() });
        let config = self.config(&mut dice);
        let incoming = self.net.listen(self.place);
        let dial = Arc::new(self.net.dialer(self.place));
        let log =
            JournalConfig { segment_bytes: SEGMENT_BYTES, ..JournalConfig::new(self.place, SyncMode::Fsync) };
        let files = Files { log: self.log.clone(), chunks: self.chunks.clone(), queues: self.queues.clone(), watermark: None };
        let stores = Stores::open(self.engine.clone(), files, log, true)?;
        let started = Arc::clone(&parts);
        let gateway = zwerm_gateway::Config {
            socketio: self.has_browsers.then(|| SocketIoConfig {
                recovery: RECOVERY_S,
                ping_interval: PING,
                ping_timeout: PING,
                ..SocketIoConfig::default()
            }),
            ..zwerm_gateway::Config::default()
        };
        let starting = async move {
            let unstarted = Unstarted::new(broker_config());
            let (cluster, outbox) = Cluster::start(config, stores, dial, incoming, unstarted.door()).await?;
            let broker = Broker::start(unstarted, cluster.clone(), outbox);
            let connections = Connections::new(gateway, broker);
            let socketio = SocketIo::new(&connections, CancellationToken::new());
            *started.lock() =
                Some(Parts { cluster, connections: connections.clone(), socketio: socketio.clone() });
            if let Some(socketio) = socketio {
                socketio.run(connections, CancellationToken::new()).await;
            }
            anyhow::Ok(())
        };
        runtime.spawn(async move {
            if let Err(error) = starting.await {
                tracing::error!(error = format!("{error:#}"), "a node did not start");
            }
        });
        self.life = Some(Life { runtime, began, began_ms: now_ms, parts });
        Ok(())
    }

    fn config(&self, dice: &mut Dice) -> zwerm_cluster::Config {
        let (now_ms, skew_ms) = (Arc::clone(&self.now_ms), Arc::clone(&self.skew_ms));
        let clock = move || {
            let now_ms = EPOCH_MS + now_ms.load(Ordering::Relaxed);
            now_ms.saturating_add_signed(skew_ms.load(Ordering::Relaxed))
        };
        let syncs = Mutex::new(dice.fork());
        let sync = move || Duration::from_micros(syncs.lock().within(SYNC_US));
        zwerm_cluster::Config {
            id: self.place,
            name: format!("n{}", self.place),
            start: self.starts,
            cluster_addr: self.place.to_string(),
            mqtt_addr: String::new(),
            http_addr: String::new(),
            peers: (1..=self.size).map(|place| place.to_string()).collect(),
            bootstrap_expect: usize::try_from(self.size).unwrap_or_default(),
            shards: SHARDS,
            replicas: 3,
            replace_after: REPLACE_AFTER,
            levels: zwerm_cluster::level::Levels::up_to(None),
            raft: RaftConfig {
                snapshot_after_entries: SNAPSHOT_ENTRIES,
                keep_entries: SNAPSHOT_ENTRIES / 10,
                snapshot_after_bytes: SNAPSHOT_BYTES,
                keep_bytes: SNAPSHOT_BYTES / 4,
                // Simulated clients are slow: no group would ever be busy.
                busy_after: 1,
                disk_work: DiskWork::Inline(Arc::new(sync)),
                ..RaftConfig::default()
            },
            lease: LeaseConfig::default(),
            lanes: LaneLimits::default(),
            unwritten: UNWRITTEN,
            scrub: zwerm_cluster::ScrubConfig::default(),
            clock: Arc::new(clock),
        }
    }

    /// Runs it until a time; what it slept through, if it was stopped, is gone at once.
    pub(crate) fn run_to(&self, now_ms: u64, slept: bool) {
        let Some(life) = &self.life else { return };
        self.now_ms.store(now_ms, Ordering::Relaxed);
        let until = life.began + Duration::from_millis(now_ms.saturating_sub(life.began_ms));
        life.runtime.block_on(async {
            if slept {
                tokio::time::advance(until.saturating_duration_since(Instant::now())).await;
            }
            tokio::time::sleep_until(until).await;
        });
    }

    /// Ends it as a power cut does: its tasks and connections are gone, and so is what its disk did not sync, but
    /// for what it happened to have written.
    pub(crate) fn crash(&mut self, mut dice: Dice) {
        self.net.reset_all(self.place);
        self.life = None;
        let unsynced = u64::try_from(self.engine.unsynced()).unwrap_or_default();
        let kept = dice.within(0..unsynced + 1);
        self.engine.crash_keeping(usize::try_from(kept).unwrap_or_default());
        for files in [&self.log, &self.chunks, &self.queues] {
            files.crash(|| dice.within(0..2) == 1);
        }
    }

    /// Takes a connection of a web client. False: nobody listens.
    pub(crate) fn accept_browser(&self, end: End) -> bool {
        let (Some(life), Some(Parts { connections, socketio: Some(socketio), .. })) =
            (&self.life, self.parts())
        else {
            return false;
        };
        life.runtime.spawn(socketio.serve(&connections, end, nearby(), CancellationToken::new()));
        true
    }

    /// Takes a connection of a client that proves to be this user. False: nobody listens.
    pub(crate) fn accept(&self, end: End, user: Option<&'static str>) -> bool {
        let (Some(life), Some(parts)) = (&self.life, self.parts()) else { return false };
        let peer = nearby();
        let peer = user.into_iter().fold(peer, |peer, user| peer.with_username(user.into()));
        life.runtime.spawn(async move { parts.connections.serve(end, peer, CancellationToken::new()).await });
        true
    }

    /// Asks it to change who may do what, by what it knows to be the version of that. `None`: it does not run.
    pub(crate) fn change_access(
        &self,
        change: impl FnOnce(u64) -> ChangeAccess,
    ) -> Option<oneshot::Receiver<Result<u64, AccessError>>> {
        let (life, parts) = (self.life.as_ref()?, self.parts()?);
        let change = change(parts.cluster.control.access_version());
        let (answer, answered) = oneshot::channel();
        life.runtime.spawn(async move {
            // Who asked may have given up.
            answer.send(parts.cluster.change_access(change).await).ok();
        });
        Some(answered)
    }

    /// The reasons why it is not ready; empty when it is.
    pub(crate) fn not_ready(&self) -> Vec<String> {
        let Some(parts) = self.parts() else { return vec!["it does not run".to_owned()] };
        let Some(life) = &self.life else { return Vec::new() };
        // A lease ends with time, and time is the runtime's.
        let _inside = life.runtime.enter();
        parts.cluster.status().not_ready()
    }

    /// A hash of every group's state as this node has applied it.
    pub(crate) fn digests(&self) -> Vec<(Group, u64)> {
        let Some(parts) = self.parts() else { return Vec::new() };
        let control = xxhash_rust::xxh3::xxh3_64(&parts.cluster.control.state().encode_snapshot());
        let shards = parts.cluster.replicas.all();
        let shards = shards.iter().map(|(shard, view)| (Group::Shard(*shard), view.state().digest()));
        std::iter::once((Group::Control, control)).chain(shards).collect()
    }

    /// A group's state as this node has applied it, for people.
    pub(crate) fn described(&self, group: Group) -> String {
        let Some(parts) = self.parts() else { return String::new() };
        match group {
            Group::Control => format!("{:#?}", parts.cluster.control.state()),
            Group::Shard(shard) => {
                format!("{:#?}", parts.cluster.replicas.get(shard).map(|view| view.state()))
            }
        }
    }
}

/// A Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Group {
    Control,
    Shard(u32),
}

fn nearby() -> Peer {
    Peer::from(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))
}

fn broker_config() -> zwerm_broker::Config {
    zwerm_broker::Config::default()
}
