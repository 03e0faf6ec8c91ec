//! Runs blocking disk I/O. [`DiskWork`] selects where it runs, and [`Disk`] runs engine operations there.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::task::JoinError;
use zwerm_store::{Engine, StoreError};

use crate::Health;

const MAX_CONCURRENT_SNAPSHOTS: usize = 2;

/// Returns the duration of a simulated disk's next sync. The log writer calls it once per sync and sleeps that long on
/// the runtime's clock between the commit and the sync, so that a crash in between loses the commit.
pub type DiskDelay = Arc<dyn Fn() -> Duration + Send + Sync>;

/// Where a host runs blocking disk I/O.
#[derive(Clone, Default)]
pub enum DiskWork {
    /// On a dedicated log writer thread and the runtime's blocking pool.
    #[default]
    Threads,
    /// Inline in async tasks, blocking the runtime. On a `current_thread` runtime nothing then depends on thread
    /// scheduling. This is for deterministic simulation with an in-memory engine.
    Inline(DiskDelay),
}

impl DiskWork {
    /// Runs blocking work. The work completes even if the caller drops the future.
    ///
    /// # Errors
    /// Fails if the work panicked on a blocking thread.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        if matches!(self, Self::Inline(_)) {
            return Ok(work());
        }
        tokio::task::spawn_blocking(work).await
    }
}

impl fmt::Debug for DiskWork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Threads => "Threads",
            Self::Inline(_) => "Inline",
        })
    }
}

/// An async handle to an engine, for all operations except log appends. Clones share the engine.
#[derive(Clone)]
pub(crate) struct Disk {
    engine: Arc<dyn Engine>,
    work: DiskWork,
    health: Health,
    /// The permits for writing or loading a snapshot. All groups fill at the same rate, and would otherwise do so at once.
    pub(crate) snapshots: Arc<Semaphore>,
}

impl Disk {
    pub(crate) fn new(engine: Arc<dyn Engine>, work: DiskWork) -> Self {
        Self {
            engine,
            work,
            health: Health::default(),
            snapshots: Arc::new(Semaphore::new(MAX_CONCURRENT_SNAPSHOTS)),
        }
    }

    /// Reports any damage that an operation finds, such as a missing snapshot chunk, to `health`.
    pub(crate) fn reporting_to(self, health: &Health) -> Self {
        Self { health: health.clone(), ..self }
    }

    /// Returns the engine, for callers that keep it beyond one operation.
    pub(crate) fn engine(&self) -> Arc<dyn Engine> {
        Arc::clone(&self.engine)
    }

    /// Reports the damage, if any, behind the error of a read that did not use [`run`](Self::run).
    pub(crate) fn read_failed(&self, error: &StoreError) {
        self.health.read_failed(error);
    }

    /// Runs a blocking operation on the engine. It completes even if the caller drops the future.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Engine) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let engine = self.engine();
        let done = self.work.run(move || work(engine.as_ref())).await;
        if let Ok(Err(error)) = &done {
            self.health.read_failed(error);
        }
        done.unwrap_or_else(|error| Err(StoreError::Damaged(format!("a disk operation panicked: {error}"))))
    }
}
