//! Mount points: a topic prefix that confines a client to one part of the topic tree, and separates its client ID.
//!
//! A [`MountPoint`] is the configured template, and a [`Mount`] is the prefix of one client. The prefix is part of the
//! client ID under which the broker knows the client, so it needs no storage of its own.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use thiserror::Error;
use zwerm_wire::{TopicFilter, TopicName};

use crate::client::Client;
use crate::filter::text;
use crate::pattern::{MAX_TOPIC, Pattern, PatternError, strip_delay_prefix};

/// The start of the ID of every mounted client. No other client may use it.
pub const MOUNT_PREFIX: &str = "$mount/";
/// The first levels of the topics that the broker itself interprets or publishes.
const BROKER_ROOTS: [&str; 3] = ["$SYS", "$events", "$io"];

/// The reason why a text is not a mount point.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum MountPointError {
    /// It does not end with `/`.
    #[error("a mount point must end with /, or the prefix ann would include the topics of anna")]
    Unterminated,
    /// It has a wildcard, an empty level or a leading `$`.
    #[error("a mount point must not begin with $, or contain +, # or //")]
    Reserved,
    /// It is not valid as the topic of a rule either.
    #[error("invalid mount point: {0}")]
    Pattern(#[from] PatternError),
}

/// The reason why a client or one of its topics cannot be mounted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum MountError {
    /// A placeholder has no value that is safe in a topic.
    #[error(
        "the mount point needs a user name or another value that is missing, contains /, + or #, or begins with $"
    )]
    UnsafeValue,
    /// The topic belongs to the broker.
    #[error("clients with a mount point cannot use $SYS, $events or $io")]
    BrokerTopic,
    /// The result is not a valid topic or client ID.
    #[error("the topic or client ID is too long once the mount point is added")]
    TooLong,
    /// The client's roles do not exist, and it would see all tenants if one of them was meant to confine it.
    #[error(
        "none of the roles from the client's login exists, so its mount point is unknown; correct or create the role"
    )]
    UnknownRoles,
    /// The client is a Socket.IO socket.
    #[error("clients with a mount point cannot use Socket.IO; connect with MQTT")]
    SocketIo,
}

/// A topic prefix with the placeholders of ACL rules, such as `tenants/%u/`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountPoint(Arc<Pattern>);

impl FromStr for MountPoint {
    type Err = MountPointError;

    fn from_str(text: &str) -> Result<Self, MountPointError> {
        if text.starts_with('$') || text.contains(['+', '#']) || text.contains("//") {
            return Err(MountPointError::Reserved);
        }
        if !text.ends_with('/') {
            return Err(MountPointError::Unterminated);
        }
        Ok(Self(Arc::new(Pattern::new(text)?)))
    }
}

impl fmt::Display for MountPoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl MountPoint {
    /// Returns the template as it was written.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }

    /// Appends the prefix for a client to that of an enclosing mount point.
    pub(crate) fn expand(&self, client: &Client<'_>, prefix: &mut String) -> Result<(), MountError> {
        let values = client.values(self.0.placeholders());
        if !self.0.permits(&values) {
            return Err(MountError::UnsafeValue);
        }
        let own = text(self.0.levels(&values).collect::<Vec<_>>().iter());
        // An empty level would make the client ID ambiguous.
        prefix.push_str(if prefix.is_empty() { &own } else { own.trim_start_matches('/') });
        if prefix.len() > MAX_TOPIC { Err(MountError::TooLong) } else { Ok(()) }
    }
}

/// The topic prefix of one client. It ends with `/`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mount<'a>(pub(crate) &'a str);

impl<'a> Mount<'a> {
    /// Returns the mount with this prefix, which must end with `/`.
    #[must_use]
    pub fn new(prefix: &'a str) -> Self {
        Self(prefix)
    }

    /// Splits the ID under which the broker knows a client into its mount and the ID that the client sent.
    #[must_use]
    pub fn split_client_id(client_id: &'a str) -> (Option<Self>, &'a str) {
        let parts = client_id.strip_prefix(MOUNT_PREFIX).and_then(|rest| {
            let (prefix, own) = rest.split_at_checked(rest.find("//")? + 1)?;
            Some((Some(Self(prefix)), own.strip_prefix('/')?))
        });
        parts.unwrap_or((None, client_id))
    }

    /// Returns the ID under which the broker knows a client, such as `$mount/tenants/acme//pump-7`.
    #[must_use]
    pub fn client_id(self, own: &str) -> String {
        format!("{MOUNT_PREFIX}{}/{own}", self.0)
    }

    /// Returns the prefix.
    #[must_use]
    pub fn as_str(self) -> &'a str {
        self.0
    }

    /// Returns the full topic for one that the client publishes to. The prefix follows `$delayed/<seconds>/`.
    ///
    /// # Errors
    /// The topic belongs to the broker, or becomes too long.
    pub fn topic(self, topic: &TopicName) -> Result<TopicName, MountError> {
        TopicName::new(self.insert(topic, strip_delay_prefix(topic))?).map_err(|_| MountError::TooLong)
    }

    /// Returns the full filter for one of the client. The prefix follows `$share/<group>/` and `$exclusive/`.
    ///
    /// # Errors
    /// The filter belongs to the broker, or becomes too long.
    pub fn filter(self, filter: &TopicFilter) -> Result<TopicFilter, MountError> {
        TopicFilter::new(self.insert(filter.as_str(), filter.parts().filter)?)
            .map_err(|_| MountError::TooLong)
    }

    /// Returns a full topic as the client sees it, or `None` if it is outside the mount or would pass for one of the
    /// broker's.
    #[must_use]
    pub fn strip(self, topic: &str) -> Option<&str> {
        topic.strip_prefix(self.0).filter(|own| !own.is_empty() && !is_broker_topic(own))
    }

    /// Inserts the prefix before `tail`, which is the end of `whole`.
    fn insert(self, whole: &str, tail: &str) -> Result<String, MountError> {
        if is_broker_topic(tail) {
            return Err(MountError::BrokerTopic);
        }
        Ok([whole.strip_suffix(tail).unwrap_or_default(), self.0, tail].concat())
    }
}

fn is_broker_topic(topic: &str) -> bool {
    topic.starts_with('$') && topic.split('/').next().is_some_and(|root| BROKER_ROOTS.contains(&root))
}
