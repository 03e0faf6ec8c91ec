//! Compacts the stores when the volume is almost full.
//!
//! The journals normally tolerate a third of garbage, and compact only while they are written to. Near the limit, that would keep
//! an idle node full after a queue was deleted, and let acknowledgments and reconnects use up the reserve.

use zwerm_cluster::Health;
use zwerm_store::Stores;

use super::levels::Levels;

/// The garbage that each journal may keep, as a fraction of the limit.
const SLACK_DIVISOR: u64 = 16;
/// A step of the journals moves at least this many bytes, unless it finishes a segment.
const MIN_STEP_BYTES: u64 = 128 << 10;

/// With less than this above the limit, Raft logs no longer wait to outgrow their snapshots.
const SCARCE_BYTES: u64 = 128 << 20;

/// The compaction of a node's stores.
#[derive(Debug)]
pub(super) struct Compaction {
    stores: Stores,
    health: Health,
    /// The remaining steps of this run. Compaction continues after space is available again, and needs this bound
    /// because new garbage may keep arriving.
    steps_left: u64,
}

impl Compaction {
    /// Errors of the stores are reported to `health`.
    pub(super) fn new(stores: Stores, health: &Health) -> Self {
        Self { stores: health.observe(stores), health: health.clone(), steps_left: 0 }
    }

    /// Performs one step if compaction is due, and returns whether it made progress. It blocks on disk I/O.
    pub(super) fn step(&mut self, levels: Levels, free: u64) -> bool {
        let is_scarce = free < levels.resume().saturating_add(SCARCE_BYTES);
        self.health.set_space_scarce(is_scarce);
        let is_due = free < levels.resume().saturating_add(levels.limit / 8);
        if !is_due && self.steps_left == 0 {
            return false;
        }
        let engines = [&self.stores.log, &self.stores.state];
        // After an error the node restarts or stops.
        let [log, state] =
            engines.map(|engine| engine.reclaim(levels.limit / SLACK_DIVISOR, free / 2).unwrap_or(false));
        self.steps_left = match self.steps_left {
            _ if !log && !state => 0,
            0 => self.stores.size_on_disk().unwrap_or(0) / MIN_STEP_BYTES,
            left => left - 1,
        };
        log || state
    }
}
