//! Streams: the queues of connectors that keep their messages instead of delivering them (P17).
//!
//! A stream is a persistent session whose queue rolls over. Messages leave it only from the front, so its pending positions
//! are consecutive, and a reader can tell how many it has missed. Start at [`Shard::trim_stream`].

use std::ops::Bound;
use std::sync::Arc;

use crate::limits::MAX_TRIMMED;
use crate::outcome::Outcome;
use crate::records::shard_reply::Reply;
use crate::records::{QueueFull, QueueLimit, Refusal, StreamSettings, TrimStream, Trimmed};
use crate::{CONNECTOR_PREFIX, QueueUsage, Session, Shard};

impl StreamSettings {
    /// Returns the limits of the stream's queue.
    #[must_use]
    pub fn queue_limit(&self) -> QueueLimit {
        QueueLimit { messages: self.max_messages, bytes: self.max_bytes, full: QueueFull::RollOver.into() }
    }
}

impl Session {
    /// Returns the time with which a message that arrives now enters this stream.
    ///
    /// Readers find a time by binary search, so it must not decrease when the clock steps back. An empty stream follows the clock
    /// again, so that a purge undoes the effect of a clock that was far ahead.
    pub(crate) fn date(&mut self, now_ms: u64) -> u64 {
        let is_empty = self.queued_messages() == 0;
        let times = self.stream_times.get_or_insert_default();
        times.latest_ms = if is_empty { now_ms } else { times.latest_ms.max(now_ms) };
        times.latest_ms
    }
}

impl Shard {
    /// Returns whether the stream with this session number exists, or `None` if this state is older than its creation.
    #[must_use]
    pub fn has_stream(&self, client_id: &str, session: u64) -> Option<bool> {
        let exists =
            self.session(client_id).is_some_and(|found| found.number() == session && found.is_stream());
        (exists || self.epoch >= session).then_some(exists)
    }

    /// Returns what waits to be delivered, which is the contents of all queues except streams.
    #[must_use]
    pub fn backlog(&self) -> QueueUsage {
        let connectors = self.entries_starting_at(Bound::Included(CONNECTOR_PREFIX));
        let sessions = connectors
            .take_while(|(id, _)| id.starts_with(CONNECTOR_PREFIX))
            .filter_map(|(_, it)| self.session_of(it));
        let mut backlog = self.queued;
        sessions
            .filter(|session| session.is_stream())
            .for_each(|stream| backlog.subtract(stream.queue.usage()));
        backlog
    }

    pub(crate) fn trim_stream(&mut self, trim: &TrimStream) -> Outcome {
        let session = self.sessions.get_mut(&trim.session);
        let session = session.filter(|session| session.client_id() == trim.client_id && session.is_stream());
        let session = Arc::make_mut(session.ok_or(Refusal::NoSession)?);
        self.queued.subtract(session.queue.usage());
        if trim.before_ms > 0 {
            let times = session.stream_times.get_or_insert_default();
            (times.trimmed_upto, times.trimmed_before_ms) = (trim.upto, trim.before_ms);
        }
        let mut messages = 0;
        while messages < MAX_TRIMMED
            && let Some(oldest) = session.queue.oldest_except(0, 0)
            && (oldest <= trim.upto
                || session.limit().is_exceeded(session.queued_messages(), session.queued_bytes()))
            && let Some(removed) = session.queue.finish(oldest)
        {
            self.messages.release(removed.message);
            messages += 1;
        }
        self.queued.add(session.queue.usage());
        self.touched.push(session.client().clone());
        Ok(Reply::Trimmed(Trimmed { messages }))
    }
}
