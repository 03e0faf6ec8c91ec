//! What the broker counts. Each drop has a reason of its own. Start at [`Counters`].

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// Places of a counter.
const PLACES: usize = 8;

thread_local! {
    /// Which of them this thread counts in.
    static PLACE: usize = {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        THREADS.fetch_add(1, Ordering::Relaxed) % PLACES
    };
}

/// A number that only grows. Some are counted for each message: each thread does it in a place of its own, for a line of
/// memory that goes from core to core costs more than all else that is counted.
#[derive(Debug, Default)]
pub struct Counter([Place; PLACES]);

/// As wide as what a core takes from another at once.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Place(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, more: u64) {
        // A thread that ends may have forgotten its place.
        let place = PLACE.try_with(|place| *place).unwrap_or_default();
        if let Some(Place(count)) = self.0.get(place) {
            count.fetch_add(more, Ordering::Relaxed);
        }
    }

    /// The count since the start of the process.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.iter().map(|Place(count)| count.load(Ordering::Relaxed)).sum()
    }
}

/// Counts since the start of the process.
#[derive(Debug, Default)]
pub struct Counters {
    /// Connections attached.
    pub attached: Counter,
    /// CONNECTs refused because no owner could be agreed on in time.
    pub attach_failed: Counter,
    /// Messages published here by clients.
    pub published: Counter,
    /// Messages of clients that were refused for their topic or payload.
    pub refused: Counter,
    /// Those of them that the rules refused, or that were for topics of the broker.
    pub refused_publish: Counter,
    /// Filters that the rules refused to subscribe to, or that were taken back when they changed.
    pub refused_subscribe: Counter,
    /// Wills that the rules refused, or that were for topics of the broker.
    pub refused_will: Counter,
    /// Topics and messages that a subscription matched and its client may not read.
    pub withheld: Counter,
    /// Messages that were rejected because a shard was out of disk space.
    pub rejected_no_space: Counter,
    /// Messages with no match anywhere.
    pub unmatched: Counter,
    /// Messages that other nodes forwarded here.
    pub forwarded_in: Counter,
    /// Copies put into queues of clients.
    pub queued: Counter,
    /// QoS 0 copies dropped because the client's queue was full.
    pub dropped_queue_full: Counter,
    /// Copies that waited for a client, or were on their way to it, when its connection ended: nobody gets them.
    pub dropped_with_session: Counter,
    /// Messages dropped because their time was over before they could be queued.
    pub dropped_expired: Counter,
    /// Clients disconnected because they were too slow.
    pub kicked_slow: Counter,
    /// Clients disconnected because a newer connection took their id over.
    pub kicked_taken_over: Counter,
    /// Clients told to go to another node because this one drains.
    pub kicked_draining: Counter,
    /// Retained messages stored or deleted.
    pub retained: Counter,
    /// Messages kept to be published later.
    pub delayed: Counter,
    /// Retained messages sent to new subscriptions.
    pub replayed: Counter,
    /// Retained replays given up because a shard had no leader.
    pub replays_failed: Counter,
    /// Messages of shards' outboxes published here: wills, and QoS 2 messages of durable sessions.
    pub outbox: Counter,
    /// Messages that a member of a shared subscription left behind and another was to get.
    pub redispatched: Counter,
    /// Messages with QoS 0 of shared subscriptions whose members here were gone when they came.
    pub dropped_no_member: Counter,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_all_threads_count_is_there() {
        let counter = Counter::default();
        std::thread::scope(|scope| {
            for _ in 0..2 * PLACES {
                scope.spawn(|| (0..100).for_each(|_| counter.add(2)));
            }
        });
        assert_eq!(counter.get(), 2 * 100 * 2 * PLACES as u64);
    }
}
