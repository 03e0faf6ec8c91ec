//! A bounded cache of HTTP authentication responses, with a TTL and FIFO eviction. Start at [`ResponseCache::get`].

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use super::decision::AuthDecision;

/// The maximum number of cached responses.
const MAX_ENTRIES: usize = 8_192;

/// A salted hash of the request, which contains a password.
pub(super) type Key = [u8; 32];

#[derive(Debug)]
pub(super) struct ResponseCache {
    keep: Duration,
    /// A random salt, which prevents lookups in precomputed tables.
    salt: [u8; 32],
    entries: HashMap<Key, (Instant, AuthDecision)>,
    /// The keys in insertion order, for eviction.
    order: VecDeque<Key>,
}

impl ResponseCache {
    pub(super) fn new(keep: Duration, salt: [u8; 32]) -> Self {
        Self { keep, salt, entries: HashMap::new(), order: VecDeque::new() }
    }

    pub(super) fn key(&self, request: &[u8]) -> Key {
        Sha256::new().chain_update(self.salt).chain_update(request).finalize().into()
    }

    pub(super) fn get(&self, key: &Key, now: Instant) -> Option<AuthDecision> {
        let (since, answer) = self.entries.get(key)?;
        (now.saturating_duration_since(*since) < self.keep).then(|| answer.clone())
    }

    /// Removes the denials that were the last to be added.
    pub(super) fn remove_denials(&mut self) {
        let is_denial = |key: &mut Key| matches!(self.entries.get(key), Some((_, AuthDecision::Deny)));
        let removed: Vec<_> = std::iter::from_fn(|| self.order.pop_back_if(is_denial)).collect();
        removed.iter().for_each(|key| drop(self.entries.remove(key)));
    }

    pub(super) fn keep(&mut self, key: Key, answer: AuthDecision, now: Instant) {
        if self.keep.is_zero() {
            return;
        }
        while let Some(oldest) = self.order.front() {
            let is_expired = self
                .entries
                .get(oldest)
                .is_none_or(|(since, _)| now.saturating_duration_since(*since) >= self.keep);
            if !is_expired && self.order.len() < MAX_ENTRIES {
                break;
            }
            self.order.pop_front().iter().for_each(|oldest| drop(self.entries.remove(oldest)));
        }
        if self.entries.insert(key, (now, answer)).is_none() {
            self.order.push_back(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn entries_expire_and_the_oldest_is_evicted() {
        let mut cache = ResponseCache::new(Duration::from_secs(60), [7; 32]);
        let started = Instant::now();
        let keys: Vec<Key> = (0..=MAX_ENTRIES).map(|number| cache.key(&number.to_le_bytes())).collect();
        for key in &keys {
            cache.keep(*key, AuthDecision::Deny, started);
        }
        assert_eq!((cache.entries.len(), cache.order.len()), (MAX_ENTRIES, MAX_ENTRIES));
        assert_eq!(cache.get(&keys[0], started), None);
        let late = started + Duration::from_secs(60);
        assert_eq!(cache.get(&keys[1], late - Duration::from_millis(1)), Some(AuthDecision::Deny));
        assert_eq!(cache.get(&keys[1], late), None);
        cache.keep(keys[0], AuthDecision::Deny, late);
        assert_eq!((cache.entries.len(), cache.order.len()), (1, 1));
        let mut nothing = ResponseCache::new(Duration::ZERO, [7; 32]);
        nothing.keep(keys[0], AuthDecision::Deny, started);
        assert!(nothing.entries.is_empty());
    }
}
