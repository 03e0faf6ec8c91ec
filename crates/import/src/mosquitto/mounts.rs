//! Converts `mount_point`, and finds the mount point of each stored session.
//!
//! mosquitto's ACLs and stored topics include the prefix, as zwerm's do. Only client IDs change, because zwerm keeps them
//! apart for each mount point. Start at [`mount_point`] and [`Mounts::candidates`].

use std::collections::BTreeSet;
use std::net::SocketAddr;

use zwerm_access::{MountPoint, MountPointError};

use super::super::rules::{Substitution, topic};
use super::scope::{Directive, Scope};

/// Converts the value of `mount_point`, which has no placeholders.
pub(super) fn mount_point(directive: &Directive) -> Result<MountPoint, MountPointError> {
    topic(&directive.value, Substitution::Nothing).parse()
}

/// The TCP port and the prefix of each listener. The prefix is empty if it has no mount point.
#[derive(Debug, Default)]
pub(super) struct Mounts(Vec<(Option<u16>, String)>);

impl Mounts {
    pub(super) fn add(&mut self, bind: &str, listener: &Scope) {
        let prefix = listener.get("mount_point").map(|directive| directive.value.clone());
        self.0.push((
            bind.parse::<SocketAddr>().ok().map(|address| address.port()),
            prefix.unwrap_or_default(),
        ));
    }

    /// Returns the prefixes that a session with these filters and topics can have had, the most likely one first. `port` is
    /// 0 if mosquitto did not record it.
    pub(super) fn candidates(&self, port: u16, topics: &[&str]) -> Vec<&str> {
        let is_known = self.0.iter().any(|(own, _)| *own == Some(port));
        let listeners = self.0.iter().filter(|(own, _)| !is_known || *own == Some(port));
        let prefixes: BTreeSet<_> = listeners.map(|(_, prefix)| prefix.as_str()).collect();
        let fitting =
            prefixes.into_iter().filter(|prefix| topics.iter().all(|topic| topic.starts_with(prefix)));
        if topics.is_empty() { fitting.collect() } else { fitting.rev().collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_is_mounted_only_where_all_of_its_topics_are() {
        let mounts = Mounts(
            [(1, ""), (2, "a/"), (3, "a/b/")].map(|(port, prefix)| (Some(port), prefix.to_owned())).into(),
        );
        assert_eq!(mounts.candidates(1, &["a/#"]), [""]);
        assert_eq!(mounts.candidates(2, &["a/b/#"]), ["a/"]);
        assert!(mounts.candidates(2, &["a/#", "c"]).is_empty());
        assert_eq!(mounts.candidates(0, &["a/b/#"]), ["a/b/", "a/", ""]);
        assert_eq!(mounts.candidates(0, &["a/#", "c"]), [""]);
        assert_eq!(mounts.candidates(0, &[])[0], "");
    }
}
