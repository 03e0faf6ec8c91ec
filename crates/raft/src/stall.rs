//! Tracks the disk operations that are in progress, so that a disk that hangs is noticed before they complete.
//!
//! It reads Tokio's clock, and therefore also works in the simulation. Start at [`RunningWrites::begin`].

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The start times of the writes and syncs in progress, at most one for each thread or task. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct RunningWrites(Arc<Mutex<Vec<Instant>>>);

impl RunningWrites {
    /// Records that a write or sync runs until the result is dropped.
    pub(crate) fn begin(&self) -> RunningWrite<'_> {
        let started = Instant::now();
        self.0.lock().push(started);
        RunningWrite { writes: self, started }
    }

    /// Returns how long the oldest one has run, or zero if there is none.
    pub(crate) fn stall(&self) -> Duration {
        self.0.lock().iter().min().map_or(Duration::ZERO, Instant::elapsed)
    }
}

/// A write or sync in progress.
pub(crate) struct RunningWrite<'a> {
    writes: &'a RunningWrites,
    started: Instant,
}

impl RunningWrite<'_> {
    /// Returns how long it has run.
    pub(crate) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }
}

impl Drop for RunningWrite<'_> {
    fn drop(&mut self) {
        let mut running = self.writes.0.lock();
        if let Some(index) = running.iter().position(|started| *started == self.started) {
            running.swap_remove(index);
        }
    }
}
