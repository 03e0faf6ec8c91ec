//! Runs the CPU-intensive part of queries on threads where it delays no connection. Start at [`Scans::run`].

use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio::task::{JoinError, spawn_blocking};

/// The maximum number of scans that a node runs at a time.
const MAX_RUNNING_SCANS: usize = 8;

/// Limits the concurrent scans of a node. The limit on queries does not, because a scan outlives a query that timed out.
#[derive(Debug, Clone)]
pub struct Scans(Arc<Semaphore>);

impl Default for Scans {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_RUNNING_SCANS)))
    }
}

impl Scans {
    /// Waits for a permit, and holds it until `scan` returns, even if the future is dropped.
    pub(crate) async fn run<T: Send + 'static>(
        self,
        scan: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        // The semaphore is never closed.
        let permit = self.0.acquire_owned().await;
        spawn_blocking(move || {
            let _permit = permit;
            scan()
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn an_abandoned_scan_holds_its_permit_until_it_ends() {
        let scans = Scans(Arc::new(Semaphore::new(1)));
        let (finish, finished) = std::sync::mpsc::sync_channel(1);
        assert!(scans.clone().run(move || finished.recv()).now_or_never().is_none());
        assert_eq!(scans.0.available_permits(), 0);
        finish.send(()).unwrap();
        assert_eq!(scans.run(|| 7).await.unwrap(), 7);
    }
}
