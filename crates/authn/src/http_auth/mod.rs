//! The HTTP authentication backend: a service that authenticates a client and returns its permissions, once per
//! CONNECT.
//!
//! Responses are cached, including denials, because rejected devices retry at once. Without a valid response, the
//! client is rejected. A [`AuthTransport`] implementation sends the requests. Start at [`AuthBackend::authenticate`].

mod cache;
mod decision;

use std::fmt;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};
use tracing::{error, info};

use self::cache::ResponseCache;
pub(crate) use self::decision::AuthDecision;
pub use self::decision::ServiceResponse;

/// The maximum number of concurrent requests. Others are queued.
const MAX_CONCURRENT_REQUESTS: usize = 64;

/// How long a request may be queued.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

/// The HTTP transport to the service.
pub trait AuthTransport: fmt::Debug + Send + Sync {
    /// Posts a JSON body and returns the response, whatever its status, or the reason why none arrived in time.
    fn post(&self, request: Vec<u8>) -> BoxFuture<'_, Result<ServiceResponse, String>>;
}

/// The request body, with the field names that EMQX uses.
#[derive(Debug, Serialize)]
pub(crate) struct AuthRequest<'a> {
    pub(crate) username: &'a str,
    pub(crate) password: &'a str,
    /// Empty if the server will assign the client ID.
    pub(crate) clientid: &'a str,
    pub(crate) peerhost: Option<IpAddr>,
    pub(crate) cert_common_name: Option<&'a str>,
}

/// The backend's client, with its response cache.
#[derive(Debug)]
pub struct AuthBackend {
    transport: Box<dyn AuthTransport>,
    permits: Semaphore,
    cache: Mutex<ResponseCache>,
    /// Whether the last request failed. An outage is logged only once.
    is_down: AtomicBool,
    /// Whether the log has explained that a 4xx status counts as a failed login.
    logged_client_error: AtomicBool,
}

impl AuthBackend {
    /// Creates a client that caches responses for `keep`. Zero disables the cache.
    #[must_use]
    pub fn new(transport: Box<dyn AuthTransport>, ttl: Duration) -> Self {
        let cache = Mutex::new(ResponseCache::new(ttl, rand::random()));
        let is_down = AtomicBool::new(false);
        let logged_client_error = AtomicBool::new(false);
        Self {
            transport,
            permits: Semaphore::new(MAX_CONCURRENT_REQUESTS),
            cache,
            is_down,
            logged_client_error,
        }
    }

    /// Acquires a request permit, or returns `None` on timeout. During an outage it fails instead of queuing, so that
    /// waiting logins do not delay clients that do not need the backend.
    async fn acquire(&self) -> Option<SemaphorePermit<'_>> {
        if let Ok(permit) = self.permits.try_acquire() {
            return Some(permit);
        }
        let is_up = || !self.is_down.load(Ordering::Relaxed);
        let permit = if is_up() {
            timeout(QUEUE_TIMEOUT, self.permits.acquire()).await.ok()?.ok()?
        } else {
            return None;
        };
        is_up().then_some(permit)
    }

    /// Interprets a response. A wrong URL or token also causes a 4xx status, so the first one is logged.
    fn interpret(&self, response: &ServiceResponse) -> Result<AuthDecision, String> {
        let answer = AuthDecision::from_response(response)?;
        if response.status >= 400 && !self.logged_client_error.swap(true, Ordering::Relaxed) {
            info!(
                status = response.status,
                "auth.http: a 4xx status counts as a failed login; if all logins fail, check auth.http.url and auth.http.token_file"
            );
        }
        Ok(answer)
    }

    /// Returns the service's decision about a client, or `None` if there is no valid one. `now_s` is the Unix time in
    /// seconds.
    pub(crate) async fn authenticate(&self, request: &AuthRequest<'_>, now_s: u64) -> Option<AuthDecision> {
        let request = serde_json::to_vec(request).ok()?;
        let key = self.cache.lock().key(&request);
        let cached = self.cache.lock().get(&key, Instant::now());
        if let Some(answer) = cached.filter(|answer| !answer.is_expired(now_s)) {
            return Some(answer);
        }
        let _permit = self.acquire().await?;
        let answer = self.transport.post(request).await.and_then(|response| self.interpret(&response));
        let was_down = self.is_down.swap(answer.is_err(), Ordering::Relaxed);
        match answer {
            Ok(answer) => {
                if was_down {
                    info!("the auth.http backend has recovered");
                }
                self.cache.lock().keep(key, answer.clone(), Instant::now());
                Some(answer)
            }
            Err(problem) => {
                if !was_down {
                    error!("auth.http: {problem}; clients that depend on this backend are rejected");
                }
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;

    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    /// A backend that takes two seconds and allows everyone, unless it hangs.
    #[derive(Debug, Clone, Default)]
    struct Slow {
        hangs: Arc<AtomicBool>,
        requests: Arc<AtomicUsize>,
    }

    impl AuthTransport for Slow {
        fn post(&self, _: Vec<u8>) -> BoxFuture<'_, Result<ServiceResponse, String>> {
            self.requests.fetch_add(1, Ordering::Relaxed);
            Box::pin(async {
                sleep(Duration::from_secs(2)).await;
                let hangs = self.hangs.load(Ordering::Relaxed);
                if hangs {
                    Err("there was no answer".to_owned())
                } else {
                    Ok(ServiceResponse { status: 204, content_type: None, body: Vec::new() })
                }
            })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn requests_fail_fast_while_the_backend_is_down() {
        let slow = Slow::default();
        let service = AuthBackend::new(Box::new(slow.clone()), Duration::ZERO);
        let ask = async || {
            let request = AuthRequest {
                username: "a",
                password: "b",
                clientid: "",
                peerhost: None,
                cert_common_name: None,
            };
            service.authenticate(&request, 0).await.is_some()
        };
        let started = Instant::now();
        let some = join_all((0..2 * MAX_CONCURRENT_REQUESTS).map(|_| ask())).await;
        assert!(some.iter().all(|answered| *answered));
        assert_eq!(started.elapsed().as_secs(), 4, "two batches run in sequence");

        slow.hangs.store(true, Ordering::Relaxed);
        slow.requests.store(0, Ordering::Relaxed);
        let started = Instant::now();
        let many = join_all((0..20 * MAX_CONCURRENT_REQUESTS).map(|_| ask())).await;
        assert!(many.iter().all(|answered| !answered));
        assert_eq!(
            (started.elapsed().as_secs(), slow.requests.load(Ordering::Relaxed)),
            (2, MAX_CONCURRENT_REQUESTS)
        );
        slow.hangs.store(false, Ordering::Relaxed);
        assert!(ask().await, "the backend is queried again");
    }
}
