//! How far a reader has come, which gives its lag and its exemption from pacing. Start at [`Progress`].

/// How many messages a reader may scan without a pause for each one that the stream gains while it is behind.
///
/// Following the stream would cost one, so the reader always gains on it, at a cost that the stream's rate bounds.
const CATCH_UP_FACTOR: u64 = 3;

/// How far a reader is behind its stream.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lag {
    /// The messages of any topic that it has yet to scan, and the matching ones that its connection has yet to take.
    pub messages: u64,
    /// The age of the message that it has reached, or 0 if it has no lag.
    pub age_ms: u64,
}

/// One read of a stream.
#[derive(Debug, Clone, Copy)]
pub(super) struct Scan {
    /// The last position that was read.
    pub(super) position: u64,
    /// The number of messages, and how many of them match.
    pub(super) messages: u64,
    pub(super) matches: u64,
    /// The time of the first match, or else of the last message.
    pub(super) at_ms: u64,
    /// Whether the reader is catching up, instead of following new messages.
    pub(super) is_cold: bool,
}

/// The position of a reader, and what it knows about the end of its stream.
#[derive(Debug, Default)]
pub(super) struct Progress {
    position: u64,
    /// The last position that the stream is known to have.
    newest: u64,
    /// The matching messages that the connection has not taken.
    pending: u64,
    /// The time of the message that the client has reached, or `None` before the first read.
    reached_ms: Option<u64>,
    is_cold: bool,
    /// The messages that it may still scan without a pause.
    credit: u64,
}

impl Progress {
    pub(super) fn new(position: u64, newest: u64) -> Self {
        Self { position, newest, ..Self::default() }
    }

    /// Records the position after which reading begins.
    pub(super) fn record_start(&mut self, position: u64) {
        self.position = position;
    }

    /// Records a read, and returns whether the reader is paced for it.
    pub(super) fn record_scan(&mut self, scan: Scan) -> bool {
        if self.pending == 0 {
            self.reached_ms = Some(scan.at_ms);
        }
        self.pending += scan.matches;
        self.position = scan.position;
        self.is_cold = scan.is_cold;
        self.newest = self.newest.max(scan.position);
        let is_paced = scan.is_cold && self.credit == 0;
        self.credit = if scan.is_cold { self.credit.saturating_sub(scan.messages) } else { 0 };
        is_paced
    }

    /// Records that the connection has taken matching messages, and has reached one with this time.
    pub(super) fn record_taken(&mut self, count: u64, at_ms: u64) {
        debug_assert!(count <= self.pending, "a message was taken before its scan was recorded");
        self.pending = self.pending.saturating_sub(count);
        self.reached_ms = Some(at_ms);
    }

    /// Records the stream's last position.
    pub(super) fn record_newest(&mut self, newest: u64) {
        self.credit += CATCH_UP_FACTOR * newest.saturating_sub(self.newest);
        self.newest = self.newest.max(newest);
        // However old its last message was, a reader at the end has caught up.
        self.is_cold &= self.position < self.newest;
    }

    /// Returns whether it may not be at the end of the stream, so that it needs to learn where that is.
    pub(super) fn may_lag(&self) -> bool {
        self.pending > 0 || self.position < self.newest || self.is_cold
    }

    pub(super) fn lag(&self, now_ms: u64) -> Lag {
        let messages = self.newest.saturating_sub(self.position) + self.pending;
        let reached_ms = self.reached_ms.filter(|_| messages > 0);
        Lag { messages, age_ms: reached_ms.map_or(0, |at_ms| now_ms.saturating_sub(at_ms)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cold(position: u64, matches: u64) -> Scan {
        Scan { position, messages: 10, matches, at_ms: 1_000, is_cold: true }
    }

    #[test]
    fn the_lag_includes_what_the_connection_has_not_taken() {
        let mut progress = Progress::new(0, 100);
        progress.record_scan(cold(10, 4));
        assert_eq!(progress.lag(5_000), Lag { messages: 94, age_ms: 4_000 });
        progress.record_taken(4, 2_000);
        progress.record_newest(110);
        assert_eq!(progress.lag(5_000), Lag { messages: 100, age_ms: 3_000 });
        progress.record_scan(cold(110, 0));
        progress.record_newest(110);
        assert_eq!((progress.lag(5_000), progress.may_lag()), (Lag::default(), false));
    }

    #[test]
    fn a_reader_outruns_a_growing_stream_without_any_paced_read() {
        let mut progress = Progress::new(0, 1_000);
        let mut position = 0;
        for newest in (1_100..=1_500).step_by(100) {
            progress.record_newest(newest);
            while progress.credit > 0 {
                position += 10;
                assert!(!progress.record_scan(cold(position, 0)));
            }
        }
        assert_eq!(progress.lag(0).messages, 0);
    }

    #[test]
    fn catching_up_with_a_quiet_stream_is_paced_and_following_is_not() {
        let mut progress = Progress::new(0, 1_000);
        progress.record_newest(1_000);
        assert!(progress.record_scan(cold(10, 0)));
        assert!(!progress.record_scan(Scan { is_cold: false, ..cold(1_000, 0) }));
    }
}
