//! Turns `[http.sso]` into the HTTP server's verifier of ID tokens, and keeps its keys up to date. Start at [`load`].

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;
use zwerm_admin::{IdTokenError, IdTokens, Person, SingleSignOn};
use zwerm_api_types::ApiRole;
use zwerm_authn::{IdTokenClaims, IdTokenDenial, IdTokenSettings, IdTokenVerifier, KeySource};
use zwerm_config::Config;
use zwerm_transport::{ReloadHandle, watch};

use crate::token_keys::{KeyFetcher, KeySettings, public_keys, validation};

const KEY_SETTINGS: KeySettings = KeySettings { keys: "http.sso.keys", ca: "http.sso.ca" };

/// The polling interval for a key file.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Creates the settings for a checked configuration, and reads the key file. Returns `None` without single sign-on.
///
/// # Errors
/// Fails if the file cannot be used.
pub(crate) fn load(config: &Config) -> anyhow::Result<Option<(SingleSignOn, KeySource)>> {
    let sso = &config.http.sso;
    let (Some(keys), Some(issuer)) = (&sso.keys, &sso.issuer) else { return Ok(None) };
    let keys = public_keys(KEY_SETTINGS, keys).context(KEY_SETTINGS.keys)?;
    let jwt = &config.auth.jwt;
    let clients = validation(jwt, &jwt.issuer.0);
    let shares_issuer = !jwt.keys.0.is_empty() && clients.accepts_issuer(Some(issuer));
    let settings = IdTokenSettings {
        issuer: issuer.clone(),
        audiences: sso.audience.0.clone(),
        user: sso.user.clone(),
        groups: sso.groups.clone(),
        client_audience: shares_issuer.then_some(clients.audience),
    };
    // A group that is listed twice keeps the later, higher role.
    let lists = [
        (&sso.read_groups, ApiRole::Read),
        (&sso.operate_groups, ApiRole::Operate),
        (&sso.admin_groups, ApiRole::Admin),
    ];
    let roles =
        lists.into_iter().flat_map(|(list, role)| list.0.iter().map(move |group| (group.clone(), role)));
    let tokens = Arc::new(Verifier(IdTokenVerifier::new(settings, &keys)));
    Ok(Some((SingleSignOn { tokens, roles: roles.collect(), logout_url: sso.logout_url.clone() }, keys)))
}

/// Reloads or downloads the keys until `stop` is cancelled. `ca` is the file from `http.sso.ca`.
pub(crate) fn refresh_keys(
    keys: KeySource,
    ca: Option<&Path>,
    files: ReloadHandle,
    stop: CancellationToken,
) -> impl Future<Output = ()> + use<> {
    let fetcher = KeyFetcher::for_sources(KEY_SETTINGS, [&keys], ca);
    async move {
        if let KeySource::File(file) = keys {
            watch(file, POLL_INTERVAL, files, stop).await;
        } else if let Some(fetcher) = fetcher {
            fetcher.run(files, stop).await;
        }
    }
}

#[derive(Debug)]
struct Verifier(IdTokenVerifier);

impl IdTokens for Verifier {
    fn verify<'a>(&'a self, token: &'a [u8], now_ms: u64) -> BoxFuture<'a, Result<Person, IdTokenError>> {
        Box::pin(async move {
            match self.0.verify(token, now_ms / 1000).await {
                Ok(IdTokenClaims { user, groups, until_s }) => {
                    Ok(Person { name: user, groups, expires_ms: until_s.saturating_mul(1000) })
                }
                Err(denial @ (IdTokenDenial::NoKeys | IdTokenDenial::Busy)) => {
                    Err(IdTokenError::Unavailable(denial.to_string()))
                }
                Err(denial) => Err(IdTokenError::Invalid(denial.to_string())),
            }
        })
    }
}
