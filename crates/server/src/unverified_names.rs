//! Reports the settings and roles that depend on user names, if a login backend does not verify those.
//!
//! The clients of such a backend count as having no name (`Identity::authorized_user`), so even honest ones lose what their name
//! would select. Start at [`warnings`].

use std::sync::Arc;
use std::time::Duration;

use zwerm_access::{Policy, Role};
use zwerm_broker::Broker;
use zwerm_config::Config;
use zwerm_credentials::backend::{Purpose, Variable};

/// How often a running node looks for a new policy.
const INTERVAL: Duration = Duration::from_secs(1);
/// The number of places that a warning names.
const MAX_SHOWN: usize = 10;

/// A login request or query without `${username}`.
struct BlindLogin {
    /// Its configuration key.
    key: &'static str,
    /// The keys that use the user names of its clients.
    dependents: Vec<String>,
}

/// Returns a warning for each login that ignores user names on which the configuration or the policy depends.
pub(crate) fn warnings(config: &Config, policy: &Policy) -> Vec<String> {
    blind_logins(config).iter().filter_map(|login| login.warning(policy)).collect()
}

/// Returns a task that logs the [`warnings`] at once, and again whenever the cluster's roles change them.
pub(crate) fn watch(config: &Config, broker: &Broker) -> impl Future<Output = ()> + Send + use<> {
    let logins = blind_logins(config);
    let broker = broker.clone();
    async move {
        if logins.is_empty() {
            return;
        }
        let mut checked_version = None;
        let mut logged = Vec::new();
        loop {
            let control = &broker.node().control;
            let version = Some(control.access_version());
            if checked_version != version {
                checked_version = version;
                let policy = Arc::clone(&control.access().policy);
                let current: Vec<_> = logins.iter().filter_map(|login| login.warning(&policy)).collect();
                current
                    .iter()
                    .filter(|warning| !logged.contains(*warning))
                    .for_each(|warning| tracing::warn!("{warning}"));
                logged = current;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

fn blind_logins(config: &Config) -> Vec<BlindLogin> {
    let (http, postgres) = (&config.auth.http, &config.auth.postgres);
    // Each returns whether a request or query has the name, or `None` if it is not configured.
    let in_request = |purpose| Some(http.request(purpose).ok()??.uses(&Variable::Username));
    let in_query = |purpose| Some(postgres.query(purpose).ok()??.parameters.contains(&Variable::Username));
    let authorizers = [
        ("auth.postgres.superuser_query", in_query(Purpose::Superuser), &postgres.listeners),
        ("auth.postgres.acl_query", in_query(Purpose::AclRows), &postgres.listeners),
        ("auth.http.superuser_url", in_request(Purpose::Superuser), &http.listeners),
        ("auth.http.acl_url", in_request(Purpose::Topic), &http.listeners),
    ];
    let dependents = |of_login: &[String]| {
        let listeners = || {
            config
                .listeners
                .iter()
                .enumerate()
                .filter(|(_, listener)| includes(of_login, listener.name.as_ref()))
        };
        let mount_points = listeners()
            .filter(|(_, listener)| listener.mount_point.as_deref().is_some_and(has_user_placeholder))
            .map(|(index, _)| format!("listener.{index}.mount_point"));
        let authorizers = authorizers.iter().filter(|(_, has_name, names)| {
            *has_name == Some(true)
                && listeners().any(|(_, listener)| includes(names, listener.name.as_ref()))
        });
        mount_points.chain(authorizers.map(|(key, ..)| (*key).to_owned())).collect::<Vec<_>>()
    };
    let logins = [
        ("auth.postgres.login_query", in_query(Purpose::Login), &postgres.listeners),
        ("auth.http.url", in_request(Purpose::Login), &http.listeners),
    ];
    let blind = logins.into_iter().filter(|(_, has_name, _)| *has_name == Some(false));
    blind.map(|(key, _, listeners)| BlindLogin { key, dependents: dependents(listeners) }).collect()
}

impl BlindLogin {
    fn warning(&self, policy: &Policy) -> Option<String> {
        let roles = policy
            .roles
            .iter()
            .filter_map(|(name, role)| Some(format!("{} of role {name}", dependent_part(role)?)));
        let places: Vec<_> = self.dependents.iter().cloned().chain(roles).collect();
        let more = if places.len() > MAX_SHOWN { " and more" } else { "" };
        (!places.is_empty()).then(|| {
            format!(
                "{}: the login does not verify user names, so its clients count as having none, but the name is used by {}{more}; \
                 a mount point with %u rejects them, and other uses of the name grant nothing; make the login check \
                 ${{username}}, or use the client ID, or a role or attribute from the login, instead of the name",
                self.key,
                places[..places.len().min(MAX_SHOWN)].join(", ")
            )
        })
    }
}

/// Returns the part of a role that depends on the user name, if any does.
fn dependent_part(role: &Role) -> Option<String> {
    if role.mount_point.as_ref().is_some_and(|mount_point| has_user_placeholder(mount_point.as_str())) {
        return Some("mount_point".to_owned());
    }
    let index = role.rules.iter().position(|rule| rule.uses_user_name())?;
    Some(format!("rule {}", index + 1))
}

/// `%%` stands for a percent sign.
fn has_user_placeholder(template: &str) -> bool {
    template.split("%%").any(|part| part.contains("%u"))
}

/// An empty list of a backend's listeners means all.
fn includes(names: &[String], listener: Option<&String>) -> bool {
    names.is_empty() || listener.is_some_and(|name| names.contains(name))
}
