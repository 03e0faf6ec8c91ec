//! The file descriptor budget for clients, which leaves a reserve for the rest of the node.
//!
//! When it is exhausted, accepting pauses until a client disconnects, and new connections wait in the listen backlog.
//! Start at [`DescriptorBudget::acquire`].

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;
use tracing::warn;

use crate::Counters;

/// The minimum interval between warnings.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// The descriptors available to clients, shared by all listeners.
#[derive(Debug)]
pub(crate) struct DescriptorBudget {
    available: Semaphore,
    limit: usize,
    warned: Mutex<Option<Instant>>,
}

impl DescriptorBudget {
    /// Creates a budget of `limit` descriptors.
    pub(crate) fn new(limit: usize) -> Self {
        let limit = limit.clamp(1, Semaphore::MAX_PERMITS);
        Self { available: Semaphore::new(limit), limit, warned: Mutex::default() }
    }

    /// Waits for a descriptor. Forget the permit once a connection is accepted, and [give it back](Self::release)
    /// when the connection closes. Cancel safe.
    pub(crate) async fn acquire(&self, counters: &Counters) -> Option<SemaphorePermit<'_>> {
        if let Ok(permit) = self.available.try_acquire() {
            return Some(permit);
        }
        counters.accepts_without_files_total.increment();
        self.warn("all file descriptors available to clients are in use");
        // The semaphore is never closed.
        self.available.acquire().await.ok()
    }

    /// Releases the descriptor of a closed connection.
    pub(crate) fn release(&self) {
        self.available.add_permits(1);
    }

    /// Logs the problem and its remedy, at most once a minute.
    pub(crate) fn warn(&self, problem: &str) {
        let now = Instant::now();
        let mut warned = self.warned.lock();
        if warned.is_none_or(|before| now.duration_since(before) >= WARN_INTERVAL) {
            *warned = Some(now);
            drop(warned);
            warn!(
                problem,
                for_clients = self.limit,
                "not accepting clients until one disconnects; raise the open file limit (ulimit -n, LimitNOFILE=, \
                 --ulimit nofile=)"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn acquire_waits_until_a_descriptor_is_released() {
        let descriptors = DescriptorBudget::new(2);
        let counters = Counters::default();
        for _ in 0..2 {
            descriptors.acquire(&counters).await.unwrap().forget();
        }
        assert_eq!(counters.accepts_without_files_total.get(), 0);
        let next = async { descriptors.acquire(&counters).await.is_some() };
        let goes = async {
            tokio::task::yield_now().await;
            assert_eq!(counters.accepts_without_files_total.get(), 1, "the next one waits");
            descriptors.release();
        };
        assert!(tokio::join!(next, goes).0);
    }
}
