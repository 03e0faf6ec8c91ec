//! Log size accounting, for size-based snapshots and purges.
//!
//! openraft counts entries, which range from a byte to a mebibyte, and considers each group alone. But all groups of a
//! host write to the same files, which are reclaimed oldest first. So an entry's age is the number of bytes that all
//! groups have applied after it. Otherwise the log's size would grow with the number of shards, and compaction would
//! copy the entries of an idle shard forever.
//!
//! A snapshot is due only when the log since the last one is as large as that snapshot. A growing state is therefore
//! written at geometrically increasing sizes, so the bytes of all snapshots are proportional to the bytes logged, and a
//! restart replays about as much as it loads. The wait is limited by [`Config::max_deferred_bytes`], and does not apply
//! while disk space is scarce, because the log then takes space that only a snapshot can free.
//!
//! The replica records what it applies. The reporter asks when a snapshot is due, and which entries are too old to keep
//! for lagging followers. Start at [`LogSizeTracker::add`].

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{Config, Health};

/// The maximum number of marks within the retained bytes.
const MAX_MARKS: u64 = 16;
/// An early snapshot must free at least this many times its own size.
const MIN_SNAPSHOT_GAIN: u64 = 16;
/// The approximate size of an entry on disk without its command. It also exceeds the memory that the engine's index
/// needs for the entry.
const ENTRY_OVERHEAD: u64 = 128;

/// The bytes that all groups of a host have applied. Clones share the counter.
#[derive(Debug, Clone, Default)]
pub(crate) struct HostBytes(watch::Sender<u64>);

/// Tracks the bytes that one group has applied since it was opened.
#[derive(Debug)]
pub(crate) struct LogSizeTracker {
    /// The bytes or entries between two snapshots of a small state.
    snapshot_after_bytes: u64,
    snapshot_after_entries: u64,
    /// The size of log from which a snapshot no longer waits for it to grow.
    max_deferred_bytes: u64,
    health: Health,
    /// The bytes of entries that are kept after a snapshot.
    keep_bytes: u64,
    /// The maximum number of entries that are kept after a snapshot.
    keep_entries: u64,
    /// The granularity in bytes of marks and of change notifications.
    step: u64,
    total: HostBytes,
    applied: Mutex<Applied>,
}

/// An entry's index, and the bytes applied up to it by this group and by all groups.
#[derive(Debug, Clone, Copy, Default)]
struct Mark {
    index: u64,
    own: u64,
    total: u64,
}

#[derive(Debug, Default)]
struct Applied {
    last: Mark,
    /// The bytes applied since the last snapshot began, and the host's total before the first of them.
    unsnapshotted: u64,
    since: u64,
    /// The entries applied since the last snapshot began.
    entries: u64,
    /// Bytes of the last snapshot.
    snapshot: u64,
    /// Whether a snapshot has begun whose size is not known yet.
    is_building: bool,
    /// A sample of the entries, about one per step.
    marks: VecDeque<Mark>,
}

impl LogSizeTracker {
    /// Creates the tracker for one of the groups that share `total`.
    pub(crate) fn new(config: &Config, total: HostBytes) -> Self {
        Self {
            snapshot_after_bytes: config.snapshot_after_bytes,
            snapshot_after_entries: config.snapshot_after_entries,
            max_deferred_bytes: config.max_deferred_bytes,
            health: config.health.clone(),
            keep_bytes: config.keep_bytes,
            keep_entries: config.keep_entries,
            step: (config.keep_bytes / MAX_MARKS).max(1),
            total,
            applied: Mutex::default(),
        }
    }

    /// Records an applied entry.
    pub(crate) fn add(&self, index: u64, bytes: usize) {
        let bytes = bytes as u64;
        let mut before = 0;
        self.total.0.send_if_modified(|total| {
            before = std::mem::replace(total, *total + bytes);
            before / self.step != *total / self.step
        });
        let mut applied = self.applied.lock();
        debug_assert!(
            applied.marks.is_empty() || index > applied.last.index,
            "entries are applied once, in the order of their indexes"
        );
        if applied.unsnapshotted == 0 {
            applied.since = before;
        }
        applied.unsnapshotted += bytes;
        applied.entries += 1;
        let last = Mark { index, own: applied.last.own + bytes, total: before + bytes };
        applied.last = last;
        if applied.marks.back().is_none_or(|mark| last.own - mark.own >= self.step) {
            applied.marks.push_back(last);
        }
        // Of the marks that are too old, keep only the newest.
        while applied.marks.get(1).is_some_and(|mark| last.own - mark.own >= self.keep_bytes) {
            applied.marks.pop_front();
        }
    }

    /// Returns a watch that changes when activity in any group may have made a snapshot or a purge due.
    pub(crate) fn watch_total(&self) -> watch::Receiver<u64> {
        self.total.0.subscribe()
    }

    /// Records that a snapshot has begun.
    pub(crate) fn begin_snapshot(&self) {
        let mut applied = self.applied.lock();
        applied.unsnapshotted = 0;
        applied.entries = 0;
        applied.is_building = true;
    }

    /// Records the size of a snapshot that was built or installed.
    pub(crate) fn record_snapshot(&self, bytes: u64) {
        let mut applied = self.applied.lock();
        applied.snapshot = bytes;
        applied.is_building = false;
    }

    /// Whether it is time for a snapshot.
    pub(crate) fn is_snapshot_due(&self) -> bool {
        let total = *self.total.0.borrow();
        let Applied { unsnapshotted, since, entries, snapshot, is_building, .. } = *self.applied.lock();
        let is_worthwhile = unsnapshotted >= self.step.max(MIN_SNAPSHOT_GAIN * snapshot);
        let is_old = is_worthwhile && total >= since + self.snapshot_after_bytes / 2;
        let is_long = unsnapshotted >= self.snapshot_after_bytes || entries >= self.snapshot_after_entries;
        let has_outgrown = unsnapshotted + entries * ENTRY_OVERHEAD >= snapshot.min(self.max_deferred_bytes);
        !is_building && (is_old || (is_long && (has_outgrown || self.health.is_space_scarce())))
    }

    /// The last entry to purge, by bytes or by the number of entries, given the last entries of the snapshot and of the previous
    /// purge. A purge by number waits until it frees a quarter of the entries that are kept.
    pub(crate) fn purge_upto(&self, replicated: u64, snapshot: u64, purged: u64) -> u64 {
        let by_number = Some(snapshot.saturating_sub(self.keep_entries));
        let by_number = by_number.filter(|upto| *upto >= purged + self.keep_entries / 4);
        self.last_expired(replicated).min(snapshot).max(by_number.unwrap_or(0))
    }

    /// Returns the last index that is too old to keep after a snapshot, or 0 if there is none. Entries that are old
    /// only because of other groups' writes count only up to `replicated`, the index that all followers have.
    fn last_expired(&self, replicated: u64) -> u64 {
        let total = *self.total.0.borrow();
        let applied = self.applied.lock();
        let is_old = |mark: &&Mark| {
            applied.last.own >= mark.own + self.keep_bytes
                || (mark.index <= replicated && total >= mark.total + self.keep_bytes)
        };
        applied.marks.iter().rfind(is_old).map_or(0, |mark| mark.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two groups of a host.
    fn trackers() -> [LogSizeTracker; 2] {
        let config = Config { snapshot_after_bytes: 6_400, keep_bytes: 1_600, ..Config::default() };
        let total = HostBytes::default();
        [LogSizeTracker::new(&config, total.clone()), LogSizeTracker::new(&config, total)]
    }

    #[test]
    fn entries_are_too_old_when_enough_bytes_follow_them() {
        let [weight, _] = trackers();
        weight.record_snapshot(1_000);
        (1..=32).for_each(|index| weight.add(index, 50));
        assert_eq!((weight.last_expired(0), weight.is_snapshot_due()), (0, false));
        weight.add(33, 50);
        assert_eq!(weight.last_expired(0), 1);
        (34..=128).for_each(|index| weight.add(index, 50));
        // Every second entry is marked.
        assert_eq!((weight.last_expired(0), weight.is_snapshot_due()), (95, true));
        assert_eq!(weight.applied.lock().marks.len(), 17);
        weight.begin_snapshot();
        assert_eq!((weight.last_expired(0), weight.is_snapshot_due()), (95, false));
    }

    /// Adds 100,000 entries of 1,000 bytes that all stay in the state. Returns the number of snapshots, their total size
    /// in entries, and the longest log between two.
    fn fill(config: &Config) -> (u64, u64, u64) {
        let config = Config { snapshot_after_entries: 100, ..config.clone() };
        let tracker = LogSizeTracker::new(&config, HostBytes::default());
        let mut snapshots = 0;
        let mut written = 0;
        let mut longest = 0;
        let mut last = 0;
        for index in 1..=100_000 {
            tracker.add(index, 1_000);
            if tracker.is_snapshot_due() {
                tracker.begin_snapshot();
                tracker.record_snapshot(index * 1_000);
                snapshots += 1;
                written += index;
                longest = longest.max(index - last);
                last = index;
            }
        }
        (snapshots, written, longest)
    }

    #[test]
    fn filling_writes_snapshots_in_proportion_unless_space_is_limited() {
        let (snapshots, written, _) = fill(&Config::default());
        assert!((10..=12).contains(&snapshots) && written < 250_000, "{snapshots} with {written} entries");
        let (_, _, longest) = fill(&Config { max_deferred_bytes: 5_000_000, ..Config::default() });
        assert_eq!(longest, 5_000_000_u64.div_ceil(1_000 + ENTRY_OVERHEAD));
        let scarce = Config::default();
        scarce.health.set_space_scarce(true);
        assert_eq!(fill(&scarce), (1_000, 50_050_000, 100));
    }

    #[test]
    fn entries_applied_during_a_snapshot_count_for_the_next() {
        let [tracker, _] = trackers();
        tracker.begin_snapshot();
        tracker.add(1, 10_000);
        assert!(!tracker.is_snapshot_due());
        tracker.record_snapshot(9_000);
        assert!(tracker.is_snapshot_due());
    }

    #[test]
    fn a_purge_goes_as_far_as_either_limit_demands_but_not_beyond_the_snapshot() {
        let config = Config { keep_bytes: 1_600, keep_entries: 40, ..Config::default() };
        let weight = LogSizeTracker::new(&config, HostBytes::default());
        (1..=100).for_each(|index| weight.add(index, 1));
        assert_eq!([0, 50, 51].map(|purged| weight.purge_upto(100, 100, purged)), [60, 60, 0]);
        (101..=110).for_each(|index| weight.add(index, 1_600));
        assert_eq!([100, 110].map(|snapshot| weight.purge_upto(110, snapshot, 0)), [100, 109]);
    }

    #[test]
    fn idle_group_purges_unless_its_state_is_large_or_a_follower_lags() {
        let [quiet, busy] = trackers();
        (1..=10).for_each(|index| quiet.add(index, 100));
        let total_updates = quiet.watch_total();
        assert_eq!((quiet.last_expired(10), quiet.is_snapshot_due()), (0, false));
        busy.add(1, 2_200);
        assert!(total_updates.has_changed().unwrap() && quiet.is_snapshot_due() && !busy.is_snapshot_due());
        assert_eq!((quiet.last_expired(10), quiet.last_expired(4)), (10, 4));
        quiet.record_snapshot(63);
        assert!(!quiet.is_snapshot_due());
    }
}
