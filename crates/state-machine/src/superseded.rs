//! Protects retained messages from stale writes, by tracking the publishers of superseded ones.
//!
//! A retained message carries the epoch of its publisher's connection, so a delayed write from an older connection
//! cannot replace it. Once the message is replaced or deleted, that epoch is kept here. The delayed write has already
//! been resent and acknowledged, and must not overwrite anything newer. The oldest record is evicted at the limit.
//! Start at [`SupersededRetained::is_stale`].

use std::sync::Arc;

use imbl::OrdMap;

use crate::limits::{MAX_SUPERSEDED, MAX_SUPERSEDED_BYTES};
use crate::records::{Message, SupersededRecord};

/// The latest epoch for each topic and publisher. Cloning is O(1).
#[derive(Debug, Clone, Default)]
pub(crate) struct SupersededRetained {
    newest: OrdMap<Arc<str>, Newest>,
    /// The keys in eviction order, oldest first.
    eviction_order: OrdMap<u64, Arc<str>>,
    /// The total size of the keys.
    bytes: usize,
}

#[derive(Debug, Clone, Copy)]
struct Newest {
    /// The epoch of the newest connection that published.
    epoch: u64,
    sequence: u64,
}

/// The key separator. Neither topics nor client IDs can contain U+0000.
const SEPARATOR: char = '\0';

fn key(topic: &str, publisher: &str) -> String {
    format!("{topic}{SEPARATOR}{publisher}")
}

impl SupersededRetained {
    /// Returns whether a later connection of the same publisher has published to the topic.
    pub(crate) fn is_stale(&self, message: &Message) -> bool {
        let Message { topic, publisher, publisher_epoch, .. } = message;
        let newest = || self.newest.get(key(topic, publisher).as_str());
        *publisher_epoch > 0
            && !self.newest.is_empty()
            && newest().is_some_and(|newest| newest.epoch > *publisher_epoch)
    }

    /// Returns whether a message of any publisher was recently superseded on a topic.
    pub(crate) fn has_topic(&self, topic: &str) -> bool {
        let prefix = key(topic, "");
        self.newest.get_next(prefix.as_str()).is_some_and(|(key, _)| key.starts_with(&prefix))
    }

    /// Records the epoch of a superseded message.
    pub(crate) fn record(&mut self, message: &Message) {
        if message.publisher_epoch > 0 {
            self.put(&message.topic, &message.publisher, message.publisher_epoch);
        }
    }

    fn put(&mut self, topic: &str, publisher: &str, epoch: u64) {
        let key = key(topic, publisher);
        let existing = self.newest.get(key.as_str()).copied();
        if existing.is_some_and(|existing| existing.epoch >= epoch) {
            return;
        }
        if let Some(Newest { sequence, .. }) = existing {
            self.evict(sequence);
        }
        let key: Arc<str> = key.into();
        let sequence = self.eviction_order.get_max().map_or(1, |(last, _)| last + 1);
        self.bytes += key.len();
        self.eviction_order.insert(sequence, Arc::clone(&key));
        self.newest.insert(key, Newest { epoch, sequence });
        self.limit_to(MAX_SUPERSEDED);
    }

    /// Evicts the oldest records beyond this number, or beyond its share of the limit on bytes.
    pub(crate) fn limit_to(&mut self, records: usize) {
        let bytes = records.saturating_mul(MAX_SUPERSEDED_BYTES / MAX_SUPERSEDED);
        while self.eviction_order.len() > records || self.bytes > bytes {
            let Some(oldest) = self.eviction_order.get_min().map(|(sequence, _)| *sequence) else { return };
            self.evict(oldest);
        }
    }

    fn evict(&mut self, sequence: u64) {
        if let Some(key) = self.eviction_order.remove(&sequence) {
            self.bytes -= key.len();
            self.newest.remove(&key);
        }
        debug_assert_eq!(
            self.newest.len(),
            self.eviction_order.len(),
            "every record is in the eviction order"
        );
    }

    /// Returns the records, oldest first.
    pub(crate) fn records(&self) -> impl Iterator<Item = SupersededRecord> {
        self.eviction_order.values().filter_map(|key| {
            let (topic, publisher) = key.split_once(SEPARATOR)?;
            let epoch = self.newest.get(key)?.epoch;
            Some(SupersededRecord { topic: topic.to_owned(), publisher: publisher.to_owned(), epoch })
        })
    }

    pub(crate) fn restore(&mut self, record: &SupersededRecord) {
        self.put(&record.topic, &record.publisher, record.epoch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(topic: &str, publisher: &str, publisher_epoch: u64) -> Message {
        Message { topic: topic.into(), publisher: publisher.into(), publisher_epoch, ..Message::default() }
    }

    #[test]
    fn write_from_an_older_connection_to_the_same_topic_is_stale() {
        let mut replaced = SupersededRetained::default();
        replaced.record(&message("a", "p", 5));
        replaced.record(&message("a", "p", 3));
        for (topic, publisher, epoch, is_stale) in [
            ("a", "p", 4, true),
            ("a", "p", 5, false),
            ("a", "q", 4, false),
            ("b", "p", 4, false),
            ("a", "p", 0, false),
        ] {
            assert_eq!(
                replaced.is_stale(&message(topic, publisher, epoch)),
                is_stale,
                "{topic} {publisher} {epoch}"
            );
        }
    }

    #[test]
    fn oldest_records_are_evicted_by_count_and_by_size() {
        let mut replaced = SupersededRetained::default();
        for number in 0..=MAX_SUPERSEDED {
            replaced.record(&message(&number.to_string(), "p", 2));
        }
        assert_eq!((replaced.newest.len(), replaced.eviction_order.len()), (MAX_SUPERSEDED, MAX_SUPERSEDED));
        assert!(!replaced.is_stale(&message("0", "p", 1)) && replaced.is_stale(&message("1", "p", 1)));
        replaced.record(&message("1", "p", 3));
        replaced.record(&message("more", "p", 2));
        assert!(replaced.is_stale(&message("1", "p", 2)), "an updated record becomes the newest");
        let long = "x".repeat(MAX_SUPERSEDED_BYTES - 2);
        replaced.record(&message("a", &long, 2));
        assert_eq!(replaced.bytes, MAX_SUPERSEDED_BYTES);
        assert_eq!(replaced.newest.len(), 1);
    }
}
