//! Crashes a node between any two disk operations: during an append, a snapshot, a purge, a snapshot transfer, and
//! startup. The cluster simulation crashes nodes only at await points. Start at [`crash_sole_voter`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::sync::watch;
use zwerm_store::keyspace::{KeySpace, RaftLog, RaftSnapshot, RaftSnapshotChunk};
use zwerm_store::{Batch, CrashPoint, Engine, MemoryDisk, MemoryEngine, StoreError, Stores, Write};

use super::archive::{Archive, check_records, forget, store};
use super::fixture::{Cluster, Disk, GROUP, View, inline_config};
use crate::{Config, Group, Host, MemoryNetwork, NodeId};

const VICTIM: NodeId = 1;
/// The time on the paused clock after which all background work has finished.
const SETTLE_TIME: Duration = Duration::from_secs(2);

fn config() -> Config {
    Config { snapshot_after_entries: 8, keep_entries: 1, max_request_bytes: 8_000, ..inline_config() }
}

/// Returns commands that store messages in the database and in both journals, and delete some. There are enough for
/// snapshots to be stored in their journal.
fn commands() -> impl Iterator<Item = Bytes> {
    (0..5).flat_map(|round| [store(20, 10), store(3, 700), store(1, 9_000), forget(round * 3)])
}

/// Which unsynced data a crash loses.
#[derive(Debug, Clone, Copy)]
enum Loss {
    All,
    /// The journal files lose it, and the database keeps it.
    Files,
    /// The database loses it, and the journal files keep it.
    Database,
    /// Half of the commits of the database, and every third sector.
    Some,
    /// The process is killed, and power is lost after the next process has run for a while.
    Later,
}

const LOSSES: [Loss; 5] = [Loss::All, Loss::Files, Loss::Database, Loss::Some, Loss::Later];

/// A node and its disks, which share one crash point.
struct Victim {
    crash_point: CrashPoint,
    database: Arc<MemoryEngine>,
    files: [Arc<MemoryDisk>; 3],
    /// See [`SkipSyncEngine`].
    unsynced: Option<u8>,
}

impl Victim {
    fn new() -> Self {
        let crash_point = CrashPoint::default();
        let files = std::array::from_fn(|_| Arc::new(MemoryDisk::with_crash_point(&crash_point)));
        Self {
            database: Arc::new(MemoryEngine::with_crash_point(&crash_point)),
            files,
            crash_point,
            unsynced: None,
        }
    }

    fn disk(&self) -> Disk {
        Disk::Memory(Arc::clone(&self.database), self.files.clone())
    }

    /// Runs one process and returns its last view. `work` is skipped if the process crashes during startup.
    async fn run(&self, network: &MemoryNetwork, work: impl AsyncFnOnce(&Group)) -> View {
        let (view, seen) = watch::channel(View::default());
        let Some(Stores { state, log }) = self.started(self.disk().try_open()) else {
            return View::default();
        };
        let [state, log] = [state, log].map(|engine| SkipSyncEngine::wrap(engine, self.unsynced));
        let machine = Archive::make(Arc::clone(&state), GROUP, view);
        let host =
            Host::start(VICTIM, config(), Stores { state, log }, network.socket(VICTIM)).await.unwrap();
        if let Some(group) = self.started(host.open(GROUP, machine).await) {
            network.attach(host.clone());
            tokio::time::sleep(SETTLE_TIME).await;
            work(&group).await;
            network.detach(VICTIM);
        }
        host.shutdown().await;
        seen.borrow().clone()
    }

    fn started<T>(&self, result: Result<T, impl std::error::Error>) -> Option<T> {
        result.inspect_err(|error| assert!(self.crash_point.has_crashed(), "failed to start: {error:?}")).ok()
    }

    /// Simulates a power loss and restarts the node. The returned view reflects only what was on disk.
    async fn restart_after_power_loss(&self, network: &MemoryNetwork, loss: Loss) -> View {
        self.crash_point.reset();
        if matches!(loss, Loss::Later) {
            self.run(network, async |_| ()).await;
        }
        let (commits, sectors): (usize, &[bool]) = match loss {
            Loss::All => (0, &[false]),
            Loss::Files => (usize::MAX, &[false]),
            Loss::Database | Loss::Later => (0, &[true]),
            Loss::Some => (self.database.unsynced() / 2, &[true, true, false]),
        };
        let mut sectors = sectors.iter().cycle();
        self.database.crash_keeping(commits);
        self.files.iter().for_each(|files| files.crash(|| *sectors.next().unwrap()));
        let view = self.run(network, async |_| ()).await;
        check_records(&self.disk().open().state, GROUP, &view);
        view
    }
}

/// An engine with an injected bug: it skips the sync after writes to one key space.
struct SkipSyncEngine {
    engine: Arc<dyn Engine>,
    prefix: Option<u8>,
    skips: AtomicBool,
}

impl SkipSyncEngine {
    fn wrap(engine: Arc<dyn Engine>, prefix: Option<u8>) -> Arc<dyn Engine> {
        Arc::new(Self { engine, prefix, skips: AtomicBool::new(false) })
    }
}

impl Engine for SkipSyncEngine {
    fn commit(&self, batch: Batch) -> Result<(), StoreError> {
        let has_prefix =
            |write: &Write| matches!(write, Write::Put { key, .. } if Some(key[0]) == self.prefix);
        self.skips.store(batch.clone().into_writes().iter().any(has_prefix), Ordering::Relaxed);
        self.engine.commit(batch)
    }
    fn sync(&self) -> Result<(), StoreError> {
        if self.skips.load(Ordering::Relaxed) { Ok(()) } else { self.engine.sync() }
    }
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.engine.get(key)
    }
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        self.engine.scan(from, to, limit, reverse)
    }
    fn deduplicates(&self) -> bool {
        self.engine.deduplicates()
    }
    fn size_on_disk(&self) -> Result<u64, StoreError> {
        self.engine.size_on_disk()
    }
}

/// Returns the expected view after `count` commands.
fn expected_view(count: usize) -> Arc<Vec<Bytes>> {
    let (view, seen) = watch::channel(View::default());
    let mut machine = Archive::make(Arc::new(MemoryEngine::new()), GROUP, view);
    commands().take(count).for_each(|command| drop(machine.apply(0, command)));
    machine.applied(0).unwrap();
    Arc::clone(&seen.borrow().commands)
}

/// Crashes a group's only voter at each disk operation in turn. No other node can restore what it loses.
async fn crash_sole_voter(loss: Loss, unsynced: Option<u8>) {
    let network = MemoryNetwork::new();
    for calls in 0.. {
        println!("{loss:?} after {calls} calls");
        let victim = Victim::new();
        victim.run(&network, async |group| group.initialize([VICTIM].into()).await.unwrap()).await;
        let victim = Victim { unsynced, ..victim };
        victim.crash_point.crash_after(calls);
        let mut answered = 0;
        let mut purged = 0;
        let propose = async |group: &Group| {
            for command in commands() {
                answered += usize::from(group.propose(command).await.is_ok());
            }
            // The purge follows the snapshot, and the status follows the purge.
            tokio::time::sleep(SETTLE_TIME).await;
            purged = group.status().purged;
        };
        victim.run(&network, propose).await;
        if !victim.crash_point.has_crashed() {
            assert!(
                answered == commands().count() && purged > 10,
                "{answered} acknowledged, {purged} purged"
            );
            return;
        }
        let shown = victim.restart_after_power_loss(&network, loss).await.commands;
        assert!(
            (answered..=answered + 1).any(|count| shown == expected_view(count)),
            "acknowledged commands were lost"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn crash_at_any_call_loses_nothing_acknowledged() {
    for loss in LOSSES {
        crash_sole_voter(loss, None).await;
    }
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "acknowledged commands were lost")]
async fn acknowledging_before_the_sync_is_detected() {
    crash_sole_voter(Loss::All, Some(RaftLog::PREFIX)).await;
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "chunk 0 of the snapshot of group 0 is missing")]
async fn referencing_an_unsynced_snapshot_is_detected() {
    crash_sole_voter(Loss::Files, Some(RaftSnapshotChunk::PREFIX)).await;
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "but no snapshot covers that entry")]
async fn purging_before_the_snapshot_is_synced_is_detected() {
    crash_sole_voter(Loss::Database, Some(RaftSnapshot::PREFIX)).await;
}

/// Builds a group of three in which the former leader has unreplicated entries, and the others have purged the entries
/// it lacks.
async fn cluster_with_deposed_leader(victim: &Victim) -> Cluster {
    let mut cluster = Cluster::start_with(0, 1, config(), Disk::memory, Archive::make).await;
    cluster.start_node(2).await;
    cluster.start_node(3).await;
    let lead = async |group: &Group| {
        group.initialize([VICTIM, 2, 3].into()).await.unwrap();
        tokio::time::sleep(SETTLE_TIME).await;
        for command in commands().take(10) {
            group.propose(command).await.unwrap();
        }
        cluster.network.isolate(VICTIM, [2, 3]);
        let unheard = join_all((0..20).map(|_| group.propose(store(1, 30)))).await;
        assert!(unheard.iter().all(Result::is_err));
    };
    victim.run(&cluster.network, lead).await;
    cluster.network.heal();
    for command in commands().skip(10) {
        cluster.propose(&command).await;
    }
    cluster.wait_status(cluster.linearize().await.0, "purges", |status| status.purged > 12).await;
    cluster
}

/// Crashes the receiver of a snapshot at each disk operation in turn.
async fn crash_snapshot_receiver(loss: Loss) {
    for calls in 0.. {
        println!("{loss:?} after {calls} calls");
        let victim = Victim::new();
        let cluster = cluster_with_deposed_leader(&victim).await;
        victim.crash_point.crash_after(calls);
        victim.run(&cluster.network, async |_| ()).await;
        let is_done = !victim.crash_point.has_crashed();
        let shown = victim.restart_after_power_loss(&cluster.network, loss).await.commands;
        assert!(shown == expected_view(commands().count()), "its state differs from that of the other nodes");
        cluster.shutdown().await;
        if is_done {
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn crash_at_any_call_of_a_snapshot_transfer_is_recovered() {
    crash_snapshot_receiver(Loss::Some).await;
}

#[tokio::test(start_paused = true)]
// This takes two minutes without optimization. The test above covers every crash point with one kind of loss.
#[ignore = "slow: cargo test --workspace -- --ignored"]
async fn crash_at_any_call_of_a_snapshot_transfer_is_recovered_after_the_other_losses() {
    for loss in LOSSES.into_iter().filter(|loss| !matches!(loss, Loss::Some)) {
        crash_snapshot_receiver(loss).await;
    }
}
