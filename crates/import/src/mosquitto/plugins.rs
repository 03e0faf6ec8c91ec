//! Classifies the plugins that a configuration loads, and reports those that are not imported.

use std::collections::BTreeMap;

use super::super::report::{Report, Severity};
use super::scope::Directive;

/// Plugins that come with mosquitto and take no part in access control.
const WITHOUT_ACCESS_CONTROL: [&str; 7] = [
    "add_properties",
    "client_lifetime_stats",
    "connection_state",
    "message_timestamp",
    "payload_size_stats",
    "print_ip_on_publish",
    "sparkplug_aware",
];

/// A plugin and its options.
#[derive(Debug, Clone)]
pub(super) struct Plugin {
    /// The name that `plugin_load` gave it.
    pub(super) name: Option<String>,
    pub(super) path: Directive,
    pub(super) options: BTreeMap<String, Directive>,
    /// Whether it applies to the broker or to any listener.
    pub(super) is_used: bool,
}

/// What a plugin does, judging by its file name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    PasswordFile,
    AclFile,
    DynamicSecurity,
    /// mosquitto-go-auth.
    GoAuth,
    Sqlite,
    WithoutAccessControl,
    /// An unrecognized plugin, which may deny any client and any message.
    Unknown,
}

impl Plugin {
    pub(super) fn kind(&self) -> Kind {
        let file = self.path.value.rsplit(['/', '\\']).next().unwrap_or_default().replace('-', "_");
        let stem = file.split('.').next().unwrap_or_default();
        match stem.trim_start_matches("lib").trim_start_matches("mosquitto_") {
            "password_file" => Kind::PasswordFile,
            "acl_file" => Kind::AclFile,
            "persist_sqlite" => Kind::Sqlite,
            name if name.contains("go_auth") => Kind::GoAuth,
            name if name.contains("dynamic_security") => Kind::DynamicSecurity,
            name if WITHOUT_ACCESS_CONTROL.contains(&name) => Kind::WithoutAccessControl,
            _ => Kind::Unknown,
        }
    }

    /// Returns the option that names its file of users or rules.
    pub(super) fn file(&self) -> Option<&Directive> {
        self.options.get(self.file_option()?)
    }

    fn file_option(&self) -> Option<&'static str> {
        match self.kind() {
            Kind::PasswordFile => Some("password_file"),
            Kind::AclFile => Some("acl_file"),
            Kind::DynamicSecurity => Some("config_file"),
            Kind::GoAuth | Kind::Sqlite | Kind::WithoutAccessControl | Kind::Unknown => None,
        }
    }

    /// Reports the plugin unless it is imported, and the options that are not imported.
    pub(super) fn report(&self, report: &mut Report) {
        let explanation = match self.kind() {
            Kind::Sqlite => Some(
                "The sessions and retained messages in this plugin's database are not imported. Copy the retained messages \
                 with `zwerm import retained` while mosquitto is running.",
            ),
            _ if !self.is_used => {
                Some("No listener selects this plugin with plugin_use, so it is not imported.")
            }
            // `go_auth` reports it.
            Kind::GoAuth => return,
            Kind::WithoutAccessControl => {
                Some("mosquitto plugins do not run in zwerm, so the function of this one is missing.")
            }
            Kind::Unknown => Some(
                "mosquitto plugins do not run in zwerm, and this one may restrict access. Its listeners are therefore closed: \
                 they admit no anonymous clients and no imported users, and no rule allows anything there. Replace the plugin \
                 with users and rules in policy.toml, or with auth.postgres, auth.http or auth.jwt. If it does not control access, remove it \
                 from a copy of the configuration and import that.",
            ),
            _ if self.file().is_none() => Some(
                "No option names the file of this plugin, so mosquitto did not activate it. It is not imported.",
            ),
            _ => None,
        };
        if let Some(explanation) = explanation {
            report.note(Severity::Attention, &self.path.location, &self.path.line, explanation);
        }
        for (name, option) in
            self.options.iter().filter(|(name, _)| Some(name.as_str()) != self.file_option())
        {
            // The value may be a password.
            let quote = format!("plugin option {name}");
            report.note(Severity::Ignored, &option.location, quote, "The plugin does not run in zwerm.");
        }
    }
}
