//! A thread with its own runtime, on which the client library runs.
//!
//! The library's tasks keep sending after their producer is dropped. Ending the thread stops them all at once, so that no
//! record is written after a connector has paused or moved, and nothing connects to the port of a relay that has closed.

use std::convert::Infallible;
use std::io;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// Dropping it cancels all of its tasks, and ends the thread.
pub(crate) struct ClientThread {
    runtime: Handle,
    _stop: oneshot::Sender<Infallible>,
}

impl ClientThread {
    pub(crate) async fn start() -> io::Result<Self> {
        let (stop, stopped) = oneshot::channel();
        let (report, started) = oneshot::channel();
        let run = move || match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                let _ = report.send(Ok(runtime.handle().clone()));
                let _ = runtime.block_on(stopped);
            }
            Err(error) => drop(report.send(Err(error))),
        };
        std::thread::Builder::new().name("zwerm-kafka".to_owned()).spawn(run)?;
        Ok(Self { runtime: started.await.map_err(io::Error::other)??, _stop: stop })
    }

    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.runtime.spawn(task)
    }
}
