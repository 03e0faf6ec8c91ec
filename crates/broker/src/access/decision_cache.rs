//! One client's cache of the authorization service's decisions. A hit never extends the lifetime of an entry.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use foldhash::fast::RandomState;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::external::Operation;
use super::service::Answer;

/// The average length of the cached topics, above which the cache holds fewer of them.
const BYTES_PER_TOPIC: usize = 256;

/// The answers about one topic. There are only ten distinct operations.
type Answers = SmallVec<[(Operation, Answer); 1]>;

/// Answers by topic. The topic that was added first is evicted first.
#[derive(Debug, Default)]
pub(super) struct DecisionCache {
    by_topic: HashMap<Arc<str>, Answers, RandomState>,
    order: VecDeque<Arc<str>>,
    bytes: usize,
}

impl DecisionCache {
    pub(super) fn get(&self, operation: Operation, topic: &str, now: Instant) -> Option<Answer> {
        let (_, answer) = self.by_topic.get(topic)?.iter().find(|(asked, _)| *asked == operation)?;
        (now < answer.expires_at).then_some(*answer)
    }

    pub(super) fn insert(&mut self, operation: Operation, topic: &str, answer: Answer, max_topics: usize) {
        let answers = self.by_topic.entry(topic.into()).or_insert_with_key(|topic| {
            self.order.push_back(Arc::clone(topic));
            self.bytes += topic.len();
            Answers::new()
        });
        answers.retain(|(asked, _)| *asked != operation);
        answers.push((operation, answer));
        while (self.order.len() > max_topics || self.bytes > max_topics * BYTES_PER_TOPIC)
            && let Some(oldest) = self.order.pop_front()
        {
            self.by_topic.remove(&oldest);
            self.bytes -= oldest.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use zwerm_wire::QoS;

    use super::*;
    use crate::Decision;

    #[test]
    fn entries_expire_and_are_bounded() {
        let now = Instant::now();
        let expires_at = now + Duration::from_secs(60);
        let answer = Answer { decision: Decision::Deny, expires_at, generation: 0 };
        let mut cache = DecisionCache::default();
        for topic in ["a", "b", "b", "c"] {
            cache.insert(Operation::Receive, topic, answer, 2);
        }
        assert_eq!(
            ["a", "b", "c"].map(|topic| cache.get(Operation::Receive, topic, now).is_some()),
            [false, true, true]
        );
        assert!(cache.get(Operation::Subscribe(QoS::AtMostOnce), "b", now).is_none());
        assert!(cache.get(Operation::Receive, "b", expires_at).is_none());
        cache.insert(Operation::Receive, &"x".repeat(2 * BYTES_PER_TOPIC + 1), answer, 2);
        assert!(cache.by_topic.is_empty() && cache.bytes == 0);
    }
}
