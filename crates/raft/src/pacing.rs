//! Pacing: how a leader saves messages while its proposers send commands that can wait, such as those of a fleet that
//! connects.
//!
//! An append costs about the same whatever it contains. While commands arrive with a [`Pace`], the leader therefore
//!
//! * gathers the commands of all proposers into one append and one sync,
//! * lets the next append carry each commit index, unless a follower needs it sooner, and
//! * confirms its leadership for linearizable reads at most once per interval.
//!
//! All three only delay messages, which the network may do too, so Raft's guarantees are unaffected. A read stays
//! linearizable because it shares only a confirmation that begins after it was requested (`rounds.rs`). Heartbeats and
//! commands without a pace never wait, and pacing ends by itself. Start at [`Pace`].

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::NodeId;

/// The number of intervals for which a group stays paced after a command. It must exceed one, so that the next commands
/// arrive in time even if they are late.
const PACED_INTERVALS: u32 = 3;

/// A proposer's statement that a command can wait, and that more will follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pace {
    interval: Duration,
    proposers: usize,
}

impl Pace {
    /// The longest interval.
    pub const MAX_INTERVAL: Duration = Duration::from_millis(64);

    /// Describes up to `proposers` nodes that each propose once per `interval`, at about the same moment.
    #[must_use]
    pub fn new(interval: Duration, proposers: usize) -> Self {
        Self { interval: interval.min(Self::MAX_INTERVAL), proposers }
    }

    /// Returns how long a leader waits for the other proposers.
    #[must_use]
    pub fn gather_time(interval: Duration) -> Duration {
        interval / 4
    }

    /// Returns the time and the number of commands at which the leader stops gathering.
    pub(crate) fn limits(self) -> (Instant, usize) {
        (Instant::now() + Self::gather_time(self.interval), self.proposers)
    }
}

/// The pacing state of one group.
#[derive(Debug, Default)]
pub(crate) struct Pacing {
    state: Mutex<State>,
    /// Notified when `needed` rises while the group is paced.
    needed: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The latest interval, and when pacing ends.
    paced: Option<(Duration, Instant)>,
    /// When the latest confirmation for paced reads began, or will begin.
    confirmation: Option<Instant>,
    /// The commit index that someone may be waiting for at a follower.
    needed: u64,
    /// The commit index that each follower has been sent.
    sent: BTreeMap<NodeId, u64>,
}

impl State {
    fn paced(&self) -> Option<(Duration, Instant)> {
        self.paced.filter(|(_, until)| Instant::now() < *until)
    }
}

impl Pacing {
    /// Starts or prolongs pacing.
    pub(crate) fn prolong(&self, Pace { interval, .. }: Pace) {
        self.state.lock().paced = Some((interval, Instant::now() + PACED_INTERVALS * interval));
    }

    /// Returns the interval between appends while the group is paced.
    pub(crate) fn interval(&self) -> Option<Duration> {
        self.state.lock().paced().map(|(interval, _)| interval)
    }

    /// Returns when to confirm the leadership for a read, or `None` for now.
    pub(crate) fn next_confirmation(&self) -> Option<Instant> {
        let mut state = self.state.lock();
        let (interval, _) = state.paced()?;
        let now = Instant::now();
        let at = match state.confirmation {
            Some(planned) if planned > now => planned,
            Some(last) => now.max(last + interval),
            None => now,
        };
        state.confirmation = Some(at);
        (at > now).then_some(at)
    }

    /// Makes sure that followers learn without delay that `index` is committed.
    pub(crate) fn announce(&self, index: u64) {
        let mut state = self.state.lock();
        state.needed = state.needed.max(index);
        let is_paced = state.paced().is_some();
        drop(state);
        if is_paced {
            self.needed.notify_waiters();
        }
    }

    /// Records that a request lets `follower` commit up to `index`.
    pub(crate) fn record_sent(&self, follower: NodeId, index: u64) {
        let mut state = self.state.lock();
        let sent = state.sent.entry(follower).or_default();
        *sent = index.max(*sent);
    }

    /// Returns until when a commit notification for `follower` may be held back.
    pub(crate) fn hold_until(&self, follower: NodeId) -> Option<Instant> {
        let state = self.state.lock();
        let (_, until) = state.paced()?;
        (state.sent.get(&follower).copied().unwrap_or_default() >= state.needed).then_some(until)
    }

    /// Waits until a commit notification for `follower` must be sent. Cancel safe.
    pub(crate) async fn wait_release(&self, follower: NodeId) {
        loop {
            // It is created before the check, so that no notification is missed.
            let needed = self.needed.notified();
            let Some(until) = self.hold_until(follower) else { return };
            let _ = timeout_at(until, needed).await;
        }
    }
}
