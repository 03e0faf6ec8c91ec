//! Orders a connection's messages after the wills and retained QoS 2 messages of its client's earlier connections (P9).
//!
//! The shard publishes those from its outbox, which can take seconds during a failover. A device that reconnects and
//! announces itself as online must not be reported as offline afterward. The reply to its claim names the entries that
//! remain, and no further ones can follow, because the earlier connections have lost their epoch. The first message on
//! such a topic, and everything behind it, waits like one that is not authorized yet. Only the removal of the entry
//! releases it, and by then every destination has the entry. Other topics do not wait, because a slow subscriber of the
//! will must not delay them (P15). Start at [`Predecessors::poll`].

use std::task::Poll;

use zwerm_cluster::ack::Notifier;
use zwerm_routing::stable_id;
use zwerm_sabotage::inject_bug;
use zwerm_state_machine::records::UnpublishedEntry;
use zwerm_wire::TopicName;

use crate::client::ClientContext;
use crate::outbox_wait::OutboxWait;

/// The outbox entries that a connection's messages must follow.
#[derive(Debug)]
pub(super) struct Predecessors {
    shard: u32,
    entries: Vec<UnpublishedEntry>,
    wait: Option<OutboxWait>,
}

impl Predecessors {
    pub(super) fn new(shard: u32, entries: Vec<UnpublishedEntry>) -> Self {
        Self { shard, entries, wait: None }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns an entry that a message on this topic must wait for.
    pub(super) fn find(&self, topic: &TopicName) -> Option<u64> {
        inject_bug!(HoldBehindOutbox, return None);
        let topic_id = stable_id(topic);
        let entry = self.entries.iter().find(|entry| entry.topic_id == topic_id || entry.topic_id == 0);
        entry.map(|entry| entry.sequence)
    }

    /// Returns whether a message on this topic may be published. If not, `notifier` is notified when that may have changed.
    pub(super) fn poll(
        &mut self,
        topic: &TopicName,
        context: &ClientContext,
        notifier: &Notifier,
    ) -> Poll<()> {
        if let Some(published) = self.wait.as_mut().and_then(OutboxWait::take_published) {
            self.entries.retain(|entry| !published.contains(&entry.sequence));
            self.wait = None;
        }
        let Some(sequence) = self.find(topic) else { return Poll::Ready(()) };
        let ClientContext { cluster, tasks, .. } = context;
        self.wait
            .get_or_insert_with(|| OutboxWait::start(cluster, tasks, self.shard, vec![sequence], notifier));
        Poll::Pending
    }
}
