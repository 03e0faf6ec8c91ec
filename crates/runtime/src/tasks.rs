//! A task group: the tasks of one component are cancelled together and awaited at shutdown. A panic in any of them fails the
//! node. Start at [`Tasks::spawn`].

use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::watchdog::Watchdog;

/// A group of tasks that share a cancellation token. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Tasks {
    running: TaskTracker,
    stop: CancellationToken,
    watchdog: Watchdog,
}

impl Tasks {
    /// Creates an empty group that reports to the node's watchdog.
    #[must_use]
    pub fn new(watchdog: Watchdog) -> Self {
        Self::until(CancellationToken::new(), watchdog)
    }

    /// Creates an empty group that stops when `stop` is cancelled.
    #[must_use]
    pub fn until(stop: CancellationToken, watchdog: Watchdog) -> Self {
        Self { running: TaskTracker::new(), stop, watchdog }
    }

    /// Runs a task until it returns or [`Tasks::stop`] is called.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(name, Box::pin(task));
    }

    fn spawn_boxed(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        let stop = self.stop.clone();
        self.spawn_uncancelled(name, async move {
            stop.run_until_cancelled(task).await;
        });
    }

    /// Runs a task until [`Tasks::stop`] is called. If it returns earlier, the node fails.
    pub fn spawn_essential(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(name, self.essential(name, Box::pin(task)));
    }

    /// Runs a task to completion without cancelling it. The task must handle shutdown itself.
    pub fn spawn_uncancelled(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.running.spawn(self.watchdog.guard(name, task));
    }

    /// Runs a task that handles shutdown itself. If it returns before [`Tasks::stop`] is called, the node fails.
    pub fn spawn_service(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_uncancelled(name, self.essential(name, Box::pin(task)));
    }

    fn essential(&self, name: &'static str, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        let stop = self.stop.clone();
        let watchdog = self.watchdog.clone();
        Box::pin(async move {
            task.await;
            if !stop.is_cancelled() {
                watchdog.report(name);
            }
        })
    }

    /// Runs `work` and returns its result, or `None` if [`Tasks::stop`] is called first.
    pub async fn until_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        self.stop.run_until_cancelled(work).await
    }

    /// Returns the token that [`Tasks::stop`] cancels.
    #[must_use]
    pub fn stopping(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// Cancels all tasks except those that handle shutdown themselves.
    pub fn stop(&self) {
        self.stop.cancel();
    }

    /// Waits until all tasks have ended.
    pub async fn join(&self) {
        self.running.close();
        self.running.wait().await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures::FutureExt as _;

    use super::*;

    /// Returns the task that the watchdog reports once all tasks have ended.
    async fn reported(start: impl FnOnce(&Tasks)) -> Option<&'static str> {
        let watchdog = Watchdog::default();
        let tasks = Tasks::new(watchdog.clone());
        start(&tasks);
        tasks.join().await;
        watchdog.ended().now_or_never()
    }

    #[tokio::test]
    async fn a_panic_in_any_task_is_reported() {
        let panics = || async { panic!("on purpose") };
        assert_eq!(reported(|tasks| tasks.spawn("a", panics())).await, Some("a"));
        assert_eq!(reported(|tasks| tasks.spawn_uncancelled("b", panics())).await, Some("b"));
        assert_eq!(reported(|tasks| tasks.spawn_essential("c", panics())).await, Some("c"));
        assert_eq!(reported(|tasks| tasks.spawn_service("d", panics())).await, Some("d"));
    }

    #[tokio::test]
    async fn a_return_is_reported_only_for_tasks_that_must_keep_running() {
        assert_eq!(reported(|tasks| tasks.spawn("a", async {})).await, None);
        assert_eq!(reported(|tasks| tasks.spawn_uncancelled("b", async {})).await, None);
        assert_eq!(reported(|tasks| tasks.spawn_essential("c", async {})).await, Some("c"));
        assert_eq!(reported(|tasks| tasks.spawn_service("d", async {})).await, Some("d"));
    }

    #[tokio::test]
    async fn stopping_is_not_reported() {
        let start_and_stop = |tasks: &Tasks| {
            tasks.spawn_essential("a", pending());
            tasks.spawn_service("b", tasks.stopping().cancelled_owned());
            tasks.stop();
        };
        assert_eq!(reported(start_and_stop).await, None);
    }
}
