//! The figures that account for the outbound messages of a connector (P16).

use zwerm_api_types::{ConnectorRow, ConnectorWorker};

/// The sums over all workers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Counters {
    pub(crate) queued: u64,
    pub(crate) delivered: u64,
    pub(crate) unconfirmed: u64,
    pub(crate) filtered: u64,
    pub(crate) skipped: u64,
    pub(crate) dropped: u64,
    /// The skipped messages that are still kept.
    pub(crate) dead_letters: u64,
}

impl Counters {
    pub(crate) fn of(row: &ConnectorRow) -> Self {
        let sum = |count: fn(&ConnectorWorker) -> u64| row.workers.iter().map(count).sum();
        Self {
            queued: row.lag_messages,
            delivered: sum(|worker| worker.delivered),
            unconfirmed: sum(|worker| worker.unconfirmed),
            filtered: sum(|worker| worker.filtered),
            skipped: sum(|worker| worker.skipped.values().sum()),
            dropped: sum(|worker| worker.dropped.unwrap_or_default()),
            dead_letters: row.dead_letters,
        }
    }

    /// Returns the number of messages that have entered the queue, according to the counters.
    pub(crate) fn total(&self) -> u64 {
        self.queued + self.delivered + self.unconfirmed + self.filtered + self.skipped + self.dropped
    }
}
