//! Converts the `pg_*` options to `[auth.postgres]`. Start at [`add`].

use std::path::Path;

use zwerm_credentials::backend::{Purpose, Query, QueryFormat};

use super::options::{Checks, Options};
use crate::backends::{Backends, Database, FileSource, address};
use crate::mosquitto::paths::MAP_PATH;
use crate::mosquitto::settings::Settings;
use crate::report::{Report, Severity};

/// Adds the table, or returns the reason why that is impossible. `is_last` says that no other backend allows topics.
pub(super) fn add(
    options: Options<'_>,
    checks: Checks,
    is_last: bool,
    settings: &Settings,
    dir: &Path,
    backends: &mut Backends,
    report: &mut Report,
) -> Result<(), String> {
    let has_superusers = checks.superuser && options.get("pg_superquery").is_some();
    if !checks.user && !checks.acl && !has_superusers {
        return Ok(());
    }
    let mut section = backends.postgres_section(&database(options, settings, report)?, dir);
    section.set("format", "go-auth");
    if checks.user {
        section.set("login_query", query(options, "pg_userquery", Purpose::Login)?);
        section.set_some("password_hash", options.hashing("pg", "hasher").filter(|name| *name == "bcrypt"));
        section.set_some(
            "salt_encoding",
            options.hashing("pg", "hasher_salt_encoding").filter(|name| *name == "utf-8"),
        );
    }
    if has_superusers {
        section.set("superuser_query", query(options, "pg_superquery", Purpose::Superuser)?);
    }
    if checks.acl {
        section.set("acl_query", query(options, "pg_aclquery", Purpose::AclRows)?);
        section.set("acl_no_match", if is_last { "deny" } else { "continue" });
        section.set_some("acl_refresh", options.cache_s("acl_cache_seconds").map(|seconds| seconds.max(1)));
        let explanation = "The rows are loaded when a client connects. Changes apply after auth.postgres.acl_refresh seconds, or \
                           after `zwerm ctl acl clear-cache`.";
        options.note(Severity::Differs, "pg_aclquery", explanation, report);
        let explanation = "A subscription needs rows that cover all of its topics, so the row a/+ does not allow a/#. A shared one \
                           needs a row with its $share prefix, as in the plugin, and also permission to read all of its topics. \
                           A level + matches nothing that begins with $, except $share.";
        options.note(Severity::Differs, "pg_aclquery", explanation, report);
    }
    backends.sections.push(section);
    Ok(())
}

fn query<'a>(options: Options<'a>, name: &str, purpose: Purpose) -> Result<&'a str, String> {
    let query = options.required(name)?;
    Query::parse(query, QueryFormat::GoAuth, purpose)
        .and_then(|parsed| parsed.unbound.map_or(Ok(()), Err))
        .map_err(|problem| format!("{name} is not supported ({problem})"))?;
    Ok(query)
}

fn database(options: Options<'_>, settings: &Settings, report: &mut Report) -> Result<Database, String> {
    let address =
        address(options.text("pg_host").unwrap_or("localhost"), options.text("pg_port").unwrap_or("5432"));
    let address = address.ok_or("pg_host and pg_port are not a host name and a TCP port")?;
    let sslmode = match options.text("pg_sslmode") {
        Some("disable") => "disable",
        Some("verify-ca") => "verify-ca",
        Some("verify-full") => "verify-full",
        Some("require") if options.get("pg_sslrootcert").is_some() => "verify-ca",
        _ => {
            let explanation = "zwerm connects with TLS and verifies the server's certificate, which the plugin may not have done. \
                               Set auth.postgres.ca for a private CA, or sslmode=disable in auth.postgres.url if the server has no TLS.";
            options.note(Severity::Attention, "pg_sslmode", explanation, report);
            "verify-full"
        }
    };
    let password =
        options.text("pg_password").map(|text| ("password_file", FileSource::Content(unquoted(text))));
    let mut files = Vec::from_iter(password);
    for (key, name) in [("ca", "pg_sslrootcert"), ("cert", "pg_sslcert"), ("key", "pg_sslkey")] {
        let Some(option) = options.get(name).filter(|_| sslmode != "disable") else { continue };
        let path = settings.path(option);
        if !path.exists() {
            options.note(
                Severity::Attention,
                name,
                &format!("{} was not found. {MAP_PATH}.", path.display()),
                report,
            );
        }
        files.push((key, FileSource::Path(path.display().to_string())));
    }
    let user = unquoted(options.required("pg_user")?);
    Ok(Database { address, user, name: unquoted(options.required("pg_dbname")?), sslmode, files })
}

/// Removes the single quotes and backslashes of a value, which the plugin inserts into a connection string as it is.
fn unquoted(text: &str) -> String {
    let mut characters =
        text.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\'')).unwrap_or(text).chars();
    std::iter::from_fn(|| characters.next().and_then(|c| if c == '\\' { characters.next() } else { Some(c) }))
        .collect()
}
