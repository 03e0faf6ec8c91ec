//! The audit log of logins and of requests that change state. Start at [`ActionLog`].
//!
//! Each action is written to the server log with the target `audit`, and kept in memory for `GET /audit`. There is one
//! ring buffer for each [`Class`], so that frequent or unauthenticated requests cannot displace the record of changes.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use zwerm_api_types::Action;
use zwerm_runtime::LogLimit;

/// The length at which the object of an action is cut. With it, the whole log fits in one reply between nodes.
const MAX_OBJECT_BYTES: usize = 200;

/// The ring buffer that keeps an action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    /// A change to the cluster, its clients or its credentials.
    Change,
    /// A login, a logout or a message, of which there can be many.
    Routine,
    /// A request without a sufficient credential.
    Denied,
}

impl Class {
    fn capacity(self) -> usize {
        match self {
            Self::Change => 1_000,
            Self::Routine => 200,
            Self::Denied => 100,
        }
    }
}

/// The recent administrative actions of one node. Clones share the same log.
#[derive(Debug, Clone)]
pub struct ActionLog(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    node: String,
    rings: Mutex<Rings>,
    denials: LogLimit<10>,
}

#[derive(Debug, Default)]
struct Rings {
    /// The number of actions so far, which orders the entries of different rings.
    count: u64,
    by_class: [VecDeque<(u64, Action)>; 3],
}

impl ActionLog {
    /// Creates an empty log for the node with this name.
    #[must_use]
    pub fn new(node: &str) -> Self {
        Self(Arc::new(Inner { node: node.to_owned(), rings: Mutex::default(), denials: LogLimit::default() }))
    }

    /// Returns the actions that are still in memory, oldest first.
    #[must_use]
    pub fn recent(&self) -> Vec<Action> {
        let mut all: Vec<_> = self.0.rings.lock().by_class.iter().flatten().cloned().collect();
        all.sort_by_key(|(number, _)| *number);
        all.into_iter().map(|(_, action)| action).collect()
    }

    /// Returns the name of the node.
    pub(crate) fn node(&self) -> &str {
        &self.0.node
    }

    /// Logs an action and keeps it, discarding the oldest one of its class if necessary.
    pub(crate) fn record(&self, class: Class, mut action: Action) {
        action.object = action.object.as_deref().map(printable);
        let suppressed = if class == Class::Denied { self.0.denials.admit() } else { Some(0) };
        if let Some(suppressed) = suppressed {
            tracing::info!(
                target: "audit",
                by = action.by,
                role = action.role.map(crate::auth::role_name),
                address = action.address,
                method = action.method,
                route = action.route,
                object = action.object,
                status = action.status,
                suppressed = (suppressed > 0).then_some(suppressed),
                "admin API request"
            );
        }
        let mut rings = self.0.rings.lock();
        rings.count += 1;
        let number = rings.count;
        let ring = &mut rings.by_class[class as usize];
        if ring.len() == class.capacity() {
            ring.pop_front();
        }
        ring.push_back((number, action));
    }
}

/// Replaces control characters and cuts the text, which a client may have chosen.
fn printable(text: &str) -> String {
    let mut shown = String::new();
    for character in text.chars() {
        if shown.len() >= MAX_OBJECT_BYTES {
            shown.push('…');
            break;
        }
        shown.push(if character.is_control() { char::REPLACEMENT_CHARACTER } else { character });
    }
    shown
}

#[cfg(test)]
mod tests {
    use zwerm_api_types::ApiRole;

    use super::*;

    fn action(at_ms: u64, object: &str) -> Action {
        Action {
            at_ms,
            node: "n".repeat(64),
            // The longest name of a person, with its prefix.
            by: "b".repeat(110),
            role: Some(ApiRole::Operate),
            address: "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff".into(),
            method: "DELETE".into(),
            route: "/api/v1/clients/{id}/connection".into(),
            object: Some(object.into()),
            status: 200,
        }
    }

    #[test]
    fn each_class_displaces_only_its_own_entries_and_the_log_fits_in_one_reply() {
        let log = ActionLog::new("node-1");
        let start = 1_800_000_000_000;
        let classes =
            [Class::Change, Class::Routine, Class::Denied].into_iter().flat_map(|class| [class; 2_000]);
        for (at_ms, class) in (start..).zip(classes) {
            log.record(class, action(at_ms, &"\"".repeat(300)));
        }
        let kept: Vec<_> = log.recent().iter().map(|action| action.at_ms - start).collect();
        assert_eq!(kept, (1_000..2_000).chain(3_800..4_000).chain(5_900..6_000).collect::<Vec<_>>());
        assert!(serde_json::to_vec(&log.recent()).unwrap().len() < 1 << 20);
    }

    #[test]
    fn control_characters_are_replaced() {
        assert_eq!(printable("a\n\u{1b}[2Jé"), "a\u{fffd}\u{fffd}[2Jé");
    }
}
