//! Finds the largest queues of a shard, and shortens them when disk space runs out.

use std::cmp::Reverse;
use std::sync::Arc;

use crate::limits::MAX_TRIMMED;
use crate::outcome::Outcome;
use crate::records::shard_reply::Reply;
use crate::records::{Refusal, Trim, Trimmed};
use crate::{Session, Shard};

impl Shard {
    /// Returns up to `count` sessions that have queued messages, the largest first. It visits every session.
    #[must_use]
    pub fn largest_queues(&self, count: usize) -> Vec<&Session> {
        let mut largest: Vec<&Session> = Vec::new();
        let rank = |session: &Session| Reverse(session.queued_bytes());
        for session in self.sessions.values().filter(|session| session.queued_messages() > 0) {
            let index = largest.partition_point(|other| rank(other) <= rank(session));
            if index < count {
                largest.insert(index, session);
                largest.truncate(count);
            }
        }
        largest
    }

    /// Drops the oldest messages of a queue, as a full queue does with the policy `DropOldest`.
    pub(crate) fn trim(&mut self, trim: &Trim) -> Outcome {
        let entry = self.clients.get(trim.client_id.as_str()).ok_or(Refusal::NoSession)?;
        let session =
            entry.session.and_then(|number| self.sessions.get_mut(&number)).ok_or(Refusal::NoSession)?;
        let session = Arc::make_mut(session);
        self.queued.subtract(session.queue.usage());
        let mut messages = 0;
        while messages < MAX_TRIMMED
            && session.queued_bytes() > trim.keep_bytes
            && let Some(removed) = session.drop_oldest(entry.owner.connected)
        {
            self.messages.release(removed.message);
            messages += 1;
        }
        self.queued.add(session.queue.usage());
        self.drop_counts.add(session.number(), messages);
        self.touched.push(session.client().clone());
        Ok(Reply::Trimmed(Trimmed { messages }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::{Claim, Deliver, Message};

    /// Creates a shard in which each client has the given number of 100-byte messages.
    fn shard(queues: &[(&str, u64)]) -> Shard {
        let mut shard = Shard::new();
        for (client, messages) in queues {
            let client_id = (*client).to_owned();
            let claim =
                Claim { client_id: client_id.clone(), incarnation: 1, expiry_s: 9, ..Claim::default() };
            shard.claim(&claim, 1).unwrap();
            let message =
                Message { topic: "t".into(), payload: vec![0; 99].into(), qos: 1, ..Message::default() };
            let deliver = Deliver { client_id, message: Some(message), qos: 1, ..Deliver::default() };
            for _ in 0..*messages {
                shard.deliver(&deliver, 1, false).unwrap();
            }
        }
        shard
    }

    fn trim(shard: &mut Shard, client: &str, keep_bytes: u64) -> Outcome {
        shard.trim(&Trim { client_id: client.into(), keep_bytes })
    }

    #[test]
    fn the_largest_queues_come_first_and_empty_ones_are_omitted() {
        let shard = shard(&[("small", 1), ("empty", 0), ("large", 9), ("medium", 4)]);
        let names =
            |count| shard.largest_queues(count).into_iter().map(Session::client_id).collect::<Vec<_>>();
        assert_eq!(names(2), ["large", "medium"]);
        assert_eq!(names(9), ["large", "medium", "small"]);
    }

    #[test]
    fn trimming_drops_only_the_oldest_messages_of_one_queue() {
        let mut shard = shard(&[("a", 10), ("b", 2)]);
        assert_eq!(trim(&mut shard, "a", 350), Ok(Reply::Trimmed(Trimmed { messages: 7 })));
        assert_eq!(trim(&mut shard, "a", 350), Ok(Reply::Trimmed(Trimmed { messages: 0 })));
        assert_eq!(shard.queue("a", 0).map(|queued| queued.position).collect::<Vec<_>>(), [8, 9, 10]);
        assert_eq!((shard.queued_messages(), shard.queued_bytes(), shard.referenced_messages()), (5, 500, 5));
        assert_eq!(trim(&mut shard, "unknown", 0), Err(Refusal::NoSession));
    }

    #[test]
    fn one_command_drops_a_bounded_number_of_messages() {
        let mut shard = shard(&[("a", MAX_TRIMMED + 1)]);
        assert_eq!(trim(&mut shard, "a", 0), Ok(Reply::Trimmed(Trimmed { messages: MAX_TRIMMED })));
        assert_eq!(shard.queued_messages(), 1);
    }
}
