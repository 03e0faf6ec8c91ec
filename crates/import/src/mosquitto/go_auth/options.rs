//! The options of mosquitto-go-auth, read as the plugin reads them. Start at [`Options`].

use crate::mosquitto::plugins::Plugin;
use crate::mosquitto::scope::Directive;
use crate::report::{Report, Severity};

/// The options that are converted, by their prefix.
const CONVERTED: [(&str, &str); 4] = [
    (
        "",
        "acl_cache_seconds acl_path auth_cache_seconds backends cache check_prefix disable_superuser password_path",
    ),
    ("files_", "acl_path password_path register"),
    (
        "pg_",
        "aclquery dbname host password port register sslcert sslkey sslmode sslrootcert superquery user userquery",
    ),
    (
        "http_",
        "aclcheck_uri getuser_uri host method params_mode port register response_mode superuser_uri timeout user_agent \
         verify_peer with_tls",
    ),
];
/// The beginnings of the options that tune the plugin, or belong to a feature that is reported as a whole.
const UNNEEDED: &str = "acl_jitter auth_jitter cache_ exhaust_backend_first grpc_ js_ jwt_ ldap_ log_ mongo_ mysql_ pg_connect_tries \
                        pg_max_life_time plugin_ prefixes redis_ retry_count sqlite_ strip_prefix use_clientid_as_username";

/// The `auth_opt_*` lines of the plugin.
#[derive(Debug, Clone, Copy)]
pub(super) struct Options<'a>(pub(super) &'a Plugin);

/// The checks that a backend performs.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Checks {
    pub(super) user: bool,
    pub(super) superuser: bool,
    pub(super) acl: bool,
}

impl<'a> Options<'a> {
    pub(super) fn get(self, name: &str) -> Option<&'a Directive> {
        self.0.options.get(name)
    }

    pub(super) fn text(self, name: &str) -> Option<&'a str> {
        self.get(name).map(|option| option.value.as_str())
    }

    pub(super) fn required(self, name: &str) -> Result<&'a str, String> {
        self.text(name).ok_or_else(|| format!("the option {name} is missing"))
    }

    pub(super) fn is_true(self, name: &str) -> bool {
        self.text(name) == Some("true")
    }

    pub(super) fn list(self, name: &str) -> Option<Vec<&'a str>> {
        Some(self.text(name)?.split(',').map(str::trim).collect())
    }

    /// Returns the checks of the backend with this name and option prefix. It has none unless `backends` lists it.
    pub(super) fn checks(self, backend: &str, prefix: &str) -> Checks {
        if !self.list("backends").unwrap_or_default().contains(&backend) {
            return Checks::default();
        }
        let registered = self.list(&format!("{prefix}_register"));
        let has = |check| registered.as_ref().is_none_or(|checks| checks.contains(&check));
        Checks {
            user: has("user"),
            superuser: has("superuser") && !self.is_true("disable_superuser"),
            acl: has("acl"),
        }
    }

    /// Returns a hashing option. A backend with a hasher of its own inherits none of the general ones.
    pub(super) fn hashing(self, prefix: &str, name: &str) -> Option<&'a str> {
        match self.get(&format!("{prefix}_hasher")) {
            Some(_) => self.text(&format!("{prefix}_{name}")),
            None => self.text(name),
        }
    }

    /// Returns the lifetime of cached results in seconds, or `None` if the cache is off.
    pub(super) fn cache_s(self, name: &str) -> Option<u32> {
        self.is_true("cache")
            .then(|| self.text(name).and_then(|text| text.parse().ok()).unwrap_or(30).min(3_600))
    }

    /// Adds a note about an option, without its value, which may be a secret.
    pub(super) fn note(self, severity: Severity, name: &str, explanation: &str, report: &mut Report) {
        let location = &self.get(name).unwrap_or(&self.0.path).location;
        report.note(severity, location, format!("plugin option {name}"), explanation);
    }

    /// Returns the name of an option without a value, or with a tab before it. Ignoring it could lose a restriction.
    pub(super) fn malformed(self) -> Option<&'a str> {
        let (name, _) = self
            .0
            .options
            .iter()
            .find(|(_, option)| option.value.is_empty())
            .or_else(|| self.0.options.iter().find(|(name, _)| name.contains(char::is_whitespace)))?;
        name.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next()
    }

    /// Reports the options that are not converted.
    pub(super) fn report_others(self, report: &mut Report) {
        for name in self.0.options.keys() {
            let is_converted = CONVERTED.iter().any(|(prefix, names)| {
                name.strip_prefix(prefix).is_some_and(|rest| names.split(' ').any(|known| known == rest))
            });
            if UNNEEDED.split(' ').any(|start| name.starts_with(start)) {
                self.note(Severity::Ignored, name, "The plugin does not run in zwerm.", report);
            } else if !is_converted && !name.contains("hasher") {
                let explanation = "This is not an option of mosquitto-go-auth 3, so it is ignored. If it is from a fork of the \
                                   plugin, check whether it restricted access.";
                self.note(Severity::Access, name, explanation, report);
            }
        }
    }
}
