//! The retained messages of a shard. Start at [`Shard::retain`].

use std::num::NonZeroU64;

use zwerm_wire::{TopicFilter, TopicName};

use crate::Shard;
use crate::memory;
use crate::message;
use crate::outbox_dedup::{self, Destination};
use crate::outcome::Outcome;
use crate::records::shard_reply::Reply;
use crate::records::{Message, Refusal, Retain, Retained};
use crate::retained_entry::RetainedEntry;
use crate::timers::Timer;

/// The reply to a duplicate or stale write, which changes nothing.
const STALE: Retained = Retained { replaced: false, repeated: true, version: 0, changes_path: false };

impl Shard {
    pub(crate) fn retain(&mut self, retain: &Retain, now_ms: u64) -> Outcome {
        let message = retain.message.as_ref().ok_or(Refusal::Invalid)?;
        let topic = message::validate_message(message)?;
        let origin = retain.origin.as_ref();
        outbox_dedup::check_origin(origin)?;
        if !self.outbox_dedup.is_new(origin, Destination::Retained) {
            let version = if retain.track_superseded { self.version_of_duplicate(&topic) } else { 0 };
            return Ok(Reply::Retained(Retained { version, changes_path: true, ..STALE }));
        }
        // A write from a fenced node, or from an earlier connection of the publisher, may arrive late. It has been
        // resent and acknowledged elsewhere, and must not replace newer messages.
        if retain.incarnation > 0 && self.peers.is_lost(retain.node, retain.incarnation) {
            return Err(Refusal::StaleIncarnation);
        }
        let old = self.retained.get(&topic).map(|old| old.message(&topic));
        if is_outdated(message, old.as_ref())
            || (retain.track_superseded && self.superseded.is_stale(message))
        {
            return Ok(Reply::Retained(STALE));
        }
        // The QoS of a deletion is not recorded.
        let changes_path = old
            .as_ref()
            .map_or_else(|| self.superseded.has_topic(&topic), |old| (old.qos == 0) != (message.qos == 0));
        // A message that arrives expired still deletes the previous one.
        let stored = !message.payload.is_empty() && !message::is_expired(message, now_ms);
        let mut version = 0;
        if retain.track_superseded {
            self.record_superseded(old.as_ref(), message, stored);
            if retain.max_superseded > 0 {
                self.superseded.limit_to(retain.max_superseded as usize);
            }
            self.epoch += 1;
            version = self.epoch;
        }
        let stored = stored.then(|| self.store_retained(message, version, retain.out_of_line));
        let replaced = self.set_retained(topic, stored);
        Ok(Reply::Retained(Retained { replaced, repeated: false, version, changes_path }))
    }

    /// Returns the version with which an outbox message is routed when it is repeated.
    ///
    /// This may be its first delivery, and a replay that is in progress must not follow it with an older value (P5). Its
    /// own version is not recorded, so it supersedes every value of the topic except the current one.
    fn version_of_duplicate(&self, topic: &TopicName) -> u64 {
        self.retained
            .get(topic)
            .map_or(self.epoch, |current| current.message(topic).version.saturating_sub(1))
    }

    fn store_retained(&mut self, message: &Message, version: u64, is_out_of_line: bool) -> RetainedEntry {
        let number = if is_out_of_line { self.messages.store_referenced(message) } else { 0 };
        RetainedEntry::new(message, version, NonZeroU64::new(number))
    }

    /// Records the epoch of the superseded message, unless the new one implies it, and that of the new message if it is
    /// not stored.
    fn record_superseded(&mut self, old: Option<&Message>, message: &Message, is_stored: bool) {
        let is_implied = |old: &Message| {
            is_stored && old.publisher == message.publisher && old.publisher_epoch <= message.publisher_epoch
        };
        if let Some(old) = old.filter(|old| !is_implied(old)) {
            self.superseded.record(old);
        }
        if !is_stored {
            self.superseded.record(message);
        }
    }

    /// Sets or removes the message of a topic and its timer. Returns true if there was a previous one.
    pub(crate) fn set_retained(&mut self, topic: TopicName, entry: Option<RetainedEntry>) -> bool {
        let new_ms = entry.as_ref().and_then(RetainedEntry::expires_at_ms);
        let size = |entry: &RetainedEntry| memory::of_retained(&topic, entry);
        self.tally.retained_bytes += entry.as_ref().map_or(0, size);
        let old = match entry {
            Some(entry) => self.retained.insert(&topic, entry),
            None => self.retained.remove(&topic),
        };
        self.tally.retained_bytes -= old.as_ref().map_or(0, size);
        if let Some(number) = old.as_ref().and_then(|old| old.out_of_line) {
            self.messages.release(number.get());
        }
        self.timers.reset(
            &Timer::Retained(topic),
            old.as_ref().and_then(RetainedEntry::expires_at_ms),
            new_ms,
        );
        old.is_some()
    }

    /// Returns a lazy iterator over the unexpired retained messages that match a filter, in the order of the topic
    /// tree.
    pub fn retained(
        &self,
        filter: &TopicFilter,
        now_ms: u64,
    ) -> impl Iterator<Item = (TopicName, &RetainedEntry)> {
        let live = self.retained.matches(filter).filter(move |(_, entry)| !entry.is_expired(now_ms));
        live.map(|(topic, entry)| (topic.clone(), entry))
    }

    /// Returns the retained message of a topic, unless it has expired.
    #[must_use]
    pub fn retained_message(&self, topic: &TopicName, now_ms: u64) -> Option<&RetainedEntry> {
        self.retained.get(topic).filter(|entry| !entry.is_expired(now_ms))
    }

    /// Returns the number of retained messages, including expired ones that no tick has removed yet.
    #[must_use]
    pub fn retained_count(&self) -> usize {
        self.retained.len()
    }
}

/// Returns whether the stored message comes from a later connection of the same publisher.
fn is_outdated(message: &Message, stored: Option<&Message>) -> bool {
    let is_later = |stored: &Message| {
        stored.publisher == message.publisher && stored.publisher_epoch > message.publisher_epoch
    };
    message.publisher_epoch > 0 && stored.is_some_and(is_later)
}
