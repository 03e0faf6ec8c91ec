//! What the cluster has acknowledged in one round of the model test, and what may have become of it (P16).

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use rand::prelude::*;

use crate::connectors::harness::Counters;

/// The setting that filters out [`Kind::Minor`].
pub(super) const CONDITION: &str = "where = [{ pointer = '/kind', not_equals = 'minor' }]";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Good,
    /// It does not meet the condition.
    Minor,
    /// The receiver always rejects it.
    Poison,
}

impl Kind {
    pub(super) fn random(rng: &mut StdRng) -> Self {
        match rng.random_range(0..100) {
            0..2 => Self::Poison,
            2..12 => Self::Minor,
            _ => Self::Good,
        }
    }
}

/// The payloads at the end of a round, after the dead letters were retried with a healthy receiver.
pub(super) struct Found {
    pub(super) accepted: BTreeSet<String>,
    pub(super) dead_letters: Vec<String>,
}

/// Messages are identified by their payloads.
#[derive(Default)]
pub(super) struct Ledger {
    round: u32,
    published: BTreeMap<String, Kind>,
    /// The minor messages that may have been queued while the connector had the condition.
    filterable: BTreeSet<String>,
    /// The dead letters that the operator has selected for dropping.
    droppable: BTreeSet<String>,
    /// The numbers of dead letters that the API has reported as dropped and as retried.
    dropped: u64,
    pub(super) retried: u64,
}

impl Ledger {
    pub(super) fn next_round(&self) -> Self {
        Self { round: self.round + 1, ..Self::default() }
    }

    /// Records a new message, and returns its payload.
    pub(super) fn add(&mut self, kind: Kind) -> String {
        let payload = format!(r#"{{"round":{},"n":{},"kind":"{kind:?}"}}"#, self.round, self.published.len())
            .to_lowercase();
        self.published.insert(payload.clone(), kind);
        payload
    }

    /// Allows the minor messages so far to be filtered, if the connector has the condition.
    pub(super) fn expose_to_condition(&mut self, has_condition: bool) {
        let exposed = self.published.iter().filter(|(_, kind)| has_condition && **kind == Kind::Minor);
        self.filterable.extend(exposed.map(|(payload, _)| payload.clone()));
    }

    pub(super) fn record_drop(&mut self, count: u64, selected: impl Iterator<Item = String>) {
        self.dropped += count;
        self.droppable.extend(selected);
    }

    /// Returns the messages that only the condition can have removed.
    fn vanished(&self, found: &Found) -> impl Iterator<Item = &String> {
        self.published.keys().filter(|payload| {
            !found.accepted.contains(*payload)
                && !found.dead_letters.contains(payload)
                && !self.droppable.contains(*payload)
        })
    }

    pub(super) fn check_messages(&self, found: &Found) -> Result<()> {
        let lost: Vec<_> =
            self.vanished(found).filter(|payload| !self.filterable.contains(*payload)).collect();
        ensure!(lost.is_empty(), "{} messages are lost: {lost:?}", lost.len());
        let innocent =
            found.dead_letters.iter().find(|payload| self.published.get(*payload) != Some(&Kind::Poison));
        ensure!(innocent.is_none(), "{innocent:?} is still a dead letter");
        Ok(())
    }

    /// Checks how the counters have grown in a round that began without queued messages and dead letters.
    pub(super) fn check_counters(&self, found: &Found, before: Counters, after: Counters) -> Result<()> {
        let change = format!("the counters went from {before:?} to {after:?}");
        let entered = self.published.len() as u64 + self.retried;
        ensure!(
            after.total() == before.total() + entered,
            "{entered} messages entered the queue, but {change}"
        );
        let kept = found.dead_letters.len() as u64;
        ensure!(after.dead_letters == kept, "{kept} dead letters are listed, but {change}");
        let letters = kept + self.retried + self.dropped;
        ensure!(after.skipped == before.skipped + letters, "there were {letters} dead letters, but {change}");
        // A message whose acknowledgment was lost can have arrived, and still be skipped or filtered later.
        let arrived =
            self.published.keys().filter(|payload| found.accepted.contains(*payload)).count() as u64;
        ensure!(after.delivered <= before.delivered + arrived, "{arrived} messages arrived, but {change}");
        let filtered = before.filtered + self.vanished(found).count() as u64
            ..=before.filtered + self.filterable.len() as u64;
        ensure!(filtered.contains(&after.filtered), "filtered must be in {filtered:?}, but {change}");
        Ok(())
    }
}
