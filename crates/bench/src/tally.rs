//! Delivery verification: detects lost, duplicate and reordered messages per publisher.
//!
//! Messages that arrive in order need no memory, and others need one bit each. Start at [`Tally::record`].

use std::collections::VecDeque;

use crate::report::Messages;
use crate::stamp::Stamp;

/// The classification of a received message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// The first delivery.
    New,
    /// A duplicate.
    Duplicate,
    /// An unexpected message: not from this run, or not meant for this subscriber.
    Unexpected,
}

/// A message this far ahead of the first missing one counts as unexpected. This bounds memory to 32 MiB per publisher.
const MAX_SEQUENCE_GAP: u32 = 1 << 28;

/// The messages that one subscriber, or one shared subscription, received from a range of publishers.
#[derive(Debug, Clone)]
pub(crate) struct Tally {
    first: u32,
    sources: Vec<Source>,
    /// The number of distinct messages.
    pub(crate) received: u64,
    /// The number of duplicates.
    pub(crate) duplicates: u64,
    /// The number of messages that arrived after a later one from the same publisher.
    pub(crate) out_of_order: u64,
    /// The number of unexpected messages.
    pub(crate) unexpected: u64,
}

#[derive(Debug, Clone, Default)]
struct Source {
    next: u32,
    seen: Seen,
}

impl Tally {
    /// Creates an empty tally for `publishers` publishers, numbered from `first`.
    pub(crate) fn new(first: u32, publishers: u32) -> Self {
        let sources = vec![Source::default(); publishers as usize];
        Self { first, sources, received: 0, duplicates: 0, out_of_order: 0, unexpected: 0 }
    }

    /// Counts one message.
    pub(crate) fn record(&mut self, stamp: Stamp) -> Delivery {
        let index = stamp.publisher.wrapping_sub(self.first) as usize;
        let Some(source) = self.sources.get_mut(index) else {
            self.unexpected += 1;
            return Delivery::Unexpected;
        };
        match source.seen.insert(stamp.sequence) {
            Delivery::New => {
                self.received += 1;
                if stamp.sequence < source.next {
                    self.out_of_order += 1;
                } else {
                    source.next = stamp.sequence.saturating_add(1);
                }
                Delivery::New
            }
            Delivery::Duplicate => {
                self.duplicates += 1;
                Delivery::Duplicate
            }
            Delivery::Unexpected => {
                self.unexpected += 1;
                Delivery::Unexpected
            }
        }
    }

    /// Merges the tally of another member of a shared subscription. Messages that both received count as duplicates.
    pub(crate) fn merge(&mut self, other: &Self) {
        self.out_of_order += other.out_of_order;
        self.unexpected += other.unexpected;
        self.duplicates += other.duplicates;
        for (own, others) in self.sources.iter_mut().zip(&other.sources) {
            let both = own.seen.merge(&others.seen);
            self.duplicates += both;
            self.received += others.seen.count - both;
        }
    }

    /// Returns the number of lost messages, given how many each publisher `sent`.
    pub(crate) fn lost(&self, sent: impl Fn(u32) -> u64) -> u64 {
        let missing = |(number, source): (u32, &Source)| sent(number).saturating_sub(source.seen.count);
        (self.first..).zip(&self.sources).map(missing).sum()
    }
}

/// A bit set of sequence numbers that does not store its contiguous prefix.
#[derive(Debug, Clone, Default)]
struct Seen {
    /// The number of leading 64-bit words that are full and therefore not stored.
    full: usize,
    words: VecDeque<u64>,
    count: u64,
}

impl Seen {
    fn insert(&mut self, number: u32) -> Delivery {
        let word = (number / 64) as usize;
        let bit = 1 << (number % 64);
        let Some(index) = word.checked_sub(self.full) else { return Delivery::Duplicate };
        if index > (MAX_SEQUENCE_GAP / 64) as usize {
            return Delivery::Unexpected;
        }
        if index >= self.words.len() {
            self.words.resize(index + 1, 0);
        }
        if self.words[index] & bit != 0 {
            return Delivery::Duplicate;
        }
        self.words[index] |= bit;
        self.count += 1;
        self.trim_full_words();
        Delivery::New
    }

    fn trim_full_words(&mut self) {
        while self.words.front() == Some(&u64::MAX) {
            self.words.pop_front();
            self.full += 1;
        }
    }

    /// Adds the numbers in `other`, and returns how many were already present.
    fn merge(&mut self, other: &Self) -> u64 {
        let words = (self.full + self.words.len()).max(other.full + other.words.len());
        let mut both = 0;
        let merged: VecDeque<u64> = (0..words)
            .map(|index| {
                let one = self.word(index);
                let two = other.word(index);
                both += u64::from((one & two).count_ones());
                one | two
            })
            .collect();
        self.count += other.count - both;
        (self.full, self.words) = (0, merged);
        self.trim_full_words();
        both
    }

    fn word(&self, index: usize) -> u64 {
        index.checked_sub(self.full).map_or(u64::MAX, |index| self.words.get(index).copied().unwrap_or(0))
    }
}

/// Sums the tallies of subscribers that each receive every message.
pub(crate) fn messages(
    qos: u8,
    size: u32,
    published: u64,
    expected: u64,
    tallies: &[Tally],
    sent: impl Fn(u32) -> u64,
) -> Messages {
    let sum = |what: fn(&Tally) -> u64| tallies.iter().map(what).sum();
    Messages {
        qos,
        size,
        published,
        expected,
        delivered: sum(|tally| tally.received),
        lost: tallies.iter().map(|tally| tally.lost(&sent)).sum(),
        repeated: sum(|tally| tally.duplicates),
        out_of_order: sum(|tally| tally.out_of_order),
        strange: sum(|tally| tally.unexpected),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn record(tally: &mut Tally, publisher: u32, sequences: impl IntoIterator<Item = u32>) {
        for sequence in sequences {
            tally.record(Stamp { publisher, sequence, sent: Duration::ZERO });
        }
    }

    fn counts(tally: &Tally) -> (u64, u64, u64, u64) {
        (tally.received, tally.duplicates, tally.out_of_order, tally.unexpected)
    }

    #[test]
    fn loss_duplicates_and_reordering_are_distinguished() {
        let mut tally = Tally::new(0, 2);
        record(&mut tally, 1, [0, 2, 1, 2, 4]);
        assert_eq!(counts(&tally), (4, 1, 1, 0));
        assert_eq!(tally.lost(|publisher| if publisher == 1 { 5 } else { 0 }), 1);
        assert_eq!(tally.lost(|_| 5), 6);
    }

    #[test]
    fn publishers_are_counted_separately() {
        let mut tally = Tally::new(10, 2);
        record(&mut tally, 10, 0..3);
        record(&mut tally, 11, 0..3);
        assert_eq!(counts(&tally), (6, 0, 0, 0));
    }

    #[test]
    fn messages_from_an_unknown_publisher_are_unexpected() {
        let mut tally = Tally::new(10, 2);
        record(&mut tally, 9, [0]);
        record(&mut tally, 12, [0]);
        record(&mut tally, 10, [u32::MAX]);
        assert_eq!(counts(&tally), (0, 0, 0, 3));
    }

    #[test]
    fn in_order_messages_use_no_memory_and_duplicates_are_still_detected() {
        let mut tally = Tally::new(0, 1);
        record(&mut tally, 0, 0..100_000);
        assert!(tally.sources[0].seen.words.len() <= 1);
        record(&mut tally, 0, [0, 63, 64, 99_999]);
        assert_eq!(counts(&tally), (100_000, 4, 0, 0));
        assert_eq!(tally.lost(|_| 100_000), 0);
    }

    #[test]
    fn a_gap_is_filled_late() {
        let mut tally = Tally::new(0, 1);
        record(&mut tally, 0, (0..64).chain(128..192));
        assert_eq!(tally.lost(|_| 192), 64);
        record(&mut tally, 0, 64..128);
        assert_eq!(counts(&tally), (192, 0, 64, 0));
        assert!(tally.sources[0].seen.words.is_empty());
    }

    #[test]
    fn members_of_a_shared_subscription_are_counted_together() {
        let mut one = Tally::new(0, 1);
        let mut two = Tally::new(0, 1);
        record(&mut one, 0, (0..100).chain(150..200));
        record(&mut two, 0, (100..150).chain([3, 199]));
        one.merge(&two);
        assert_eq!(counts(&one), (200, 2, 1, 0));
        assert_eq!(one.lost(|_| 210), 10);
    }
}
