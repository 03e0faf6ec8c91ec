//! Runs the publisher and subscriber tasks of a scenario, and waits for their progress.
//!
//! A task that fails ends any wait immediately. Start at [`Workers`].

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::progress::Progress;
use crate::connection::Connection;
use crate::process::resident_bytes;
use crate::publisher::Publisher;
use crate::report::mib;
use crate::run_state::{RunState, Stage};
use crate::subscriber::Subscriber;
use crate::tally::Tally;

/// The polling interval while waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The tasks of a run.
#[derive(Debug)]
pub(super) struct Workers {
    state: Arc<RunState>,
    publishers: JoinSet<Result<()>>,
    subscribers: JoinSet<Result<(usize, Tally)>>,
    progress: Progress,
    /// The processes whose resident memory the progress line shows.
    pids: Vec<u32>,
}

impl Workers {
    pub(super) fn new(state: &Arc<RunState>, quiet: bool) -> Self {
        let publishers = JoinSet::new();
        let subscribers = JoinSet::new();
        Self {
            state: Arc::clone(state),
            publishers,
            subscribers,
            progress: Progress::new(quiet),
            pids: Vec::new(),
        }
    }

    /// Adds the resident memory of each of these processes to the progress line.
    pub(super) fn with_memory_of(self, pids: Vec<u32>) -> Self {
        Self { pids, ..self }
    }

    /// Returns the state that the tasks share.
    pub(super) fn state(&self) -> &Arc<RunState> {
        &self.state
    }

    /// Starts a publisher.
    pub(super) fn publish(&mut self, publisher: Publisher, connection: Connection) {
        let state = Arc::clone(&self.state);
        self.publishers.spawn(async move { publisher.run(connection, &state).await });
    }

    /// Starts a subscriber. With `credit`, QoS 0 publishers wait for deliveries to it.
    pub(super) fn subscribe(&mut self, connection: Connection, tally: Tally, credit: bool) {
        let state = Arc::clone(&self.state);
        let subscriber = Subscriber::new(connection, tally, credit);
        self.spawn(async move {
            let (connection, tally) = subscriber.collect(&state).await?;
            connection.close().await?;
            Ok(tally)
        });
    }

    /// Starts a task that, like a subscriber, runs until the end of the run and returns what it has received.
    pub(super) fn spawn(&mut self, task: impl Future<Output = Result<Tally>> + Send + 'static) {
        let number = self.subscribers.len();
        self.subscribers.spawn(async move { Ok((number, task.await?)) });
    }

    /// Waits until a time, measured from the start of the run.
    ///
    /// # Errors
    /// Fails if a task fails.
    pub(super) async fn wait_until(&mut self, at: Duration) -> Result<()> {
        let at = self.state.instant(at);
        self.watch(|_, _| Instant::now() >= at).await
    }

    /// Waits until all publishers have finished.
    ///
    /// # Errors
    /// Fails if a task fails.
    pub(super) async fn wait_published(&mut self) -> Result<()> {
        self.watch(|_, publishers| publishers == 0).await
    }

    /// Returns `true` if any publisher is still running.
    pub(super) fn is_publishing(&self) -> bool {
        !self.publishers.is_empty()
    }

    /// Waits until all messages are delivered, or until none has arrived for `stall_timeout`.
    ///
    /// # Errors
    /// Fails if a task fails.
    pub(super) async fn wait_drained(&mut self, stall_timeout: Duration) -> Result<()> {
        self.wait_delivered(0, stall_timeout).await
    }

    /// Like `wait_drained`, but waits for at least `deliveries`, including those of messages that are not sent yet.
    ///
    /// # Errors
    /// Fails if a task fails.
    pub(super) async fn wait_delivered(&mut self, deliveries: u64, stall_timeout: Duration) -> Result<()> {
        let mut last = (self.state.received(), Instant::now());
        self.watch(|state, _| {
            let received = state.received();
            if received != last.0 {
                last = (received, Instant::now());
            }
            (received >= deliveries && received >= state.expected()) || last.1.elapsed() > stall_timeout
        })
        .await
    }

    /// Ends the run, and returns the subscribers' tallies in the order in which they were started.
    ///
    /// # Errors
    /// Fails if a task fails.
    pub(super) async fn end(mut self) -> Result<Vec<Tally>> {
        self.state.enter(Stage::Finished);
        let mut tallies = Vec::new();
        while let Some(done) = self.subscribers.join_next().await {
            tallies.push(done??);
        }
        tallies.sort_unstable_by_key(|(number, _)| *number);
        Ok(tallies.into_iter().map(|(_, tally)| tally).collect())
    }

    /// Polls until `done` returns `true`. Its arguments are the shared state and the number of running publishers.
    async fn watch(&mut self, mut done: impl FnMut(&RunState, usize) -> bool) -> Result<()> {
        loop {
            while let Some(result) = self.publishers.try_join_next() {
                result?.context("a publisher failed")?;
            }
            if let Some(result) = self.subscribers.try_join_next() {
                result??;
                bail!("a subscriber stopped before the end of the run");
            }
            if done(&self.state, self.publishers.len()) {
                return Ok(());
            }
            let state = &self.state;
            self.progress.update(|| {
                let resident = self.pids.iter().filter_map(|pid| resident_bytes(*pid).ok());
                let resident: Vec<String> = resident.map(|bytes| format!("{:.1}", mib(bytes))).collect();
                let memory = if resident.is_empty() {
                    String::new()
                } else {
                    format!(", broker resident {} MiB", resident.join(" + "))
                };
                format!(
                    "{:.0} s: published {}, delivered {}{memory}",
                    state.now().as_secs_f64(),
                    state.published(),
                    state.received()
                )
            });
            sleep(POLL_INTERVAL).await;
        }
    }
}
