//! The state of a connection whose link does not accept all that is written to it.
//!
//! Such a client is still read, because its PINGREQ packets and acknowledgments show that it is alive. Writes are retried on a
//! timer, because a write that succeeds shows the same.

use std::time::Duration;

use tokio::time::Instant;

/// The time between two attempts to write to a full link. It is also the most by which a dead client is detected late.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// A write that could not be completed.
#[derive(Debug)]
pub(super) struct Stall {
    /// The time of the next attempt.
    pub(super) retry_at: Instant,
    /// The bytes of replies that were queued since the write buffer last had room.
    pub(super) reply_bytes: usize,
}

impl Stall {
    /// Returns the state after a write that left bytes behind. `previous` is given only if the write buffer is still full.
    pub(super) fn after_write(previous: Option<Self>, now: Instant) -> Self {
        Self { retry_at: now + RETRY_INTERVAL, reply_bytes: previous.map_or(0, |stall| stall.reply_bytes) }
    }
}
