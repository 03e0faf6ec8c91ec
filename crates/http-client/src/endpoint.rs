//! A third-party HTTP service that the configuration names, such as a JWKS URL or an authentication service.
//!
//! Start at [`Endpoint::send`].

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use reqwest::header::{ACCEPT, HeaderMap};
use reqwest::{Client, Method, RequestBuilder, StatusCode};
use zwerm_transport::Trust;

use super::client::{HttpError, client, pooled_and_unpooled, read_response, trusted_roots, with_timeout};

/// The largest response body, in bytes.
pub(super) const MAX_RESPONSE: usize = 256 << 10;

/// An `http://` or `https://` URL without credentials, which would end up in logs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Url(pub(super) reqwest::Url);

impl Url {
    /// # Errors
    /// Fails if the text is not such a URL.
    pub fn parse(text: &str) -> Result<Self, String> {
        let url = reqwest::Url::parse(text).ok().filter(|url| {
            // The parser would repair "https:/path" and "https:///path" by making the path the host.
            let has_host = text.split_once("://").is_some_and(|(_, rest)| !rest.starts_with('/'));
            let has_credentials = !url.username().is_empty() || url.password().is_some();
            matches!(url.scheme(), "http" | "https") && has_host && !has_credentials
        });
        url.map(Self).ok_or_else(|| {
            format!("invalid URL {text:?}: expected one such as \"https://id.example.org/certs\", without credentials")
        })
    }

    /// Returns whether the scheme is `https`.
    pub fn has_tls(&self) -> bool {
        self.0.scheme() == "https"
    }

    /// Creates a client for this URL. The certificate authorities are loaded only if it uses TLS.
    pub(super) fn client(&self, ca_setting: &'static str, ca_file: Option<&Path>) -> anyhow::Result<Client> {
        client(self.roots(ca_setting, ca_file)?)
    }

    fn roots(&self, ca_setting: &'static str, ca_file: Option<&Path>) -> anyhow::Result<Trust> {
        if self.has_tls() { trusted_roots(ca_setting, ca_file) } else { Ok(Trust::default()) }
    }
}

/// A URL with its connection pool.
#[derive(Debug)]
pub struct Endpoint {
    url: Url,
    client: Client,
    /// The client for retries, because the pool may hold more connections that the server has closed.
    unpooled: Client,
    timeout: Duration,
}

impl Endpoint {
    /// Trusts the certificate authorities in `ca_file`, which the key `ca_setting` names, or else those of the system. `timeout`
    /// applies to each request as a whole.
    ///
    /// # Errors
    /// Fails if the URL uses TLS and the authorities cannot be loaded.
    pub fn new(
        url: Url,
        ca_setting: &'static str,
        ca_file: Option<&Path>,
        timeout: Duration,
    ) -> anyhow::Result<Self> {
        let [client, unpooled] = pooled_and_unpooled(url.roots(ca_setting, ca_file)?)?;
        Ok(Self { url, client, unpooled, timeout })
    }

    /// Starts a request, to be passed to [`send`](Self::send) or [`fetch`](Self::fetch).
    pub fn request(&self, method: Method) -> RequestBuilder {
        self.request_to(method, self.url.0.as_str())
    }

    /// Like [`request`](Self::request), for another URL of the same service.
    pub fn request_to(&self, method: Method, url: &str) -> RequestBuilder {
        self.client.request(method, url).header(ACCEPT, "application/json, */*")
    }

    /// Sends a request and returns the status, the headers and the body. The request must be safe to repeat: a server
    /// may close a pooled connection just as it is reused, so a request that breaks before any response is sent once
    /// more, on a new connection.
    ///
    /// # Errors
    /// See [`HttpError`]. An HTTP error status is not treated as an error.
    pub async fn send(&self, request: RequestBuilder) -> Result<(StatusCode, HeaderMap, Bytes), HttpError> {
        let retry = request.try_clone();
        with_timeout(self.timeout, async {
            let response = match (request.send().await, retry) {
                (Err(error), Some(retry)) if !error.is_connect() => {
                    self.unpooled.execute(retry.build()?).await
                }
                (response, _) => response,
            }?;
            let headers = response.headers().clone();
            let (status, body) = read_response(response, MAX_RESPONSE).await?;
            Ok::<_, HttpError>((status, headers, body))
        })
        .await
    }

    /// Like [`send`](Self::send), but requires the status 200.
    ///
    /// # Errors
    /// Returns a description of the failure for the log.
    pub async fn fetch(&self, request: RequestBuilder) -> Result<Vec<u8>, String> {
        match self.send(request).await.map_err(|error| error.to_string())? {
            (StatusCode::OK, _, body) => Ok(body.into()),
            (status, ..) if status.is_redirection() => {
                Err(format!("the status is {status}; redirects are not followed, so configure the final URL"))
            }
            (status, ..) => Err(format!("the status is {status}")),
        }
    }
}
