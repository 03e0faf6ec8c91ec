//! One client's cache of the authorization service's decisions. A hit never extends the lifetime of an entry.
//!
//! Most clients use a few topics, and a back end may use those of all devices. Each client therefore has room for a few, and
//! borrows the rest from a budget of the node.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use foldhash::fast::RandomState;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::external::{Decision, Operation};

/// The average length of the cached topics, above which the cache holds fewer of them.
const BYTES_PER_TOPIC: usize = 256;
/// The topics that a client can always cache, if its own limit allows.
const OWN_TOPICS: usize = 256;
/// The same while memory is low.
const MIN_TOPICS: usize = 16;
/// The further topics of all clients together. Mounted clients can borrow only half of them, so that no tenant can displace
/// the decisions of a back end.
const SHARED_TOPICS: usize = 1_000_000;

/// A decision and its validity.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Answer {
    pub(crate) decision: Decision,
    /// See [`Ruling::is_doubtful`](super::Ruling::is_doubtful).
    pub(crate) is_doubtful: bool,
    pub(crate) expires_at: Instant,
    /// The value of `Rules::decision_generation` before the request was sent.
    pub(super) generation: u64,
}

/// The number of topics that the clients of a node have borrowed room for.
#[derive(Debug, Default, Clone)]
pub(super) struct CacheBudget(Arc<AtomicUsize>);

/// What limits the cache of one client.
#[derive(Debug, Clone, Copy)]
pub(super) struct CacheLimits<'a> {
    pub(super) max_topics: usize,
    pub(super) budget: &'a CacheBudget,
    pub(super) is_mounted: bool,
    /// While memory is low, a new topic displaces an old one.
    pub(super) is_memory_low: bool,
}

/// The answers about one topic. There are only ten distinct operations.
type Answers = SmallVec<(Operation, Answer), 1>;

/// Answers by topic. The topic that was added first is evicted first.
#[derive(Debug, Default)]
pub(super) struct DecisionCache {
    by_topic: HashMap<Arc<str>, Answers, RandomState>,
    order: VecDeque<Arc<str>>,
    bytes: usize,
    /// The budget, once the cache has borrowed from it, and the number of topics that it owes.
    loan: Option<(CacheBudget, usize)>,
}

impl Drop for DecisionCache {
    fn drop(&mut self) {
        if let Some((CacheBudget(borrowed), owed)) = &self.loan {
            borrowed.fetch_sub(*owed, Ordering::Relaxed);
        }
    }
}

impl DecisionCache {
    pub(super) fn get(&self, operation: Operation, topic: &str, now: Instant) -> Option<Answer> {
        let (_, answer) = self.by_topic.get(topic)?.iter().find(|(asked, _)| *asked == operation)?;
        (now < answer.expires_at).then_some(*answer)
    }

    pub(super) fn insert(
        &mut self,
        operation: Operation,
        topic: &str,
        answer: Answer,
        limits: CacheLimits<'_>,
        now: Instant,
    ) {
        let fitting = if limits.is_memory_low { self.topics().max(MIN_TOPICS) } else { usize::MAX };
        let answers = self.by_topic.entry(topic.into()).or_insert_with_key(|topic| {
            self.order.push_back(Arc::clone(topic));
            self.bytes += topic.len();
            Answers::new()
        });
        answers.retain(|(asked, _)| *asked != operation);
        answers.push((operation, answer));
        let CacheBudget(borrowed) = limits.budget;
        let owed = self.loan.as_ref().map_or(0, |(_, owed)| *owed);
        let share = if limits.is_mounted { SHARED_TOPICS / 2 } else { SHARED_TOPICS };
        let room =
            limits.max_topics.min(OWN_TOPICS + owed + share.saturating_sub(borrowed.load(Ordering::Relaxed)));
        if self.is_borrowing() {
            self.loan.get_or_insert_with(|| (limits.budget.clone(), 0));
        }
        self.trim(room.min(fitting), now);
    }

    /// Evicts the topics that exceed `room`, and the expired ones that use borrowed room.
    pub(super) fn trim(&mut self, room: usize, now: Instant) {
        while (self.topics() > room || (self.is_borrowing() && self.is_oldest_expired(now)))
            && let Some(oldest) = self.order.pop_front()
        {
            self.by_topic.remove(&oldest);
            self.bytes -= oldest.len();
        }
        let owes = self.topics().saturating_sub(OWN_TOPICS);
        if let Some((CacheBudget(borrowed), owed)) = &mut self.loan {
            borrowed.fetch_add(owes, Ordering::Relaxed);
            borrowed.fetch_sub(std::mem::replace(owed, owes), Ordering::Relaxed);
        }
        if self.order.len().max(OWN_TOPICS) < self.order.capacity() / 4 {
            self.order.shrink_to_fit();
            self.by_topic.shrink_to_fit();
        }
    }

    /// Returns whether the cache uses room from the node's budget.
    pub(super) fn is_borrowing(&self) -> bool {
        self.topics() > OWN_TOPICS
    }

    /// Returns the number of topics, in which long ones count as several.
    fn topics(&self) -> usize {
        self.order.len().max(self.bytes.div_ceil(BYTES_PER_TOPIC))
    }

    fn is_oldest_expired(&self, now: Instant) -> bool {
        let answers = self.order.front().and_then(|oldest| self.by_topic.get(oldest));
        answers.is_some_and(|answers| answers.iter().all(|(_, answer)| answer.expires_at <= now))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use zwerm_wire::QoS;

    use super::*;

    #[test]
    fn entries_expire_and_are_bounded() {
        let now = Instant::now();
        let expires_at = now + Duration::from_secs(60);
        let answer = Answer { decision: Decision::Deny, expires_at, generation: 0, is_doubtful: false };
        let limits = CacheLimits {
            max_topics: 2,
            budget: &CacheBudget::default(),
            is_mounted: false,
            is_memory_low: false,
        };
        let mut cache = DecisionCache::default();
        for topic in ["a", "b", "b", "c"] {
            cache.insert(Operation::Receive, topic, answer, limits, now);
        }
        assert_eq!(
            ["a", "b", "c"].map(|topic| cache.get(Operation::Receive, topic, now).is_some()),
            [false, true, true]
        );
        assert!(cache.get(Operation::Subscribe(QoS::AtMostOnce), "b", now).is_none());
        assert!(cache.get(Operation::Receive, "b", expires_at).is_none());
        cache.insert(Operation::Receive, &"x".repeat(2 * BYTES_PER_TOPIC + 1), answer, limits, now);
        assert!(cache.by_topic.is_empty() && cache.bytes == 0);
    }

    #[test]
    fn a_tenant_cannot_use_up_the_room_of_a_back_end() {
        let now = Instant::now();
        let answer = Answer {
            decision: Decision::Allow,
            expires_at: now + Duration::from_secs(60),
            generation: 0,
            is_doubtful: false,
        };
        let budget = CacheBudget::default();
        let taken = SHARED_TOPICS / 2 - 10;
        budget.0.store(taken, Ordering::Relaxed);
        let fill = |is_mounted| {
            let mut cache = DecisionCache::default();
            let limits = CacheLimits { max_topics: 5_000, budget: &budget, is_mounted, is_memory_low: false };
            (0..1_000).for_each(|number| {
                cache.insert(Operation::Receive, &number.to_string(), answer, limits, now)
            });
            cache
        };
        assert_eq!(
            [true, true, false].map(fill).map(|cache| cache.topics()),
            [OWN_TOPICS + 10, OWN_TOPICS, 1_000]
        );
        let mut idle = fill(false);
        assert!(idle.is_borrowing());
        idle.trim(usize::MAX, answer.expires_at);
        assert!(!idle.is_borrowing());
        assert_eq!(
            budget.0.load(Ordering::Relaxed),
            taken,
            "closed and idle clients return what they have borrowed"
        );
    }

    #[test]
    fn a_cache_does_not_grow_while_memory_is_low() {
        let now = Instant::now();
        let answer = Answer {
            decision: Decision::Deny,
            expires_at: now + Duration::from_secs(60),
            generation: 0,
            is_doubtful: false,
        };
        let budget = &CacheBudget::default();
        let mut cache = DecisionCache::default();
        for number in 0..1_000 {
            let limits =
                CacheLimits { max_topics: 1_000, budget, is_mounted: false, is_memory_low: number >= 300 };
            cache.insert(Operation::Receive, &number.to_string(), answer, limits, now);
        }
        assert_eq!(cache.topics(), 300);
        assert!(cache.get(Operation::Receive, "999", now).is_some());
    }
}
