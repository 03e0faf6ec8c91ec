//! The times at which this node could not serve its clients: it was paused, had no lease, or its disk was stalled.
//!
//! A client that seems silent or slow at such a time may only be waiting for this node, so its timers do not count that
//! time (P15). The time is subtracted, and the timers are not restarted, so a node that is interrupted again and again
//! still detects dead clients. A timer can only expire later, on which no other guarantee depends.
//!
//! A pause shows as a late tick. A timer may run before the first tick after a pause, so the time since the last tick
//! is classified on demand. Start at [`Interruptions::lost_time`].
//!
//! Long pauses are also kept in a separate list, from which a CONNECT that may have waited in one gets its arrival
//! time ([`Interruptions::first_pause`]). `docs/internals/connection-order.md` explains why.

use std::collections::VecDeque;
use std::ops::Range;

use parking_lot::Mutex;
use tokio::time::{Duration, Instant};
use zwerm_cluster::HEARTBEAT;

/// The longest time between two ticks that is not a pause. Ticks follow the Raft heartbeats. A shorter pause
/// cannot use up the tolerance of any keep alive.
const MAX_TICK: Duration = Duration::from_millis(500);
const _: () = assert!(
    HEARTBEAT.as_millis() < MAX_TICK.as_millis(),
    "every tick would be late, and a healthy node would extend its clients' keep alive"
);
/// The part of a pause that still counts, so that timers also expire on a node whose ticks are always late.
const LATE_TICK: Duration = Duration::from_millis(100);
const _: () = assert!(
    LATE_TICK.as_millis() <= MAX_TICK.as_millis(),
    "the interruption that a late tick reveals could end before it starts"
);
/// The longest pause in which clients are assumed not to give up a CONNECT. It does not change an arrival time.
pub(super) const MAX_BRIEF_PAUSE: Duration = Duration::from_secs(1);
const _: () = assert!(
    MAX_TICK.as_millis() <= MAX_BRIEF_PAUSE.as_millis(),
    "the time between ordinary ticks would count as a pause, and a healthy node would backdate CONNECTs"
);
/// The number of interruptions that are remembered. Beyond it, the oldest is forgotten.
const MAX_INTERRUPTIONS: usize = 256;

/// The recent interruptions of this node.
#[derive(Debug)]
pub(crate) struct Interruptions(Mutex<History>);

#[derive(Debug)]
struct History {
    last_tick: Instant,
    /// Whether the node was serving at the last tick.
    was_serving: bool,
    /// The interruptions up to the last tick, oldest first.
    past: VecDeque<Range<Instant>>,
    /// The last time at which the process is known to have run.
    ran_at: Instant,
    /// The times without a tick or a CONNECT that exceeded [`MAX_BRIEF_PAUSE`], oldest first, each with the last
    /// reading of the clock before it.
    pauses: VecDeque<(Range<Instant>, Option<ClockReading>)>,
    clock: Option<ClockReading>,
}

/// An instant, and the cluster time in milliseconds at that instant.
type ClockReading = (Instant, u64);

impl History {
    /// Records that the process is running, which ends a pause.
    fn record_running(&mut self, now: Instant) {
        if now > self.ran_at + MAX_BRIEF_PAUSE {
            debug_assert!(
                self.pauses.back().is_none_or(|(last, _)| last.end <= self.ran_at),
                "pauses are in order and do not overlap, because they are searched by their end"
            );
            self.pauses.push_back((self.ran_at..now, self.clock));
            if self.pauses.len() > MAX_INTERRUPTIONS {
                self.pauses.pop_front();
            }
        }
        self.ran_at = self.ran_at.max(now);
    }

    /// Returns the interruption since the last tick, if there is one.
    fn current(&self, now: Instant, is_serving: bool) -> Option<Range<Instant>> {
        if is_serving && self.was_serving {
            (now > self.last_tick + MAX_TICK).then(|| self.last_tick + LATE_TICK..now)
        } else {
            Some(self.last_tick..now)
        }
    }
}

impl Interruptions {
    pub(crate) fn new(now: Instant) -> Self {
        Self(Mutex::new(History {
            last_tick: now,
            was_serving: true,
            past: VecDeque::new(),
            ran_at: now,
            pauses: VecDeque::new(),
            clock: None,
        }))
    }

    /// Records whether the node is serving. Returns the time since the last tick, in which a pause counts as one tick.
    pub(super) fn tick(&self, now: Instant, is_serving: bool) -> Duration {
        let mut history = self.0.lock();
        if let Some(current) = history.current(now, is_serving) {
            match history.past.back_mut() {
                Some(last) if last.end == current.start => last.end = current.end,
                _ => history.past.push_back(current),
            }
            if history.past.len() > MAX_INTERRUPTIONS {
                history.past.pop_front();
            }
        }
        history.was_serving = is_serving;
        history.record_running(now);
        now.saturating_duration_since(std::mem::replace(&mut history.last_tick, now)).min(MAX_TICK)
    }

    /// Returns the first pause that ended at `since` or later, and was long enough that clients gave up. No future pause
    /// starts before `now`, so a CONNECT that waits in one never counts as older than one that this node has read before.
    pub(super) fn first_pause(&self, since: Instant, now: Instant) -> Option<Range<Instant>> {
        let mut history = self.0.lock();
        // After a pause, a connection's task may run before the tick that would record it.
        history.record_running(now);
        let first = history.pauses.partition_point(|(pause, _)| pause.end < since);
        history.pauses.get(first).map(|(pause, _)| pause.clone())
    }

    /// Records the cluster time, after a [`tick`](Self::tick).
    pub(super) fn note_clock(&self, now: Instant, now_ms: u64) {
        self.0.lock().clock = Some((now, now_ms));
    }

    /// Returns the cluster time at an instant that a pause includes or follows, by the clock as it was before that pause.
    pub(super) fn time_before_pause(&self, at: Instant) -> Option<u64> {
        let history = self.0.lock();
        let first = history.pauses.partition_point(|(pause, _)| pause.end <= at);
        let (read_at, read_ms) = history.pauses.get(first)?.1?;
        let ms =
            |from: Instant, to: Instant| u64::try_from(to.saturating_duration_since(from).as_millis()).ok();
        // `at` can be on either side of the reading, so one of the two differences is zero.
        read_ms.checked_add(ms(read_at, at)?)?.checked_sub(ms(at, read_at)?)
    }

    /// Returns for how long the node was interrupted between `since` and `now`.
    pub(super) fn lost_time(&self, since: Instant, now: Instant, is_serving: bool) -> Duration {
        let history = self.0.lock();
        let past = history.past.iter().rev().take_while(|past| past.end > since).cloned();
        let all = past.chain(history.current(now, is_serving));
        all.map(|lost| lost.end.saturating_duration_since(lost.start.max(since))).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_of_the_clock_during_a_pause_does_not_change_the_time_of_its_start() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let interruptions = Interruptions::new(start);
        for (ms, cluster_ms) in [(400, 50_400), (9_000, 63_000)] {
            interruptions.tick(at(ms), true);
            interruptions.note_clock(at(ms), cluster_ms);
        }
        let times = [100, 1_000, 9_100].map(|ms| interruptions.time_before_pause(at(ms)));
        assert_eq!(times, [Some(50_100), Some(51_000), None]);
    }

    #[test]
    fn a_pause_starts_after_the_last_connect_that_was_read_before_it() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let interruptions = Interruptions::new(start);
        assert_eq!(interruptions.first_pause(start, at(300)), None);
        assert_eq!(
            interruptions.first_pause(start, at(5_000)),
            Some(at(300)..at(5_000)),
            "no tick has run yet"
        );
        assert_eq!(interruptions.first_pause(at(8_800), at(9_000)), Some(at(5_000)..at(9_000)));
        interruptions.tick(at(9_001), true);
        assert_eq!(interruptions.first_pause(start, at(9_500)), Some(at(300)..at(5_000)));
        assert_eq!(interruptions.first_pause(at(9_300), at(9_500)), None);
    }

    const TICK: Duration = Duration::from_millis(400);

    #[test]
    fn a_pause_is_lost_before_and_after_the_next_tick() {
        let start = Instant::now();
        let interruptions = Interruptions::new(start);
        assert_eq!(interruptions.tick(start + TICK, true), TICK);
        assert_eq!(interruptions.lost_time(start, start + 2 * TICK, true), Duration::ZERO);
        let pause = Duration::from_secs(3_600);
        let resumed = start + TICK + pause;
        assert_eq!(interruptions.lost_time(start, resumed, true), pause - LATE_TICK);
        assert_eq!(interruptions.tick(resumed, true), MAX_TICK, "a late tick counts once");
        assert_eq!(interruptions.lost_time(start, resumed + TICK, true), pause - LATE_TICK);
        assert_eq!(interruptions.lost_time(resumed, resumed + TICK, true), Duration::ZERO);
    }

    #[test]
    fn time_without_a_lease_is_lost_from_the_last_tick_with_it_to_the_next() {
        let start = Instant::now();
        let interruptions = Interruptions::new(start);
        for (number, is_serving) in (1..).zip([true, false, false, true, true]) {
            interruptions.tick(start + number * TICK, is_serving);
        }
        let now = start + 5 * TICK;
        assert_eq!(interruptions.lost_time(start, now, true), 3 * TICK);
        assert_eq!(interruptions.lost_time(start + 3 * TICK, now, true), TICK);
        assert_eq!(interruptions.lost_time(now, now + TICK, false), TICK);
        assert_eq!(interruptions.0.lock().past.len(), 1);
    }

    #[test]
    fn repeated_pauses_do_not_stop_the_timers() {
        let start = Instant::now();
        let interruptions = Interruptions::new(start);
        let mut now = start;
        for _ in 0..100 {
            now += Duration::from_secs(2);
            interruptions.tick(now, true);
        }
        assert_eq!(now - start - interruptions.lost_time(start, now, true), 100 * LATE_TICK);
        for _ in 0..MAX_INTERRUPTIONS {
            now += Duration::from_secs(2);
            interruptions.tick(now, true);
        }
        assert_eq!(interruptions.0.lock().past.len(), MAX_INTERRUPTIONS);
    }
}
