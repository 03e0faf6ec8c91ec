//! Limits the concurrent requests to a backend, and tracks its health.
//!
//! Requests fail instead of queuing while the backend is down or too slow, because their clients would give up first. Start at
//! [`Monitor::call`].

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use tracing::{error, info, warn};

use crate::wait_queue::WaitQueue;

/// How long a request may be queued.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of queued requests beyond which a request is rejected if it would probably time out.
const SHORT_QUEUE: usize = 256;
/// How long a problem is reported if no further request shows whether it persists.
const PROBLEM_LIFETIME: Duration = Duration::from_secs(60);
/// The minimum time between two warnings about single clients.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
const OVERLOADED: &str =
    "the backend responds too slowly for the number of clients, so some requests were not sent";

/// The health of a backend, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackendStatus {
    /// `postgres`, `http` or `http_acl`.
    pub name: &'static str,
    /// Why it currently fails.
    pub problem: Option<String>,
    /// Whether the problem consists of denials, which may also be correct.
    pub is_only_denying: bool,
    /// The number of requests or queries for clients.
    pub requests: u64,
    /// The number of those that had no usable result.
    pub failures: u64,
}

/// Why a backend gave no usable result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackendError {
    /// The request could not be completed.
    #[error("{0}")]
    Unavailable(String),
    /// The response is not a decision.
    #[error("{0}")]
    InvalidResponse(String),
    /// The data of this client is unusable. The text may quote it, so it stays out of the status.
    #[error("{0}")]
    InvalidData(String),
    /// The backend works, but cannot accept one of the client's values.
    #[error("a value of the client, such as its user name, is not valid for the type of its query parameter")]
    InvalidValue,
}

/// The request limit and the health of one backend.
#[derive(Debug)]
pub(crate) struct Monitor {
    name: &'static str,
    /// The section of the configuration, for the log.
    section: &'static str,
    capacity: usize,
    /// [`acquire`](Self::acquire) bounds its length.
    queue: WaitQueue,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    requests: u64,
    failures: u64,
    /// The health of each kind of request, by its configuration key. One that works must not hide one that fails.
    kinds: BTreeMap<&'static str, Health>,
    down_at: Option<Instant>,
    overloaded_at: Option<Instant>,
    /// When each kind of warning was last logged.
    warned_at: BTreeMap<&'static str, Instant>,
    /// The duration of the last request that got a response.
    latency: Duration,
}

#[derive(Debug, Default)]
struct Health {
    succeeded_at: Option<Instant>,
    problem: Option<(Instant, BackendError)>,
    /// When the data of a user was last unusable, unless a request has succeeded since.
    invalid_data_at: Option<Instant>,
}

fn is_recent(at: Instant) -> bool {
    at.elapsed() < PROBLEM_LIFETIME
}

impl Health {
    fn problem(&self) -> Option<&BackendError> {
        self.problem.as_ref().filter(|(at, _)| is_recent(*at)).map(|(_, problem)| problem)
    }
}

impl State {
    fn problem(&self) -> Option<String> {
        let failing =
            self.kinds.iter().find_map(|(key, health)| Some(format!("{key}: {}", health.problem()?)));
        let invalid = self.kinds.iter().find(|(_, health)| health.invalid_data_at.is_some_and(is_recent));
        let invalid = invalid
            .map(|(key, _)| format!("{key} returned an invalid hash or row; the node's log names the user"));
        failing
            .or_else(|| self.overloaded_at.is_some_and(is_recent).then(|| OVERLOADED.to_owned()))
            .or(invalid)
    }
}

impl Monitor {
    pub(crate) fn new(name: &'static str, section: &'static str, capacity: usize) -> Self {
        let queue = WaitQueue::new(capacity, usize::MAX, QUEUE_TIMEOUT);
        Self { name, section, capacity, queue, state: Mutex::default() }
    }

    pub(crate) fn status(&self) -> BackendStatus {
        let state = self.state.lock();
        BackendStatus {
            name: self.name,
            problem: state.problem(),
            is_only_denying: false,
            requests: state.requests,
            failures: state.failures,
        }
    }

    /// Returns whether the requests that `key` configures cannot be completed.
    pub(crate) fn is_unavailable(&self, key: &str) -> bool {
        matches!(
            self.state.lock().kinds.get(key),
            Some(Health { problem: Some((_, BackendError::Unavailable(_))), .. })
        )
    }

    /// Runs a request for a client, and records its outcome under the configuration key `key`.
    pub(crate) async fn call<T>(
        &self,
        key: &'static str,
        user: &str,
        request: impl Future<Output = Result<T, BackendError>>,
    ) -> Result<T, BackendError> {
        let result = self.call_uncounted(key, user, request).await;
        let mut state = self.state.lock();
        state.requests += 1;
        state.failures += u64::from(!matches!(result, Ok(_) | Err(BackendError::InvalidValue)));
        result
    }

    /// Like [`call`](Self::call), for a health check.
    pub(crate) async fn call_uncounted<T>(
        &self,
        key: &'static str,
        user: &str,
        request: impl Future<Output = Result<T, BackendError>>,
    ) -> Result<T, BackendError> {
        let Some(_permit) = self.acquire().await else {
            return Err(BackendError::Unavailable(
                self.state.lock().problem().unwrap_or_else(|| OVERLOADED.to_owned()),
            ));
        };
        let started = Instant::now();
        let result = request.await;
        if !matches!(result, Err(BackendError::Unavailable(_))) {
            let mut state = self.state.lock();
            state.down_at = None;
            state.latency = started.elapsed();
        }
        match &result {
            Ok(_) => self.record_success(key),
            Err(BackendError::InvalidValue) => {}
            Err(error) => self.record_failure(key, user, error, started),
        }
        result
    }

    /// Logs a problem of one client, unless another one was just logged for the same subject.
    pub(crate) fn warn(&self, subject: &'static str, user: &str, problem: &str) {
        let mut state = self.state.lock();
        if state.warned_at.get(subject).is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            state.warned_at.insert(subject, Instant::now());
            drop(state);
            warn!(user, problem, "{}: {subject}", self.section);
        }
    }

    async fn acquire(&self) -> Option<OwnedSemaphorePermit> {
        if let Some(permit) = self.queue.try_acquire() {
            if self.queue.available() + 1 == self.capacity {
                self.state.lock().overloaded_at = None;
            }
            return Some(permit);
        }
        let is_down = || self.state.lock().down_at.is_some_and(is_recent);
        if is_down() {
            return None;
        }
        let queued = self.queue.waiting() + 1;
        let rounds = u32::try_from(queued / self.capacity).unwrap_or(u32::MAX);
        let expected_wait = self.state.lock().latency.saturating_mul(rounds);
        if (queued <= SHORT_QUEUE || expected_wait < QUEUE_TIMEOUT)
            && let Some(permit) = self.queue.acquire().await
        {
            return (!is_down()).then_some(permit);
        }
        let previous = self.state.lock().overloaded_at.replace(Instant::now());
        if !previous.is_some_and(is_recent) {
            warn!("{}: {OVERLOADED}", self.section);
        }
        None
    }

    fn record_success(&self, key: &'static str) {
        let healthy = Health { succeeded_at: Some(Instant::now()), ..Health::default() };
        let previous = self.state.lock().kinds.insert(key, healthy);
        if previous.is_some_and(|health| health.problem.is_some()) {
            info!(request = key, "the {} backend has recovered", self.section);
        }
    }

    fn record_failure(&self, key: &'static str, user: &str, error: &BackendError, started: Instant) {
        let mut state = self.state.lock();
        let health = state.kinds.entry(key).or_default();
        let problem = match error {
            // The same request has meanwhile worked for another client.
            _ if health.succeeded_at.is_some_and(|at| at > started) => None,
            BackendError::InvalidData(_) => {
                health.invalid_data_at = Some(Instant::now());
                None
            }
            _ => Some(error.clone()),
        };
        let Some(problem) = problem else {
            drop(state);
            return self.warn("a request failed for one client", user, &error.to_string());
        };
        let is_new = health.problem().is_none();
        health.problem = Some((Instant::now(), problem));
        if matches!(error, BackendError::Unavailable(_)) {
            state.down_at = Some(Instant::now());
        }
        drop(state);
        if is_new {
            error!(
                request = key,
                "{}: {error}; clients that depend on this backend are rejected", self.section
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    fn down() -> Result<(), BackendError> {
        Err(BackendError::Unavailable("down".into()))
    }

    async fn call(monitor: &Monitor, seconds: u64, result: Result<(), BackendError>) -> bool {
        let request = async {
            sleep(Duration::from_secs(seconds)).await;
            result
        };
        monitor.call("url", "anna", request).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn requests_fail_fast_while_the_backend_is_down() {
        let monitor = Monitor::new("http", "auth.http", 4);
        let started = Instant::now();
        assert_eq!(join_all((0..8).map(|_| call(&monitor, 2, Ok(())))).await, [true; 8]);
        assert_eq!(started.elapsed().as_secs(), 4, "two batches run in sequence");
        join_all((0..80).map(|_| call(&monitor, 2, down()))).await;
        assert_eq!(started.elapsed().as_secs(), 6);
        assert_eq!(monitor.status().problem.as_deref(), Some("url: down"));
        assert!(call(&monitor, 2, Ok(())).await);
        assert_eq!(
            monitor.status(),
            BackendStatus { name: "http", problem: None, is_only_denying: false, requests: 89, failures: 80 }
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_backend_has_a_short_queue() {
        let monitor = Monitor::new("http", "auth.http", 4);
        call(&monitor, 1, Ok(())).await;
        let started = Instant::now();
        let waits = async || call(&monitor, 1, Ok(())).await || !started.elapsed().is_zero();
        let waited = join_all((0..1_000).map(|_| waits())).await;
        assert_eq!(waited.iter().filter(|waited| **waited).count(), 4 + SHORT_QUEUE);
        assert_eq!(monitor.status().problem.as_deref(), Some(OVERLOADED));
        call(&monitor, 0, Ok(())).await;
        assert_eq!(monitor.status().problem, None);
    }

    #[tokio::test(start_paused = true)]
    async fn the_failure_of_one_client_is_not_a_problem_while_others_succeed() {
        let monitor = Monitor::new("http", "auth.http", 4);
        tokio::join!(call(&monitor, 2, down()), call(&monitor, 1, Ok(())));
        call(&monitor, 0, Err(BackendError::InvalidValue)).await;
        assert_eq!(monitor.status().problem, None);
        call(&monitor, 0, Err(BackendError::InvalidData("quoted".into()))).await;
        assert!(monitor.status().problem.unwrap().contains("invalid hash or row"));
        assert!(call(&monitor, 0, Ok(())).await);
        assert_eq!(monitor.status().problem, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_problem_outlasts_other_kinds_of_request_but_expires() {
        let monitor = Monitor::new("http", "auth.http", 4);
        call(&monitor, 0, down()).await;
        monitor.call("acl_url", "anna", async { Ok(()) }).await.unwrap();
        assert!(monitor.status().problem.is_some());
        sleep(PROBLEM_LIFETIME).await;
        assert_eq!(monitor.status().problem, None);
    }
}
