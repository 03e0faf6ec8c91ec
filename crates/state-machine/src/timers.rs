//! The timers of a shard, indexed by deadline. Start at [`Timers`].

use imbl::OrdSet;
use smol_str::SmolStr;
use zwerm_wire::TopicName;

/// The subject of a timer.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    /// The will or the session of a client.
    Client(SmolStr),
    /// The retained message of a topic.
    Retained(TopicName),
}

/// Timers ordered by deadline. They are derived from the rest of the state, so snapshots omit them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Timers(OrdSet<(u64, Timer)>);

impl Timers {
    /// Moves a timer to a new deadline. `None` means that it is not set.
    pub(crate) fn reset(&mut self, timer: &Timer, old_ms: Option<u64>, new_ms: Option<u64>) {
        if old_ms == new_ms {
            return;
        }
        if let Some(at_ms) = old_ms {
            let removed = self.0.remove(&(at_ms, timer.clone()));
            debug_assert!(removed.is_some(), "every deadline in the state has a timer");
        }
        if let Some(at_ms) = new_ms {
            self.0.insert((at_ms, timer.clone()));
        }
    }

    /// Returns the earliest timer if it is due. It stays in the index until it is reset.
    pub(crate) fn first_due(&self, now_ms: u64) -> Option<&Timer> {
        self.0.get_min().filter(|(at_ms, _)| *at_ms <= now_ms).map(|(_, timer)| timer)
    }

    pub(crate) fn next_ms(&self) -> Option<u64> {
        self.0.get_min().map(|(at_ms, _)| *at_ms)
    }
}
