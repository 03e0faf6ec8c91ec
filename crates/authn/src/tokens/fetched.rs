//! Keys that a provider publishes at a URL. They are fetched periodically, and when no current key verifies a token.
//!
//! Invalid tokens cause at most one download every ten seconds, and only a bounded number of clients wait for it. The caller supplies
//! the HTTP client. Start at [`FetchedKeys::run`].

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{error, info};
use zwerm_credentials::token::Keys;
use zwerm_transport::ReloadHandle;

use super::current::CurrentKeys;

/// The interval between periodic downloads.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// The minimum time from the start of a download that changed nothing to the start of the next one.
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(10);
/// The minimum time after a download that changed the keys. It is shorter because a rotation has several steps, and
/// clients cannot cause a change.
const MIN_INTERVAL_AFTER_CHANGE: Duration = Duration::from_secs(1);
/// How long a client waits for newer keys.
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of clients that wait for a download.
const MAX_WAITERS: usize = 128;

/// The result of a download.
#[derive(Debug, Clone, Copy)]
struct FetchOutcome {
    started: Instant,
    succeeded: bool,
    changed_keys: bool,
}

/// The keys that are fetched from one URL.
#[derive(Debug)]
pub struct FetchedKeys {
    /// The configuration key that has the URL, for messages.
    setting: &'static str,
    /// The URL.
    from: String,
    current: CurrentKeys,
    /// The latest download, or `None` before the first.
    last: watch::Sender<Option<FetchOutcome>>,
    requested: Notify,
    permits: Semaphore,
}

impl FetchedKeys {
    /// Creates an empty key set for `auth.jwt.keys`, which [`run`](Self::run) fills.
    #[must_use]
    pub fn new(from: String) -> Self {
        Self::for_setting("auth.jwt.keys", from)
    }

    /// Creates an empty key set for the URL in the configuration key `setting`.
    #[must_use]
    pub fn for_setting(setting: &'static str, from: String) -> Self {
        let permits = Semaphore::new(MAX_WAITERS);
        Self {
            setting,
            from,
            current: CurrentKeys::default(),
            last: watch::Sender::default(),
            requested: Notify::new(),
            permits,
        }
    }

    /// Returns the URL of the keys.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.from
    }

    pub(super) fn current(&self) -> &CurrentKeys {
        &self.current
    }

    /// Returns the newest keys, for a token with an unknown key, downloading them if the rate limit allows. Returns
    /// `None` if they are unavailable.
    pub(super) async fn refresh(&self) -> Option<Arc<Keys>> {
        let mut last = self.last.subscribe();
        let known = *last.borrow_and_update();
        if known.is_none_or(|outcome| outcome.changed_keys || outcome.started.elapsed() >= MIN_FETCH_INTERVAL)
        {
            let _permit = self.permits.try_acquire().ok()?;
            self.requested.notify_one();
            timeout(WAIT_TIMEOUT, last.changed()).await.ok()?.ok()?;
        }
        let succeeded = last.borrow().is_some_and(|outcome| outcome.succeeded);
        succeeded.then(|| self.current.get())
    }

    /// Keeps the keys up to date until `stop` is cancelled. `fetch` returns a JWKS or PEM document, or an error
    /// message.
    pub async fn run<F>(&self, fetch: impl Fn() -> F, files: &ReloadHandle, stop: &CancellationToken)
    where
        F: Future<Output = Result<Vec<u8>, String>>,
    {
        while let Some(outcome) = stop.run_until_cancelled(self.fetch_once(&fetch, files)).await {
            let FetchOutcome { started, succeeded, changed_keys } = outcome;
            let again = started + if succeeded { REFRESH_INTERVAL } else { MIN_FETCH_INTERVAL };
            let requested = async {
                self.requested.notified().await;
                sleep_until(
                    started + if changed_keys { MIN_INTERVAL_AFTER_CHANGE } else { MIN_FETCH_INTERVAL },
                )
                .await;
            };
            let next = async {
                tokio::select! {
                    () = sleep_until(again) => {}
                    () = requested => {}
                }
            };
            if stop.run_until_cancelled(next).await.is_none() {
                return;
            }
        }
    }

    async fn fetch_once<F>(&self, fetch: impl Fn() -> F, files: &ReloadHandle) -> FetchOutcome
    where
        F: Future<Output = Result<Vec<u8>, String>>,
    {
        let started = Instant::now();
        let changed = fetch().await.and_then(|bytes| {
            self.current.replace(Keys::read(&bytes)).map_err(|error| format!("the response {error}"))
        });
        let outcome = FetchOutcome { started, succeeded: changed.is_ok(), changed_keys: changed == Ok(true) };
        let problem = match changed {
            Ok(_) => {
                self.current.problem().map(|problem| format!("{}: {} {problem}", self.setting, self.from))
            }
            Err(problem) => Some(format!(
                "{}: {}: {problem}; the previous keys remain active, and the download is retried every 10 s",
                self.setting, self.from
            )),
        };
        if files.record(Path::new(&self.from), problem.as_ref()) {
            match problem {
                Some(problem) => error!("{problem}"),
                None => info!(from = self.from, "JWT keys are available again"),
            }
        }
        // This download answers every client that has asked for one so far.
        self.requested.notified().now_or_never();
        self.last.send_replace(Some(outcome));
        outcome
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use parking_lot::Mutex;

    use super::*;

    /// A fake provider that counts its requests.
    struct Publisher {
        response: Mutex<Result<Vec<u8>, String>>,
        fetches: AtomicUsize,
    }

    impl Publisher {
        fn new(keys: Vec<u8>) -> Self {
            Self { response: Mutex::new(Ok(keys)), fetches: AtomicUsize::default() }
        }

        async fn ask(&self) -> Result<Vec<u8>, String> {
            self.fetches.fetch_add(1, Ordering::Relaxed);
            self.response.lock().clone()
        }

        fn set_response(&self, response: Result<Vec<u8>, &str>) {
            *self.response.lock() = response.map_err(str::to_owned);
        }

        fn fetches(&self) -> usize {
            self.fetches.load(Ordering::Relaxed)
        }
    }

    fn a_key() -> Vec<u8> {
        rcgen::KeyPair::generate().unwrap().public_key_pem().into_bytes()
    }

    #[tokio::test(start_paused = true)]
    async fn keys_are_fetched_periodically_and_rate_limited() {
        let keys = FetchedKeys::new("https://id.example".into());
        let publisher = Publisher::new(a_key());
        let files = ReloadHandle::default();
        let stop = CancellationToken::new();
        let first = a_key();
        publisher.set_response(Ok(first.clone()));
        let test = async {
            assert_eq!(*keys.refresh().await.unwrap(), Keys::read(&first).unwrap());
            // Any number of unknown keys cause one download every ten seconds.
            for second in 0..100_u64 {
                for _ in 0..10 {
                    assert!(keys.refresh().await.is_some());
                }
                assert!(
                    publisher.fetches() as u64 <= 2 + second / MIN_FETCH_INTERVAL.as_secs(),
                    "after {second} s"
                );
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            let fetches = publisher.fetches();
            assert!(fetches >= 9, "{fetches}");
            tokio::time::sleep(REFRESH_INTERVAL * 3).await;
            assert_eq!(publisher.fetches(), fetches + 3);

            publisher.set_response(Err("it is down"));
            tokio::time::sleep(REFRESH_INTERVAL).await;
            assert!(keys.refresh().await.is_none(), "there may be newer ones");
            assert!(files.unusable()[0].contains("https://id.example: it is down; the previous keys"));
            assert_eq!(*keys.current().get(), Keys::read(&first).unwrap());
            publisher.set_response(Ok(b"<html>".to_vec()));
            tokio::time::sleep(MIN_FETCH_INTERVAL * 2).await;
            assert!(files.unusable()[0].contains("the response is neither a JWKS"));
            let second = a_key();
            publisher.set_response(Ok(second.clone()));
            tokio::time::sleep(MIN_FETCH_INTERVAL * 2).await;
            assert_eq!(
                (keys.current().get(), files.unusable().len()),
                (Arc::new(Keys::read(&second).unwrap()), 0)
            );
            stop.cancel();
        };
        tokio::join!(keys.run(|| publisher.ask(), &files, &stop), test);
    }

    #[tokio::test(start_paused = true)]
    async fn each_step_of_a_rotation_is_followed_even_to_a_set_without_usable_keys() {
        let keys = FetchedKeys::new("https://id.example".into());
        let publisher = Publisher::new(a_key());
        let files = ReloadHandle::default();
        let stop = CancellationToken::new();
        let test = async {
            for withdrawn in [r#"{"keys":[]}"#, r#"{"keys":[{"kty":"unknown"}]}"#] {
                publisher.set_response(Ok(a_key()));
                assert!(!keys.refresh().await.unwrap().is_empty());
                assert!(files.unusable().is_empty());
                publisher.set_response(Ok(withdrawn.into()));
                assert!(keys.refresh().await.unwrap().is_empty(), "{withdrawn}");
                assert!(files.unusable()[0].ends_with("its tokens are refused"));
            }
            stop.cancel();
        };
        tokio::join!(keys.run(|| publisher.ask(), &files, &stop), test);
    }

    #[tokio::test(start_paused = true)]
    async fn waiters_for_a_hung_provider_are_bounded_in_time_and_number() {
        let keys = FetchedKeys::new("x".into());
        let files = ReloadHandle::default();
        let stop = CancellationToken::new();
        let test = async {
            let started = Instant::now();
            let waiting = futures::future::join_all((0..MAX_WAITERS * 2).map(|_| async {
                let is_known = keys.refresh().await.is_some();
                (is_known, started.elapsed())
            }));
            let waited = waiting.await;
            assert!(waited.iter().all(|(is_known, _)| !is_known));
            assert_eq!(waited.iter().filter(|(_, waited)| *waited >= WAIT_TIMEOUT).count(), MAX_WAITERS);
            stop.cancel();
        };
        tokio::join!(keys.run(std::future::pending::<Result<Vec<u8>, String>>, &files, &stop), test);
    }
}
