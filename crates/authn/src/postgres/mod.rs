//! The PostgreSQL backend: password hashes, superuser flags and ACL rows from the operator's own queries.
//!
//! Results are not cached between logins, so a changed password applies at once. A [`Database`] runs the queries, `columns`
//! interprets their results, and `refresh` reloads the rows of connected clients. Start at [`PostgresBackend::account`].

mod columns;
mod refresh;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use serde_json::{Map, Value};
use zwerm_access::{Action, Effect, Rule};
use zwerm_broker::AclRows;
use zwerm_credentials::HashFormat;
use zwerm_credentials::backend::{Query, QueryFormat, Variable};

use self::columns::Acc;
pub(crate) use self::columns::Account;
pub(crate) use self::refresh::ClientRows;
use self::refresh::Registry;
use crate::client_values::{ClientValues, has_wildcard, identifies_without_name};
use crate::monitor::{BackendError, BackendStatus, Monitor};

const LOGIN: &str = "login_query";
const SUPERUSER: &str = "superuser_query";
const ACL: &str = "acl_query";

/// A row of a result, by column name.
pub type Row = Map<String, Value>;

/// The connections to the database.
pub trait Database: fmt::Debug + Send + Sync {
    /// Runs a query within a timeout. The server converts each parameter from text to the type that the query needs.
    fn query<'a>(
        &'a self,
        sql: &'a str,
        parameters: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<Row>, BackendError>>;
}

/// The queries, and how their results are used.
#[derive(Debug, Clone)]
pub struct PostgresSettings {
    /// The query for a password hash.
    pub login: Option<Query>,
    /// The query that reports whether a user may do everything.
    pub superuser: Option<Query>,
    /// The query for ACL rows.
    pub acl: Option<Query>,
    /// The columns of the results.
    pub format: QueryFormat,
    /// How passwords are stored.
    pub hash: HashFormat,
    /// Whether an operation that no ACL row matches is denied.
    pub denies_unmatched: bool,
    /// Whether one of EMQX's rows that allows `#` excludes the topics that begin with `$`.
    pub has_strict_wildcards: bool,
    /// The interval at which the rows of connected clients are reloaded.
    pub refresh: Duration,
    /// The maximum number of concurrent queries, which is at least 1.
    pub pool_size: usize,
    /// The names of the listeners that use the database. An empty list means all.
    pub listeners: Vec<String>,
}

/// The backend's client.
#[derive(Debug)]
pub struct PostgresBackend {
    database: Box<dyn Database>,
    pub(crate) settings: PostgresSettings,
    monitor: Monitor,
    registry: Registry,
}

/// What a login has established about a client, which determines whether it can be a superuser.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Standing {
    /// It has not proved a user name.
    Unverified,
    /// It has proved its user name.
    Verified,
    /// It logged in with a row that has `is_superuser`.
    Superuser,
}

impl PostgresBackend {
    /// Creates a client. Run [`Backends::refresh`](crate::Backends::refresh) alongside it.
    #[must_use]
    pub fn new(database: Box<dyn Database>, settings: PostgresSettings) -> Self {
        let monitor = Monitor::new("postgres", "auth.postgres", settings.pool_size);
        Self { database, settings, monitor, registry: Registry::default() }
    }

    pub(crate) fn status(&self) -> BackendStatus {
        self.monitor.status()
    }

    pub(crate) fn has_login(&self) -> bool {
        self.settings.login.is_some()
    }

    /// Returns whether every client needs rows, and not only the superusers of the login query.
    pub(crate) fn authorizes(&self) -> bool {
        self.settings.acl.is_some() || self.settings.superuser.is_some()
    }

    pub(crate) fn needs_password(&self) -> bool {
        self.settings.login.as_ref().is_some_and(|query| query.parameters.contains(&Variable::Password))
    }

    /// Returns whether the login query finds an account without a user name.
    pub(crate) fn ignores_user_name(&self) -> bool {
        self.settings
            .login
            .as_ref()
            .is_some_and(|query| identifies_without_name(|variable| query.parameters.contains(variable)))
    }

    /// Returns whether the login query sees the user name of a client for which it finds an account.
    pub(crate) fn verifies_user_name(&self) -> bool {
        self.settings.login.as_ref().is_some_and(|query| query.parameters.contains(&Variable::Username))
    }

    /// Returns the account of a client, or `None` if the database has none.
    pub(crate) async fn account(&self, client: &ClientValues) -> Result<Option<Account>, BackendError> {
        let Some(query) = &self.settings.login else { return Ok(None) };
        let read = async { columns::account(&self.query(query, client, "").await?, &self.settings) };
        or_no_row(self.monitor.call(LOGIN, &client.username, read).await)
    }

    async fn is_superuser(&self, client: &ClientValues, standing: Standing) -> Result<bool, BackendError> {
        let (key, query) = match (standing, &self.settings.login, &self.settings.superuser) {
            (Standing::Superuser, Some(query), _) => (LOGIN, query),
            (Standing::Verified, _, Some(query)) if !self.is_unsafe(client) => (SUPERUSER, query),
            _ => return Ok(false),
        };
        let read =
            async { columns::is_superuser(&self.query(query, client, "").await?, self.settings.format) };
        or_no_row(self.monitor.call(key, &client.username, read).await)
    }

    fn is_unsafe(&self, client: &ClientValues) -> bool {
        self.settings.format == QueryFormat::GoAuth && has_wildcard(&client.username, &client.client_id)
    }

    /// Loads the rows of a client that is not a superuser.
    async fn acl_rows(&self, client: &ClientValues) -> Result<AclRows, BackendError> {
        let Some(query) = &self.settings.acl else { return Ok(AclRows::default()) };
        if self.is_unsafe(client) {
            return Ok(deny_all());
        }
        let user = &client.username;
        let is_final = self.settings.denies_unmatched;
        let skipped =
            |problem: &str| self.monitor.warn("an ACL row that allows access is ignored", user, problem);
        let read = async {
            if self.settings.format == QueryFormat::Emqx {
                let rules = columns::emqx_rules(
                    &self.query(query, client, "").await?,
                    self.settings.has_strict_wildcards,
                    &skipped,
                )?;
                return Ok(AclRows { rules, is_final, readable: None });
            }
            let allow = async |acc| {
                columns::go_auth_rules(
                    &self.query(query, client, &(acc as u8).to_string()).await?,
                    acc,
                    &skipped,
                )
            };
            let readable = allow(Acc::Read).await?;
            let mut rules = allow(Acc::Write).await?;
            rules.extend(allow(Acc::Subscribe).await?);
            Ok(AclRows { rules, is_final, readable: Some(readable) })
        };
        self.monitor.call(ACL, user, read).await
    }

    /// Runs queries with empty values, so that an outage and its end are noticed even if no client connects.
    async fn check_health(&self, only_failing: bool) {
        let PostgresSettings { login, superuser, acl, .. } = &self.settings;
        for (key, query) in [(LOGIN, login), (SUPERUSER, superuser), (ACL, acl)] {
            let Some(query) = query.as_ref().filter(|_| !only_failing || self.monitor.is_unavailable(key))
            else {
                continue;
            };
            let check = async {
                match self.query(query, &ClientValues::default(), "1").await {
                    Err(error @ BackendError::Unavailable(_)) => Err(error),
                    _ => Ok(()),
                }
            };
            // The monitor reports the outcome.
            drop(self.monitor.call_uncounted(key, "", check).await);
        }
    }

    async fn query(&self, query: &Query, client: &ClientValues, acc: &str) -> Result<Vec<Row>, BackendError> {
        let parameters = parameters(query, client, acc);
        let is_login = self.settings.login.as_ref() == Some(query);
        let password = client.password.as_deref().filter(|password| !password.is_empty());
        self.database.query(&query.sql, &parameters).await.map_err(|error| {
            let BackendError::InvalidData(mut text) = error else { return error };
            // The server quotes a value that it cannot convert, which may be the hash.
            if let Some(quote) = text.find('"').filter(|_| is_login) {
                text.replace_range(quote.., "[redacted]");
            }
            BackendError::InvalidData(
                password.into_iter().fold(text, |text, password| text.replace(password, "[redacted]")),
            )
        })
    }
}

fn parameters(query: &Query, client: &ClientValues, acc: &str) -> Vec<String> {
    let value = |variable: &Variable| match variable {
        Variable::Acc => acc.to_owned(),
        Variable::PeerHost => {
            client.address.map(|address| address.to_canonical().to_string()).unwrap_or_default()
        }
        _ => client.get(variable).unwrap_or_default(),
    };
    query.parameters.iter().map(value).collect()
}

/// No row can have a value that its column cannot represent, such as a name that is not a `uuid`.
fn or_no_row<T: Default>(result: Result<T, BackendError>) -> Result<T, BackendError> {
    if matches!(result, Err(BackendError::InvalidValue)) { Ok(T::default()) } else { result }
}

fn deny_all() -> AclRows {
    AclRows { is_final: true, ..AclRows::default() }
}

fn allow_all() -> AclRows {
    AclRows {
        rules: Rule::new(Effect::Allow, Action::All, []).into_iter().map(Arc::new).collect(),
        ..deny_all()
    }
}
