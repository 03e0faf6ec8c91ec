//! Finds stalled outboxes, by comparing each with its earlier states.
//!
//! Entries carry no time, but their sequence numbers only grow. An entry is therefore at least as old as the first sample
//! that contained it or a later one. Start at [`Outboxes::sample`].

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use zwerm_inspect::alarms::{OUTBOX_STALL, StalledOutbox};
use zwerm_state_machine::Shard;

/// The sequence numbers in an outbox that is not empty.
#[derive(Debug, Clone, Copy)]
pub(super) struct Backlog {
    oldest: u64,
    newest: u64,
    entries: usize,
}

impl Backlog {
    pub(super) fn of(shard: &Shard) -> Option<Self> {
        let mut sequences = shard.outbox().map(|(sequence, _)| sequence);
        let oldest = sequences.next()?;
        Some(Self { oldest, newest: sequences.last().unwrap_or(oldest), entries: shard.outbox_len() })
    }
}

/// One sample of the outboxes.
#[derive(Debug)]
struct Sample {
    at: Duration,
    backlogs: BTreeMap<u32, Backlog>,
}

/// The recent samples, oldest first. At most the first is older than [`OUTBOX_STALL`].
#[derive(Debug, Default)]
pub(super) struct Outboxes(VecDeque<Sample>);

impl Outboxes {
    /// Records the backlog of each shard, and returns the outboxes that have kept an entry for [`OUTBOX_STALL`]. `now`
    /// is monotonic.
    pub(super) fn sample(&mut self, now: Duration, backlogs: BTreeMap<u32, Backlog>) -> Vec<StalledOutbox> {
        let is_old = |sample: &&Sample| now.saturating_sub(sample.at) >= OUTBOX_STALL;
        while self.0.get(1).filter(is_old).is_some() {
            self.0.pop_front();
        }
        let old = self.0.front().filter(is_old);
        let stalled = backlogs.iter().filter_map(|(shard, backlog)| {
            (backlog.oldest <= old?.backlogs.get(shard)?.newest)
                .then_some(StalledOutbox { shard: *shard, entries: backlog.entries })
        });
        let stalled = stalled.collect();
        self.0.push_back(Sample { at: now, backlogs });
        stalled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Samples one outbox every five seconds for two minutes, and returns the times at which it is stalled.
    fn stalled_at(sequences: impl Fn(u64) -> Option<(u64, u64)>) -> Vec<u64> {
        let mut outboxes = Outboxes::default();
        let is_stalled = |second: &u64| {
            let backlog =
                sequences(*second).map(|(oldest, newest)| (3, Backlog { oldest, newest, entries: 1 }));
            !outboxes.sample(Duration::from_secs(*second), backlog.into_iter().collect()).is_empty()
        };
        let times = (0..120).step_by(5).filter(is_stalled).collect();
        assert!(outboxes.0.len() <= 7, "old samples are discarded");
        times
    }

    #[test]
    fn an_entry_that_stays_is_reported_until_it_leaves() {
        assert_eq!(stalled_at(|second| (10..55).contains(&second).then_some((7, 7 + second))), [40, 45, 50]);
    }

    #[test]
    fn an_outbox_that_moves_is_stalled_only_if_its_entries_wait_that_long() {
        let waiting_for = |seconds| stalled_at(|second| Some((1_000 + second - seconds, 1_000 + second)));
        assert!(waiting_for(29).is_empty());
        assert_eq!(waiting_for(30).first(), Some(&30));
    }
}
