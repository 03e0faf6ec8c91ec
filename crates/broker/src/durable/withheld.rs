//! Tracks the topics of queued messages that the ACL withheld from the client, until their removal is committed.
//!
//! Until then the next owner would find such a message, and send it if the policy has changed. So no newer message on
//! its topic may be sent first (P9). Other topics are not delayed. Start at [`Withheld::contains`].

use std::collections::VecDeque;

use zwerm_wire::TopicName;

/// The withheld topics of one session. They are bounded by the limit on uncommitted acknowledgments.
#[derive(Debug, Default)]
pub(super) struct Withheld {
    /// The number of committed completions.
    committed: u64,
    /// Each topic, with the value that `committed` reaches when its message's removal is committed.
    topics: VecDeque<(u64, TopicName)>,
}

impl Withheld {
    /// Records a withheld message, which is the last of `uncommitted` uncommitted completions.
    pub(super) fn add(&mut self, topic: TopicName, uncommitted: usize) {
        self.topics.push_back((self.committed + uncommitted as u64, topic));
    }

    /// Records that the oldest `done` completions are committed.
    pub(super) fn commit(&mut self, done: usize) {
        self.committed += done as u64;
        let released = self.topics.partition_point(|(count, _)| *count <= self.committed);
        self.topics.drain(..released);
    }

    /// Whether a message of this topic has to wait.
    pub(super) fn contains(&self, topic: &TopicName) -> bool {
        self.topics.iter().any(|(_, withheld)| withheld == topic)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_is_blocked_until_its_last_withheld_message_is_committed() {
        let [a, b, c] = ["a", "b", "c"].map(|topic| TopicName::new(topic).unwrap());
        let mut withheld = Withheld::default();
        withheld.commit(7);
        for (topic, uncommitted) in [(&a, 2), (&b, 3), (&a, 5)] {
            withheld.add(topic.clone(), uncommitted);
        }
        for (done, waits) in [(2, [true, true, false]), (2, [true, false, false]), (1, [false; 3])] {
            withheld.commit(done);
            assert_eq!([&a, &b, &c].map(|topic| withheld.contains(topic)), waits);
        }
        assert!(withheld.is_empty());
    }
}
