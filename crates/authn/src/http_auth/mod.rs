//! The HTTP backend: a service that authenticates clients, authorizes their topics, or both.
//!
//! Login responses are cached, including denials, because rejected devices retry at once. Without a valid response, the
//! client is rejected. An [`AuthTransport`] sends the requests. Start at [`AuthBackend::authenticate`] and
//! [`ClientService`].

mod authorization;
mod cache;
mod decision;

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::info;
use zwerm_auth::backend::{Request, RequestTemplate, ResponseMode};

pub(crate) use self::authorization::ClientService;
use self::cache::ResponseCache;
pub use self::decision::ServiceResponse;
pub(crate) use self::decision::{AuthDecision, is_true};
use crate::client_values::ClientValues;
use crate::monitor::{BackendError, BackendStatus, Monitor};

/// The maximum number of concurrent requests for logins, and likewise for topics. Others are queued.
const MAX_CONCURRENT_REQUESTS: usize = 64;

/// The HTTP transport to the service.
pub trait AuthTransport: fmt::Debug + Send + Sync {
    /// Sends a request and returns the response, whatever its status, or the reason why none arrived in time.
    fn send(&self, request: Request) -> BoxFuture<'_, Result<ServiceResponse, String>>;
}

/// The requests to the service, and how its responses are used.
#[derive(Debug, Clone, Default)]
pub struct HttpSettings {
    /// The request that authenticates a client.
    pub login: Option<RequestTemplate>,
    /// The request that reports whether a user may do everything.
    pub superuser: Option<RequestTemplate>,
    /// The request that authorizes an operation.
    pub acl: Option<RequestTemplate>,
    /// How the service reports its decisions.
    pub response: ResponseMode,
    /// The names of the listeners that use the service. An empty list means all.
    pub listeners: Vec<String>,
    /// How long the response to a login is cached. Zero disables the cache.
    pub cache_ttl: Duration,
    /// How long the broker caches a decision about a topic.
    pub acl_cache_ttl: Duration,
    /// How many of those it caches per client.
    pub acl_cache_size: usize,
    /// How long a packet waits while the service fails.
    pub acl_wait: Duration,
}

/// The backend's client, with its login cache.
#[derive(Debug)]
pub struct AuthBackend {
    transport: Box<dyn AuthTransport>,
    pub(crate) settings: HttpSettings,
    logins: Monitor,
    topics: Monitor,
    cache: Mutex<ResponseCache>,
    /// Whether the log has explained that a 4xx status counts as a failed login.
    logged_client_error: AtomicBool,
}

impl AuthBackend {
    /// Creates a client with an empty cache.
    #[must_use]
    pub fn new(transport: Box<dyn AuthTransport>, settings: HttpSettings) -> Self {
        Self {
            transport,
            logins: Monitor::new("http", "auth.http", MAX_CONCURRENT_REQUESTS),
            topics: Monitor::new("http_acl", "auth.http", MAX_CONCURRENT_REQUESTS),
            cache: Mutex::new(ResponseCache::new(settings.cache_ttl, rand::random())),
            logged_client_error: AtomicBool::new(false),
            settings,
        }
    }

    pub(crate) fn has_login(&self) -> bool {
        self.settings.login.is_some()
    }

    pub(crate) fn authorizes(&self) -> bool {
        self.settings.acl.is_some() || self.settings.superuser.is_some()
    }

    pub(crate) fn status(&self) -> impl Iterator<Item = BackendStatus> {
        let logins = self.has_login().then(|| self.logins.status());
        logins.into_iter().chain(self.authorizes().then(|| self.topics.status()))
    }

    /// Empties the login cache. The new salt also makes the keys of responses in flight useless.
    pub(crate) fn clear_cache(&self) {
        *self.cache.lock() = ResponseCache::new(self.settings.cache_ttl, rand::random());
    }

    /// Interprets a response. A wrong URL or token also causes a 4xx status, so the first one is logged.
    fn interpret(&self, response: &ServiceResponse) -> Result<AuthDecision, String> {
        let answer = AuthDecision::from_response(response, self.settings.response)?;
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
    pub(crate) async fn authenticate(&self, client: &ClientValues, now_s: u64) -> Option<AuthDecision> {
        let request = self.settings.login.as_ref()?.render(&|variable| client.get(variable));
        let Some(request) = request else { return Some(AuthDecision::Deny) };
        let content = serde_json::to_vec(&(&request.url, &request.headers, &request.body)).ok()?;
        let key = self.cache.lock().key(&content);
        let cached = self.cache.lock().get(&key, Instant::now());
        if let Some(answer) = cached.filter(|answer| !answer.is_expired(now_s)) {
            return Some(answer);
        }
        let exchange = async {
            let response = self.transport.send(request).await.map_err(BackendError::Unavailable)?;
            self.interpret(&response).map_err(BackendError::InvalidResponse)
        };
        let answer = self.logins.call("url", &client.username, exchange).await.ok()?;
        self.cache.lock().keep(key, answer.clone(), Instant::now());
        Some(answer)
    }
}
