//! Notices when a task that the node cannot work without has ended.
//!
//! Tokio catches a task's panic and lets the process live on. That is right for a client's connection, but a node without its
//! lease grantor or Raft timer would look healthy and do harm. Such tasks run under the node's [`Watchdog`], and the node
//! exits when it reports one. Start at [`Watchdog::guard`].

use std::future::pending;

use futures::future::BoxFuture;
use tokio::sync::watch;

/// Records the first essential task of a node that has ended. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct Watchdog(watch::Sender<Option<&'static str>>);

impl Watchdog {
    /// Wraps a task that may return, and reports it if it panics.
    pub fn guard(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> BoxFuture<'static, ()> {
        self.guard_boxed(name, Box::pin(task))
    }

    /// This is not generic, so that all guarded tasks share one copy of it and of Tokio's task machinery.
    fn guard_boxed(&self, name: &'static str, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        let guard = self.on_panic(name);
        Box::pin(async move {
            let _guard = guard;
            task.await;
        })
    }

    /// Returns a value that reports the task that owns it if it panics.
    #[must_use]
    pub fn on_panic(&self, name: &'static str) -> PanicGuard {
        PanicGuard { watchdog: self.clone(), name }
    }

    /// Reports that a task has ended.
    pub fn report(&self, name: &'static str) {
        self.0.send_modify(|first| *first = first.or(Some(name)));
    }

    /// Waits for a report, and returns the name of the task. Cancel safe.
    pub async fn ended(&self) -> &'static str {
        let first = self.0.subscribe().wait_for(Option::is_some).await.ok().and_then(|first| *first);
        match first {
            Some(name) => name,
            // `self` keeps the channel open.
            None => pending().await,
        }
    }
}

/// Reports to a [`Watchdog`] when a panic drops it.
#[derive(Debug)]
pub struct PanicGuard {
    watchdog: Watchdog,
    name: &'static str,
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.watchdog.report(self.name);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn only_the_first_panic_is_reported() {
        let watchdog = Watchdog::default();
        tokio::spawn(watchdog.guard("returns", async {})).await.unwrap();
        let aborted = tokio::spawn(watchdog.guard("aborted", pending()));
        tokio::task::yield_now().await;
        aborted.abort();
        assert!(aborted.await.unwrap_err().is_cancelled());
        assert_eq!(watchdog.ended().now_or_never(), None);

        for name in ["first", "second"] {
            let task = tokio::spawn(watchdog.guard(name, async { panic!("on purpose") }));
            assert!(task.await.unwrap_err().is_panic());
        }
        assert_eq!(watchdog.ended().now_or_never(), Some("first"));
    }
}
