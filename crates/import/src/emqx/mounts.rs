//! Converts the `mountpoint` of listeners, and adds it to the rules, which EMQX matches against the client's own topics.
//!
//! Start at [`mount_point`].

use std::collections::BTreeMap;

use zwerm_access::{ImportedTopic, MountPoint};

use super::super::rules::Role;
use super::listeners::Listener;
use super::settings::Settings;

const INCLUDE_MOUNTPOINT: &str = "authorization.include_mountpoint";

/// Returns whether EMQX authorized topics with their mount point.
pub(super) fn is_included(settings: &Settings) -> bool {
    settings.hocon.text_of(INCLUDE_MOUNTPOINT) == Some("true")
}

/// Returns the mount point of a listener, or the reason why it cannot be imported.
pub(super) fn mount_point(listener: &Listener<'_>) -> Result<Option<MountPoint>, String> {
    let settings = listener.settings;
    if listener.mqtt("namespace_as_mountpoint").is_some() {
        return Err("it is the client's namespace (namespace_as_mountpoint)".to_owned());
    }
    let Some(text) = listener.text("mountpoint").filter(|text| !text.is_empty()) else { return Ok(None) };
    let may_be_included = !settings.is_complete && settings.version.is_none_or(|[major, ..]| major >= 6);
    if may_be_included && settings.hocon.get(INCLUDE_MOUNTPOINT).is_none() {
        return Err(format!("{INCLUDE_MOUNTPOINT} is unknown without --complete"));
    }
    settings.check_placeholders(text)?;
    let is_supported =
        |rest: &str| ["username}", "clientid}", "client_attrs."].iter().any(|name| rest.starts_with(name));
    if !text.split("${").skip(1).all(is_supported) {
        return Err("only ${username}, ${clientid} and ${client_attrs.NAME} are supported".to_owned());
    }
    let ImportedTopic::Filter(template) = ImportedTopic::from_emqx(text) else {
        return Err("it is not a topic prefix".to_owned());
    };
    template.parse::<MountPoint>().map(Some).map_err(|error| error.to_string())
}

/// The names of the listeners, by the prefix that their rules need.
#[derive(Debug, Default)]
pub(super) struct RulePrefixes(BTreeMap<String, Vec<String>>);

impl RulePrefixes {
    pub(super) fn new(listeners: &[&Listener<'_>]) -> Self {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for listener in listeners.iter().filter(|listener| !is_included(listener.settings)) {
            let prefix = mount_point(listener).ok().flatten().map(|own| own.to_string());
            groups.entry(prefix.unwrap_or_default()).or_default().push(listener.name.clone());
        }
        Self(groups)
    }

    /// Replaces the rules of a role with one copy for each prefix.
    pub(super) fn apply(&self, role: &mut Role) {
        if self.0.keys().all(String::is_empty) {
            return;
        }
        let original = std::mem::take(role);
        for (prefix, listeners) in &self.0 {
            role.append(original.mounted(prefix, listeners));
        }
    }
}
