//! Creates the authentication backends that the configuration names.

use zwerm_authn::Backends;
use zwerm_config::AuthConfig;

/// Creates the backends without contacting them.
///
/// # Errors
/// Fails if a URL or a file is unusable.
pub(crate) fn from_config(config: &AuthConfig) -> anyhow::Result<Backends> {
    anyhow::ensure!(
        cfg!(feature = "postgres") || config.postgres.url.is_none(),
        "auth.postgres.url: this build has no PostgreSQL support; build zwerm with the feature postgres"
    );
    Ok(Backends {
        http: crate::http_auth::backend(&config.http)?,
        #[cfg(feature = "postgres")]
        postgres: crate::postgres_auth::backend(&config.postgres)?,
        #[cfg(not(feature = "postgres"))]
        postgres: None,
    })
}
