//! The deprecated names of configuration keys, which are accepted wherever the current names are.
//!
//! docs/reference/deprecated-names.md lists them for users.

use std::collections::BTreeSet;

/// The section, the deprecated name and the current name of a key.
type Alias = (&'static str, &'static str, &'static str);

const ALIASES: [Alias; 8] = [
    ("cluster", "plain", "allow_plaintext"),
    ("limits", "client_messages", "publish_rate"),
    ("limits", "client_bytes", "publish_byte_rate"),
    ("limits", "reconnects", "max_connects_per_minute"),
    ("limits", "login_failures", "max_login_failures_per_minute"),
    ("socketio", "open", "allow_client_commands"),
    ("socketio", "share", "relay_events"),
    ("socketio", "client", "client_bundle"),
];

/// Returns the current name of a key, which is `name` itself unless that is deprecated.
pub(super) fn current_name<'a>(section: &str, name: &'a str) -> &'a str {
    let alias = ALIASES.into_iter().find(|alias| (alias.0, alias.1) == (section, name));
    alias.map_or(name, |(_, _, current)| current)
}

/// Returns the section and the deprecated name of each key that has one.
pub(super) fn deprecated() -> impl Iterator<Item = (&'static str, &'static str)> {
    ALIASES.into_iter().map(|(section, name, _)| (section, name))
}

/// Returns the alias of the key with this current name, if it has one.
fn alias_of(section: &str, current: &str) -> Option<Alias> {
    ALIASES.into_iter().find(|alias| (alias.0, alias.2) == (section, current))
}

/// The keys that have two names and were set by the current one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CurrentNames(BTreeSet<Alias>);

impl CurrentNames {
    /// Returns the set of all keys that have two names.
    #[cfg(test)]
    pub(super) fn all() -> Self {
        Self(ALIASES.into())
    }

    /// Records that a key was set by this name.
    pub(super) fn record(&mut self, section: &str, name: &str) {
        self.0.extend(alias_of(section, name));
    }

    /// Returns the name by which a key was set. For a key that was not set, that is its deprecated name if it has one.
    pub(super) fn name_of<'a>(&self, section: &str, current: &'a str) -> &'a str {
        let alias = alias_of(section, current).filter(|alias| !self.0.contains(alias));
        alias.map_or(current, |(_, deprecated, _)| deprecated)
    }
}
