//! Learns the topics on which a message makes the remote broker close the connection, as a denied one does at AWS.
//!
//! Proving that for one message takes five connections. The cause may also be its size, so a prediction covers only messages that
//! are at least as large as one that has failed.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;
use zwerm_connector::{Message, Rejection};
use zwerm_wire::TopicName;

/// A topic is harmful after this many messages on it have failed, and none has succeeded in between.
const FAILURES: u8 = 2;
/// After this long, the next message is sent, because the permissions may have changed.
const REMEMBER_FOR: Duration = Duration::from_secs(300);
/// Beyond this many topics, all are forgotten.
const MAX_TOPICS: usize = 1_024;

struct History {
    failures: u8,
    smallest_payload: usize,
    until: Instant,
}

/// The topics on which the last message has broken the connection.
#[derive(Default)]
pub(crate) struct HarmfulTopics(HashMap<TopicName, History>);

impl HarmfulTopics {
    pub(crate) fn record_harmful(&mut self, message: &Message, now: Instant) {
        if self.0.len() >= MAX_TOPICS {
            self.0.clear();
        }
        let size = message.payload().len();
        let known = self.0.get(&message.topic);
        let history = History {
            failures: known.map_or(1, |known| known.failures.saturating_add(1)),
            smallest_payload: known.map_or(size, |known| known.smallest_payload.min(size)),
            until: now + REMEMBER_FOR,
        };
        self.0.insert(message.topic.clone(), history);
    }

    pub(crate) fn record_accepted(&mut self, message: &Message) {
        if !self.0.is_empty() {
            self.0.remove(&message.topic);
        }
    }

    /// Returns why a message should not be sent, if it would probably break the connection.
    pub(crate) fn predict(&self, message: &Message, now: Instant) -> Option<Rejection> {
        let known = self.0.get(&message.topic)?;
        let detail = "it was not sent, because the last messages on its topic made the broker close the connection; \
                      check the bridge's permissions, then pause and resume it, and retry";
        (known.failures >= FAILURES && message.payload().len() >= known.smallest_payload && now < known.until)
            .then(|| Rejection::new("breaks_connection", detail))
    }
}
