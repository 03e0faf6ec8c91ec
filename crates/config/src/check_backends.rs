//! Validates `[auth.http]` and `[auth.postgres]`. Their files are read at startup. Start at [`check`].

use zwerm_credentials::backend::{Purpose, QueryFormat, ResponseMode};

use crate::keys::SECTIONS;
use crate::{Config, HttpAuthConfig, InvalidKey, PostgresAuthConfig};

/// Returns the first key that is invalid, or that would be ignored.
pub(super) fn check(config: &Config) -> Result<(), InvalidKey> {
    let auth = &config.auth;
    http(&auth.http)?;
    postgres(&auth.postgres)?;
    dependencies(config, "auth.http", |name| missing_for_http(&auth.http, name))?;
    dependencies(config, "auth.postgres", |name| missing_for_postgres(&auth.postgres, name))?;
    for (key, names) in
        [("auth.http.listeners", &auth.http.listeners), ("auth.postgres.listeners", &auth.postgres.listeners)]
    {
        let exists =
            |name: &String| config.listeners.iter().any(|listener| listener.name.as_ref() == Some(name));
        if let Some(name) = names.iter().find(|name| !exists(name)) {
            return reject(
                key,
                &format!("no listener is named {name:?}; set name in its [[listener]] table"),
            );
        }
    }
    Ok(())
}

pub(super) fn reject(key: &str, problem: &str) -> Result<(), InvalidKey> {
    Err(InvalidKey { key: key.to_owned(), problem: problem.to_owned() })
}

fn http(http: &HttpAuthConfig) -> Result<(), InvalidKey> {
    for purpose in [Purpose::Login, Purpose::Superuser, Purpose::Topic] {
        http.request(purpose)?;
    }
    if http.superuser_url.is_some() && http.response == ResponseMode::Emqx {
        let problem = "requires response = \"status\", \"text\" or \"json\"; with \"emqx\", return is_superuser at login";
        return reject("auth.http.superuser_url", problem);
    }
    Ok(())
}

fn postgres(postgres: &PostgresAuthConfig) -> Result<(), InvalidKey> {
    let Some(url) = &postgres.url else { return Ok(()) };
    // The URL is parsed at startup, but a password in it must not even be printed.
    let user = url.split_once("://").and_then(|(_, rest)| rest.rsplit_once('@')).unwrap_or_default().0;
    if user.contains(':') || url.to_ascii_lowercase().contains("password=") {
        let problem = "must not contain a password; put it in a file, and set auth.postgres.password_file";
        return reject("auth.postgres.url", problem);
    }
    if postgres.superuser_query.is_some() && postgres.format == QueryFormat::Emqx {
        let problem = "requires format = \"go-auth\"; with \"emqx\", return is_superuser from login_query";
        return reject("auth.postgres.superuser_query", problem);
    }
    for purpose in [Purpose::Login, Purpose::Superuser, Purpose::AclRows] {
        postgres.query(purpose)?;
    }
    Ok(())
}

/// Rejects a key for which `missing` names a prerequisite. Defaults pass, because a printed configuration must load again.
pub(super) fn dependencies(
    config: &Config,
    section: &str,
    missing: impl Fn(&str) -> Option<&'static str>,
) -> Result<(), InvalidKey> {
    let mut config = config.clone();
    let mut defaults = Config::default();
    for key in SECTIONS.iter().filter(|known| known.name == section).flat_map(|known| known.keys) {
        if let Some(missing) = missing(key.name)
            && (key.field)(&mut config).to_toml() != (key.field)(&mut defaults).to_toml()
        {
            return reject(&format!("{section}.{}", key.name), &format!("has no effect without {missing}"));
        }
    }
    Ok(())
}

fn missing_for_http(http: &HttpAuthConfig, name: &str) -> Option<&'static str> {
    let [has_login, has_superuser, has_acl] =
        [&http.login.url, &http.superuser_url, &http.acl.url].map(Option::is_some);
    let (is_present, prerequisite) = match name {
        "ca" => {
            (http.urls().any(|url| url.has_tls()), "an https:// URL in auth.http.url or auth.http.acl_url")
        }
        "token_file" | "listeners" | "response" => {
            (has_login || has_superuser || has_acl, "auth.http.url or auth.http.acl_url")
        }
        "method" | "encoding" | "headers" => (has_login || has_superuser, "auth.http.url"),
        "body" => (has_login, "auth.http.url"),
        "acl_cache" | "acl_cache_size" | "acl_wait" | "acl_deny_statuses" => {
            (has_acl || has_superuser, "auth.http.acl_url")
        }
        _ => (has_acl || !name.starts_with("acl_"), "auth.http.acl_url"),
    };
    (!is_present).then_some(prerequisite)
}

fn missing_for_postgres(postgres: &PostgresAuthConfig, name: &str) -> Option<&'static str> {
    let queries = [&postgres.login_query, &postgres.superuser_query, &postgres.acl_query];
    let (is_present, prerequisite) = match name {
        _ if postgres.url.is_none() => (false, "auth.postgres.url"),
        "url" => {
            (queries.into_iter().any(Option::is_some), "auth.postgres.login_query or auth.postgres.acl_query")
        }
        "cert" => (postgres.key.is_some(), "auth.postgres.key"),
        "key" => (postgres.cert.is_some(), "auth.postgres.cert"),
        "pbkdf2_mac" | "pbkdf2_iterations" | "pbkdf2_length" => (
            postgres.hash.algorithm == zwerm_credentials::HashAlgorithm::Pbkdf2,
            "password_hash = \"pbkdf2\"",
        ),
        _ => return None,
    };
    (!is_present).then_some(prerequisite)
}
