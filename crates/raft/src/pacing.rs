//! The leader's side of a commit cycle, in which all nodes propose at about the same moment.
//!
//! An append costs about the same whatever it contains. While commands arrive with a [`Pace`], a leader therefore gathers
//! those of all proposers into one append, and confirms its leadership for linearizable reads at most once per interval.
//! All groups of a host stop gathering together, so that they share a sync and a write to each peer.
//!
//! This only delays messages, which the network may do too, so Raft's guarantees are unaffected. A read stays
//! linearizable because it shares only a confirmation that begins after it was requested (`rounds.rs`). Heartbeats and
//! commands without a pace never wait, and pacing ends by itself. Start at [`Pace`].

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The number of intervals for which a group stays paced after a command. It must exceed one, so that the next commands
/// arrive in time even if they are late.
const PACED_INTERVALS: u32 = 3;

/// A proposer's statement that a command can wait, and that more will follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pace {
    interval: Duration,
}

impl Pace {
    /// The longest interval.
    pub const MAX_INTERVAL: Duration = Duration::from_millis(64);

    /// Describes nodes that each propose once per `interval`, at about the same moment.
    #[must_use]
    pub fn new(interval: Duration) -> Self {
        Self { interval: interval.min(Self::MAX_INTERVAL) }
    }

    /// Returns how long a leader waits for the other proposers.
    #[must_use]
    pub fn gather_time(interval: Duration) -> Duration {
        interval / 4
    }
}

/// When the groups of a host stop gathering. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct GatherDeadline(Arc<Mutex<Option<Instant>>>);

/// The pacing state of one group.
#[derive(Debug)]
pub(crate) struct Pacing {
    state: Mutex<State>,
    deadline: GatherDeadline,
}

#[derive(Debug, Default)]
struct State {
    /// The latest interval, and when pacing ends.
    paced: Option<(Duration, Instant)>,
    /// When the latest confirmation for paced reads began, or will begin.
    confirmation: Option<Instant>,
}

impl State {
    fn paced(&self) -> Option<(Duration, Instant)> {
        self.paced.filter(|(_, until)| Instant::now() < *until)
    }
}

impl Pacing {
    pub(crate) fn new(deadline: GatherDeadline) -> Self {
        Self { state: Mutex::default(), deadline }
    }

    /// Starts or prolongs pacing, and returns when to stop gathering.
    pub(crate) fn gather(&self, Pace { interval }: Pace) -> Instant {
        let now = Instant::now();
        self.state.lock().paced = Some((interval, now + PACED_INTERVALS * interval));
        let latest = now + Pace::gather_time(interval);
        let mut deadline = self.deadline.0.lock();
        deadline.take_if(|at| *at <= now || *at > latest);
        *deadline.get_or_insert(latest)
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
}
