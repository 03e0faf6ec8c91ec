//! The space monitor: measures the volume, sets the node's `full` flag, and makes room.
//!
//! Measuring and making room run on separate threads, so that neither a busy runtime nor a slow compaction delays the flag. Start
//! at [`Monitor::start`].

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use zwerm_api_types::SpaceState;
use zwerm_cluster::Cluster;
use zwerm_config::{Config, StorageConfig, WhenFull};
use zwerm_store::{Ballast, Stores};

use super::compaction::Compaction;
use super::levels::Levels;
use super::report::{describe, space_status};
use super::volume::Volume;
use crate::damage::damaged_copy;

/// The volume is measured again before it could reach the limit at this many bytes per second.
const MAX_FILL_RATE: f64 = 1e9;
const MIN_INTERVAL: Duration = Duration::from_millis(10);
const MAX_INTERVAL: Duration = Duration::from_secs(1);
/// The interval of measuring while the volume is full, and of looking for ways to make room while space is low.
const LOW_INTERVAL: Duration = Duration::from_millis(100);
/// The pause between two steps of compaction, in which commits get their turn.
const STEP_PAUSE: Duration = Duration::from_millis(2);
/// The time for the replicas to free the space of trimmed messages, before more are trimmed.
const TRIM_PAUSE: Duration = Duration::from_millis(500);
const TRIM_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after the ballast or the damaged copy could not be handled.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// One measurement of the volume, with the levels that apply to it. All sizes are in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reading {
    pub(crate) state: SpaceState,
    pub(crate) total: u64,
    pub(crate) free: u64,
    pub(crate) warning: u64,
    pub(crate) limit: u64,
    /// The size that the ballast file has now.
    pub(crate) ballast: u64,
}

/// The running monitor. Dropping it stops its threads.
#[derive(Debug)]
pub(crate) struct Monitor {
    readings: watch::Receiver<Option<Reading>>,
    threads: [JoinHandle<()>; 2],
    /// Dropping these ends a round of trimming and the pauses of the threads.
    stop: (DropGuard, [SyncSender<()>; 2]),
}

impl Monitor {
    /// Measures once, so that a node that starts full is full from the beginning, and then keeps measuring.
    pub(crate) fn start(config: &Config, cluster: Cluster, stores: Stores) -> Self {
        let (reading, readings) = watch::channel(None);
        let stop = CancellationToken::new();
        let compaction = Compaction::new(stores, &cluster.health);
        let shared = Arc::new(MonitorState {
            dir: config.node.data_dir.clone(),
            ballast: Ballast::new(&config.node.data_dir),
            config: config.storage.clone(),
            cluster,
            reading,
            runtime: Handle::current(),
            stop: stop.clone(),
        });
        if let Err(error) = shared.measure() {
            tracing::warn!(%error, "failed to measure the volume of the data directory; storage.min_free has no effect");
        }
        let measured = Arc::clone(&shared);
        let [(first, measuring), (second, reclaiming)] = [mpsc::sync_channel(0), mpsc::sync_channel(0)];
        let threads = [
            spawn_blocking(move || {
                let _guard = measured.cluster.watchdog.on_panic("free space monitor");
                measured.measure_loop(&measuring);
            }),
            spawn_blocking(move || {
                let _guard = shared.cluster.watchdog.on_panic("space reclamation");
                shared.reclaim_loop(compaction, &reclaiming);
            }),
        ];
        Self { readings, threads, stop: (stop.drop_guard(), [first, second]) }
    }

    /// Returns a receiver for the latest reading, which is `None` if the volume cannot be measured.
    pub(crate) fn readings(&self) -> watch::Receiver<Option<Reading>> {
        self.readings.clone()
    }

    /// Stops the threads and waits for them.
    pub(crate) async fn stop(self) -> anyhow::Result<()> {
        drop(self.stop);
        futures::future::try_join_all(self.threads).await?;
        Ok(())
    }
}

/// The state that the two threads share.
struct MonitorState {
    dir: PathBuf,
    ballast: Ballast,
    config: StorageConfig,
    cluster: Cluster,
    reading: watch::Sender<Option<Reading>>,
    runtime: Handle,
    stop: CancellationToken,
}

impl MonitorState {
    fn measure_loop(&self, stop: &Receiver<()>) {
        while sleep(stop, self.measure().map_or(MAX_INTERVAL, |reading| interval(&reading))) {}
    }

    fn measure(&self) -> std::io::Result<Reading> {
        let Volume { total, free } = Volume::measure(&self.dir)?;
        let levels = Levels::new(&self.config, total);
        let before = self.reading.borrow().map_or(SpaceState::Ok, |reading| reading.state);
        let state = levels.state(before, free);
        self.cluster.own.set_full(state == SpaceState::Full);
        // Releasing it before a write fails saves the restart that a failure of the database causes.
        if free < levels.ballast / 4 {
            self.ballast.release();
        }
        let Levels { warning, limit, .. } = levels;
        let reading = Reading { state, total, free, warning, limit, ballast: self.ballast.size() };
        self.reading.send_replace(Some(reading));
        Ok(reading)
    }

    fn reclaim_loop(&self, mut compaction: Compaction, stop: &Receiver<()>) {
        let mut logged = SpaceState::Ok;
        let mut retry_at = Instant::now();
        let mut pause = Duration::ZERO;
        while sleep(stop, pause) {
            pause = MAX_INTERVAL;
            let Some(reading) = *self.reading.borrow() else { continue };
            if std::mem::replace(&mut logged, reading.state) != reading.state {
                self.log(&reading);
            }
            let levels = Levels::new(&self.config, reading.total);
            if Instant::now() >= retry_at
                && !(self.delete_damaged_copy(&reading) & self.restore_ballast(levels))
            {
                retry_at = Instant::now() + RETRY_PAUSE;
            }
            let can_trim = self.can_trim();
            self.cluster.shards.space.set_trimming(can_trim);
            if compaction.step(levels, reading.free) {
                // Once the reserve shrinks, compaction must outrun the garbage that clients keep producing.
                pause = if reading.free < levels.limit { Duration::ZERO } else { STEP_PAUSE };
            } else if can_trim && self.trim(levels) {
                pause = TRIM_PAUSE;
            } else {
                pause = interval(&reading).max(LOW_INTERVAL);
            }
        }
    }

    fn log(&self, reading: &Reading) {
        match describe(&space_status(reading, &self.cluster)) {
            Some(problem) => tracing::warn!("{problem}"),
            None => tracing::info!(free_bytes = reading.free, "disk space has recovered"),
        }
    }

    /// Deletes the data that a rebuild has set aside, if space is low and the cluster does not need it. Returns false on failure.
    fn delete_damaged_copy(&self, reading: &Reading) -> bool {
        let copy = damaged_copy(&self.dir);
        if reading.state == SpaceState::Ok || !copy.exists() {
            return true;
        }
        // Without a lease, this node's view of the shards may be outdated.
        let status = self.cluster.status();
        if status.lease_remaining.is_none() || status.shards == 0 || status.quorum_health.unavailable > 0 {
            return true;
        }
        let deleted = std::fs::remove_dir_all(&copy);
        let directory = copy.display();
        match &deleted {
            Ok(()) => {
                tracing::warn!(%directory, "disk space is low; deleted the damaged data from before the last rebuild")
            }
            Err(error) => {
                tracing::warn!(%directory, %error, "failed to delete the damaged data; delete it to free space")
            }
        }
        deleted.is_ok()
    }

    /// Creates or resizes the ballast as soon as that leaves half of the reserve, which is before writes resume. Returns false on
    /// failure.
    fn restore_ballast(&self, levels: Levels) -> bool {
        let size = self.ballast.size();
        let needed = levels.ballast.saturating_add((levels.limit / 2).max(levels.ballast / 2));
        let has_space = || Volume::measure(&self.dir).is_ok_and(|volume| volume.free + size >= needed);
        if size == levels.ballast || !has_space() {
            return true;
        }
        let created = self.ballast.create(levels.ballast);
        if let Err(error) = &created {
            tracing::warn!(%error, "failed to create the ballast file; check the data directory, or set storage.ballast to 0");
        }
        created.is_ok()
    }

    fn can_trim(&self) -> bool {
        self.config.when_full == WhenFull::TrimLargestQueues
            && self.cluster.replicas.all().values().any(|view| view.state().queued_messages() > 0)
    }

    /// Trims queues if this node is full, and returns whether it tried to.
    fn trim(&self, levels: Levels) -> bool {
        if !self.cluster.own.is_full() || !self.cluster.shards.space.is_reached() {
            return false;
        }
        // The runtime's timers must not be used once it shuts down, and the monitor is stopped before that.
        let trimming =
            async { timeout(TRIM_TIMEOUT, self.cluster.data.trim_largest_queues(levels.limit / 4)).await };
        let trimmed = self.runtime.block_on(self.stop.run_until_cancelled(trimming));
        for queue in trimmed.and_then(Result::ok).unwrap_or_default() {
            tracing::warn!(
                client_id = ?queue.client_id,
                messages = queue.messages,
                bytes = queue.bytes,
                "the volume is full; dropped the oldest messages of a queue, as configured by storage.when_full"
            );
        }
        true
    }
}

/// Sleeps, and returns false if the monitor was stopped. The runtime's timers would be late when its workers are busy.
fn sleep(stop: &Receiver<()>, duration: Duration) -> bool {
    stop.recv_timeout(duration) == Err(RecvTimeoutError::Timeout)
}

/// Returns the time until the next measurement.
fn interval(reading: &Reading) -> Duration {
    if reading.state == SpaceState::Full {
        return LOW_INTERVAL;
    }
    let seconds = reading.free.saturating_sub(reading.limit) as f64 / MAX_FILL_RATE;
    Duration::from_secs_f64(seconds).clamp(MIN_INTERVAL, MAX_INTERVAL)
}
