//! The broker's metrics counters. Each reason for dropping a message has its own. Start at [`Counters`].

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// The number of stripes in a counter.
const STRIPES: usize = 8;

thread_local! {
    /// The stripe that this thread increments.
    static STRIPE: usize = {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        THREADS.fetch_add(1, Ordering::Relaxed) % STRIPES
    };
}

/// A monotonic counter, striped by thread. Some are incremented for every message, and a cache line that bounces
/// between cores would cost more than the counted work.
#[derive(Debug, Default)]
pub struct Counter([Stripe; STRIPES]);

/// One stripe, aligned to avoid false sharing.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Stripe(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, amount: u64) {
        // Thread-local storage may be gone while a thread exits.
        let stripe = STRIPE.try_with(|stripe| *stripe).unwrap_or_default();
        if let Some(Stripe(count)) = self.0.get(stripe) {
            count.fetch_add(amount, Ordering::Relaxed);
        }
    }

    /// Returns the count since the process started.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.iter().map(|Stripe(count)| count.load(Ordering::Relaxed)).sum()
    }
}

/// Counts since the start of the process.
#[derive(Debug, Default)]
pub struct Counters {
    /// Connections attached.
    pub attached: Counter,
    /// CONNECTs that did not get their client ID, because the cluster refused the claim or did not decide it in time.
    pub attach_failed: Counter,
    /// Messages published here by clients.
    pub published: Counter,
    /// Client messages rejected because of their topic or payload.
    pub rejected: Counter,
    /// The subset of those that the ACL denied, or that had a reserved topic.
    pub denied_publish: Counter,
    /// Subscriptions that the ACL denied, or that a policy change revoked.
    pub denied_subscribe: Counter,
    /// Wills that the ACL denied, or that had a reserved topic.
    pub denied_will: Counter,
    /// Topics and messages that matched a subscription whose client may not read them.
    pub withheld: Counter,
    /// Messages, subscriptions and CONNECTs rejected because the authorization service did not decide in time.
    pub undecided: Counter,
    /// CONNECTs rejected because their user had reached the connection limit of its role.
    pub limited_connections: Counter,
    /// Subscriptions rejected because their session had reached the limit of its role.
    pub limited_subscriptions: Counter,
    /// Clients disconnected because they had exceeded the queue limits of their role.
    pub limited_queues: Counter,
    /// CONNECTs, topics and filters rejected because they could not be mounted.
    pub mount_refused: Counter,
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
    /// Copies that were queued for or in transit to a client, and were dropped when its connection closed.
    pub dropped_with_session: Counter,
    /// `subscribed` and `unsubscribed` events dropped because too many were waiting to be published.
    pub dropped_events: Counter,
    /// Messages dropped because they expired before they could be queued.
    pub dropped_expired: Counter,
    /// Clients disconnected because they were too slow.
    pub kicked_slow: Counter,
    /// Clients disconnected by a takeover of their client ID.
    pub kicked_taken_over: Counter,
    /// Clients redirected to another node because this one is draining.
    pub kicked_draining: Counter,
    /// Retained messages stored or deleted.
    pub retained: Counter,
    /// Messages stored for delayed publishing.
    pub delayed: Counter,
    /// Retained messages sent to new subscriptions.
    pub replayed: Counter,
    /// Retained replays abandoned because a shard had no leader.
    pub replays_failed: Counter,
    /// Retained replays that live messages overtook, because too many were waiting.
    pub replays_overtaken: Counter,
    /// Messages published here from shard outboxes, such as wills and QoS 2 messages of persistent sessions.
    pub outbox: Counter,
    /// Messages of a shared subscription that were redispatched to another member.
    pub redispatched: Counter,
    /// QoS 0 messages of shared subscriptions that arrived after the local members had left.
    pub dropped_no_member: Counter,
    /// QoS 0 messages that a shard had no room to queue.
    pub dropped_shard_busy: Counter,
    /// Messages that left a stream before a reader reached them.
    pub stream_overtaken: Counter,
    /// Messages of a stream that a reader skipped because they had expired.
    pub stream_expired: Counter,
    /// Messages of a stream that a reader skipped because their topic is too long with its prefix.
    pub stream_unencodable: Counter,
    /// The time from reading a PUBLISH until its acknowledgment is ready, for QoS 1 and QoS 2.
    pub publish_ack: [zwerm_runtime::Histogram; 2],
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counter_sums_all_threads() {
        let counter = Counter::default();
        std::thread::scope(|scope| {
            for _ in 0..2 * STRIPES {
                scope.spawn(|| (0..100).for_each(|_| counter.add(2)));
            }
        });
        assert_eq!(counter.get(), 2 * 100 * 2 * STRIPES as u64);
    }
}
