//! The table of this node's subscriptions to streams, which limits their number and paces them. Start at [`StreamReaders::add`].

use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytestring::ByteString;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use zwerm_cluster::{Cluster, StreamCursor};
use zwerm_state_machine::CONNECTOR_PREFIX;
use zwerm_wire::{SubscribeFilter, SubscribeOptions, TopicFilter};

use super::filter::StreamFilter;
use super::progress::{Lag, Progress};
use super::rejection::{MAX_READERS_PER_CONNECTION, Rejection};

/// How many times as long as its turn a reader pauses, while several are catching up.
const REST_PER_TURN: u32 = 3;
/// The remainder of a longer turn was spent waiting for a disk or a peer, for which other readers must not pay.
const MAX_COUNTED_TURN: Duration = Duration::from_millis(5);

/// A subscription that reads a stream.
#[derive(Debug, Clone)]
pub struct LiveReader {
    /// The client.
    pub client_id: ByteString,
    /// The name of the stream.
    pub stream: String,
    /// The whole filter.
    pub subscription: TopicFilter,
    /// How far it is behind, as of about a second ago.
    pub lag: Lag,
}

/// One subscription to a stream, as its reader and its connection share it.
#[derive(Debug)]
pub(crate) struct Reading {
    /// The key of its connection.
    connection: u64,
    client_id: ByteString,
    /// The whole filter, as in the subscription table.
    pub(crate) subscription: TopicFilter,
    pub(super) stream: String,
    /// The number of the stream's session, which tells it from another stream that has had its name.
    session: u64,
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
    pub(super) progress: Mutex<Progress>,
    /// Whether another reader has asked for the end of the stream since this one last wanted to.
    is_refreshed: AtomicBool,
}

impl Reading {
    pub(crate) fn new(
        connection: u64,
        client_id: ByteString,
        SubscribeFilter { filter: subscription, options }: SubscribeFilter,
        parts: StreamFilter<'_>,
        filter: TopicFilter,
        identifier: Option<NonZeroU32>,
        cursor: &StreamCursor,
    ) -> Self {
        Self {
            connection,
            client_id,
            subscription,
            stream: parts.stream.to_owned(),
            session: cursor.session(),
            prefix: parts.prefix(),
            filter,
            options,
            identifier,
            stopped: CancellationToken::new(),
            unreported: AtomicU64::new(0),
            is_truncated: AtomicBool::new(false),
            progress: Mutex::new(Progress::new(cursor.newest(), cursor.newest())),
            is_refreshed: AtomicBool::new(false),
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

    /// Tells the readers of a stream where it ends, if this one may lag. One request to the shard serves them all.
    pub(super) async fn refresh(&self, cluster: &Cluster, reading: &Reading) {
        if reading.is_refreshed.swap(false, Ordering::Relaxed) || !reading.progress.lock().may_lag() {
            return;
        }
        let is_same =
            |other: &&Arc<Reading>| other.stream == reading.stream && other.session == reading.session;
        let readings: Vec<_> = self.readings.lock().iter().filter(is_same).cloned().collect();
        for other in readings.iter().filter(|other| !std::ptr::eq(&***other, reading)) {
            other.is_refreshed.store(true, Ordering::Relaxed);
        }
        let client_id = format!("{CONNECTOR_PREFIX}{}", reading.stream);
        // The reader itself reports a stream that is gone, and waits for a shard that is unavailable.
        let Ok(listing) = cluster.data.describe_queue(&client_id, u64::MAX).await else { return };
        for other in readings.iter().filter(|_| listing.session == reading.session) {
            other.progress.lock().record_newest(listing.last_position);
        }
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

    /// Returns all subscriptions, with their lag at this cluster time.
    pub(crate) fn list(&self, now_ms: u64) -> Vec<LiveReader> {
        let readings = self.readings.lock().clone();
        let describe = |reading: &Arc<Reading>| LiveReader {
            client_id: reading.client_id.clone(),
            stream: reading.stream.clone(),
            subscription: reading.subscription.clone(),
            lag: reading.progress.lock().lag(now_ms),
        };
        readings.iter().map(describe).collect()
    }
}
