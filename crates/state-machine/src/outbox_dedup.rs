//! Deduplicates the messages that reach this shard from outboxes. Start at [`OutboxDedup::is_new`].
//!
//! A leader that fails may have published outbox entries without recording that. Its successor publishes them again,
//! possibly to other destinations, so arrivals are tracked per entry and destination instead of by a watermark. An entry
//! that is [`OUTBOX_WINDOW`] behind the newest counts as a duplicate, which bounds the history. `shards/src/outbox.rs`
//! explains why that loses nothing.

use imbl::{OrdMap, OrdSet};
use smol_str::SmolStr;
use zwerm_wire::TopicFilter;

use crate::limits::{MAX_SHARDS, OUTBOX_WINDOW};
use crate::records::outbox_dedup_entry::Destination as DestinationRecord;
use crate::records::{Origin, OutboxDedupEntry, OutboxDedupRecord, Refusal};

/// The part of a shard that a message is for. One message may arrive for several.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Destination {
    /// Its retained messages.
    Retained,
    /// Its non-shared subscriptions.
    Plain,
    /// One member of a shared subscription.
    Group(TopicFilter),
    /// One client.
    Client(SmolStr),
}

/// The recent arrivals, by source shard. Cloning is O(1).
#[derive(Debug, Clone, Default)]
pub(crate) struct OutboxDedup(OrdMap<u32, SourceWindow>);

#[derive(Debug, Clone, Default)]
struct SourceWindow {
    /// The highest sequence number seen.
    newest: u64,
    /// The arrivals within the window in which duplicates can occur.
    seen: OrdSet<(u64, Destination)>,
}

/// Validates an outbox position.
pub(crate) fn check_origin(origin: Option<&Origin>) -> Result<(), Refusal> {
    match origin {
        Some(origin) if origin.shard >= MAX_SHARDS || origin.sequence == 0 => Err(Refusal::Invalid),
        _ => Ok(()),
    }
}

impl OutboxDedup {
    /// Records an arrival, and returns false if it is a duplicate. A message without an outbox position is always new.
    pub(crate) fn is_new(&mut self, origin: Option<&Origin>, destination: Destination) -> bool {
        let Some(origin) = origin else { return true };
        let window = self.0.entry(origin.shard).or_default();
        if origin.sequence.saturating_add(OUTBOX_WINDOW) <= window.newest {
            return false;
        }
        if window.seen.insert((origin.sequence, destination)).is_some() {
            return false;
        }
        window.newest = window.newest.max(origin.sequence);
        while let Some(oldest) = window.seen.get_min() {
            if oldest.0.saturating_add(OUTBOX_WINDOW) > window.newest {
                break;
            }
            let oldest = oldest.clone();
            window.seen.remove(&oldest);
        }
        true
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = OutboxDedupRecord> {
        self.0.iter().map(|(shard, window)| OutboxDedupRecord {
            shard: *shard,
            newest: window.newest,
            seen: window.seen.iter().map(|(sequence, to)| to.record(*sequence)).collect(),
        })
    }

    /// Restores one shard's arrivals, or returns `None` if the record is invalid.
    pub(crate) fn restore(&mut self, record: OutboxDedupRecord) -> Option<()> {
        let seen = record.seen.into_iter().map(|seen| Some((seen.sequence, Destination::restore(seen)?)));
        let seen = seen.collect::<Option<_>>()?;
        self.0.insert(record.shard, SourceWindow { newest: record.newest, seen });
        Some(())
    }
}

impl Destination {
    fn record(&self, sequence: u64) -> OutboxDedupEntry {
        let destination = match self {
            Self::Retained => DestinationRecord::Retained(true),
            Self::Plain => DestinationRecord::Plain(true),
            Self::Group(filter) => DestinationRecord::Group(filter.as_str().to_owned()),
            Self::Client(client) => DestinationRecord::Client(client.to_string()),
        };
        OutboxDedupEntry { sequence, destination: Some(destination) }
    }

    fn restore(record: OutboxDedupEntry) -> Option<Self> {
        Some(match record.destination? {
            DestinationRecord::Retained(_) => Self::Retained,
            DestinationRecord::Plain(_) => Self::Plain,
            DestinationRecord::Group(filter) => Self::Group(TopicFilter::new(filter).ok()?),
            DestinationRecord::Client(client) => Self::Client(client.into()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(sequence: u64) -> Origin {
        Origin { shard: 1, sequence }
    }

    #[test]
    fn each_destination_accepts_each_entry_once_in_any_order() {
        let mut arrivals = OutboxDedup::default();
        let group = |name: &str| Destination::Group(TopicFilter::new(name.to_owned()).unwrap());
        let all = [Destination::Retained, Destination::Plain, group("$share/a/t"), group("$share/b/t")];
        for sequence in [5, 3, 9, 4] {
            for destination in &all {
                assert!(arrivals.is_new(Some(&origin(sequence)), destination.clone()));
                assert!(!arrivals.is_new(Some(&origin(sequence)), destination.clone()));
            }
        }
        assert!(arrivals.is_new(Some(&Origin { shard: 2, sequence: 5 }), Destination::Plain));
        assert!(arrivals.is_new(None, Destination::Plain) && arrivals.is_new(None, Destination::Plain));
    }

    #[test]
    fn entries_before_the_window_are_duplicates_and_are_evicted() {
        let mut arrivals = OutboxDedup::default();
        for sequence in 1..=3 * OUTBOX_WINDOW {
            assert!(arrivals.is_new(Some(&origin(sequence)), Destination::Plain));
        }
        assert_eq!(arrivals.0.get(&1).unwrap().seen.len() as u64, OUTBOX_WINDOW);
        assert!(!arrivals.is_new(Some(&origin(2 * OUTBOX_WINDOW)), Destination::Retained));
        assert!(arrivals.is_new(Some(&origin(2 * OUTBOX_WINDOW + 1)), Destination::Retained));
    }
}
