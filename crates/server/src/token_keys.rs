//! Turns `[auth.jwt]` into the gateway's token verifier, and downloads the keys that come from URLs.
//!
//! The gateway decides when keys are fetched and what happens to the response. Start at [`tokens`].

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures::future::join_all;
use reqwest::Method;
use tokio_util::sync::CancellationToken;
use tracing::warn;
use zwerm_authn::FetchedKeys;
use zwerm_authn::KeyFile;
use zwerm_authn::KeySource;
use zwerm_authn::Tokens;
use zwerm_config::ANY_AUDIENCE;
use zwerm_config::JwtConfig;
use zwerm_config::jwks_url;
use zwerm_credentials::token::{Audience, JwtValidation};
use zwerm_http_client::Endpoint;
use zwerm_http_client::Url;
use zwerm_runtime::external;
use zwerm_transport::ReloadHandle;

/// The time limit for one download.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The names of the configuration keys of a key source, for messages.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeySettings {
    pub(crate) keys: &'static str,
    pub(crate) ca: &'static str,
}

const JWT: KeySettings = KeySettings { keys: "auth.jwt.keys", ca: "auth.jwt.ca" };

/// Creates the verifier for a checked configuration, and reads the key files. Returns `None` if tokens are not configured.
///
/// # Errors
/// Fails if a file cannot be used.
pub(crate) fn tokens(config: &JwtConfig) -> anyhow::Result<Option<Arc<Tokens>>> {
    let public = config.keys.0.iter().map(|keys| public_keys(JWT, keys).context(JWT.keys));
    let secret = config.secret_file.iter().map(|file| key_file(file, true).context("auth.jwt.secret_file"));
    let sources = public.chain(secret).collect::<anyhow::Result<Vec<_>>>()?;
    // Each of several sources is trusted only for the issuer at the same position.
    let issuers: Vec<&[String]> = match sources.len() {
        1 => vec![&config.issuer.0],
        _ => config.issuer.0.chunks(1).collect(),
    };
    let mut providers = issuers.into_iter().map(|issuers| validation(config, issuers)).zip(sources);
    let Some((terms, keys)) = providers.next() else { return Ok(None) };
    if terms.audience == Audience::Any {
        warn!("auth.jwt.audience is \"*\": tokens that were issued for other services are accepted too");
    }
    let tokens =
        providers.fold(Tokens::new(terms, keys), |tokens, (terms, keys)| tokens.with_provider(terms, keys));
    Ok(Some(Arc::new(tokens)))
}

pub(crate) fn public_keys(settings: KeySettings, keys: &str) -> anyhow::Result<KeySource> {
    match jwks_url(keys).map_err(anyhow::Error::msg)? {
        Some(_) => Ok(KeySource::Fetched(Arc::new(FetchedKeys::for_setting(settings.keys, keys.to_owned())))),
        None => key_file(Path::new(keys), false),
    }
}

fn key_file(file: &Path, is_secret: bool) -> anyhow::Result<KeySource> {
    Ok(KeySource::File(Arc::new(KeyFile::load(file, is_secret)?)))
}

pub(crate) fn validation(config: &JwtConfig, issuers: &[String]) -> JwtValidation {
    let audience = if config.audience.0 == [ANY_AUDIENCE] {
        Audience::Any
    } else {
        let claim = config.audience_claim.as_deref().unwrap_or("aud").to_owned();
        Audience::OneOf { claim, values: config.audience.0.clone() }
    };
    JwtValidation {
        audience,
        issuers: issuers.to_vec(),
        user: config.user.clone(),
        roles: config.roles.clone(),
        role_prefix: config.role_prefix.clone().unwrap_or_default(),
        rules: config.rules.clone(),
    }
}

/// Keeps the keys that come from URLs up to date.
#[derive(Debug)]
pub(crate) struct KeyFetcher {
    settings: KeySettings,
    sources: Vec<(Arc<FetchedKeys>, Url)>,
    ca: Option<PathBuf>,
}

impl KeyFetcher {
    /// Returns `None` if there is nothing to fetch.
    pub(crate) fn new(config: &JwtConfig, tokens: Option<&Arc<Tokens>>) -> Option<Self> {
        Self::for_sources(JWT, tokens?.key_sources(), config.ca.as_deref())
    }

    /// Returns `None` if none of the sources is a URL.
    pub(crate) fn for_sources<'a>(
        settings: KeySettings,
        sources: impl IntoIterator<Item = &'a KeySource>,
        ca: Option<&Path>,
    ) -> Option<Self> {
        let fetched = sources.into_iter().filter_map(|source| match source {
            KeySource::Fetched(keys) => Some((Arc::clone(keys), Url::parse(keys.url()).ok()?)),
            KeySource::File(_) => None,
        });
        let sources: Vec<_> = fetched.collect();
        if sources.iter().any(|(_, url)| !url.has_tls()) {
            warn!(
                "{} is fetched without TLS, so anyone on the network path can forge logins; use https://",
                settings.keys
            );
        }
        (!sources.is_empty()).then(|| Self { settings, sources, ca: ca.map(Path::to_owned) })
    }

    /// Runs until `stop` is cancelled.
    pub(crate) async fn run(self, files: ReloadHandle, stop: CancellationToken) {
        join_all(self.sources.iter().map(|(keys, url)| keys.run(|| self.fetch(url), &files, &stop))).await;
    }

    /// Creates a client each time, because downloads are rare and the CA file may have changed.
    async fn fetch(&self, url: &Url) -> Result<Vec<u8>, String> {
        let (url, ca, settings) = (url.clone(), self.ca.clone(), self.settings);
        let create = move || Endpoint::new(url, settings.ca, ca.as_deref(), TIMEOUT);
        let endpoint = external::read(format!("the CA certificates for {}", settings.keys), create).await;
        let endpoint = endpoint.map_err(|error| format!("failed to read the CA certificates: {error}"))?;
        let endpoint = endpoint.map_err(|error| format!("{error:#}"))?;
        endpoint.fetch(endpoint.request(Method::GET)).await
    }
}
