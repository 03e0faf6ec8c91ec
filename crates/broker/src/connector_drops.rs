//! Counts the QoS 0 messages that this node drops before they reach the queue of a connector.
//!
//! A route does not name the sessions behind it, so the connector runtime supplies their subscriptions.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use zwerm_access::connector_of;
use zwerm_cluster::forward::Target;
use zwerm_wire::{TopicFilter, TopicName};

/// The subscriptions through which a connector queues QoS 0 messages.
#[derive(Debug, Default)]
pub struct QueuedFilters {
    /// The shards of its workers.
    pub shards: Vec<u32>,
    /// The filters of each worker.
    pub filters: Vec<TopicFilter>,
}

#[derive(Debug)]
struct Entry {
    queued: QueuedFilters,
    dropped: u64,
}

/// The counts by the name of the connector.
#[derive(Debug, Default)]
pub struct ConnectorDrops(Mutex<BTreeMap<String, Entry>>);

impl ConnectorDrops {
    /// Replaces the set of connectors. Those that remain keep their counts.
    pub fn set_connectors(&self, connectors: BTreeMap<String, QueuedFilters>) {
        let mut entries = self.0.lock();
        let before = std::mem::take(&mut *entries);
        for (name, queued) in connectors {
            let dropped = before.get(&name).map_or(0, |entry| entry.dropped);
            entries.insert(name, Entry { queued, dropped });
        }
    }

    /// Returns the count of each connector.
    #[must_use]
    pub fn counts(&self) -> BTreeMap<String, u64> {
        self.0.lock().iter().map(|(name, entry)| (name.clone(), entry.dropped)).collect()
    }

    /// Counts a message that a shard could not take.
    pub(crate) fn count_for_shard(&self, shard: u32, target: &Target, topic: &TopicName) {
        let is_target = |filter: &TopicFilter| {
            if filter.is_shared() {
                target.groups.iter().any(|group| group.filter == *filter)
            } else {
                target.plain && filter.matches(topic)
            }
        };
        for Entry { queued, dropped } in self.0.lock().values_mut() {
            *dropped += u64::from(queued.shards.contains(&shard) && queued.filters.iter().any(is_target));
        }
    }

    /// Counts messages that a mailbox has lost, if it belongs to a connector.
    #[inline(never)]
    pub(crate) fn count_for_mailbox(&self, client_id: &str, messages: u64) {
        if let Some(name) = connector_of(client_id)
            && let Some(entry) = self.0.lock().get_mut(name)
        {
            entry.dropped += messages;
        }
    }
}
