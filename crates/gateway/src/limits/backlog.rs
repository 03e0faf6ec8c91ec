//! For how long connections have waited in the accept queue of a listener, which the kernel does not report.
//!
//! After a pause or in a reconnect storm, that can be seconds. A CONNECT that its client has given up meanwhile must not
//! count as newer than the client's next connection (P9). Start at [`Backlog::queued_since`].

use std::ops::Range;

use parking_lot::Mutex;
use tokio::time::{Duration, Instant};

/// The time for which a queue must not have been empty to count as a backlog. It is below the shards' tolerance, so that
/// no CONNECT is refused because of one that was ahead of it in the queue.
const MIN_BACKLOG: Duration = Duration::from_millis(50);
/// For how long after the last accept of a backlog a CONNECT that is read may come from it.
const AFTER_BACKLOG: Duration = Duration::from_millis(500);
/// The longest wait that is assumed. A queue that is never empty under load still moves.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// The latest backlog of any listener: from when its queue was last empty, to its last accept.
#[derive(Debug, Default)]
pub(crate) struct Backlog(Mutex<Option<Range<Instant>>>);

impl Backlog {
    /// Records that a listener accepts a connection, and has not found its queue empty after `since`.
    pub(crate) fn record_accept(&self, since: Instant, now: Instant) {
        if now >= since + MIN_BACKLOG {
            *self.0.lock() = Some(since..now);
        }
    }

    /// Returns the earliest time at which a CONNECT that was read at `read_at` may have been queued.
    pub(crate) fn queued_since(&self, read_at: Instant) -> Instant {
        let backlog = self.0.lock().clone().filter(|backlog| read_at < backlog.end + AFTER_BACKLOG);
        read_at
            - backlog.map_or(Duration::ZERO, |backlog| {
                read_at.saturating_duration_since(backlog.start).min(MAX_WAIT)
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connect_is_as_old_as_the_backlog_that_it_may_come_from() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let backlog = Backlog::default();
        backlog.record_accept(start, at(40));
        assert_eq!(backlog.queued_since(at(41)), at(41), "a short burst is no backlog");
        backlog.record_accept(start, at(100));
        assert_eq!(
            backlog.queued_since(at(101)),
            start,
            "or a later CONNECT would count as older than this one"
        );
        backlog.record_accept(start, at(3_000));
        assert_eq!(backlog.queued_since(at(3_001)), start);
        assert_eq!(backlog.queued_since(at(4_000)), at(4_000), "it has drained");
        backlog.record_accept(start, at(60_000));
        assert_eq!(backlog.queued_since(at(60_000)), at(50_000));
    }
}
