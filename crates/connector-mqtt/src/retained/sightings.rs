//! The remote values that the bridge has seen since it started, in listings and as messages.
//!
//! If the cluster lacks one of them, somebody has cleared it. If it lacks another, an outage has lost it.
//! Start at [`Sightings::classify`].

use std::collections::{HashMap, HashSet};

use xxhash_rust::xxh3::xxh3_64;

use super::rules::Sighting;
use super::{MAX_TOPICS, TopicKey, key};

/// The last remote value of each local topic.
#[derive(Debug, Clone, Default)]
pub(super) struct Sightings {
    payload_hashes: HashMap<TopicKey, u64>,
    /// The keys of the remote filters that have had a complete listing.
    listed: HashSet<u32>,
}

impl Sightings {
    /// Records a value, or with an empty payload its deletion.
    pub(super) fn record(&mut self, topic: &str, payload: &[u8]) {
        if payload.is_empty() {
            self.payload_hashes.remove(&key(topic));
        } else {
            self.insert(key(topic), xxh3_64(payload));
        }
    }

    fn insert(&mut self, topic: TopicKey, payload_hash: u64) {
        if self.payload_hashes.len() >= MAX_TOPICS {
            *self = Self::default();
        }
        self.payload_hashes.insert(topic, payload_hash);
    }

    /// Notes that all values of a remote filter have been recorded.
    pub(super) fn record_listed(&mut self, filter: u32) {
        self.listed.insert(filter);
    }

    /// Adds the listings of a comparison, except on the topics that have had a later message.
    pub(super) fn merge(&mut self, listings: Self, has_changed: impl Fn(TopicKey) -> bool) {
        self.listed.extend(listings.listed);
        for (topic, payload_hash) in listings.payload_hashes {
            if !has_changed(topic) {
                self.insert(topic, payload_hash);
            }
        }
    }

    /// Classifies a value in a new listing of a remote filter.
    pub(super) fn classify(&self, filter: u32, topic: &str, payload: &[u8]) -> Sighting {
        if self.payload_hashes.get(&key(topic)) == Some(&xxh3_64(payload)) {
            Sighting::Seen
        } else if self.listed.contains(&filter) {
            Sighting::Unseen
        } else {
            Sighting::Unknown
        }
    }
}
