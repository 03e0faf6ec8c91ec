//! How much the logs weigh: openraft counts entries, of which one may be a byte or a mebibyte, and knows one group.
//!
//! All groups of a host write into the same files, which go oldest first. So an entry ages by what all groups apply behind it:
//! else the log would take as much room again for each shard, and what a quiet one has in it would be moved along for ever.
//!
//! The replica adds what it applies; the reporter asks when a snapshot is due, and which entries behind it are too many to be kept
//! for followers that lag. Start at [`Weight::add`].

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::Config;

/// Marks within the bytes that are kept, at most.
const MARKS: u64 = 16;
/// A snapshot before its time frees so many times what it writes, at least.
const WORTH: u64 = 16;

/// Bytes that all groups of a host have applied; clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Total(watch::Sender<u64>);

/// Of one group since it was opened.
#[derive(Debug)]
pub(crate) struct Weight {
    /// Bytes between two snapshots, at most.
    most: u64,
    /// Bytes of entries that are kept behind a snapshot.
    kept: u64,
    /// Entries that are kept behind a snapshot, at most.
    kept_entries: u64,
    /// Bytes that are worth a look.
    step: u64,
    total: Total,
    applied: Mutex<Applied>,
}

/// An entry, and the bytes that were applied up to it.
#[derive(Debug, Clone, Copy, Default)]
struct Mark {
    index: u64,
    own: u64,
    total: u64,
}

#[derive(Debug, Default)]
struct Applied {
    last: Mark,
    /// Bytes since the last snapshot was begun, and the total before the first of them.
    unsnapshotted: u64,
    since: u64,
    /// Bytes of the last snapshot.
    snapshot: u64,
    /// Some entries.
    marks: VecDeque<Mark>,
}

impl Weight {
    /// Of one of the groups that make a total.
    pub(crate) fn new(config: &Config, total: Total) -> Self {
        let (most, kept) = (config.snapshot_after_bytes, config.keep_bytes);
        let (kept_entries, step) = (config.keep_entries, (kept / MARKS).max(1));
        Self { most, kept, kept_entries, step, total, applied: Mutex::default() }
    }

    /// An entry was applied.
    pub(crate) fn add(&self, index: u64, bytes: usize) {
        let (bytes, mut before) = (bytes as u64, 0);
        self.total.0.send_if_modified(|total| {
            before = std::mem::replace(total, *total + bytes);
            before / self.step != *total / self.step
        });
        let mut applied = self.applied.lock();
        if applied.unsnapshotted == 0 {
            applied.since = before;
        }
        applied.unsnapshotted += bytes;
        let last = Mark { index, own: applied.last.own + bytes, total: before + bytes };
        applied.last = last;
        if applied.marks.back().is_none_or(|mark| last.own - mark.own >= self.step) {
            applied.marks.push_back(last);
        }
        // The first stays the last one that is too old.
        while applied.marks.get(1).is_some_and(|mark| last.own - mark.own >= self.kept) {
            applied.marks.pop_front();
        }
    }

    /// Changes when the answers below may have, although this group does nothing.
    pub(crate) fn aged(&self) -> watch::Receiver<u64> {
        self.total.0.subscribe()
    }

    /// A snapshot is begun.
    pub(crate) fn begin_snapshot(&self) {
        self.applied.lock().unsnapshotted = 0;
    }

    /// One of so many bytes was made or installed.
    pub(crate) fn has_snapshot(&self, bytes: usize) {
        self.applied.lock().snapshot = bytes as u64;
    }

    /// Whether it is time for a snapshot.
    pub(crate) fn is_snapshot_due(&self) -> bool {
        let total = *self.total.0.borrow();
        let Applied { unsnapshotted, since, snapshot, .. } = *self.applied.lock();
        let is_worth = unsnapshotted >= self.step.max(WORTH * snapshot);
        unsnapshotted >= self.most || (is_worth && total >= since + self.most / 2)
    }

    /// The last entry to purge, by bytes or by the number of entries, given the last entries of the snapshot and of the previous
    /// purge. A purge by number waits until it frees a quarter of the entries that are kept.
    pub(crate) fn purge_upto(&self, replicated: u64, snapshot: u64, purged: u64) -> u64 {
        let by_number = Some(snapshot.saturating_sub(self.kept_entries));
        let by_number = by_number.filter(|upto| *upto >= purged + self.kept_entries / 4);
        self.too_old(replicated).min(snapshot).max(by_number.unwrap_or(0))
    }

    /// The last entry that is not worth keeping behind a snapshot; 0: none. For the sake of other groups only those go that all
    /// followers have, up to `replicated`.
    fn too_old(&self, replicated: u64) -> u64 {
        let total = *self.total.0.borrow();
        let applied = self.applied.lock();
        let is_old = |mark: &&Mark| {
            applied.last.own >= mark.own + self.kept
                || (mark.index <= replicated && total >= mark.total + self.kept)
        };
        applied.marks.iter().rfind(is_old).map_or(0, |mark| mark.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two groups of a host.
    fn weights() -> [Weight; 2] {
        let config = Config { snapshot_after_bytes: 6_400, keep_bytes: 1_600, ..Config::default() };
        let total = Total::default();
        [Weight::new(&config, total.clone()), Weight::new(&config, total)]
    }

    #[test]
    fn entries_are_too_old_when_enough_bytes_follow_them() {
        let [weight, _] = weights();
        weight.has_snapshot(1_000);
        (1..=32).for_each(|index| weight.add(index, 50));
        assert_eq!((weight.too_old(0), weight.is_snapshot_due()), (0, false));
        weight.add(33, 50);
        assert_eq!(weight.too_old(0), 1);
        (34..=128).for_each(|index| weight.add(index, 50));
        // Every second one is marked.
        assert_eq!((weight.too_old(0), weight.is_snapshot_due()), (95, true));
        assert_eq!(weight.applied.lock().marks.len(), 17);
        weight.begin_snapshot();
        assert_eq!((weight.too_old(0), weight.is_snapshot_due()), (95, false));
    }

    #[test]
    fn a_purge_goes_as_far_as_either_limit_demands_but_not_beyond_the_snapshot() {
        let config = Config { keep_bytes: 1_600, keep_entries: 40, ..Config::default() };
        let weight = Weight::new(&config, Total::default());
        (1..=100).for_each(|index| weight.add(index, 1));
        assert_eq!([0, 50, 51].map(|purged| weight.purge_upto(100, 100, purged)), [60, 60, 0]);
        (101..=110).for_each(|index| weight.add(index, 1_600));
        assert_eq!([100, 110].map(|snapshot| weight.purge_upto(110, snapshot, 0)), [100, 109]);
    }

    #[test]
    fn a_quiet_group_makes_room_unless_its_state_is_large_or_a_follower_lags() {
        let [quiet, busy] = weights();
        (1..=10).for_each(|index| quiet.add(index, 100));
        let aged = quiet.aged();
        assert_eq!((quiet.too_old(10), quiet.is_snapshot_due()), (0, false));
        busy.add(1, 2_200);
        assert!(aged.has_changed().unwrap() && quiet.is_snapshot_due() && !busy.is_snapshot_due());
        assert_eq!((quiet.too_old(10), quiet.too_old(4)), (10, 4));
        quiet.has_snapshot(63);
        assert!(!quiet.is_snapshot_due());
    }
}
