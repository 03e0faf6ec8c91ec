//! Topics of which the rules kept a queued message from the client, until the shard knows that it is done with.
//!
//! Until then the next owner would find it, and send it if the rules have changed: so nothing newer of its topic may be sent
//! before (P9). Other topics do not wait. Pure. Start at [`Withheld::has`].

use std::collections::VecDeque;

use zwerm_wire::TopicName;

/// Of one session. Bounded as the messages are that are done with and not safe.
#[derive(Debug, Default)]
pub(super) struct Withheld {
    /// Messages that the shard knows to be done with.
    safe: u64,
    /// Each with how many these are when it is among them.
    topics: VecDeque<(u64, TopicName)>,
}

impl Withheld {
    /// A message was withheld. It is the last of so many that are done with and not safe.
    pub(super) fn add(&mut self, topic: TopicName, not_safe: usize) {
        self.topics.push_back((self.safe + not_safe as u64, topic));
    }

    /// The oldest so many are safe.
    pub(super) fn settle(&mut self, done: usize) {
        self.safe += done as u64;
        let settled = self.topics.partition_point(|(count, _)| *count <= self.safe);
        self.topics.drain(..settled);
    }

    /// Whether a message of this topic has to wait.
    pub(super) fn has(&self, topic: &TopicName) -> bool {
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
    fn a_topic_waits_until_the_last_of_it_that_was_withheld_is_safe() {
        let [a, b, c] = ["a", "b", "c"].map(|topic| TopicName::new(topic).unwrap());
        let mut withheld = Withheld::default();
        withheld.settle(7);
        for (topic, not_safe) in [(&a, 2), (&b, 3), (&a, 5)] {
            withheld.add(topic.clone(), not_safe);
        }
        for (done, waits) in [(2, [true, true, false]), (2, [true, false, false]), (1, [false; 3])] {
            withheld.settle(done);
            assert_eq!([&a, &b, &c].map(|topic| withheld.has(topic)), waits);
        }
        assert!(withheld.is_empty());
    }
}
