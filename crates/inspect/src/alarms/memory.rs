//! The alarm about a node's memory. Start at [`MemoryCondition::problem`].

use std::cmp::Reverse;

use zwerm_terminal::size;

use super::kinds::{self, Kind};

/// The share of its budget from which state raises the alarm.
const WARNING_PERCENT: u64 = 80;
/// The number of kinds of state that the message names.
const MAX_NAMED: usize = 3;

/// The memory of a node, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct MemoryCondition {
    /// The memory limit.
    pub limit: u64,
    /// What the process has allocated.
    pub allocated: u64,
    /// The estimate for each kind of state.
    pub state: [(&'static str, u64); 7],
    /// The state at which growth is refused.
    pub state_limit: u64,
    /// Whether growth is refused.
    pub is_full: bool,
    /// Whether messages in transit have recently been restricted.
    pub is_low: bool,
}

impl MemoryCondition {
    /// Returns the alarm of the node with this name and its message, if there is a problem.
    #[must_use]
    pub fn problem(mut self, name: &str) -> Option<(Kind, String)> {
        let state: u64 = self.state.iter().map(|(_, bytes)| bytes).sum();
        let effect = if self.is_full { ", and its shards accept no new data" } else { "" };
        if state <= self.state_limit / 100 * WARNING_PERCENT {
            let (used, limit) = (size(self.allocated), size(self.limit));
            let message =
                format!("{name} uses {used} of its {limit} of memory and throttles publishers{effect}.");
            return self.is_low.then_some((kinds::MEMORY_PRESSURE, message));
        }
        self.state.sort_by_key(|(_, bytes)| Reverse(*bytes));
        let largest = self.state.iter().take(MAX_NAMED).filter(|(_, bytes)| *bytes > state / 100);
        let largest: Vec<_> = largest.map(|(kind, bytes)| format!("{kind}: {}", size(*bytes))).collect();
        let message = format!(
            "The state on {name} takes {} of the {} of memory that it may use ({}){effect}.",
            size(state),
            size(self.state_limit),
            largest.join(", ")
        );
        Some((kinds::STATE_NEAR_LIMIT.critical_if(self.is_full), message))
    }
}
