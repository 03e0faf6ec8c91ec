//! The chain of files and plugins that mosquitto consults to authenticate and authorize the clients of a listener.
//!
//! Global plugins come first, then the global files, then the plugins and the files of the listener. Dynamic security passes on
//! what it does not decide. A password file decides every login, and an ACL file decides every access.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use zwerm_credentials::Credential;

use super::super::report::{ImportError, Location, Report, Severity};
use super::acl::Acl;
use super::closure::Dialect;
use super::dynamic_security::DynamicSecurity;
use super::go_auth::{self, GoAuth};
use super::passwords::read_all;
use super::plugins::Kind;
use super::scope::Scope;
use super::settings::Settings;

/// One link of the chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Provider {
    Passwords(PathBuf),
    Acl(PathBuf),
    DynamicSecurity(PathBuf),
    GoAuth,
    /// A provider that cannot be imported and may deny anything.
    Unknown,
}

/// Returns the chain of a listener.
///
/// # Errors
/// Fails if a password file or ACL file does not exist.
pub(super) fn chain(settings: &Settings, listener: &Scope) -> Result<Vec<Provider>, ImportError> {
    let mut chain = Vec::new();
    for scope in [&settings.broker, listener] {
        let plugins = scope.plugins.iter().filter_map(|index| settings.plugins.get(*index));
        let files =
            [(Kind::PasswordFile, scope.get("password_file")), (Kind::AclFile, scope.get("acl_file"))];
        for link in plugins.map(|plugin| (plugin.kind(), plugin.file())).chain(files) {
            chain.push(match link {
                (Kind::Unknown, _) => return Ok(vec![Provider::Unknown]),
                (Kind::PasswordFile, Some(file)) => Provider::Passwords(settings.existing_path(file)?),
                (Kind::AclFile, Some(file)) => Provider::Acl(settings.existing_path(file)?),
                (Kind::DynamicSecurity, Some(file)) => Provider::DynamicSecurity(settings.path(file)),
                (Kind::GoAuth, _) => Provider::GoAuth,
                _ => continue,
            });
        }
    }
    Ok(chain)
}

/// The contents of a chain.
#[derive(Debug, Default)]
pub(super) struct Sources {
    /// The users who can log in with a password, or `None` if nothing checks user names.
    pub(super) passwords: Option<BTreeMap<String, Credential>>,
    pub(super) dynamic: Option<DynamicSecurity>,
    pub(super) acl: Option<Acl>,
    pub(super) go_auth: Option<go_auth::Rules>,
    /// Whether a database or a service checks passwords too.
    pub(super) has_login_backend: bool,
    /// Whether the chain has a link that cannot be imported, so that nothing is allowed.
    pub(super) is_closed: bool,
}

impl Sources {
    /// Reads the files of a chain. Those in `reported` have been reported for another listener.
    ///
    /// # Errors
    /// Fails if a file cannot be read, or has a line that mosquitto also rejects.
    pub(super) fn read(
        chain: &[Provider],
        dialect: Dialect,
        reported: &mut BTreeSet<PathBuf>,
        report: &mut Report,
    ) -> Result<Self, ImportError> {
        let mut sources = Self::default();
        // The first link that has a name decides, and `None` rejects the login.
        let mut logins: Option<BTreeMap<String, Option<Credential>>> = None;
        let mut has_password_file = false;
        for provider in chain {
            let (Provider::Passwords(file) | Provider::Acl(file) | Provider::DynamicSecurity(file)) =
                provider
            else {
                return Ok(Self::closed());
            };
            let mut repeated = Report::default();
            let report = if reported.insert(file.clone()) { &mut *report } else { &mut repeated };
            let mut found = Vec::new();
            match provider {
                Provider::Passwords(_) if !has_password_file => {
                    found.extend(read_all(file, report)?.into_iter().map(|(name, hash)| (name, Some(hash))));
                    has_password_file = true;
                }
                Provider::Acl(_) if sources.acl.is_none() => {
                    sources.acl = Some(Acl::read(file, dialect, report)?);
                    continue;
                }
                Provider::DynamicSecurity(_) if sources.has_rules() => {
                    let explanation = "An ACL file or another dynamic security plugin comes before this plugin. That cannot be \
                                 imported, so its listeners are closed. Remove one of them and import again.";
                    report.note(Severity::Attention, &Location::from_file(file), "", explanation);
                    return Ok(Self::closed());
                }
                Provider::DynamicSecurity(_) => {
                    let dynamic = DynamicSecurity::read(file, dialect, report)?;
                    let own = dynamic.logins().filter(|_| !has_password_file);
                    found.extend(own.map(|(name, hash)| (name.clone(), hash.cloned())));
                    sources.dynamic = Some(dynamic);
                }
                _ => {
                    let explanation = "An earlier file of the same kind decides everything, so this one is not consulted there.";
                    report.note(Severity::Ignored, &Location::from_file(file), "", explanation);
                    continue;
                }
            }
            let logins = logins.get_or_insert_default();
            for (name, hash) in found {
                logins.entry(name).or_insert(hash);
            }
        }
        sources.passwords =
            logins.map(|logins| logins.into_iter().filter_map(|(name, hash)| Some((name, hash?))).collect());
        Ok(sources)
    }

    /// Returns the contents of a chain that consists of mosquitto-go-auth.
    pub(super) fn from_go_auth(plugin: &GoAuth) -> Self {
        Self {
            passwords: Some(plugin.passwords.clone()),
            go_auth: Some(plugin.rules.clone()),
            has_login_backend: plugin.has_login_backend,
            ..Self::default()
        }
    }

    fn closed() -> Self {
        Self { passwords: Some(BTreeMap::new()), is_closed: true, ..Self::default() }
    }

    /// Returns whether access to topics is restricted.
    pub(super) fn has_rules(&self) -> bool {
        self.is_closed || self.dynamic.is_some() || self.acl.is_some() || self.go_auth.is_some()
    }
}
