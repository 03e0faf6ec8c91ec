//! Events that are relayed unchanged to other clients, so that an application that only forwards events needs no back
//! end.
//!
//! A rule is written as `"chat message = all"`. Start at [`RelayRule`].

use std::str::FromStr;

use thiserror::Error;

use super::{Audience, Command};
use crate::packet::Event;

/// A relay rule: an event name or prefix, and its audience.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RelayRule {
    name: String,
    /// Whether `name` is a prefix.
    is_prefix: bool,
    recipients: Recipients,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Recipients {
    All,
    Others,
    Rooms,
}

/// The syntax of a relay rule is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("expected \"event = all\", \"event = others\" or \"event = rooms\"")]
pub struct RelayRuleError;

impl FromStr for RelayRule {
    type Err = RelayRuleError;

    fn from_str(text: &str) -> Result<Self, RelayRuleError> {
        let (name, recipients) = text.rsplit_once('=').ok_or(RelayRuleError)?;
        let recipients = match recipients.trim() {
            "all" => Recipients::All,
            "others" => Recipients::Others,
            "rooms" => Recipients::Rooms,
            _ => return Err(RelayRuleError),
        };
        let (name, is_prefix) = match name.trim().strip_suffix('*') {
            Some(prefix) => (prefix, true),
            None => (name.trim(), false),
        };
        let is_valid = !name.is_empty() || is_prefix;
        is_valid.then(|| Self { name: name.to_owned(), is_prefix, recipients }).ok_or(RelayRuleError)
    }
}

impl RelayRule {
    /// Returns whether the rule applies to an event.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        if self.is_prefix { name.starts_with(&self.name) } else { name == self.name }
    }

    /// Returns the equivalent client command for a sender that is in these rooms.
    pub fn command(&self, event: &Event, rooms: impl Iterator<Item = String>) -> Command {
        let to = match self.recipients {
            Recipients::All | Recipients::Others => Audience::All,
            Recipients::Rooms => Audience::Rooms(rooms.collect()),
        };
        let Event { name, arguments, .. } = event.clone();
        Command::Send { to, include_sender: self.recipients != Recipients::Others, name, arguments }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_parse_event_name_and_recipients() {
        let shared = |text: &str| text.parse::<RelayRule>();
        assert!(shared("chat message = all").unwrap().matches("chat message"));
        let draw = shared("draw* = others").unwrap();
        assert!(draw.matches("drawing") && draw.matches("draw") && !draw.matches("redraw"));
        assert!(
            shared("* = rooms").unwrap().matches("anything") && shared("a=b = all").unwrap().matches("a=b")
        );
        for wrong in ["", "chat", "chat = me", " = all"] {
            assert_eq!(shared(wrong), Err(RelayRuleError), "{wrong}");
        }
    }
}
