//! [`Host`]: all Raft groups of this node.
//!
//! The methods that open a group return boxed futures. The body of an async function is compiled in every crate that
//! awaits it, and these would instantiate all of openraft, which takes about a minute per crate. A boxed future is
//! compiled once, here.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use zwerm_store::keyspace::{self, KeySpace, RaftLog, RaftSnapshot, RaftVote};
use zwerm_store::{Engine, PartFinder, StoreError, Stores};

use crate::commit_notify::CommitNotifications;
use crate::disk::Disk;
use crate::erase::erase;
use crate::log::store::LogStore;
use crate::log::writer::Writer;
use crate::log_size::{HostBytes, LogSizeTracker};
use crate::pacing::{GatherDeadline, Pacing};
use crate::peer::PeerFactory;
use crate::records::{RecordReceiver, RecordSender};
use crate::replica::{Raft, Replica};
use crate::send_window::SendWindows;
use crate::serve::Server;
use crate::snapshot::{SnapshotReceiver, SnapshotStore};
use crate::status::{self, StatusReporter};
use crate::ticker;
use crate::{Config, Group, GroupId, HandleError, HostError, Machine, Network, NodeId};

/// All Raft groups of this node. Clones share them.
#[derive(Clone)]
pub struct Host {
    inner: Arc<Inner>,
}

struct Inner {
    node: NodeId,
    config: Arc<Config>,
    openraft: Arc<openraft::Config>,
    /// The store for snapshots and state machine records.
    disk: Disk,
    logs: Disk,
    network: Arc<dyn Network>,
    writer: Arc<Writer>,
    total: HostBytes,
    windows: Arc<SendWindows>,
    gather_deadline: GatherDeadline,
    started_at: Instant,
    groups: RwLock<Groups>,
    /// The task of the shared timer, taken at shutdown.
    ticker: Mutex<Option<JoinHandle<()>>>,
}

impl Inner {
    fn open_groups(&self) -> Vec<Group> {
        self.groups.read().open.values().map(|open| open.group.clone()).collect()
    }
}

#[derive(Default)]
struct Groups {
    open: BTreeMap<GroupId, OpenGroup>,
    /// Groups with state on disk.
    known: BTreeSet<GroupId>,
    /// Groups that are being opened.
    opening: BTreeSet<GroupId>,
    closed: bool,
}

struct OpenGroup {
    group: Group,
    reporter: JoinHandle<()>,
    snapshots: Arc<SnapshotStore>,
}

impl OpenGroup {
    /// Stops the group and waits for its tasks to exit.
    async fn close(self) {
        self.group.shutdown().await;
        if self.reporter.await.is_err() {
            tracing::error!(group = self.group.id().0, "the status reporter of a Raft group panicked");
        }
    }
}

impl std::fmt::Debug for Host {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let groups: Vec<_> = self.inner.groups.read().open.keys().copied().collect();
        f.debug_struct("Host")
            .field("node", &self.inner.node)
            .field("groups", &groups)
            .finish_non_exhaustive()
    }
}

/// The counters of the shared log writer since startup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FlushStats {
    /// Syncs of the engine.
    pub syncs: u64,
    /// Requests that those syncs made durable (appends, votes, truncations).
    pub requests: u64,
    /// Bytes committed.
    pub bytes: u64,
    /// Time spent in commit and sync, in microseconds.
    pub busy_us: u64,
}

impl Host {
    /// Starts the log writer and the shared timer. It does not open any group.
    ///
    /// # Errors
    /// Returns [`HostError::Config`], or fails if the store cannot be read.
    pub async fn start(
        node: NodeId,
        config: Config,
        Stores { state, log }: Stores,
        network: Arc<dyn Network>,
    ) -> Result<Self, HostError> {
        let openraft = Arc::new(config.to_openraft()?);
        let disk = Disk::new(state, config.disk_work.clone()).reporting_to(&config.health);
        let logs = Disk::new(Arc::clone(&log), config.disk_work.clone()).reporting_to(&config.health);
        let mut known = disk.run(groups_on_disk).await?;
        known.append(&mut logs.run(groups_on_disk).await?);
        let writer = Writer::start(log, &config.disk_work)
            .map_err(|source| StoreError::Io { action: "start the log writer", source })?;
        let groups = RwLock::new(Groups { known, ..Groups::default() });
        let config = Arc::new(config);
        let writer = Arc::new(writer);
        let ticker = Mutex::default();
        let total = HostBytes::default();
        let windows = Arc::new(SendWindows::new(config.max_request_bytes));
        let inner = Arc::new(Inner {
            node,
            config,
            openraft,
            disk,
            logs,
            network,
            writer,
            total,
            windows,
            gather_deadline: GatherDeadline::default(),
            started_at: Instant::now(),
            groups,
            ticker,
        });
        let host = Arc::downgrade(&inner);
        let groups = move || Some(host.upgrade()?.open_groups());
        let running = ticker::run(inner.config.first_heartbeat, inner.config.heartbeat, groups);
        *inner.ticker.lock() = Some(tokio::spawn(inner.config.watchdog.guard("Raft timer", running)));
        Ok(Self { inner })
    }

    /// Returns this node's ID.
    pub fn node(&self) -> NodeId {
        self.inner.node
    }

    /// Restores a group's snapshot and log from the engine, and starts the group.
    ///
    /// # Errors
    /// Returns [`HostError::Group`] if the group is already open or its state cannot be restored.
    pub fn open(&self, id: GroupId, machine: Box<dyn Machine>) -> BoxFuture<'_, Result<Group, HostError>> {
        Box::pin(self.open_with(id, machine, Arc::clone(&self.inner.openraft)))
    }

    /// Opens a group that was newly assigned to this node, with elections disabled until they are
    /// [enabled](Group::enable_elections). While the node receives the log from the beginning, each old membership
    /// entry takes effect in turn. If the node was once the only voter, it would otherwise elect itself.
    ///
    /// # Errors
    /// The same as [`open`](Self::open).
    pub fn open_as_learner(
        &self,
        id: GroupId,
        machine: Box<dyn Machine>,
    ) -> BoxFuture<'_, Result<Group, HostError>> {
        let passive = openraft::Config { enable_elect: false, ..self.inner.openraft.as_ref().clone() };
        Box::pin(self.open_with(id, machine, Arc::new(passive)))
    }

    async fn open_with(
        &self,
        id: GroupId,
        machine: Box<dyn Machine>,
        openraft: Arc<openraft::Config>,
    ) -> Result<Group, HostError> {
        self.reserve(id)?;
        let opened = self.restore(id, machine, openraft).await;
        let mut groups = self.inner.groups.write();
        groups.opening.remove(&id);
        let open = opened?;
        let group = open.group.clone();
        groups.known.insert(id);
        groups.open.insert(id, open);
        Ok(group)
    }

    fn reserve(&self, id: GroupId) -> Result<(), HostError> {
        let mut groups = self.inner.groups.write();
        if groups.closed {
            return Err(HostError::Group(id.0, "the host is shutting down".into()));
        }
        if groups.open.contains_key(&id) || !groups.opening.insert(id) {
            return Err(HostError::Group(id.0, "it is already open".into()));
        }
        Ok(())
    }

    async fn restore(
        &self,
        id: GroupId,
        machine: Box<dyn Machine>,
        openraft: Arc<openraft::Config>,
    ) -> Result<OpenGroup, HostError> {
        let Inner { node, config, disk, network, writer, total, .. } = self.inner.as_ref();
        let (log, snapshots) = self.read_disk(id, machine.parts()).await?;
        let records = machine.records();
        let outgoing = records.clone().map(|records| RecordSender { disk: disk.clone(), records });
        let incoming = records.map(|records| RecordReceiver::new(disk.clone(), records));
        let log_size = Arc::new(LogSizeTracker::new(config, total.clone()));
        let snapshots = Arc::new(snapshots);
        let notifications = Arc::<CommitNotifications>::default();
        let replica = Replica::new(
            machine,
            disk.clone(),
            Arc::clone(&snapshots),
            Arc::clone(&log_size),
            Arc::clone(&notifications),
        );
        let network = Arc::clone(network);
        let peers_config = Arc::clone(config);
        let pacing = Pacing::new(self.inner.gather_deadline.clone());
        let peers = PeerFactory {
            node: *node,
            group: id,
            network,
            config: peers_config,
            disk: disk.clone(),
            records: outgoing,
            notifications: Arc::clone(&notifications),
            log: log.clone(),
            windows: Arc::clone(&self.inner.windows),
        };
        let raft = Raft::new(*node, openraft, peers, log.clone(), replica)
            .await
            .map_err(|error| HostError::Group(id.0, error.to_string()))?;
        let (sender, status) = watch::channel(status::from_metrics(id, &raft.metrics().borrow_watched()));
        let (role_sender, role) = watch::channel(Some(status.borrow().state));
        let release = Box::new(move |index| log.release(index));
        let reporter = StatusReporter {
            id,
            raft: raft.clone(),
            status: sender,
            role: role_sender,
            log_size,
            release,
            phase: self.inner.started_at,
        };
        let reporter = tokio::spawn(config.watchdog.guard("Raft status reporter", reporter.run()));
        let receiver = SnapshotReceiver::new(disk.clone(), Arc::clone(&snapshots));
        let server = Server::new(raft.clone(), id, config, Arc::clone(writer), receiver, incoming);
        let group = Group::new(id, *node, raft, status, role, config, server, pacing, notifications);
        Ok(OpenGroup { group, reporter, snapshots })
    }

    async fn read_disk(
        &self,
        id: GroupId,
        parts: PartFinder,
    ) -> Result<(LogStore, SnapshotStore), HostError> {
        let Inner { config, disk, logs, writer, .. } = self.inner.as_ref();
        let cache = config.log_cache_bytes;
        let request = config.max_request_bytes;
        let state = disk.engine();
        let logs = logs.clone();
        let writer = Arc::clone(writer);
        let open = move |_: &dyn Engine| {
            let snapshots = SnapshotStore::open(id.0, state)?;
            let log = LogStore::open(id.0, parts, logs, writer, cache, request)?;
            if let Some(purged) = log.purged().filter(|purged| !snapshots.includes(*purged)) {
                let index = purged.index;
                let problem = format!(
                    "the log of group {id} begins after entry {index}, but no snapshot covers that entry"
                );
                return Err(StoreError::Damaged(problem));
            }
            Ok((log, snapshots))
        };
        let opened = self.inner.disk.run(open).await?;
        opened.0.resume_purge().await.map_err(|error| HostError::Group(id.0, error.to_string()))?;
        Ok(opened)
    }

    /// Handles a request that a peer sent with [`Network::call`].
    ///
    /// # Errors
    /// See [`HandleError`].
    pub async fn handle(&self, from: NodeId, group: GroupId, request: Bytes) -> Result<Bytes, HandleError> {
        let Some(open) = self.group(group) else { return Err(HandleError::UnknownGroup(group.0)) };
        open.handle(request).await.inspect_err(|error| {
            tracing::debug!(from, group = group.0, %error, "failed to handle a Raft request from a peer");
        })
    }

    /// Returns the group if it is open.
    pub fn group(&self, group: GroupId) -> Option<Group> {
        self.inner.groups.read().open.get(&group).map(|open| open.group.clone())
    }

    /// Returns the groups that have state on disk, open or not, in ascending order.
    pub fn known_groups(&self) -> Vec<GroupId> {
        self.inner.groups.read().known.iter().copied().collect()
    }

    /// Returns the counters of the log writer.
    pub fn flush_stats(&self) -> FlushStats {
        self.inner.writer.stats()
    }

    /// Returns how long the oldest write or sync in progress has run, or zero if there is none. It covers the log, and
    /// every user of the stores that [`Config::health`] [observes](crate::Health::observe).
    pub fn disk_stall(&self) -> Duration {
        self.inner.writer.stall().max(self.inner.config.health.writes.stall())
    }

    /// Stops a group on this node. Its data stays on disk.
    pub async fn close(&self, id: GroupId) {
        let open = self.inner.groups.write().open.remove(&id);
        let Some(open) = open else { return };
        let snapshots = Arc::clone(&open.snapshots);
        open.close().await;
        // A snapshot that is still being built must not be saved later, when the group may have been erased or
        // reopened.
        let closed = self.inner.disk.run(move |_| {
            snapshots.close();
            Ok(())
        });
        if let Err(error) = closed.await {
            tracing::error!(group = id.0, %error, "failed to close the snapshot store of a Raft group");
        }
    }

    /// Durably deletes all data of a closed group, including the records of its state machine. If it is interrupted, it
    /// must be repeated before the group is opened.
    ///
    /// # Errors
    /// Returns [`HostError::Group`] if the group is open, and [`HostError::Store`] if the disk fails.
    pub async fn erase(&self, id: GroupId, records: Range<Vec<u8>>) -> Result<(), HostError> {
        self.reserve(id)?;
        let erased = async {
            let forgotten = self.inner.writer.forget(id.0).await;
            forgotten
                .map_err(|source| StoreError::Io { action: "remove a group from the log writer", source })?;
            let log = self.inner.logs.engine();
            self.inner.disk.run(move |state| erase(state, log.as_ref(), id.0, &records)).await
        };
        let erased = erased.await;
        let mut groups = self.inner.groups.write();
        groups.opening.remove(&id);
        if erased.is_ok() {
            groups.known.remove(&id);
        }
        Ok(erased?)
    }

    /// Stops all groups, the shared timer and the log writer, and waits for them to exit. A group that is being opened
    /// concurrently is not stopped, so the caller must finish or cancel that first.
    pub async fn shutdown(&self) {
        let open = {
            let mut groups = self.inner.groups.write();
            groups.closed = true;
            std::mem::take(&mut groups.open)
        };
        let ticker = self.inner.ticker.lock().take();
        if let Some(ticker) = ticker {
            ticker.abort();
            if ticker.await.is_err_and(|error| error.is_panic()) {
                tracing::error!("the Raft ticker panicked");
            }
        }
        futures::future::join_all(open.into_values().map(OpenGroup::close)).await;
        self.inner.writer.stop().await;
    }
}

fn groups_on_disk(engine: &dyn Engine) -> Result<BTreeSet<GroupId>, StoreError> {
    let mut found = BTreeSet::new();
    for prefix in [RaftVote::PREFIX, RaftLog::PREFIX, RaftSnapshot::PREFIX] {
        let mut from = vec![prefix];
        while let Some((key, _)) = engine.scan(&from, &[prefix + 1], 1, false)?.pop() {
            let group = keyspace::group_of(&key)
                .ok_or_else(|| StoreError::Damaged("malformed Raft group key".into()))?;
            found.insert(GroupId(group));
            let Some(next) = group.checked_add(1) else { break };
            from.truncate(1);
            from.extend_from_slice(&next.to_be_bytes());
        }
    }
    Ok(found)
}
