//! How requests travel: the TLS files, the proxy and the timeout.
//!
//! Start at [`Transport::open`].

use std::time::Duration;

use bytes::Bytes;
use reqwest::Client;
use reqwest::header::HeaderMap;
use url::Url;
use zwerm_connector::{Failure, Invalid, SecretFile, Secrets, SendError, TlsFiles};
use zwerm_http_client::{HttpError, proxied_client, send_for_status};

use crate::reply::Reply;
use crate::settings;
use crate::target::{origin, parse_origin};

/// The largest response body that is read. The message IDs of a full Pub/Sub batch take about 25 KB.
const MAX_RESPONSE_BYTES: usize = 256 << 10;

/// The settings `ca`, `cert`, `key`, `proxy` and `timeout_s`.
#[derive(Debug)]
pub(crate) struct Transport {
    tls: TlsFiles,
    proxy: Option<Url>,
    timeout: Duration,
}

impl Transport {
    pub(crate) fn new(tls: TlsFiles, proxy: Option<&str>, timeout_s: Option<u32>) -> Result<Self, Invalid> {
        let proxy = proxy.map(|text| parse_origin("proxy", text)).transpose()?;
        Ok(Self { tls, proxy, timeout: settings::timeout(timeout_s)? })
    }

    pub(crate) fn files(&self) -> Vec<SecretFile> {
        self.tls.files()
    }

    /// Creates a client for requests to the server of `url`. It connects when it is first used.
    pub(crate) async fn open(&self, secrets: &Secrets, url: &Url) -> Result<Http, Failure> {
        let uses_tls = self.proxy.iter().chain([url]).any(|url| url.scheme() == "https");
        if !uses_tls && !self.files().is_empty() {
            let problem = format!("TLS files are set, but {} does not use TLS; use https", origin(url));
            return Err(Failure::configuration(problem));
        }
        let tls = if uses_tls { Some(self.tls.load(secrets).await?) } else { None };
        let client = proxied_client(tls, self.proxy.as_ref())
            .map_err(|error| Failure::configuration(format!("failed to create an HTTP client: {error}")))?;
        let server = match &self.proxy {
            Some(proxy) => format!("{} (through {})", origin(url), origin(proxy)),
            None => origin(url),
        };
        Ok(Http { client, timeout: self.timeout, server })
    }
}

/// A connection pool for one server.
pub(crate) struct Http {
    client: Client,
    timeout: Duration,
    /// How the server is named in errors.
    pub(crate) server: String,
}

impl Http {
    /// Sends a request, and fails only if there is no response.
    pub(crate) async fn post(&self, url: &Url, headers: HeaderMap, body: Bytes) -> Result<Reply, SendError> {
        let request = self.client.post(url.clone()).headers(headers).body(body);
        match send_for_status(request, MAX_RESPONSE_BYTES, self.timeout).await {
            Ok((status, headers, body)) => Ok(Reply::new(status, &headers, body.unwrap_or_default())),
            Err(HttpError::Certificate(cause)) => Err(Failure::configuration(format!(
                "{}: TLS failed: {cause}; check ca and the host name",
                self.server
            ))
            .into()),
            Err(error) => {
                let failure = Failure::temporary(format!("{}: {error}", self.server));
                Err(if matches!(error, HttpError::Timeout(_)) {
                    SendError::TimedOut(failure)
                } else {
                    failure.into()
                })
            }
        }
    }
}
