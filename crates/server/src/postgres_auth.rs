//! The transport for the PostgreSQL backend (`auth.postgres`), which uses the connection code of the sink.
//!
//! `zwerm_authn` binds the queries and interprets their results. Start at [`backend`].

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures::future::BoxFuture;
use zwerm_authn::{BackendError, Database, PostgresBackend, PostgresSettings, Row};
use zwerm_config::{AclNoMatch, PostgresAuthConfig};
use zwerm_connector_postgres::{Pool, PoolSettings, QueryError};
use zwerm_credentials::backend::Purpose;
use zwerm_credentials::text;
use zwerm_transport::{ClientIdentity, certificates, private_key};

#[derive(Debug)]
struct PooledDatabase(Pool);

/// Creates the client for the database, or returns `None` if none is configured.
///
/// # Errors
/// Fails if the URL or a file is unusable.
pub(crate) fn backend(config: &PostgresAuthConfig) -> anyhow::Result<Option<Arc<PostgresBackend>>> {
    let Some(url) = config.url.clone() else { return Ok(None) };
    let pool = Pool::new(PoolSettings {
        url,
        password_file: config.password_file.clone(),
        ca: config.ca.clone(),
        cert: config.cert.clone(),
        key: config.key.clone(),
        size: config.pool_size,
        timeout: Duration::from_secs(config.timeout),
    });
    let pool = pool.map_err(anyhow::Error::msg).context("auth.postgres.url")?;
    check_files(config)?;
    config.unbound().for_each(|problem| tracing::warn!("{problem}"));
    let settings = PostgresSettings {
        login: config.query(Purpose::Login)?,
        superuser: config.query(Purpose::Superuser)?,
        acl: config.query(Purpose::AclRows)?,
        format: config.format,
        hash: config.hash,
        denies_unmatched: config.acl_no_match == AclNoMatch::Deny,
        has_strict_wildcards: config.acl_strict_wildcards,
        refresh: Duration::from_secs(config.acl_refresh),
        pool_size: config.pool_size,
        listeners: config.listeners.clone(),
    };
    Ok(Some(Arc::new(PostgresBackend::new(Box::new(PooledDatabase(pool)), settings))))
}

/// The pool reads the files only when it connects, which is too late to report a mistake in the configuration.
fn check_files(config: &PostgresAuthConfig) -> anyhow::Result<()> {
    if let Some(file) = &config.password_file {
        let subject = format!("auth.postgres.password_file: {}", file.display());
        let bytes = std::fs::read(file).with_context(|| format!("{subject} cannot be read"))?;
        let password = text::read(&bytes).with_context(|| format!("{subject} is not UTF-8 text"))?;
        anyhow::ensure!(!password.trim().is_empty(), "{subject} is empty");
    }
    if let Some(file) = &config.ca {
        certificates("auth.postgres.ca", file)?;
    }
    if let (Some(cert), Some(key)) = (&config.cert, &config.key) {
        ClientIdentity::new(
            certificates("auth.postgres.cert", cert)?,
            private_key("auth.postgres.key", key)?,
        )
        .context("cannot use auth.postgres.cert with auth.postgres.key")?;
    }
    Ok(())
}

impl Database for PooledDatabase {
    fn query<'a>(
        &'a self,
        sql: &'a str,
        parameters: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<Row>, BackendError>> {
        Box::pin(async move {
            self.0.query(sql, parameters).await.map_err(|error| match error {
                QueryError::Unavailable(problem) => BackendError::Unavailable(problem),
                QueryError::Data(problem) => BackendError::InvalidData(problem),
                QueryError::Parameter => BackendError::InvalidValue,
            })
        })
    }
}
