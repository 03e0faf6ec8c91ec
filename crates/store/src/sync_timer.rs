//! Measures how long disk syncs take, and notices writes and syncs that do not return.
//!
//! Only files on a real file system are timed, so the simulation never reads the system's clock here.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use zwerm_runtime::{Histogram, HistogramSnapshot};

/// The durations of the syncs of one store.
#[derive(Debug, Default)]
pub(crate) struct SyncTimer {
    completed: Histogram,
    /// The start times of the running writes and syncs. It is not locked while they run.
    running: Mutex<Vec<Instant>>,
}

impl SyncTimer {
    /// Runs a sync, and records its duration whether or not it succeeds.
    pub(crate) fn time<T>(&self, sync: impl FnOnce() -> T) -> T {
        let started = Instant::now();
        let result = self.time_write(sync);
        self.completed.record(started.elapsed(), 1);
        result
    }

    /// Runs a write, which counts only while it is [pending](SyncTimers::pending). Most writes merely reach the page
    /// cache, and would hide slow syncs in the histogram.
    pub(crate) fn time_write<T>(&self, write: impl FnOnce() -> T) -> T {
        let started = Instant::now();
        self.running.lock().push(started);
        let result = write();
        let mut running = self.running.lock();
        if let Some(index) = running.iter().position(|other| *other == started) {
            running.swap_remove(index);
        }
        result
    }
}

/// The durations of the syncs of all stores of a node. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct SyncTimers {
    pub(crate) log: Arc<SyncTimer>,
    pub(crate) queues: Arc<SyncTimer>,
    pub(crate) snapshots: Arc<SyncTimer>,
    pub(crate) state: Arc<SyncTimer>,
    /// The watermark is not a store, so only its pending operations are reported.
    pub(crate) watermark: Arc<SyncTimer>,
}

impl SyncTimers {
    fn named(&self) -> [(&'static str, &SyncTimer); 4] {
        [("log", &self.log), ("queues", &self.queues), ("snapshots", &self.snapshots), ("state", &self.state)]
    }

    /// Returns the durations of the completed syncs, by the name of the store.
    #[must_use]
    pub fn completed(&self) -> [(&'static str, HistogramSnapshot); 4] {
        self.named().map(|(name, timer)| (name, timer.completed.snapshot()))
    }

    /// Returns the age of the oldest write or sync that has not completed, or zero. A disk that hangs shows up only here.
    #[must_use]
    pub fn pending(&self) -> Duration {
        let timers = self.named().map(|(_, timer)| timer).into_iter().chain([self.watermark.as_ref()]);
        let oldest = timers.filter_map(|timer| timer.running.lock().iter().min().copied());
        oldest.min().map_or(Duration::ZERO, |started| started.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_is_pending_while_it_runs_and_counted_afterwards() {
        let timers = SyncTimers::default();
        let counts = || timers.completed().map(|(_, completed)| completed.count());
        timers.queues.time(|| {
            let inside = Instant::now();
            timers.queues.time(|| while inside.elapsed() < Duration::from_millis(1) {});
            assert!(timers.pending() >= Duration::from_millis(1));
            assert_eq!(counts(), [0, 1, 0, 0]);
        });
        assert_eq!((timers.pending(), counts()), (Duration::ZERO, [0, 2, 0, 0]));
    }

    #[test]
    fn a_write_is_pending_while_it_runs_but_is_not_a_sync() {
        let timers = SyncTimers::default();
        for timer in [&timers.log, &timers.watermark] {
            timer.time_write(|| {
                let inside = Instant::now();
                while inside.elapsed() < Duration::from_millis(1) {}
                assert!(timers.pending() >= Duration::from_millis(1));
            });
        }
        assert_eq!(timers.pending(), Duration::ZERO);
        assert_eq!(timers.completed().map(|(_, completed)| completed.count()), [0; 4]);
    }
}
