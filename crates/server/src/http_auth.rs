//! The transport for the HTTP backend (`auth.http`).
//!
//! `zwerm_authn` builds the requests and interprets the responses. Start at [`backend`].

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use zwerm_authn::{AuthBackend, AuthTransport, HttpSettings, ServiceResponse};
use zwerm_config::HttpAuthConfig;
use zwerm_credentials::backend::{Method, Purpose, Request};
use zwerm_credentials::text;
use zwerm_http_client::{Endpoint, Url};
use zwerm_runtime::external;

/// The HTTP client for the backend.
#[derive(Debug)]
struct HttpAuthTransport {
    endpoint: Endpoint,
    token_file: Option<TokenFile>,
}

/// The file with the bearer token, which is read for each request.
#[derive(Debug)]
struct TokenFile {
    path: PathBuf,
    pending: Mutex<Option<WeakShared<TokenRead>>>,
}

type TokenRead = BoxFuture<'static, Result<String, String>>;

impl TokenFile {
    fn new(path: PathBuf) -> Self {
        Self { path, pending: Mutex::default() }
    }

    /// Concurrent requests share one read, so that a slow volume does not limit their rate.
    fn read(&self) -> Shared<TokenRead> {
        let mut pending = self.pending.lock();
        let unfinished = pending.as_ref().and_then(WeakShared::upgrade).filter(|read| read.peek().is_none());
        let read = unfinished.unwrap_or_else(|| read_token(self.path.clone()).boxed().shared());
        *pending = read.downgrade();
        read
    }
}

async fn read_token(path: PathBuf) -> Result<String, String> {
    let shown = path.display().to_string();
    let bytes = external::read(&shown, move || std::fs::read(path)).await;
    let bytes =
        bytes.and_then(|bytes| bytes).map_err(|error| format!("auth.http.token_file: {shown}: {error}"))?;
    text::read(&bytes).ok_or_else(|| format!("auth.http.token_file: {shown} is not UTF-8 text"))
}

/// Creates the client for the authentication backend, or returns `None` if none is configured.
///
/// # Errors
/// Fails if the URL or the CA file is invalid.
pub(crate) fn backend(config: &HttpAuthConfig) -> anyhow::Result<Option<Arc<AuthBackend>>> {
    let settings = HttpSettings {
        login: config.request(Purpose::Login)?,
        superuser: config.request(Purpose::Superuser)?,
        acl: config.request(Purpose::Topic)?,
        response: config.response,
        listeners: config.listeners.clone(),
        cache_ttl: Duration::from_secs(config.cache),
        acl_cache_ttl: Duration::from_secs(config.acl_cache),
        acl_cache_size: config.acl_cache_size,
        acl_wait: Duration::from_secs(config.acl_wait),
        acl_deny_statuses: config.acl_deny_statuses.clone(),
    };
    // All requests share one client, which needs the CAs if any of them uses TLS.
    let Some(url) = config.urls().max_by_key(Url::has_tls) else { return Ok(None) };
    if config.login.url.iter().flat_map(|url| Url::parse(url)).any(|url| !url.has_tls()) {
        tracing::warn!(
            "auth.http.url does not use TLS, so client passwords are sent in plaintext; use https://"
        );
    }
    config.unbound().for_each(|problem| tracing::warn!("{problem}"));
    let endpoint =
        Endpoint::new(url, "auth.http.ca", config.ca.as_deref(), Duration::from_secs(config.timeout))?;
    let transport = HttpAuthTransport { endpoint, token_file: config.token_file.clone().map(TokenFile::new) };
    Ok(Some(Arc::new(AuthBackend::new(Box::new(transport), settings))))
}

impl AuthTransport for HttpAuthTransport {
    fn send(
        &self,
        Request { method, url, headers, body }: Request,
    ) -> BoxFuture<'_, Result<ServiceResponse, String>> {
        Box::pin(async move {
            let method = match method {
                Method::Post => reqwest::Method::POST,
                Method::Get => reqwest::Method::GET,
                Method::Put => reqwest::Method::PUT,
            };
            let header = |(name, value): (String, String)| {
                Some((HeaderName::try_from(name).ok()?, HeaderValue::from_bytes(value.as_bytes()).ok()?))
            };
            let headers: HeaderMap =
                headers.into_iter().map(header).collect::<Option<_>>().ok_or("invalid request header")?;
            let mut request = self.endpoint.request_to(method, &url);
            if let Some(file) = &self.token_file {
                let token = file.read().await?;
                request = request.bearer_auth(token.trim());
            }
            let response = self.endpoint.send(request.headers(headers).body(body)).await;
            let (status, headers, body) = response.map_err(|error| error.to_string())?;
            let content_type =
                headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).map(str::to_owned);
            Ok(ServiceResponse { status: status.as_u16(), content_type, body: body.into() })
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn request_is_posted_with_the_token() {
        let dir = tempfile::tempdir().unwrap();
        let token_file = dir.path().join("token");
        std::fs::write(&token_file, "\u{feff}a secret\r\n").unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/mqtt/auth", listener.local_addr().unwrap());
        let endpoint =
            Endpoint::new(Url::parse(&url).unwrap(), "auth.http.ca", None, Duration::from_secs(30)).unwrap();
        let transport = HttpAuthTransport { endpoint, token_file: Some(TokenFile::new(token_file)) };
        let serving = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = String::new();
            while !request.ends_with("{\"a\":1}") {
                request.push(char::from(stream.read_u8().await.unwrap()));
            }
            stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}").await.unwrap();
            request
        };
        let headers =
            vec![("content-type".into(), "application/json".into()), ("x-user".into(), "zoë".into())];
        let request = Request { method: Method::Post, url, headers, body: "{\"a\":1}".into() };
        let (answer, request) = tokio::join!(async { transport.send(request).await.unwrap() }, serving);
        assert_eq!(answer.body, b"{}");
        assert!(request.starts_with("POST /mqtt/auth HTTP/1.1\r\n"), "{request}");
        for line in ["authorization: Bearer a secret\r\n", "content-type: application/json\r\n"] {
            assert!(request.contains(line), "{request}");
        }
    }

    #[tokio::test]
    async fn only_concurrent_requests_share_a_read_of_the_token() {
        let dir = tempfile::tempdir().unwrap();
        let file = TokenFile::new(dir.path().join("token"));
        std::fs::write(&file.path, "old").unwrap();
        let (first, second) = (file.read(), file.read());
        assert_eq!(first.await.unwrap(), "old");
        std::fs::write(&file.path, "new").unwrap();
        assert_eq!(file.read().await.unwrap(), "new");
        assert_eq!(second.await.unwrap(), "old");
    }
}
