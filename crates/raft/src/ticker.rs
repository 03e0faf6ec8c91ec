//! The shared timer that drives the heartbeats and election timers of all groups of a host.
//!
//! openraft gives each group its own timers, whose wake-ups would be most of an idle node's cost. Instead, one task visits
//! all groups once per [`Config::heartbeat`](crate::Config::heartbeat):
//!
//! * Every group that this node leads sends its heartbeats. They are sent at the same moment, so those for one peer
//!   travel together and wake it only once. This works best if all nodes tick in phase
//!   ([`Config::first_heartbeat`](crate::Config::first_heartbeat)).
//! * openraft's election timer is off while this node follows a responsive leader. Silence is counted in ticks, so a node
//!   that was paused does not blame its leader.
//!
//! openraft's guarantees are unchanged. A heartbeat is still a separate call for each group and follower, and what it
//! confirms (the leader's lease, linearizable reads) counts from when it was sent. A follower still starts an election
//! when its leader has been silent for [`election_max`](crate::Config::election_max) plus a random time. openraft's
//! timer only determines when that condition is checked, and it resumes after [`MAX_SILENT_TICKS`] ticks without contact, before
//! the condition can become true. It also runs in any group without a known live leader.
//!
//! Start at [`run`].

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, MissedTickBehavior};

use crate::Group;
use crate::replica::Raft;

/// The number of ticks without contact from the leader after which a follower's election timer resumes. It exceeds one
/// because the ticks of the two nodes may be out of phase.
const MAX_SILENT_TICKS: u32 = 2;

/// Ticks all groups after the initial delay and then once per interval, until the host is dropped.
pub(crate) async fn run(first: Duration, interval: Duration, groups: impl Fn() -> Option<Vec<Group>>) {
    let mut timer = tokio::time::interval_at(Instant::now() + first, interval);
    // A late tick must not shift the later ones, which stay in phase with those of other nodes.
    timer.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        timer.tick().await;
        let Some(groups) = groups() else { return };
        let ticks = futures::future::join_all(groups.iter().map(Group::tick));
        // This waits only if a group's queue is full. The next tick retries that group.
        if tokio::time::timeout(interval, ticks).await.is_err() {
            tracing::debug!("heartbeat skipped: the queue of a Raft group is full");
        }
    }
}

/// The shared timer's state for one group.
#[derive(Debug)]
pub(crate) struct TickState {
    /// Whether the leader made contact since the last tick.
    had_contact: AtomicBool,
    /// The number of ticks since the leader last made contact.
    silent_ticks: AtomicU32,
    /// Whether this node may stand for election when its leader is silent.
    is_electable: AtomicBool,
}

impl TickState {
    /// Creates the state for a group that has had no contact with a leader yet.
    pub(crate) fn new(is_electable: bool) -> Self {
        Self {
            had_contact: AtomicBool::new(false),
            silent_ticks: AtomicU32::new(MAX_SILENT_TICKS),
            is_electable: AtomicBool::new(is_electable),
        }
    }

    /// Allows or forbids elections from the next tick on.
    pub(crate) fn set_electable(&self, is_electable: bool) {
        self.is_electable.store(is_electable, Ordering::Relaxed);
    }

    /// Records contact from the leader.
    pub(crate) fn record_contact(&self) {
        self.had_contact.store(true, Ordering::Relaxed);
    }

    /// Runs one tick: pauses or resumes openraft's timer, and sends heartbeats if this node is the leader.
    pub(crate) async fn tick(&self, raft: &Raft) {
        let (is_leader, has_peers) = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            let members = metrics.membership_config.membership().nodes();
            (metrics.state == ServerState::Leader, members.count() > 1)
        };
        // A leader stands for election only to abandon a transfer that has timed out.
        let may_elect = is_leader || (self.is_silent() && self.is_electable.load(Ordering::Relaxed));
        // Setting the switch wakes the group's task.
        if raft.runtime_config().is_elect_enabled() != may_elect {
            raft.runtime_config().elect(may_elect);
        }
        if is_leader {
            // The election timer must resume as soon as this node stops being the leader.
            self.silent_ticks.store(MAX_SILENT_TICKS, Ordering::Relaxed);
        }
        if is_leader && has_peers && raft.trigger().heartbeat().await.is_err() {
            tracing::debug!("heartbeat skipped: the group is closed");
        }
    }

    fn is_silent(&self) -> bool {
        let had_contact = self.had_contact.swap(false, Ordering::Relaxed);
        let silent =
            if had_contact { 0 } else { self.silent_ticks.load(Ordering::Relaxed).saturating_add(1) };
        self.silent_ticks.store(silent, Ordering::Relaxed);
        silent >= MAX_SILENT_TICKS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn election_timer_runs_only_while_the_leader_is_silent() {
        let beat = TickState::new(true);
        assert!(beat.is_silent(), "a new group has had no contact with a leader");
        beat.record_contact();
        let silent: Vec<bool> = (0..=MAX_SILENT_TICKS).map(|_| beat.is_silent()).collect();
        assert_eq!(silent, [false, false, true]);
        assert!(beat.is_silent());
        beat.record_contact();
        assert!(!beat.is_silent());
    }
}
