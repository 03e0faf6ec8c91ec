//! Imports the plugin mosquitto-go-auth with its `postgres`, `http` and `files` backends.
//!
//! The plugin allows what any of its backends allows, so leaving one out never grants more. It rejects anonymous clients,
//! and passes no decision on to mosquitto. Start at [`GoAuth::read`].

mod acl;
mod http;
mod options;
mod passwords;
mod postgres;

use std::collections::BTreeMap;
use std::path::Path;

use zwerm_credentials::Credential;

pub(super) use self::acl::Rules;
use self::options::{Checks, Options};
use super::plugins::Kind;
use super::settings::Settings;
use super::version::Version;
use crate::backends::Backends;
use crate::report::{ImportError, Report, Severity};

const SUPPORTED: [&str; 3] = ["files", "postgres", "http"];

/// The converted settings of the plugin.
#[derive(Debug)]
pub(super) struct GoAuth {
    /// The users of the `files` backend.
    pub(super) passwords: BTreeMap<String, Credential>,
    pub(super) rules: Rules,
    /// Whether a database or a service checks passwords.
    pub(super) has_login_backend: bool,
    /// The tables, without their `listeners`.
    pub(super) backends: Backends,
}

impl GoAuth {
    /// Returns `None` if the plugin is not used, or cannot be imported, which is reported. `dir` is the output directory.
    ///
    /// # Errors
    /// Fails if a file of the `files` backend is missing or invalid.
    pub(super) fn read(
        settings: &Settings,
        dir: &Path,
        report: &mut Report,
    ) -> Result<Option<Self>, ImportError> {
        let plugins =
            settings.plugins.iter().filter(|plugin| plugin.is_used && plugin.kind() == Kind::GoAuth);
        let instances: Vec<_> = plugins.map(Options).collect();
        let Some(&options) = instances.first() else { return Ok(None) };
        let names = options.list("backends").unwrap_or_default();
        let files = options.checks("files", "files");
        // In older versions of the plugin, these options had no prefix.
        let has_prefix =
            ["files_password_path", "files_acl_path"].iter().any(|name| options.get(name).is_some());
        let file = |name: &str| options.get(&format!("{}{name}", if has_prefix { "files_" } else { "" }));
        let acl_file = file("acl_path").filter(|_| files.acl);
        let mut postgres = options.checks("postgres", "pg");
        let mut http = options.checks("http", "http");
        let allows_all = postgres.acl && options.get("pg_aclquery").is_none()
            || files.acl && acl_file.is_none() && names.len() == 1;
        if allows_all {
            postgres = Checks { user: postgres.user, ..Checks::default() };
            http = Checks { user: http.user, ..Checks::default() };
        }

        let mut backends = Backends::default();
        let is_last = !http.acl && !http.superuser && acl_file.is_none();
        let checks_names = (http.acl || http.superuser || postgres.acl || postgres.superuser)
            && settings.broker.flag("auth_plugin_deny_special_chars") != Some(false);
        let converted = check(options, &instances, checks_names, settings)
            .and_then(|()| postgres::add(options, postgres, is_last, settings, dir, &mut backends, report))
            .and_then(|()| http::add(options, http, &mut backends, report));
        if let Err(reason) = converted {
            let explanation = format!(
                "The listeners of this plugin are closed, because {reason}. Change that in a copy of the configuration and \
                 import again, or set up users and rules in policy.toml, auth.postgres, auth.http or auth.jwt."
            );
            report.note(Severity::Access, &options.0.path.location, &options.0.path.line, explanation);
            return Ok(None);
        }

        let users = file("password_path").filter(|_| files.user || acl_file.is_some());
        let users = users
            .map(|file| passwords::read_all(&settings.existing_path(file)?, options, report))
            .transpose()?;
        let mut rules = Rules::new(settings);
        if allows_all {
            rules.allow_all(&options.0.path.location);
            let explanation = "Every user may use every topic, as in mosquitto, because a backend has no ACL query or ACL file.";
            options.note(Severity::Access, "backends", explanation, report);
        } else if let Some(file) = acl_file {
            rules.read(&settings.existing_path(file)?, users.as_ref(), report)?;
            if rules.has_permissions() {
                let explanation = "The plugin compared the whole filter of a shared subscription, including $share/GROUP/, with these \
                                   rules. zwerm ignores that prefix, so a user who may read a topic can also join its groups.";
                report.note(Severity::Access, &file.location, &file.line, explanation);
            }
            if http.acl && rules.has_permissions() {
                let explanation = "These rules have no effect, because a denial by the HTTP service is final in zwerm. Let the \
                                   service allow their topics.";
                report.note(Severity::Access, &file.location, &file.line, explanation);
            }
        }
        for name in names.iter().filter(|name| !SUPPORTED.contains(name)) {
            let explanation = format!(
                "The backend {name} is not supported. The clients that only it admitted are rejected, and the topics that only \
                 it allowed are denied."
            );
            options.note(Severity::Access, "backends", &explanation, report);
        }
        if checks_names && settings.version.is_none() {
            let explanation = "mosquitto 2.1 denied everything to user names and client IDs with a /. zwerm asks the backends about \
                               them, as 2.0 did. Check that no query or service builds topics from such a name.";
            options.note(Severity::Access, "backends", explanation, report);
        }
        options.report_others(report);
        let passwords = users.filter(|_| files.user).unwrap_or_default();
        Ok(Some(Self { passwords, rules, has_login_backend: postgres.user || http.user, backends }))
    }
}

/// Returns the reason why no backend can be imported, if there is one. `checks_names` says that mosquitto kept names with
/// special characters from a database or a service.
fn check(
    options: Options<'_>,
    instances: &[Options<'_>],
    checks_names: bool,
    settings: &Settings,
) -> Result<(), String> {
    if let Some(name) = options.malformed() {
        return Err(format!("the option {name} is not followed by a space and a value"));
    }
    let differs = |other: &Options<'_>| {
        let mut names = options.0.options.keys().chain(other.0.options.keys());
        names.any(|name| options.text(name) != other.text(name))
    };
    let names = options.list("backends").unwrap_or_default();
    let obstacles = [
        (instances.iter().any(differs), "it is loaded several times with different options"),
        (
            !names.iter().any(|name| SUPPORTED.contains(name)),
            "none of its backends is files, postgres or http",
        ),
        (options.is_true("check_prefix"), "check_prefix confines users to one backend"),
        (options.is_true("use_clientid_as_username"), "use_clientid_as_username replaces user names"),
        (
            settings.broker.get("clientid_prefixes").is_some(),
            "clientid_prefixes cannot be enforced for its users",
        ),
        (
            checks_names && settings.version == Some(Version::V2_1),
            "auth_plugin_deny_special_chars is not false, and zwerm would ask the backends about names and client IDs with a /",
        ),
    ];
    obstacles.into_iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, reason)| Err(reason.to_owned()))
}
