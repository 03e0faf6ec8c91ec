//! EMQX's authenticator chains: which one applies to a listener, which backends it has, and whether it admits
//! anonymous clients.
//!
//! A listener's own chain replaces the global one. Start at [`admits_anonymous`] and [`backends`].

use std::collections::BTreeMap;

use super::super::draft::Draft;
use super::super::report::{Report, Severity};
use super::super::tree::Value;
use super::backends::{AFTER_HTTP, External};
use super::listeners::Listener;
use super::settings::{Profile, enabled};
use super::tables::{SCRAM_USERS, Tables, USERS};
use super::users;

/// Returns the enabled authenticators of a listener in order, or `None` if they are unknown.
pub(super) fn chain<'a>(listener: &Listener<'a>) -> Option<Vec<&'a Value>> {
    let has_own = listener.group == listener.name;
    let list =
        if has_own { listener.get("authentication") } else { listener.settings.hocon.get("authentication") };
    list.map(|list| enabled(list).collect()).or_else(|| listener.settings.is_complete.then(Vec::new))
}

pub(super) fn is_built_in(authenticator: &Value) -> bool {
    authenticator.text_of("backend") == Some("built_in_database")
}

/// Returns whether EMQX certainly admitted clients without credentials. If it did, or if that is uncertain, adds a note
/// to the report.
pub(super) fn admits_anonymous(listener: &Listener<'_>, report: &mut Report) -> bool {
    let settings = listener.settings;
    let has_authenticators = chain(listener).is_some_and(|chain| !chain.is_empty());
    let (is_open, explanation) = if listener.skips_authentication() {
        (true, "Anonymous clients can connect here, as in EMQX, where enable_authn was false.")
    } else if has_authenticators {
        return false;
    } else if !settings.is_complete {
        (
            false,
            "Anonymous clients are rejected here, because authentication may be configured in a file or variable that the import \
             has not seen. If EMQX admitted them, add --complete, or set allow_anonymous = true in zwerm.toml.",
        )
    } else if settings.profile == Some(Profile::Hardened) {
        (false, "Clients are rejected here, as in EMQX, whose hardened profile requires an authenticator.")
    } else if listener.text("enable_authn").is_some_and(|mode| mode != "true") {
        (
            false,
            "EMQX required a user name here, but no password. zwerm requires both: add users with `zwerm ctl user add`.",
        )
    } else if settings.has_hooks() {
        (
            false,
            "Anonymous clients are rejected here, because an ExHook server or a plugin may have authenticated clients. If none did, \
             set allow_anonymous = true in zwerm.toml.",
        )
    } else {
        (
            true,
            "Anonymous clients can connect here, as in EMQX, which had no authentication for this listener.",
        )
    };
    listener.note(Severity::Access, explanation, report);
    is_open
}

/// Imports the PostgreSQL and HTTP authenticators, and reports each authenticator whose clients are rejected.
///
/// A rejection is final in EMQX, so no backend is imported after an authenticator whose rejections zwerm cannot repeat.
pub(super) fn backends(
    listeners: &[&Listener<'_>],
    tables: &Tables,
    policy: &Draft,
    report: &mut Report,
) -> External {
    let mut groups = BTreeMap::new();
    for listener in listeners.iter().filter(|listener| !listener.skips_authentication()) {
        groups.entry(&listener.group).or_insert((listener, Vec::new())).1.push(listener.name.clone());
    }
    let mut external = External::default();
    for (group, (listener, names)) in groups {
        let settings = listener.settings;
        let mut obstacle = None;
        for authenticator in chain(listener).unwrap_or_default() {
            let mechanism = authenticator.text_of("mechanism").unwrap_or_default();
            let backend = authenticator.text_of("backend").unwrap_or_default();
            let mut explanation = missing_users(mechanism, backend, tables).map(str::to_owned);
            let is_reproduced = match (mechanism, backend) {
                ("password_based", "postgresql" | "http") => {
                    let added = match obstacle {
                        Some(reason) => Err(String::from(reason)),
                        None => external.add_login(authenticator, &names, settings, report),
                    };
                    explanation = added.err().map(|reason| {
                        format!(
                            "These clients are rejected. The authenticator is not imported, because {reason}."
                        )
                    });
                    explanation.is_none()
                }
                ("password_based", "built_in_database") => {
                    authenticator.text_of("user_id_type") != Some("clientid")
                        && users::has_all(group, tables, policy)
                }
                // These pass on credentials that are not of their kind.
                _ => matches!(mechanism, "scram" | "jwt" | "gssapi"),
            };
            if !is_reproduced {
                obstacle = Some("an earlier one, which is not fully imported, may have rejected its clients");
            } else if (mechanism, backend) == ("password_based", "http") {
                obstacle = Some(AFTER_HTTP);
            }
            if let Some(explanation) = explanation {
                let quote = format!("authentication: {mechanism} {backend}");
                report.note(
                    Severity::Access,
                    &settings.location(authenticator),
                    quote.trim_end(),
                    explanation,
                );
            }
        }
    }
    external
}

/// Explains why the users of an authenticator are not in the policy, unless they are.
fn missing_users(mechanism: &str, backend: &str, tables: &Tables) -> Option<&'static str> {
    Some(match (mechanism, backend) {
        ("scram", "built_in_database") if tables.contains(SCRAM_USERS) => return None,
        ("password_based", "built_in_database") if tables.contains(USERS) => return None,
        (_, "built_in_database") => {
            "These clients are rejected, because their table was not passed. Add the archive from `emqx ctl data export`."
        }
        ("jwt", _) => "These clients are rejected until you configure [auth.jwt] (docs/guides/jwt.md).",
        _ => {
            "These clients are rejected, because zwerm does not support this authenticator. See docs/concepts/access-control.md for alternatives."
        }
    })
}
