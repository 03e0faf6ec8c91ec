//! The outside systems that authenticate and authorize clients, and the listeners that use each. Start at [`Backends`].

use std::sync::Arc;

use zwerm_broker::Broker;

use crate::http_auth::AuthBackend;
use crate::monitor::BackendStatus;
use crate::postgres::PostgresBackend;

/// The backends of a node, which all its listeners share.
#[derive(Debug, Clone, Default)]
pub struct Backends {
    /// The service of `[auth.http]`.
    pub http: Option<Arc<AuthBackend>>,
    /// The database of `[auth.postgres]`.
    pub postgres: Option<Arc<PostgresBackend>>,
}

impl Backends {
    /// Returns the health of each configured backend.
    #[must_use]
    pub fn status(&self) -> Vec<BackendStatus> {
        let postgres = self.postgres.iter().map(|postgres| postgres.status());
        postgres.chain(self.http.iter().flat_map(|http| http.status())).collect()
    }

    /// Keeps the ACL rows of connected clients current until the future is dropped. Without a database, it returns at once.
    pub async fn refresh(self, broker: Broker) {
        if let Some(postgres) = self.postgres {
            postgres.run(&|| broker.review_logins()).await;
        }
    }

    /// Returns whether a backend checks passwords on any listener. No other listener may then accept its names unverified.
    pub(crate) fn verify_names(&self) -> bool {
        self.http.as_deref().is_some_and(AuthBackend::has_login)
            || self.postgres.as_deref().is_some_and(PostgresBackend::has_login)
    }

    pub(crate) fn http_for(&self, listener: Option<&str>) -> Option<&Arc<AuthBackend>> {
        self.http.as_ref().filter(|http| includes(&http.settings.listeners, listener))
    }

    pub(crate) fn postgres_for(&self, listener: Option<&str>) -> Option<&Arc<PostgresBackend>> {
        self.postgres.as_ref().filter(|postgres| includes(&postgres.settings.listeners, listener))
    }

    /// Discards or reloads everything that came from a backend.
    pub(crate) async fn clear_caches(&self, broker: &Broker) -> Result<(), String> {
        if let Some(http) = &self.http {
            http.clear_cache();
        }
        let mut stale = 0;
        if let Some(postgres) = &self.postgres {
            stale = postgres.reload_all().await;
        }
        let unchecked = broker.clear_decisions().await;
        let problems = [
            (stale, "auth.postgres: failed to reload the ACL rows, so the previous ones still apply"),
            (unchecked, "auth.http: failed to authorize existing subscriptions again"),
        ];
        let problems = problems.iter().filter(|(clients, _)| *clients > 0);
        let problems: Vec<_> =
            problems.map(|(clients, text)| format!("{text} (clients: {clients})")).collect();
        if problems.is_empty() {
            Ok(())
        } else {
            Err(problems.join("; ") + "; see the node's log for the cause")
        }
    }
}

fn includes(names: &[String], listener: Option<&str>) -> bool {
    names.is_empty() || names.iter().any(|name| Some(name.as_str()) == listener)
}
