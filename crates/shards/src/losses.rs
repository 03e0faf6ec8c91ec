//! Reports the data that a shard discards: it logs the sessions whose queue overflows, and counts those that expire.
//!
//! Every replica applies the same commands, and applies them again after a restart. So only the leader reports, and only for
//! commands that were proposed after it took over.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tracing::warn;
use zwerm_state_machine::{Session, Shard};

use crate::proposal_queue::ShardCounters;

/// A session is logged at most once in this time.
const WINDOW_MS: u64 = 60_000;

/// The number of sessions of one shard that are logged in one window.
const MAX_LOGGED_SESSIONS: usize = 32;

/// The number of characters of a client ID that are logged.
const MAX_LOGGED_CHARS: usize = 256;

/// Reports the losses of one shard.
#[derive(Debug)]
pub(crate) struct LossReporter {
    shard: u32,
    counters: Arc<ShardCounters>,
    window: Window,
}

impl LossReporter {
    pub(crate) fn new(shard: u32, counters: Arc<ShardCounters>) -> Self {
        Self { shard, counters, window: Window::default() }
    }

    /// Counts sessions that have expired.
    pub(crate) fn expired(&self, sessions: u64) {
        if sessions > 0 {
            self.counters.sessions_expired.fetch_add(sessions, Ordering::Relaxed);
        }
    }

    /// Logs that the queue of a session dropped a message, unless the rate limit forbids it.
    pub(crate) fn overflowed(&mut self, client: &str, state: &Shard, now_ms: u64) {
        let shard = self.shard;
        match self.window.admit(client, now_ms) {
            Verdict::Log if state.session(client).is_some_and(Session::is_stream) => warn!(
                client,
                shard, "a stream did not store a message that is larger than its max_bytes; raise that limit"
            ),
            Verdict::Log => {
                let session = state.session(client);
                warn!(
                    client = client.chars().take(MAX_LOGGED_CHARS).collect::<String>(),
                    connected = state.owner(client).map(|entry| entry.owner.connected),
                    queued_messages = session.map(|session| session.queued_messages()),
                    queued_bytes = session.map(|session| session.queued_bytes()),
                    shard,
                    "the queue of a persistent session is full and is dropping messages; let its client catch up, or \
                     raise mqtt.session_queue_messages and mqtt.session_queue_bytes"
                );
            }
            Verdict::TooMany => warn!(
                shard,
                "more than {MAX_LOGGED_SESSIONS} persistent sessions of this shard are dropping messages; the others are not logged"
            ),
            Verdict::Skip => {}
        }
    }
}

/// The sessions that were logged in the current window.
#[derive(Debug, Default)]
struct Window {
    ends_ms: u64,
    logged: BTreeSet<Arc<str>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Log,
    /// This is the first session that exceeds the limit of the window.
    TooMany,
    Skip,
}

impl Window {
    fn admit(&mut self, client: &str, now_ms: u64) -> Verdict {
        if now_ms >= self.ends_ms {
            *self = Self { ends_ms: now_ms.saturating_add(WINDOW_MS), logged: BTreeSet::new() };
        }
        if self.logged.len() > MAX_LOGGED_SESSIONS || !self.logged.insert(client.into()) {
            return Verdict::Skip;
        }
        if self.logged.len() > MAX_LOGGED_SESSIONS { Verdict::TooMany } else { Verdict::Log }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_session_is_logged_once_per_window() {
        let mut window = Window::default();
        let drops = [("a", 1), ("a", 2), ("b", 3), ("a", WINDOW_MS), ("a", WINDOW_MS + 1)];
        let verdicts = drops.map(|(client, now_ms)| window.admit(client, now_ms));
        assert_eq!(verdicts, [Verdict::Log, Verdict::Skip, Verdict::Log, Verdict::Skip, Verdict::Log]);
    }

    #[test]
    fn log_lines_per_window_are_bounded() {
        let mut window = Window::default();
        let verdicts: Vec<_> = (0..1_000).map(|number| window.admit(&number.to_string(), 1)).collect();
        let count = |wanted| verdicts.iter().filter(|verdict| **verdict == wanted).count();
        assert_eq!((count(Verdict::Log), count(Verdict::TooMany)), (MAX_LOGGED_SESSIONS, 1));
    }
}
