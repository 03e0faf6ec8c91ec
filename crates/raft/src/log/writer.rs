//! The log writer: group commit for all Raft groups of a node.
//!
//! One thread (or task, see [`DiskWork`]) collects all queued appends, votes and truncations, commits them to the
//! engine as one batch, syncs once, and completes them. The requests for the next sync accumulate while one is running.
//! The requests of each group take effect in submission order. An idle writer is woken only after the other runnable
//! tasks have had their turn, so that the appends of one commit cycle share a sync.
//!
//! The queue holds at most [`QUEUE_CAPACITY`] requests, and a group that finds it full waits, which
//! [`admission`](super::admission) makes rare. After a failed commit or sync, durability can no longer be guaranteed, so
//! that request and all later ones fail.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use zwerm_store::{Batch, Engine, StoreError};

use super::admission::{Admission, Priority};
use super::disk;
use super::store::GroupLog;
use crate::consensus::{Entry, LogId, Types, Vote};
use crate::stall::RunningWrites;
use crate::{DiskDelay, DiskWork, FlushStats};

/// The maximum number of queued requests.
const QUEUE_CAPACITY: usize = 1_024;
/// The approximate maximum size of a batch in bytes.
const MAX_BATCH_BYTES: usize = 4 << 20;
/// The number of log chunks deleted per round, so that a large purge does not stall appends.
const PURGE_SLICE: usize = 128;
/// The idle time after which pending commit IDs are written. Once none is pending, the writer sleeps without a timer.
const IDLE_TIMEOUT: Duration = Duration::from_millis(250);
/// The duration of a write and its sync from which the disk counts as hung.
const HUNG_AFTER: Duration = Duration::from_secs(1);

/// A request to the writer.
pub(crate) enum Work {
    /// Adds entries at the end of the log.
    Append { log: Arc<GroupLog>, entries: Vec<Entry>, generation: u64, done: IOFlushed<Types> },
    /// Sets the vote.
    Vote { group: u32, vote: Vote, done: oneshot::Sender<io::Result<()>> },
    /// Removes the entries from index `next` on. It is durable when it completes, because a snapshot that replaces them
    /// may reach the disk before the next append, and openraft cannot start from a log that contradicts its snapshot.
    Truncate { group: u32, next: u64, done: oneshot::Sender<io::Result<()>> },
    /// Removes the entries up to an ID, incrementally.
    Purge { group: u32, upto: LogId },
    /// Drops the writer's state for a closed group. When it completes, all earlier requests are written, and there are
    /// no more background writes for the group.
    Forget { group: u32, done: oneshot::Sender<io::Result<()>> },
    /// Stops the writer after all earlier requests.
    Stop,
}

impl Work {
    fn group(&self) -> Option<u32> {
        match self {
            Self::Append { log, .. } => Some(log.group()),
            Self::Vote { group, .. } | Self::Truncate { group, .. } | Self::Purge { group, .. } => {
                Some(*group)
            }
            Self::Forget { .. } | Self::Stop => None,
        }
    }
}

/// A group's commit ID that is not yet written. It needs no sync and no reply.
#[derive(Debug, Default)]
struct PendingCommit {
    /// The number of requests that the group has submitted.
    submitted: u64,
    /// The ID, and the value of `submitted` when it was saved. Those requests contain the committed entries and must be
    /// written first. Otherwise a node that crashes in between would restart by applying entries that its log lacks, or
    /// has from an older term.
    id: Option<(LogId, u64)>,
}

/// A request and its queue permit.
struct Request {
    work: Work,
    _slot: Option<OwnedSemaphorePermit>,
}

/// The committed ids of all groups.
#[derive(Debug, Default)]
struct CommittedIds {
    groups: Mutex<BTreeMap<u32, PendingCommit>>,
    /// Whether the worker sleeps without a timer, and must be woken to write an ID.
    sleeping: AtomicBool,
}

/// The handle of the writer, shared by all groups.
pub(crate) struct Writer {
    requests: mpsc::Sender<Request>,
    /// Makes `relay` wake the worker.
    submitted: Arc<Notify>,
    relay: tokio::task::JoinHandle<()>,
    wake: Arc<Notify>,
    slots: Arc<Semaphore>,
    admission: Arc<Admission>,
    committed: Arc<CommittedIds>,
    counters: Arc<Counters>,
    running: Mutex<Option<Running>>,
}

/// The thread or task that runs the [`Worker`].
enum Running {
    Thread(std::thread::JoinHandle<()>),
    Task(tokio::task::JoinHandle<()>),
}

impl std::fmt::Debug for Writer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Writer").field("stats", &self.stats()).finish_non_exhaustive()
    }
}

#[derive(Debug, Default)]
struct Counters {
    syncs: AtomicU64,
    requests: AtomicU64,
    bytes: AtomicU64,
    busy_us: AtomicU64,
    writes: RunningWrites,
    /// The durations of the last two syncs, with their writes.
    sync_times: Mutex<[Duration; 2]>,
}

impl Writer {
    /// Starts the thread or task. Must be called within a Tokio runtime.
    pub(crate) fn start(engine: Arc<dyn Engine>, work: &DiskWork) -> io::Result<Self> {
        // The extra slot is reserved for `Stop`.
        let (requests, queue) = mpsc::channel(QUEUE_CAPACITY + 1);
        let committed = Arc::<CommittedIds>::default();
        let counters = Arc::default();
        let slots = Arc::new(Semaphore::new(QUEUE_CAPACITY));
        let admission = Arc::new(Admission::new(Arc::clone(&slots)));
        let [submitted, wake]: [Arc<Notify>; 2] = Default::default();
        let worker = Worker {
            wake: Arc::clone(&wake),
            engine,
            queue,
            admission: Arc::clone(&admission),
            committed: Arc::clone(&committed),
            dequeued: BTreeMap::new(),
            counters: Arc::clone(&counters),
            purges: BTreeMap::new(),
            failed: None,
            delay: match work {
                DiskWork::Threads => None,
                DiskWork::Inline(delay) => Some(Arc::clone(delay)),
            },
        };
        let running = match work {
            DiskWork::Threads => Running::Thread(spawn_thread(worker)?),
            DiskWork::Inline(_) => Running::Task(tokio::spawn(worker.run())),
        };
        let relay = tokio::spawn(relay_wakes(Arc::clone(&submitted), Arc::clone(&wake)));
        Ok(Self {
            requests,
            submitted,
            relay,
            wake,
            slots,
            admission,
            committed,
            counters,
            running: Mutex::new(Some(running)),
        })
    }

    /// Returns whether [`admit`](Self::admit) would return at once.
    pub(crate) fn is_admitting(&self, priority: Priority) -> bool {
        self.admission.is_open(priority)
    }

    /// Waits until new entries of this priority may be given to a group. Cancel safe.
    pub(crate) async fn admit(&self, priority: Priority) {
        self.admission.admit(priority).await;
    }

    /// Queues work; waits while the queue is full.
    pub(crate) async fn submit(&self, work: Work) -> io::Result<()> {
        let slot = Arc::clone(&self.slots).acquire_owned().await.map_err(io::Error::other)?;
        if let Some(group) = work.group() {
            self.committed.groups.lock().entry(group).or_default().submitted += 1;
        }
        self.send(Request { work, _slot: Some(slot) })
    }

    fn send(&self, request: Request) -> io::Result<()> {
        let sent = self.requests.try_send(request);
        debug_assert!(
            !matches!(sent, Err(mpsc::error::TrySendError::Full(_))),
            "the queue has room for every request that holds a permit, and for `Stop`"
        );
        self.submitted.notify_one();
        sent.map_err(|_| io::Error::other("the log writer has stopped"))
    }

    /// Drops the state of a closed group, and returns once all its requests are on disk.
    pub(crate) async fn forget(&self, group: u32) -> io::Result<()> {
        let (done, forgotten) = oneshot::channel();
        self.submit(Work::Forget { group, done }).await?;
        forgotten.await.unwrap_or_else(|_| Err(io::Error::other("the log writer has stopped")))
    }

    /// Schedules a group's commit ID to be written, no earlier than the requests that the group has already submitted.
    pub(crate) fn save_committed(&self, group: u32, id: LogId) {
        {
            let mut groups = self.committed.groups.lock();
            let committed = groups.entry(group).or_default();
            committed.id = Some((id, committed.submitted));
        }
        if self.committed.sleeping.swap(false, Ordering::AcqRel) {
            self.wake.notify_one();
        }
    }

    /// Returns the counters since startup.
    pub(crate) fn stats(&self) -> FlushStats {
        FlushStats {
            syncs: self.counters.syncs.load(Ordering::Relaxed),
            requests: self.counters.requests.load(Ordering::Relaxed),
            bytes: self.counters.bytes.load(Ordering::Relaxed),
            busy_us: self.counters.busy_us.load(Ordering::Relaxed),
        }
    }

    /// Returns how long the current write and its sync have run, or zero.
    pub(crate) fn stall(&self) -> Duration {
        self.counters.writes.stall()
    }

    /// Returns whether the current write and its sync have run for [`HUNG_AFTER`].
    pub(crate) fn is_hung(&self) -> bool {
        self.stall() >= HUNG_AFTER
    }

    /// Returns the duration of the shorter of the last two syncs, so that a single stall does not count.
    pub(crate) fn sync_time(&self) -> Duration {
        let [previous, last] = *self.counters.sync_times.lock();
        previous.min(last)
    }

    /// Stops the writer after all earlier requests, and waits for it to exit.
    pub(crate) async fn stop(&self) {
        let Some(running) = self.running.lock().take() else { return };
        if self.send(Request { work: Work::Stop, _slot: None }).is_err() {
            tracing::debug!("the log writer has already stopped");
        }
        let ended = match running {
            Running::Thread(thread) => tokio::task::spawn_blocking(|| thread.join().is_ok()).await,
            Running::Task(task) => task.await.map(|()| true),
        };
        if !matches!(ended, Ok(true)) {
            tracing::error!("the log writer panicked");
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.relay.abort();
        if self.running.get_mut().is_some() && self.send(Request { work: Work::Stop, _slot: None }).is_ok() {
            self.wake.notify_one();
        }
    }
}

/// Wakes the worker after each submission, once the tasks that were runnable then have run.
async fn relay_wakes(submitted: Arc<Notify>, wake: Arc<Notify>) {
    loop {
        submitted.notified().await;
        tokio::task::yield_now().await;
        wake.notify_one();
    }
}

/// Spawns a dedicated thread, which the worker is free to block.
fn spawn_thread(worker: Worker) -> io::Result<std::thread::JoinHandle<()>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    std::thread::Builder::new().name("raft-log".into()).spawn(move || runtime.block_on(worker.run()))
}

/// The state that the writer's thread or task owns.
struct Worker {
    engine: Arc<dyn Engine>,
    queue: mpsc::Receiver<Request>,
    /// Notified when there may be a request or a commit ID to write.
    wake: Arc<Notify>,
    admission: Arc<Admission>,
    committed: Arc<CommittedIds>,
    /// The number of requests dequeued for each group.
    dequeued: BTreeMap<u32, u64>,
    counters: Arc<Counters>,
    /// The groups with an unfinished purge, and the index to purge up to.
    purges: BTreeMap<u32, u64>,
    /// The first error, after which all requests fail.
    failed: Option<String>,
    /// How long the next sync of a simulated disk takes.
    delay: Option<DiskDelay>,
}

/// A request that waits for the sync.
enum SyncWaiter {
    Append { log: Arc<GroupLog>, generation: u64, next: u64, done: IOFlushed<Types> },
    Reply(oneshot::Sender<io::Result<()>>),
}

impl Worker {
    async fn run(mut self) {
        // The worker sleeps only after an idle period. Otherwise the commit ID that follows each append would cause a
        // needless wake-up.
        let mut open = true;
        let mut was_idle = true;
        while open {
            let is_purging = !self.purges.is_empty();
            if is_purging {
                // A purge continues between requests.
                tokio::task::yield_now().await;
            }
            match self.queue.try_recv() {
                Ok(request) => {
                    was_idle = false;
                    open = self.round(request).await;
                }
                Err(TryRecvError::Disconnected) => open = false,
                Err(TryRecvError::Empty) if !is_purging && was_idle && self.may_sleep() => {
                    self.wake.notified().await
                }
                Err(TryRecvError::Empty) => {
                    if is_purging || tokio::time::timeout(IDLE_TIMEOUT, self.wake.notified()).await.is_err() {
                        was_idle = true;
                        self.flush(Batch::new(), Vec::new()).await;
                    }
                }
            }
        }
        // Write the last commit IDs, so that the state machines recover to the same point after a restart.
        self.flush(Batch::new(), Vec::new()).await;
    }

    /// Returns `true` if no commit ID is pending, in which case the next one wakes the worker. No wake-up is lost,
    /// because `sleeping` is set before the check and `Notify` stores a permit.
    fn may_sleep(&self) -> bool {
        self.committed.sleeping.store(true, Ordering::Release);
        let is_written = self.committed.groups.lock().values().all(|committed| committed.id.is_none());
        if !is_written {
            self.committed.sleeping.store(false, Ordering::Release);
        }
        is_written
    }

    /// Collects the queued requests and makes them durable. Returns `false` after `Stop`.
    async fn round(&mut self, first: Request) -> bool {
        let mut batch = Batch::new();
        let mut waiting = Vec::new();
        let mut next = Some(first);
        let mut open = true;
        while let Some(Request { work, _slot }) = next {
            if matches!(work, Work::Stop) {
                open = false;
                break;
            }
            if let Err(error) = self.add(work, &mut batch, &mut waiting) {
                self.fail(&error);
            }
            next = if batch.bytes() < MAX_BATCH_BYTES { self.queue.try_recv().ok() } else { None };
        }
        self.admission.wake();
        self.flush(batch, waiting).await;
        open
    }

    fn add(
        &mut self,
        work: Work,
        batch: &mut Batch,
        waiting: &mut Vec<SyncWaiter>,
    ) -> Result<(), StoreError> {
        if let Some(group) = work.group() {
            *self.dequeued.entry(group).or_default() += 1;
        }
        match work {
            Work::Append { log, entries, generation, done } => {
                let next = entries.last().map_or(0, |entry| entry.log_id.index + 1);
                disk::append(batch, log.group(), entries, log.parts());
                waiting.push(SyncWaiter::Append { log, generation, next, done });
            }
            Work::Vote { group, vote, done } => {
                disk::put_vote(batch, group, vote);
                waiting.push(SyncWaiter::Reply(done));
            }
            Work::Truncate { group, next, done } => {
                waiting.push(SyncWaiter::Reply(done));
                // Truncation reads the log, so the earlier requests must be committed first.
                self.commit(std::mem::take(batch))?;
                disk::truncate(self.engine.as_ref(), batch, group, next)?;
            }
            Work::Purge { group, upto } => {
                disk::put_purged(batch, group, upto);
                self.purges.insert(group, upto.index);
            }
            Work::Forget { group, done } => {
                self.purges.remove(&group);
                self.dequeued.remove(&group);
                self.committed.groups.lock().remove(&group);
                waiting.push(SyncWaiter::Reply(done));
            }
            Work::Stop => {}
        }
        Ok(())
    }

    /// Commits the batch with any pending commit IDs, syncs if a request waits for it, and completes the requests.
    async fn flush(&mut self, mut batch: Batch, waiting: Vec<SyncWaiter>) {
        for (group, committed) in self.committed.groups.lock().iter_mut() {
            let dequeued = || self.dequeued.get(group).copied().unwrap_or_default();
            if let Some((id, _)) = committed.id.take_if(|(_, submitted)| *submitted <= dequeued()) {
                disk::put_committed(&mut batch, *group, id);
            }
        }
        if let Err(error) = self.write(batch, !waiting.is_empty()).await {
            self.fail(&error);
        }
        self.counters.requests.fetch_add(waiting.len() as u64, Ordering::Relaxed);
        waiting.into_iter().for_each(|waiting| waiting.complete(self.failed.as_deref()));
        if let Err(error) = self.purge_slice() {
            self.fail(&error);
        }
    }

    async fn write(&self, batch: Batch, sync: bool) -> Result<(), StoreError> {
        let start = Instant::now();
        let running = self.counters.writes.begin();
        self.commit(batch)?;
        if sync && self.failed.is_none() {
            if let Some(delay) = &self.delay {
                tokio::time::sleep(delay()).await;
            }
            self.engine.sync()?;
            self.counters.syncs.fetch_add(1, Ordering::Relaxed);
            let mut times = self.counters.sync_times.lock();
            *times = [times[1], running.elapsed()];
        }
        let micros = u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.counters.busy_us.fetch_add(micros, Ordering::Relaxed);
        Ok(())
    }

    fn commit(&self, batch: Batch) -> Result<(), StoreError> {
        if batch.is_empty() || self.failed.is_some() {
            return Ok(());
        }
        self.counters.bytes.fetch_add(batch.bytes() as u64, Ordering::Relaxed);
        self.engine.commit(batch)
    }

    fn purge_slice(&mut self) -> Result<(), StoreError> {
        let Some((&group, &upto)) = self.purges.first_key_value() else { return Ok(()) };
        let mut batch = Batch::new();
        let finished = disk::purge(self.engine.as_ref(), &mut batch, group, upto, PURGE_SLICE)?;
        if finished {
            self.purges.remove(&group);
        }
        self.commit(batch)
    }

    fn fail(&mut self, error: &StoreError) {
        tracing::error!(
            error = error as &dyn std::error::Error,
            "failed to write the Raft log; this node is stopping"
        );
        self.failed.get_or_insert_with(|| error.to_string());
        self.purges.clear();
    }
}

impl SyncWaiter {
    fn complete(self, failed: Option<&str>) {
        let result = failed.map_or(Ok(()), |reason| Err(io::Error::other(reason.to_owned())));
        match self {
            Self::Append { log, generation, next, done } => {
                if result.is_ok() {
                    log.written(generation, next);
                }
                done.io_completed(result);
            }
            Self::Reply(done) => {
                if done.send(result).is_err() {
                    tracing::debug!("the requesting Raft group is closed");
                }
            }
        }
    }
}
