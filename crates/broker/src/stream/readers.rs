//! The table of this node's subscriptions to streams, which limits their number. Start at [`StreamReaders::add`].

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use zwerm_wire::{SubscribeOptions, TopicFilter};

use super::filter::StreamFilter;
use super::rejection::{MAX_READERS_PER_CONNECTION, Rejection};

/// How many times as long as its turn a reader pauses, while several are catching up.
const REST_PER_TURN: u32 = 3;
/// The remainder of a longer turn was spent waiting for a disk or a peer, for which other readers must not pay.
const MAX_COUNTED_TURN: Duration = Duration::from_millis(5);

/// One subscription to a stream, as its reader and its connection share it.
#[derive(Debug)]
pub(crate) struct Reading {
    /// The key of its connection.
    connection: u64,
    /// The whole filter, as in the subscription table.
    pub(crate) subscription: TopicFilter,
    pub(super) stream: String,
    /// What precedes the original topic in a delivery.
    pub(super) prefix: String,
    /// The filter for the original topics, with any mount point.
    pub(crate) filter: TopicFilter,
    pub(crate) options: SubscribeOptions,
    pub(crate) identifier: Option<NonZeroU32>,
    /// Cancelled when the subscription is removed or replaced.
    pub(super) stopped: CancellationToken,
    /// The number of missed messages that no delivery has reported yet.
    pub(super) unreported: AtomicU64,
    /// Whether the next delivery must report that messages after the start time may be missing.
    pub(super) is_truncated: AtomicBool,
}

impl Reading {
    pub(crate) fn new(
        connection: u64,
        subscription: TopicFilter,
        parts: StreamFilter<'_>,
        filter: TopicFilter,
        options: SubscribeOptions,
        identifier: Option<NonZeroU32>,
    ) -> Self {
        Self {
            connection,
            subscription,
            stream: parts.stream.to_owned(),
            prefix: parts.prefix(),
            filter,
            options,
            identifier,
            stopped: CancellationToken::new(),
            unreported: AtomicU64::new(0),
            is_truncated: AtomicBool::new(false),
        }
    }
}

/// The subscriptions to streams on this node. They are few, because each scans a whole stream.
#[derive(Debug)]
pub(crate) struct StreamReaders {
    limit: usize,
    readings: Mutex<Vec<Arc<Reading>>>,
    /// The reader that has last taken a turn to catch up, and when the last pause of such readers ends.
    last_turn: Mutex<(Weak<Reading>, Instant)>,
}

impl StreamReaders {
    pub(crate) fn new(limit: usize) -> Self {
        Self { limit, readings: Mutex::default(), last_turn: Mutex::new((Weak::new(), Instant::now())) }
    }

    /// Pauses a reader after a turn of catching up, unless it is the only one. The pauses of all readers add up, so that
    /// together they scan for a third of the time, and do not delay publishers.
    pub(super) async fn rest(&self, reading: &Arc<Reading>, turn: Duration) {
        let until = {
            let (last, rested_at) = &mut *self.last_turn.lock();
            if std::mem::replace(last, Arc::downgrade(reading)).ptr_eq(last) {
                return;
            }
            *rested_at = Instant::now().max(*rested_at) + turn.min(MAX_COUNTED_TURN) * REST_PER_TURN;
            *rested_at
        };
        sleep_until(until).await;
    }

    /// Adds a subscription. If the connection has it already, the old reader stops, so that reading starts again.
    pub(crate) fn add(&self, reading: Reading) -> Result<Arc<Reading>, Rejection> {
        let reading = Arc::new(reading);
        let mut readings = self.readings.lock();
        let is_own = |other: &Reading| other.connection == reading.connection;
        if let Some(old) =
            readings.iter_mut().find(|old| is_own(old) && old.subscription == reading.subscription)
        {
            std::mem::replace(old, Arc::clone(&reading)).stopped.cancel();
        } else if readings.iter().filter(|other| is_own(other)).count() >= MAX_READERS_PER_CONNECTION {
            return Err(Rejection::ConnectionLimit);
        } else if readings.len() >= self.limit {
            return Err(Rejection::NodeLimit);
        } else {
            readings.push(Arc::clone(&reading));
        }
        Ok(reading)
    }

    /// Stops and returns a subscription, if the connection has it.
    pub(crate) fn stop(&self, connection: u64, subscription: &TopicFilter) -> Option<Arc<Reading>> {
        self.remove(|reading| reading.connection == connection && reading.subscription == *subscription)
    }

    /// Stops and returns the first subscription that meets a condition.
    pub(super) fn remove(&self, is_meant: impl Fn(&Arc<Reading>) -> bool) -> Option<Arc<Reading>> {
        // It stops under the lock, so it delivers nothing once `uses` no longer finds it.
        let mut readings = self.readings.lock();
        let index = readings.iter().position(is_meant)?;
        Some(readings.swap_remove(index)).inspect(|reading| reading.stopped.cancel())
    }

    /// Returns whether a connection reads any stream with this inner filter.
    pub(crate) fn uses(&self, connection: u64, filter: &TopicFilter) -> bool {
        self.readings
            .lock()
            .iter()
            .any(|reading| reading.connection == connection && reading.filter == *filter)
    }

    /// Returns the number of readers of each stream.
    pub(crate) fn counts(&self) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for reading in self.readings.lock().iter() {
            *counts.entry(reading.stream.clone()).or_default() += 1;
        }
        counts
    }
}
