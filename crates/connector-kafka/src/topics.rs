//! What is known about the topics that a connector's messages have named. Start at [`Topics`].

use std::collections::{HashMap, HashSet};
use std::time::{Duration, SystemTime};

use krafka::admin::PartitionDescription;
use tokio::time::Instant;

use crate::record::Outgoing;

/// How long the list is used. Partitions that are added to a topic receive records after this time.
const MAX_LIST_AGE: Duration = Duration::from_secs(60);
/// How long a topic counts as missing because it is not in the list.
const MAX_ABSENCE_AGE: Duration = Duration::from_secs(1);
/// The allowance for the clock of the node that received a message.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);

/// The list of topics, as the brokers have reported it.
#[derive(Default)]
pub(crate) struct Topics {
    partitions: HashMap<String, Vec<PartitionDescription>>,
    /// The size of the largest batch that each topic has stored in one piece.
    accepted_bytes: HashMap<String, usize>,
    /// When the list was requested, and with which names.
    requested: Option<Instant>,
    names: HashSet<String>,
}

impl Topics {
    /// Returns the names of the topics that exist.
    pub(crate) fn known(&self) -> impl Iterator<Item = &str> {
        self.partitions.keys().map(String::as_str)
    }

    /// Replaces the list, and returns whether a topic has disappeared or changed its number of partitions.
    pub(crate) fn update(
        &mut self,
        list: HashMap<String, Vec<PartitionDescription>>,
        names: HashSet<String>,
        requested: Instant,
    ) -> bool {
        let has_changed =
            self.partitions.iter().any(|(name, old)| list.get(name).map(Vec::len) != Some(old.len()));
        self.accepted_bytes.retain(|name, _| list.contains_key(name));
        self.partitions = list;
        (self.requested, self.names) = (Some(requested), names);
        has_changed
    }

    /// Returns whether the list is too old to place this record, or to show that its topic does not exist.
    pub(crate) fn is_outdated_for(&self, outgoing: &Outgoing) -> bool {
        let Some(requested) = self.requested.filter(|_| self.names.contains(outgoing.topic())) else {
            return true;
        };
        let age = requested.elapsed();
        if self.partitions.contains_key(outgoing.topic()) {
            return age > MAX_LIST_AGE;
        }
        let message_age = SystemTime::now().duration_since(outgoing.received).unwrap_or_default();
        age >= MAX_ABSENCE_AGE || outgoing.created >= requested && message_age <= age + CLOCK_TOLERANCE
    }

    /// Returns the partitions of a topic, which are none while it is being created, or `None` if it is unknown.
    pub(crate) fn partitions(&self, topic: &str) -> Option<&[PartitionDescription]> {
        self.partitions.get(topic).map(Vec::as_slice)
    }

    pub(crate) fn accepted_bytes(&self, topic: &str) -> usize {
        self.accepted_bytes.get(topic).copied().unwrap_or_default()
    }

    /// Notes that a topic has stored a batch of this size in one piece.
    pub(crate) fn record_accepted(&mut self, topic: &str, bytes: usize) {
        if bytes > self.accepted_bytes(topic) {
            self.accepted_bytes.insert(topic.to_owned(), bytes);
        }
    }

    /// Notes that a topic's size limit may have been lowered.
    pub(crate) fn forget_accepted(&mut self, topic: &str) {
        self.accepted_bytes.remove(topic);
    }
}
